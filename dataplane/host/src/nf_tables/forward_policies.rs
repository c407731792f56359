//! Reads the chains of other tables whose policy drops forwarded packets, with the rules that can accept a packet before that.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use appliance_resources::address::Family;
use appliance_resources::host::nat::NatCondition;
use appliance_resources::host::other_firewalls::{DOCKER, ForeignDrop, owner_of, owner_of_chain};
use appliance_resources::nat::PAST_DOCKER_CHAIN;
use appliance_resources::network::{ForwardCondition, ForwardPolicy, docker};

use crate::nf_tables::NfTables;
use crate::nf_tables::base_chains::BaseChain;
use crate::nf_tables::nat_expressions::{Effect, ReadRule};

/// `NF_INET_FORWARD`.
const FORWARD: u32 = 2;

/// Upper limit for the rules that are visited below one chain. Docker 26 needs its number of networks times its published ports.
const VISITS_MAX: usize = 100_000;

/// Upper limit for the chains that are read.
const CHAINS_MAX: usize = 512;

/// The kernel allows only so many levels of jumps, but the rules can change while they are read.
const DEPTH_MAX: usize = 16;

/// The rules of each chain that a base chain leads to.
type Chains = BTreeMap<String, Vec<ReadRule>>;

/// The search below one base chain.
struct Walk<'a> {
    chains: &'a Chains,
    policy: ForwardPolicy,
    visits: usize,
}

impl NfTables {
    /// A chain of the family `inet` gives one policy for each IP version.
    pub(crate) fn forward_policies(&self) -> io::Result<Vec<ForwardPolicy>> {
        let mut policies = Vec::new();
        for base in self.base_chains(FORWARD)?.iter().filter(|base| base.drops) {
            let chains = self.chains_below(base)?;
            let by = ForeignDrop {
                table: base.label.clone(),
                chain: base.name.clone(),
                program: self.owner_of_policy(base)?.map(str::to_owned),
                ..ForeignDrop::default()
            };

            let policy = ForwardPolicy { by, bridges: docker_bridges(&chains), ..ForwardPolicy::default() };
            let mut walk = Walk { chains: &chains, policy, visits: 0 };
            walk.chain(&base.name, &[], 0);

            let of_family =
                |family: &Family| ForwardPolicy { ip_version: family.version(), ..walk.policy.clone() };
            policies.extend(base.ip_families().iter().map(of_family));
        }
        Ok(policies)
    }

    fn chains_below(&self, base: &BaseChain) -> io::Result<Chains> {
        let mut chains = Chains::new();
        let mut pending = vec![base.name.clone()];
        while let Some(name) = pending.pop() {
            if chains.len() < CHAINS_MAX && !chains.contains_key(&name) {
                let rules = self.rules_of(base, &name)?;
                pending.extend(rules.iter().filter_map(|rule| rule.effect.chain()).map(str::to_owned));
                chains.insert(name, rules);
            }
        }
        Ok(chains)
    }

    fn owner_of_policy(&self, base: &BaseChain) -> io::Result<Option<&'static str>> {
        if base.name == docker::POLICY_CHAIN && self.has_chain(base, docker::MAIN_CHAIN)? {
            return Ok(Some(DOCKER));
        }
        Ok(owner_of_chain(&base.table, &base.name))
    }
}

impl Walk<'_> {
    /// Adds the exceptions in a chain. `way` has the conditions of the jumps that lead there.
    ///
    /// A rule that drops or returns only some packets is skipped, which makes the later exceptions wider.
    fn chain(&mut self, name: &str, way: &[ForwardCondition], depth: usize) {
        let rules = match self.chains.get(name) {
            Some(rules) if depth <= DEPTH_MAX && self.visits <= VISITS_MAX => rules,
            _ => return self.policy.exceptions.push(way.to_vec()),
        };
        self.visits += rules.len();

        for rule in rules {
            let here = [way, &known_conditions(rule)].concat();
            match &rule.effect {
                _ if leaves_at_two_interfaces(&here) => {}
                Effect::Jump(chain) if chain == PAST_DOCKER_CHAIN => {
                    let mut own = self.chains.get(chain).into_iter().flatten();
                    self.policy.accepts_our_mark = own.any(|rule| rule.effect == Effect::Accept);
                }
                Effect::Jump(chain) | Effect::Goto(chain) => self.chain(chain, &here, depth + 1),
                Effect::Accept | Effect::Translate(_) => self.policy.exceptions.push(here),
                Effect::None | Effect::Return | Effect::Drop => {}
            }

            let ends_chain =
                matches!(rule.effect, Effect::Accept | Effect::Drop | Effect::Return | Effect::Goto(_));
            if ends_chain && rule.conditions.is_empty() {
                break;
            }
        }
    }
}

fn known_conditions(rule: &ReadRule) -> Vec<ForwardCondition> {
    let known = rule.conditions.iter().filter(|condition| **condition != NatCondition::Unknown);
    rule.after_routing.iter().cloned().chain(known.cloned().map(ForwardCondition::Packet)).collect()
}

/// Docker jumps from each of its bridges to one chain with the published ports of all bridges.
fn leaves_at_two_interfaces(conditions: &[ForwardCondition]) -> bool {
    BTreeSet::from_iter(leaving_names(conditions)).len() > 1
}

/// The leaving interfaces in Docker's own chains, and in the jumps to them.
fn docker_bridges(chains: &Chains) -> BTreeSet<String> {
    let is_of_docker = |chain: &str| owner_of(chain) == Some(DOCKER);

    let mut bridges = BTreeSet::new();
    for (name, rules) in chains {
        for rule in
            rules.iter().filter(|rule| is_of_docker(name) || rule.effect.chain().is_some_and(is_of_docker))
        {
            bridges.extend(leaving_names(&rule.after_routing).cloned());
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
