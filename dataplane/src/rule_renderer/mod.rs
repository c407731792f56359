//! Turns the policy of this node into nftables rules.
//!
//! ```text
//!  input ──► established: accept
//!              ▼
//!            meta nfproto @disarmed accept      only while an operator has disarmed this host
//!              ▼
//!            iifname vmap @endpoints/input ──► hep/<endpoint>/input
//!              │ not in the map                 ├─ ct state: established ──► accept, invalid ──► drop
//!              ▼                                ├─ jump failsafe_in            neighbour discovery, cluster ports, failsafe ports
//!       the `*` endpoint, or accept             ├─ jump gnp/<policy>/ingress   each policy, tier by tier
//!                                               ├─ jump pro/<profile>/ingress  each profile
//!                                               └─ drop
//! ```
//!
//! Every stage of `appliance_resources::packet::stage` has such chains. `base_chains` has the hooks and the maps from interface to
//! endpoint chain. `endpoint_chains` calls `failsafe_chains` and `policy_chains`, and `rule_matches` translates the
//! conditions of one rule, with `alternatives` for its lists, `shared_lookups` for selectors that match large network sets, and
//! `link_local` for those that match hosts on a link. `missing_lists` keeps the policy closed while a boot loads those sets.
//! `blocks`, `nat`, `ipvs`, `past_docker`, `severed`, `cluster_access`, `protected_host` and `ssh_limits` add the rules that belong to no
//! policy, and `samples` those that report to the node. `fallback` renders a second, very small table for a boot that cannot load the first.
//! `fallback_ssh` copies the rules for SSH into it.
//! `policy_lists`, `sections`, `index` and `keys` divide long lists, and `cache` keeps what a change does not touch.
//! The result is one `inet` table as data; the same input always gives the same table.
//!
//! Rules contain no anonymous interval sets, because the kernel fills those a moment after the rule is active. They use
//! named sets, which `nft::plan` fills first.
//!
//! These terms are used throughout the folder:
//!
//! | term | meaning | example |
//! |---|---|---|
//! | stage | a place on the path of a packet at which policy applies; it has one base chain | `input`, `pre-dnat` |
//! | list | the policies of one tier for an endpoint, or the rules of one policy | 2,000 policies in the tier `default` |
//! | section | about 400 consecutive items of a long list, which are rendered and cached together | its policies 1 to 380 |
//! | part | a chain for some consecutive items of a section, which a packet skips unless it has one of their keys | its policies 1 to 37 |
//! | key | one condition that every packet of a rule meets | TCP port 443, or a source in 10.0.0.0/8 |
//! | Pass bit | the bit of the packet mark that says that a Pass rule has ended the tier | `Marks::pass` |

mod alternatives;
mod base_chains;
pub(crate) mod blocks;
mod cache;
pub(crate) mod cluster_access;
mod default_forwarding;
pub(crate) mod disarm_rules;
mod endpoint_chains;
mod endpoint_stages;
pub(crate) mod failsafe_chains;
mod failsafe_groups;
pub(crate) mod fallback;
pub mod fallback_port;
mod fallback_ssh;
#[cfg(test)]
mod golden;
#[cfg(test)]
pub(crate) mod golden_case;
pub(crate) mod index;
mod ipvs;
mod keys;
mod link_local;
pub(crate) mod missing_lists;
pub(crate) mod names;
pub(crate) mod nat;
mod past_docker;
mod policy_chains;
mod policy_lists;
mod protected_host;
mod rule_matches;
pub(crate) mod samples;
mod sections;
mod severed;
mod shared_lookups;
mod ssh_limits;
mod staged_chains;
pub(crate) mod timers;
pub(crate) mod trial_rules;

use std::collections::{BTreeMap, BTreeSet};

use appliance_host::listeners::ipvs::Ipvs;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::packet::stage::{OnDeny, Stage};

use crate::nft::ruleset::TABLE;
use crate::nft::{Chain, Expr, Ruleset, Set};
use crate::policy::desired::{Desired, EndpointTier, Structure};
use crate::rule_renderer::policy_chains::RuleChain;

pub use cache::Cache;
pub use index::PartSizes;
pub(crate) use names::staged_label;
pub use nat::{Guard, NatOptions};

/// The input of `render` besides `Desired`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenderOptions {
    /// The name of our table.
    pub table: String,
    /// The beginning of all names in the table, so that it has room for two rulesets.
    pub prefix: String,
    /// What policy cannot close: without it, the members of a cluster could be separated and never receive another change.
    pub always_open: AlwaysOpen,
    /// Whether the node receives samples of the denied packets.
    pub samples: bool,
    /// Whether the kernel has labels for connections.
    pub labels: bool,
    /// The numbers of the timers of local rules.
    pub timers: BTreeSet<u16>,
    /// What the rules for NAT need to know about the host.
    pub nat: NatOptions,
    /// The services that the kernel balances.
    pub ipvs: Ipvs,
    /// How long lists are divided.
    pub parts: PartSizes,
    /// A failsafe port that gets a rule of its own, even if the others are in a set.
    pub separate_port: Option<u16>,
}

impl Default for RenderOptions {
    fn default() -> RenderOptions {
        let always_open = AlwaysOpen::for_node(BTreeSet::new(), BTreeSet::new());
        RenderOptions {
            table: TABLE.to_owned(),
            prefix: String::new(),
            always_open,
            samples: false,
            separate_port: None,
            labels: true,
            timers: BTreeSet::new(),
            nat: NatOptions::default(),
            ipvs: Ipvs::default(),
            parts: PartSizes::USUAL,
        }
    }
}

/// Renders the whole table.
pub fn render(desired: &Desired, options: &RenderOptions) -> Ruleset {
    render_again(desired, options, &mut Cache::default())
}

/// The same, but the policies that `cache` has from the last call are not rendered again.
pub fn render_again(desired: &Desired, options: &RenderOptions, cache: &mut Cache) -> Ruleset {
    let mut ruleset = Ruleset::new(options.table.clone());
    add_ip_sets(&mut ruleset, desired, "", cache);
    cache.begin(&desired.structure, options);
    let mut table = TableBuilder {
        structure: &desired.structure,
        options,
        ruleset,
        stages: endpoint_stages::used(&desired.structure),
        used: BTreeMap::new(),
        sections: sections::Sections::default(),
        selecting: BTreeMap::new(),
        staged: Vec::new(),
        spent: index::Spent::default(),
        cache,
    };

    failsafe_chains::render(&mut table);
    timers::render(&mut table);
    missing_lists::render(&mut table);
    blocks::render(&mut table);
    severed::render(&mut table);
    ipvs::add_sets(&mut table);
    nat::render(&mut table);
    past_docker::render(&mut table);
    base_chains::render(&mut table);
    policy_lists::add_chains(&mut table);
    samples::render(&mut table);
    table.cache.end(&table.ruleset.chains);

    let mut ruleset = table.ruleset;
    let disarmed_chains = disarm_rules::chains(&ruleset, &table.selecting);
    if options.prefix.is_empty() {
        disarm_rules::add_set(&mut ruleset);
    } else {
        ruleset = ruleset.with_prefix(&options.prefix);
    }

    // The name of the set must not get the prefix, so these rules come last.
    for name in disarmed_chains {
        if let Some(chain) = ruleset.chains.get_mut(&format!("{}{name}", options.prefix)) {
            disarm_rules::add_rule(chain);
        }
    }
    cache.unions.fill(&mut ruleset);
    ruleset
}

/// Updates the members of all IP sets in a table that was rendered from the same structure with the same prefix. Members
/// are shared, and copied only into the unions that have a changed source.
pub fn refresh(ruleset: &mut Ruleset, desired: &Desired, prefix: &str, cache: &mut Cache) {
    add_ip_sets(ruleset, desired, prefix, cache);
    cache.unions.fill(ruleset);
}

fn add_ip_sets(ruleset: &mut Ruleset, desired: &Desired, prefix: &str, cache: &mut Cache) {
    for (id, sets) in &desired.sets {
        for set in [&sets.v4, &sets.v6] {
            ruleset.sets.insert([prefix, cache.name_of_set(id, set.kind)].concat(), set.clone());
        }
    }
}

/// The table under construction, and the input that every part reads.
pub(crate) struct TableBuilder<'a> {
    structure: &'a Structure,
    options: &'a RenderOptions,
    ruleset: Ruleset,
    /// The stages in which an endpoint has a chain.
    stages: Vec<Stage>,
    /// The chains of policies and profiles that endpoint chains jump to. `policy_lists::add_chains` renders them at the end.
    used: BTreeMap<String, RuleChain>,
    sections: sections::Sections,
    /// The base chains that only select a few packets for another chain, each with the name of that chain. The rule for a disarmed host
    /// goes into the second chain, so that the other packets do not pay for it.
    selecting: BTreeMap<&'static str, &'static str>,
    /// The long lists with staged policies, whose chains endpoints share.
    staged: Vec<(Stage, Vec<&'a EndpointTier>, staged_chains::Staged)>,
    /// How much of the limits for parts the table has used.
    spent: index::Spent,
    cache: &'a mut Cache,
}

impl TableBuilder<'_> {
    /// Adds a chain, and leads its rules that deny packets to the chains of `samples`.
    fn add_chain(&mut self, name: impl Into<String>, mut chain: Chain) {
        for rule in chain.rules_mut() {
            samples::redirect(rule, self.options.samples);
        }
        self.ruleset.chains.insert(name.into(), chain);
    }

    fn add_set(&mut self, name: impl Into<String>, set: Set) {
        self.ruleset.sets.insert(name.into(), set);
    }

    /// The verdict for denied packets.
    fn deny(&self, deny: OnDeny) -> Expr {
        if self.structure.settings.reject && deny == OnDeny::DenyAction { Expr::Reject } else { Expr::drop() }
    }

    /// The match that skips a rule after a Pass rule, if one can have matched before it.
    fn unless_passed(&self, may_have_passed: bool) -> Vec<Expr> {
        Vec::from_iter(may_have_passed.then_some(Expr::MarkClear(self.structure.settings.marks.pass)))
    }

    /// Whether workload interfaces without an endpoint are closed.
    fn closes_unknown_workloads(&self) -> bool {
        self.structure.has_workloads || !self.options.always_open.workloads_without_endpoints
    }

    /// Whether there is at least one endpoint.
    fn has_endpoints(&self) -> bool {
        !self.structure.endpoints.is_empty()
    }
}
