//! Reads the DNAT rules of all other tables, from the NAT chains at `prerouting` through their jumps.
//!
//! nft cannot do this: its JSON omits the targets of iptables-nft, and an older nft crashes on the sets of a newer one.

use std::io;

use appliance_resources::host::nat::{NatCondition, NatRule};

use crate::nf_tables::NfTables;
use crate::nf_tables::base_chains::BaseChain;
use crate::nf_tables::nat_expressions::{Effect, ReadRule};

/// The conditions in all rules together. One rule with an unknown target stands for the rest, so the record of a host stays small.
const CONDITIONS_MAX: usize = 4_096;

/// The chains that are read. kube-proxy has several for each service.
const CHAINS_MAX: usize = 512;

/// `NF_INET_PRE_ROUTING`.
const PREROUTING: u32 = 0;

/// What must be true for a packet to get to a rule.
#[derive(Clone, Default)]
struct Way {
    conditions: Vec<NatCondition>,
    unless: Vec<Vec<NatCondition>>,
}

/// The search below one base chain.
struct Walk<'a> {
    netlink: &'a NfTables,
    base: &'a BaseChain,
    rules: &'a mut Vec<NatRule>,
    /// The ways on which the base chain has ended.
    ended: Vec<Vec<NatCondition>>,
    budget: &'a mut Budget,
}

struct Budget {
    chains: usize,
    conditions: usize,
}

impl NfTables {
    /// The rules in the order in which an arriving packet meets them. The targets have no interfaces yet.
    pub(crate) fn nat_rules(&self) -> io::Result<Vec<NatRule>> {
        let mut rules = Vec::new();
        let mut budget = Budget { chains: CHAINS_MAX, conditions: CONDITIONS_MAX };
        for base in self.base_chains(PREROUTING)?.iter().filter(|base| base.is_nat) {
            let mut way = Way::default();
            if let [only] = base.ip_families() {
                way.conditions.push(NatCondition::Family(*only));
            }

            let mut walk =
                Walk { netlink: self, base, rules: &mut rules, ended: Vec::new(), budget: &mut budget };
            if !walk.chain(&base.name, way.clone())? {
                rules.push(NatRule {
                    table: base.label.clone(),
                    conditions: way.conditions,
                    unless: Vec::new(),
                    target: None,
                });
            }
        }
        Ok(rules)
    }
}

impl Walk<'_> {
    /// Adds the rules of a chain. Returns false if a limit is reached. The kernel allows only 16 levels of jumps.
    fn chain(&mut self, name: &str, mut way: Way) -> io::Result<bool> {
        let Some(left) = self.budget.chains.checked_sub(1) else { return Ok(false) };
        self.budget.chains = left;
        for ReadRule { conditions: own, effect, .. } in self.netlink.rules_of(self.base, name)? {
            let here = Way { conditions: [&way.conditions[..], &own].concat(), unless: way.unless.clone() };
            let is_complete = match &effect {
                Effect::Jump(chain) | Effect::Goto(chain) => self.chain(chain, here)?,
                Effect::Translate(target) => {
                    let (table, unless) = (self.base.label.clone(), [&here.unless[..], &self.ended].concat());
                    self.add(NatRule { table, conditions: here.conditions, unless, target: target.clone() })
                }
                Effect::Accept | Effect::Drop => {
                    // Whether the packet has returned before is not kept.
                    let doubt = (!here.unless.is_empty()).then_some(NatCondition::Unknown);
                    self.ended.push(here.conditions.into_iter().chain(doubt).collect());
                    true
                }
                Effect::None | Effect::Return => true,
            };
            if !is_complete || way.unless.len() + self.ended.len() > CONDITIONS_MAX {
                return Ok(false);
            }
            match (effect, &own[..]) {
                (Effect::Return | Effect::Goto(_), []) => break,
                (Effect::Return | Effect::Goto(_), [only]) => way.conditions.push(only.clone().negated()),
                (Effect::Return | Effect::Goto(_), _) => way.unless.push(own),
                _ => {}
            }
        }
        Ok(true)
    }

    fn add(&mut self, rule: NatRule) -> bool {
        let size = 1 + rule
            .conditions
            .iter()
            .chain(rule.unless.iter().flatten())
            .map(NatCondition::size)
            .sum::<usize>();
        let Some(left) = self.budget.conditions.checked_sub(size) else { return false };
        self.budget.conditions = left;
        self.rules.push(rule);
        true
    }
}
