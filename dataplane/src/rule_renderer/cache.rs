//! Keeps the rendered policies and sections of long lists, so that a change renders only those that it touches.
//!
//! A parsed policy never changes, so its address identifies it. The rules of a piece are shared with the table, so the
//! comparison with the kernel finds them equal by their addresses.

use std::collections::BTreeMap;
use std::mem::{replace, take};
use std::sync::Arc;

use appliance_resources::ResourceKey;
use appliance_resources::stage::OnAllow;

use crate::nft::{Chain, Rule, Set};
use crate::policy::desired::{Rules, Structure};
use crate::rule_renderer::index::Spent;
use crate::rule_renderer::policy_chains::RuleChain;
use crate::rule_renderer::{RenderOptions, Table};

/// The pieces of the last table.
#[derive(Default)]
pub struct Cache {
    rendered_from: Option<(Arc<Structure>, RenderOptions)>,
    /// Those that the table under construction has not used yet.
    earlier: BTreeMap<PieceId, Piece>,
    current: BTreeMap<PieceId, Piece>,
}

/// What decides about the rules of a piece, besides its policies.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PieceId {
    /// The chain of a policy or profile. Its name has the direction and the action for denied packets.
    Chain { name: String, allow: OnAllow },
    /// A section of a list. The name of its owner has the stage.
    Section { owner: String, first: Arc<ResourceKey>, is_after_pass: bool, inlines: bool },
}

/// The rules for some policies, and everything that they have added to the table.
struct Piece {
    policies: Vec<Arc<Rules>>,
    rules: Vec<Rule>,
    chains: Vec<(String, Chain)>,
    sets: Vec<(String, Set)>,
    used: Vec<(String, RuleChain)>,
    spent: Spent,
}

impl Cache {
    /// Forgets all pieces if the same policies would become other rules.
    pub(super) fn begin(&mut self, structure: &Arc<Structure>, options: &RenderOptions) {
        let last = self.rendered_from.replace((Arc::clone(structure), options.clone()));
        let is_valid = last.is_some_and(|(last, last_options)| {
            let is_same_set = |(id, kinds)| {
                structure
                    .sets
                    .get(id)
                    .is_none_or(|now| now == kinds && structure.shared.get(id) == last.shared.get(id))
            };
            (&last.settings, last_options.samples, last_options.parts)
                == (&structure.settings, options.samples, options.parts)
                && last.sets.iter().all(is_same_set)
        });
        self.earlier = take(&mut self.current);
        if !is_valid {
            self.earlier.clear();
        }
    }

    /// Forgets the pieces that the table has not used.
    pub(super) fn end(&mut self) {
        self.earlier.clear();
    }
}

impl Table<'_> {
    /// The result of `render`, which may depend only on `id`, `policies`, the settings and the IP sets of these policies.
    pub(super) fn cached(
        &mut self,
        id: PieceId,
        policies: &[Arc<Rules>],
        render: impl FnOnce(&mut Self) -> Vec<Rule>,
    ) -> Vec<Rule> {
        let is_same =
            |piece: &Piece| piece.policies.iter().map(Arc::as_ptr).eq(policies.iter().map(Arc::as_ptr));
        let known = self
            .cache
            .earlier
            .remove(&id)
            .filter(|piece| is_same(piece) && self.spent.has_room_for(piece.spent));
        let piece = known.unwrap_or_else(|| self.piece(policies, render));
        self.ruleset.chains.extend(piece.chains.iter().cloned());
        self.ruleset.sets.extend(piece.sets.iter().cloned());
        self.used.extend(piece.used.iter().cloned());
        self.spent = self.spent + piece.spent;
        let rules = piece.rules.clone();
        self.cache.current.insert(id, piece);
        rules
    }

    /// Leaves the table as it is.
    fn piece(&mut self, policies: &[Arc<Rules>], render: impl FnOnce(&mut Self) -> Vec<Rule>) -> Piece {
        let (chains, sets, used, spent) =
            (take(&mut self.ruleset.chains), take(&mut self.ruleset.sets), take(&mut self.used), self.spent);
        Piece {
            policies: policies.to_vec(),
            rules: render(self),
            chains: replace(&mut self.ruleset.chains, chains).into_iter().collect(),
            sets: replace(&mut self.ruleset.sets, sets).into_iter().collect(),
            used: replace(&mut self.used, used).into_iter().collect(),
            spent: replace(&mut self.spent, spent) - spent,
        }
    }
}
