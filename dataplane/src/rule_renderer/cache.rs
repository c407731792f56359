//! Keeps the rendered policies and sections of long lists, so that a change renders only those that it touches.
//!
//! A parsed policy never changes, so its address identifies it. The rules of a piece are shared with the table, so the
//! comparison with the kernel finds them equal by their addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{replace, take};
use std::sync::Arc;

use appliance_resources::stage::{OnAllow, OnDeny};
use appliance_resources::{PolicyType, ResourceKey};

use crate::nft::filters::UnionCache;
use crate::nft::ruleset::Union;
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
    pub(super) unions: UnionCache,
}

/// What decides about the rules of a piece, besides its policies.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PieceId {
    /// The chain of a policy or profile. Its name has the direction and the action for denied packets.
    Chain { name: String, allow: OnAllow },
    /// A section of a list. The name of its owner has the stage.
    Section { owner: String, first: Arc<ResourceKey>, purpose: Purpose },
}

/// What the rules of a section do.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    Enforce {
        direction: PolicyType,
        allow: OnAllow,
        deny: OnDeny,
        inlines: bool,
    },
    /// They count packets for staged policies. `on_pass` is the chain to which a Pass rule goes.
    Count {
        direction: PolicyType,
        on_pass: Option<String>,
    },
}

/// The rules for some policies, and everything that they have added to the table.
struct Piece {
    policies: Vec<Arc<Rules>>,
    rules: Vec<Rule>,
    chains: Vec<(String, Chain)>,
    sets: Vec<(String, Set)>,
    unions: Vec<(String, Union)>,
    used: Vec<(String, RuleChain)>,
    spent: Spent,
}

impl Cache {
    /// Forgets the pieces whose policies would now become other rules.
    pub(super) fn begin(&mut self, structure: &Arc<Structure>, options: &RenderOptions) {
        let pieces = take(&mut self.current);
        let Some((last, last_options)) = self.rendered_from.replace((Arc::clone(structure), options.clone()))
        else {
            return;
        };
        if (&last.settings, last_options.samples, last_options.parts)
            != (&structure.settings, options.samples, options.parts)
        {
            return;
        }
        self.earlier = pieces;
        let has_other_names = |id| {
            let both = last.sets.get(id).zip(structure.sets.get(id));
            both.is_some_and(|(before, now)| before != now || last.shared.get(id) != structure.shared.get(id))
        };
        let renamed: BTreeSet<_> = last.sets.keys().filter(|id| has_other_names(*id)).collect();
        if !renamed.is_empty() {
            self.earlier.retain(|_, piece| {
                !piece.policies.iter().flat_map(|policy| policy.address_sets()).any(|id| renamed.contains(id))
            });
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
        self.ruleset.unions.extend(piece.unions.iter().cloned());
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
        let unions = take(&mut self.ruleset.unions);
        Piece {
            policies: policies.to_vec(),
            rules: render(self),
            chains: replace(&mut self.ruleset.chains, chains).into_iter().collect(),
            sets: replace(&mut self.ruleset.sets, sets).into_iter().collect(),
            unions: replace(&mut self.ruleset.unions, unions).into_iter().collect(),
            used: replace(&mut self.used, used).into_iter().collect(),
            spent: replace(&mut self.spent, spent) - spent,
        }
    }
}
