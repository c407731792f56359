//! Finds the *bans* of one client: the rules of other tables that drop its packets because of its address, as those of fail2ban do.
//!
//! An earlier rule that accepts some packets of the client is an exception from the ban. A rule with a condition that is not understood
//! is ignored: it counts neither as a ban nor as an exception.

use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::host::nat::NatCondition;
use appliance_resources::host::other_firewalls::{ForeignDrop, owner_of, owner_of_chain};
use appliance_resources::network::{BanHook, ForeignBan, ForwardCondition, TrackedState};

use super::branches::{Branch, Effect};
use super::condition::Condition;
use super::expression::{Expression, Verdict};
use super::ruleset::{BaseChain, DEPTH_MAX, Hook, Ruleset, Table};

/// Upper limit for the bans of one client.
const BANS_MAX: usize = 16;

/// Upper limit for the earlier rules that let some packets pass. The search ends there.
const EXCEPTIONS_MAX: usize = 256;

/// Upper limit for the rules that are visited below one base chain.
const VISITS_MAX: usize = 200_000;

/// The priority at which the kernel translates destinations.
const DNAT_PRIORITY: i32 = -100;

/// The other tables, as far as they concern one client.
pub struct ClientRules {
    /// The tables. Each set of source addresses is reduced to the client, or is empty if it lacks the client.
    pub(super) ruleset: Ruleset,
    pub(super) client: IpAddr,
}

/// The conditions under which a packet of the client reaches a place.
#[derive(Clone, Default)]
struct Way {
    conditions: Vec<NatCondition>,
    /// Whether a rule on the way selects the client by its address.
    names_client: bool,
    /// Whether the way has a condition that is not understood.
    is_uncertain: bool,
}

/// The chains of one table, of nf_tables or of iptables-legacy.
pub(super) trait Chains: Copy {
    type Rule: Copy;

    fn rules(self, chain: &str) -> impl Iterator<Item = Self::Rule>;
    fn branches_of(self, rule: Self::Rule) -> Vec<Branch>;
    fn place(self, chain: &str, rule: Self::Rule) -> ForeignDrop;
}

/// The search below one base chain.
struct Walk<'a, T> {
    table: T,
    hook: BanHook,
    client: IpAddr,
    /// The conditions of each rule that has accepted packets so far.
    accepted: Vec<Vec<NatCondition>>,
    visits: usize,
    bans: &'a mut Vec<ForeignBan>,
}

impl ClientRules {
    /// The bans, in the order in which a packet meets them.
    pub fn bans(&self) -> Vec<ForeignBan> {
        let mut bans = Vec::new();
        for hook in [Hook::Prerouting, Hook::Input, Hook::Forward] {
            for base in self.ruleset.base_chains(hook) {
                let sees_client = base.table.ip_families().contains(&Family::of_address(self.client));
                if base.chain.is_nat || !sees_client {
                    continue;
                }

                search(base.table, base.name, ban_hook(&base), self.client, &mut bans);
            }
        }
        bans
    }

    /// Whether a rule that has dropped a packet of the client can still do so. That is not known for a filter without a table.
    pub fn may_still_drop(&self, by: &ForeignDrop) -> bool {
        if by.table.is_empty() {
            return true;
        }

        let mut tables = self.ruleset.tables.values();
        let Some(table) = tables.find(|table| table.label() == by.table) else { return false };
        let Some(chain) = table.chains.get(&by.chain) else { return false };
        // A drop without a rule's handle comes from the policy of the chain.
        let Some(handle) = by.handle else { return chain.drops };

        let mut branches =
            chain.with_handles().filter(|(own, _)| *own == handle).flat_map(|(_, rule)| table.branches(rule));
        branches.any(|branch| Way::default().through(&branch, self.client).is_some())
    }
}

/// Adds the bans of a client below one base chain.
pub(super) fn search(
    table: impl Chains,
    chain: &str,
    hook: BanHook,
    client: IpAddr,
    bans: &mut Vec<ForeignBan>,
) {
    let mut walk = Walk { table, hook, client, accepted: Vec::new(), visits: 0, bans };
    let (returned, depth) = (Vec::new(), 0);
    walk.chain(chain, &Way::default(), returned, depth);
}

impl Way {
    /// The way into a branch. `None` if no first packet of the client takes it.
    fn through(&self, branch: &Branch, client: IpAddr) -> Option<Way> {
        let mut way = self.clone();
        for condition in &branch.conditions {
            match condition {
                Condition::Packet(NatCondition::Unknown) => way.is_uncertain = true,
                Condition::Packet(condition) => match result_for_client(condition, client) {
                    Some(true) => way.names_client |= selects_some_clients(condition),
                    Some(false) => return None,
                    None => way.conditions.push(condition.clone()),
                },
                // The first packet of a connection has the state `new`.
                Condition::Tracked(ForwardCondition::States(states))
                    if states.contains(&TrackedState::New) => {}
                Condition::Tracked(ForwardCondition::States(states))
                    if states == &[TrackedState::Established] =>
                {
                    return None;
                }
                _ => way.is_uncertain = true,
            }
        }
        Some(way)
    }
}

impl<T: Chains> Walk<'_, T> {
    /// `returned` has the conditions of each rule that has taken packets out of this chain or out of its callers.
    fn chain(&mut self, name: &str, way: &Way, mut returned: Vec<Vec<NatCondition>>, depth: usize) {
        if depth > DEPTH_MAX {
            return;
        }

        for rule in self.table.rules(name) {
            self.visits += 1;
            if self.visits > VISITS_MAX || self.accepted.len() + returned.len() > EXCEPTIONS_MAX {
                return;
            }

            for branch in self.table.branches_of(rule) {
                let Effect::Verdict(verdict) = &branch.effect else { continue };
                let Some(here) = way.through(&branch, self.client).filter(|here| !here.is_uncertain) else {
                    continue;
                };

                // A jump or a goto leads into another chain first.
                if let Some(next) = verdict.chain() {
                    self.chain(next, &here, returned.clone(), depth + 1);
                }
                match verdict {
                    Verdict::Drop if here.names_client => {
                        self.add(self.table.place(name, rule), here, &returned)
                    }
                    Verdict::Accept => self.accepted.push(here.conditions),
                    Verdict::Return | Verdict::Goto(_) => returned.push(here.conditions),
                    Verdict::Drop | Verdict::Jump(_) | Verdict::Continue => {}
                }
            }
        }
    }

    /// Records a ban, unless an earlier rule lets all of its packets pass.
    fn add(&mut self, by: ForeignDrop, Way { conditions, .. }: Way, returned: &[Vec<NatCondition>]) {
        let unless = [&self.accepted[..], returned].concat();
        let takes_all = |earlier: &Vec<NatCondition>| earlier.iter().all(|one| conditions.contains(one));

        if self.bans.len() < BANS_MAX && !unless.iter().any(takes_all) {
            self.bans.push(ForeignBan { by, hook: self.hook, conditions, unless });
        }
    }
}

impl<'a> Chains for &'a Table {
    type Rule = (u64, &'a [Expression]);

    fn rules(self, chain: &str) -> impl Iterator<Item = Self::Rule> {
        self.chains.get(chain).into_iter().flat_map(|chain| chain.with_handles())
    }

    fn branches_of(self, (_, rule): Self::Rule) -> Vec<Branch> {
        self.branches(rule)
    }

    fn place(self, chain: &str, (handle, rule): Self::Rule) -> ForeignDrop {
        let of_set = || rule.iter().filter_map(Expression::set).find_map(owner_of);
        let program = owner_of_chain(&self.name, chain).or_else(of_set);

        ForeignDrop {
            table: self.label(),
            chain: chain.to_owned(),
            handle: Some(handle),
            program: program.map(str::to_owned),
            ..ForeignDrop::default()
        }
    }
}

fn ban_hook(base: &BaseChain<'_>) -> BanHook {
    match base.chain.place {
        Some((Hook::Prerouting, ..DNAT_PRIORITY)) => BanHook::BeforeNat,
        Some((Hook::Prerouting, _)) => BanHook::AfterNat,
        Some((Hook::Forward, _)) => BanHook::Forward,
        _ => BanHook::Input,
    }
}

/// Whether the client meets a condition. `None` if the condition is not about its address.
fn result_for_client(condition: &NatCondition, client: IpAddr) -> Option<bool> {
    match condition {
        NatCondition::Family(family) => Some(*family == Family::of_address(client)),
        NatCondition::Source(nets) => Some(nets.iter().any(|net| net.contains(&client))),
        NatCondition::Not(other) => result_for_client(other, client).map(|result| !result),
        _ => None,
    }
}

/// Whether the condition names the client, and not everybody.
fn selects_some_clients(condition: &NatCondition) -> bool {
    match condition {
        NatCondition::Source(nets) => nets.iter().all(|net| net.prefix_len() > 0),
        _ => false,
    }
}
