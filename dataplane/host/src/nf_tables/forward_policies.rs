//! Finds the base chains of other tables whose policy drops forwarded packets, such as FORWARD with Docker. For each, it lists the
//! *exceptions*: the conditions under which a rule can accept a packet before that policy.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::address::Family;
use appliance_resources::host::nat::NatCondition;
use appliance_resources::host::other_firewalls::{DOCKER, ForeignDrop, owner_of, owner_of_chain};
use appliance_resources::nat::PAST_DOCKER_CHAIN;
use appliance_resources::network::{ForwardCondition, ForwardPolicy, docker};

use super::branches::{Branch, Effect};
use super::condition::Condition;
use super::expression::Verdict;
use super::ruleset::{BaseChain, DEPTH_MAX, Hook, Ruleset};

/// Upper limit for the rules that are visited below one chain. Docker 26 needs its number of networks times its published ports.
const VISITS_MAX: usize = 100_000;

/// The branches of all rules in each chain that a base chain leads to.
type Chains<'a> = BTreeMap<&'a str, Vec<Branch>>;

/// The search below one base chain.
struct Walk<'a> {
    chains: &'a Chains<'a>,
    policy: ForwardPolicy,
    visits: usize,
}

impl Ruleset {
    /// A chain of the family `inet` gives one policy for each IP version.
    pub(crate) fn forward_policies(&self) -> Vec<ForwardPolicy> {
        let mut policies = Vec::new();
        for base in self.base_chains(Hook::Forward).iter().filter(|base| base.chain.drops) {
            let chains = chains_below(base);
            let by = ForeignDrop {
                table: base.table.label(),
                chain: base.name.to_owned(),
                program: owner_of_policy(base).map(str::to_owned),
                ..ForeignDrop::default()
            };

            let policy = ForwardPolicy { by, bridges: docker_bridges(&chains), ..ForwardPolicy::default() };
            let mut walk = Walk { chains: &chains, policy, visits: 0 };
            walk.chain(base.name, &[], 0);

            let of_family =
                |family: &Family| ForwardPolicy { ip_version: family.version(), ..walk.policy.clone() };
            policies.extend(base.table.ip_families().iter().map(of_family));
        }
        policies
    }
}

fn chains_below<'a>(base: &BaseChain<'a>) -> Chains<'a> {
    let mut chains = Chains::new();
    for (name, chain) in base.table.chains_below(|name, _| name == base.name) {
        chains.insert(name, chain.rules.iter().flat_map(|rule| base.table.branches(rule)).collect());
    }
    chains
}

fn owner_of_policy(base: &BaseChain<'_>) -> Option<&'static str> {
    if base.name == docker::POLICY_CHAIN && base.table.chains.contains_key(docker::MAIN_CHAIN) {
        return Some(DOCKER);
    }
    owner_of_chain(&base.table.name, base.name)
}

impl Walk<'_> {
    /// Adds the exceptions in a chain. `way` has the conditions of the jumps that lead there.
    ///
    /// A rule that drops or returns only some packets is skipped, which makes the later exceptions wider.
    fn chain(&mut self, name: &str, way: &[ForwardCondition], depth: usize) {
        let rules = match self.chains.get(name) {
            Some(rules) if depth <= DEPTH_MAX && self.visits <= VISITS_MAX => rules,
            // A chain that is missing or beyond a limit may accept every packet that reaches it.
            _ => return self.policy.exceptions.push(way.to_vec()),
        };
        self.visits += rules.len();

        for rule in rules {
            let here = [way, &known_conditions(rule)].concat();
            match &rule.effect {
                _ if leaves_at_two_interfaces(&here) => {}
                Effect::Verdict(Verdict::Jump(chain)) if chain == PAST_DOCKER_CHAIN => {
                    let mut own = self.chains.get(PAST_DOCKER_CHAIN).into_iter().flatten();
                    self.policy.accepts_our_mark =
                        own.any(|rule| rule.effect == Effect::Verdict(Verdict::Accept));
                }
                Effect::Verdict(Verdict::Jump(chain) | Verdict::Goto(chain)) => {
                    self.chain(chain, &here, depth + 1)
                }
                Effect::None | Effect::Verdict(Verdict::Continue | Verdict::Return | Verdict::Drop) => {}
                // The rule accepts, or has another effect that may let the packet pass.
                _ => self.policy.exceptions.push(here),
            }

            let ends_chain = matches!(
                rule.effect,
                Effect::Verdict(Verdict::Accept | Verdict::Drop | Verdict::Return | Verdict::Goto(_))
            );
            if ends_chain && rule.conditions.is_empty() {
                break;
            }
        }
    }
}

fn known_conditions(rule: &Branch) -> Vec<ForwardCondition> {
    let known = |condition: &Condition| match condition.clone() {
        Condition::Packet(NatCondition::Unknown) => None,
        Condition::Packet(condition) => Some(ForwardCondition::Packet(condition)),
        Condition::Leaving(name, true) => Some(ForwardCondition::Leaving(name)),
        Condition::Leaving(name, false) => Some(ForwardCondition::NotLeaving(name)),
        Condition::Tracked(condition) => Some(condition),
        Condition::FromHost(_) | Condition::Mark { .. } | Condition::Chance => None,
    };
    rule.conditions.iter().filter_map(known).collect()
}

/// Whether the conditions contradict each other, by naming two leaving interfaces. That is common, because Docker jumps from each of
/// its bridges to one chain with the published ports of all bridges.
fn leaves_at_two_interfaces(conditions: &[ForwardCondition]) -> bool {
    BTreeSet::from_iter(leaving_names(conditions)).len() > 1
}

/// The leaving interfaces in Docker's own chains, and in the jumps to them.
fn docker_bridges(chains: &Chains<'_>) -> BTreeSet<String> {
    let is_of_docker = |chain: &str| owner_of(chain) == Some(DOCKER);

    let mut bridges = BTreeSet::new();
    for (name, rules) in chains {
        for rule in rules {
            if is_of_docker(name) || rule.effect.chain().is_some_and(is_of_docker) {
                bridges.extend(leaving_names(&known_conditions(rule)).cloned());
            }
        }
    }
    bridges
}

fn leaving_names(conditions: &[ForwardCondition]) -> impl Iterator<Item = &String> {
    conditions.iter().filter_map(|condition| match condition {
        ForwardCondition::Leaving(name) if !name.ends_with('*') => Some(name),
        _ => None,
    })
}
