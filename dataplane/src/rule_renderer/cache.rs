//! Keeps the rendered policies, sections of long lists and chains of endpoints, so that a change renders only those that it touches.
//!
//! A *piece* is one entry of the cache: the chain of a policy, such as `gnp/web/ingress`, or a section of a long list, together with
//! the sets and further chains that it needs. A piece is reused if it has the same policies as before. A parsed policy never changes,
//! so its address identifies it. The rules of a piece are shared with the table, so the comparison with the kernel finds them equal
//! by their addresses too.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem::{replace, take};
use std::sync::Arc;

use appliance_resources::ResourceKey;
use appliance_resources::packet::stage::OnAllow;

use crate::nft::filters::UnionCache;
use crate::nft::ruleset::Union;
use crate::nft::{Chain, Expr, Interim, Purpose, Rule, RuleLabel, Set, SetKind};
use crate::policy::desired::{Rules, SetId, Structure};
use crate::rule_renderer::index::{ListUse, Spent};
use crate::rule_renderer::policy_chains::RuleChain;
use crate::rule_renderer::{RenderOptions, TableBuilder, names};

/// The pieces of the last table.
#[derive(Default)]
pub struct Cache {
    rendered_from: Option<(Arc<Structure>, RenderOptions)>,
    /// The pieces of the last table that the table under construction has not used yet.
    earlier: BTreeMap<PieceId, Piece>,
    /// The pieces of the table under construction.
    current: BTreeMap<PieceId, Piece>,
    /// The chains of endpoints by name, with the drafts that they were made from.
    endpoints: HashMap<String, (Vec<Draft>, Chain)>,
    /// How many of them the table under construction has.
    used_endpoints: usize,
    /// The names of the IP sets in the kernel, because each costs a SHA-256 hash.
    set_names: HashMap<(SetId, SetKind), String>,
    pub(super) unions: UnionCache,
}

/// The input for some rules in the chain of an endpoint. Comparing drafts is much cheaper than building rules, each of which needs its
/// label and the hash of that label for samples.
#[derive(PartialEq)]
pub(super) enum Draft {
    /// A built-in rule of the endpoint, with its expressions.
    Own(Purpose, Vec<Expr>),
    /// Rules that exist already, such as the jumps into a long list.
    Rendered(Vec<Rule>),
}

/// The key of a piece. It has everything that its rules depend on, apart from its policies and the settings.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PieceId {
    /// The chain of a policy or profile. Its name has the direction and the action for denied packets.
    Chain { name: String, allow: OnAllow },
    /// A section of a list. The name of its owner has the stage.
    Section { owner: String, first: Arc<ResourceKey>, list_use: ListUse },
}

/// The rules for some policies, and everything that they have added to the table. `used` has the chains of policies to which they jump,
/// and `spent` is their share of the table's limits for parts of long lists.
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
    /// Begins a new table. Forgets the pieces that the new settings, options or names of sets make invalid.
    pub(super) fn begin(&mut self, structure: &Arc<Structure>, options: &RenderOptions) {
        let pieces = take(&mut self.current);
        let Some((last, last_options)) = self.rendered_from.replace((Arc::clone(structure), options.clone()))
        else {
            return;
        };

        // Any piece can depend on the settings and on these options.
        let are_settings_changed =
            (&last.settings, last_options.samples, last_options.parts, &last_options.timers)
                != (&structure.settings, options.samples, options.parts, &options.timers)
                || last_options.ipvs.services.is_empty() != options.ipvs.services.is_empty();
        if are_settings_changed {
            self.endpoints.clear();
            return;
        }

        // Otherwise a piece becomes invalid only through the IP sets that it uses.
        self.earlier = pieces;
        if (&last.sets, &last.shared, &last.link_local)
            == (&structure.sets, &structure.shared, &structure.link_local)
        {
            return;
        }

        self.set_names.retain(|(id, _), _| structure.sets.contains_key(id));

        // The rules for a selector contain the name of its kernel set, which depends on the kind of that set. They also
        // contain the names of its shared sets, and its link-local addresses.
        let has_other_names = |id: &&SetId| {
            let shared = last.shared.get(*id);
            let mut sets =
                shared.into_iter().flat_map(|shared| shared.v4.iter().chain(&shared.v6)).chain([*id]);
            shared != structure.shared.get(*id)
                || last.link_local.get(*id) != structure.link_local.get(*id)
                || sets.any(|set| last.sets.get(set) != structure.sets.get(set))
        };

        let renamed: BTreeSet<_> =
            last.sets.keys().filter(|id| structure.sets.contains_key(*id)).filter(has_other_names).collect();
        if !renamed.is_empty() {
            self.earlier.retain(|_, piece| {
                !piece.policies.iter().flat_map(|policy| policy.address_sets()).any(|id| renamed.contains(id))
            });
        }
    }

    /// Forgets what the table has not used.
    pub(super) fn end(&mut self, chains: &BTreeMap<String, Chain>) {
        self.earlier.clear();
        let used_endpoints = take(&mut self.used_endpoints);
        if self.endpoints.len() > used_endpoints {
            self.endpoints.retain(|name, _| chains.contains_key(name));
        }
    }

    pub(super) fn name_of_set(&mut self, id: &SetId, kind: SetKind) -> &str {
        self.set_names.entry((id.clone(), kind)).or_insert_with(|| names::ip_set(id, kind))
    }
}

impl TableBuilder<'_> {
    /// Adds the chain of an endpoint. `label` makes the labels of its built-in rules, and may depend only on `name`.
    pub(super) fn add_endpoint_chain(
        &mut self,
        name: String,
        label: &dyn Fn(Purpose) -> RuleLabel,
        drafts: Vec<Draft>,
        interim: Interim,
    ) {
        self.cache.used_endpoints += 1;
        if let Some((_, chain)) = self.cache.endpoints.get(&name).filter(|(known, _)| *known == drafts) {
            self.ruleset.chains.insert(name, chain.clone().with_interim(interim));
            return;
        }

        let rules = drafts.iter().flat_map(|draft| match draft {
            Draft::Own(purpose, exprs) => vec![Rule::new(label(purpose.clone()), exprs.clone())],
            Draft::Rendered(rules) => rules.clone(),
        });
        self.add_chain(&name, Chain::new(rules.collect()).with_interim(interim));
        let chain = self.ruleset.chains[&name].clone();
        self.cache.endpoints.insert(name, (drafts, chain));
    }

    /// Adds a piece to the table and returns its rules. It calls `render` only if the cache lacks the piece, so `render` may depend
    /// only on `id`, `policies`, the settings and the IP sets of these policies.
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
        let mut piece = known.unwrap_or_else(|| self.piece(policies, render));

        // A part that another piece has added already must not count twice.
        let shared = piece.chains.iter().map(|(name, _)| name.as_str());
        self.spent =
            self.spent + piece.spent.without(shared.filter(|name| self.ruleset.chains.contains_key(*name)));
        add_or_share(&mut self.ruleset.chains, &mut piece.chains);
        add_or_share(&mut self.ruleset.sets, &mut piece.sets);
        self.ruleset.unions.extend(piece.unions.iter().cloned());
        self.used.extend(piece.used.iter().cloned());

        let rules = piece.rules.clone();
        self.cache.current.insert(id, piece);
        rules
    }

    /// Calls `render` with an empty table, and moves everything that it adds into a piece. The table is unchanged afterwards.
    fn piece(&mut self, policies: &[Arc<Rules>], render: impl FnOnce(&mut Self) -> Vec<Rule>) -> Piece {
        let chains = take(&mut self.ruleset.chains);
        let sets = take(&mut self.ruleset.sets);
        let unions = take(&mut self.ruleset.unions);
        let used = take(&mut self.used);
        let spent = self.spent;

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

/// Adds the chains or sets of a piece to the table. Objects with the same name are equal, so if the table has one already, the piece
/// shares that one and frees its own copy.
fn add_or_share<T: Clone + PartialEq>(table: &mut BTreeMap<String, T>, piece: &mut [(String, T)]) {
    for (name, own) in piece {
        let first = table.entry(name.clone()).or_insert_with(|| own.clone());
        debug_assert!(first == own, "two different objects have the name {name}");
        *own = first.clone();
    }
}
