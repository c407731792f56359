//! Follows the jumps of one base chain for one kind of packet, and turns its rules into decisions.

use std::collections::BTreeMap;
use std::rc::Rc;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::host::other_firewalls::owner_of;
use appliance_resources::rule::options::Limit;

use super::decision::{Decision, Decisions, Direction, Kind, Verdict};
use super::host::{Findings, Host};
use super::merge;
use crate::model::addresses::multicast;
use crate::model::firewall::{AddressType, Base, Chain, Condition, Hook, Phase, Rule, Table, Target};
use crate::model::packets::{Field, Packets};

/// Upper limit for the levels of jumps. nftables allows 16.
const JUMPS_MAX: usize = 32;

/// The packets of a walk.
#[derive(Clone)]
pub(super) struct Route<'a> {
    pub(super) host: &'a Host,
    pub(super) family: Family,
    pub(super) direction: Direction,
    pub(super) phase: Phase,
    /// The packets as they arrive.
    pub(super) packets: Packets,
    /// The fields that DNAT has given one value. The decisions are about the values before it.
    pub(super) translated: BTreeMap<Field, u128>,
    /// The program that has written that DNAT rule.
    pub(super) publisher: Option<&'static str>,
}

impl Route<'_> {
    /// All new connections of one IP version in one direction.
    pub(super) fn of_all(host: &Host, family: Family, direction: Direction) -> Route<'_> {
        let packets = Packets::all(family);

        Route {
            host,
            family,
            direction,
            phase: Phase::New,
            packets,
            translated: BTreeMap::new(),
            publisher: None,
        }
    }
}

pub(super) struct Walk<'a> {
    route: &'a Route<'a>,
    table: &'a Table,
    base: Base,
    findings: &'a mut Findings,
    known: BTreeMap<&'a str, Rc<[Decision]>>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(
        route: &'a Route<'a>,
        table: &'a Table,
        base: Base,
        findings: &'a mut Findings,
    ) -> Walk<'a> {
        Walk { route, table, base, findings, known: BTreeMap::new() }
    }

    /// The decisions of a chain. The packets that return have none.
    pub(super) fn chain(&mut self, chain: &'a Chain, depth: usize) -> Result<Vec<Decision>, String> {
        let mut with_returns = Decisions::default();
        for rule in &chain.rules {
            let found = self.rule(rule, depth)?;
            self.findings.count(found.len(), &rule.origin)?;

            for decision in found {
                // No packet returns from a `goto` to a zone that decides about all. Such a return would split all later rules.
                if !matches!(decision.verdict, Verdict::Return(_)) || !with_returns.covers(&decision.packets)
                {
                    with_returns.push(decision);
                }
            }
        }

        let (mut decisions, mut returns) = (Vec::new(), Decisions::default());
        for decision in merge::neighbours(with_returns.into_vec()) {
            if matches!(decision.verdict, Verdict::Return(_)) {
                returns.push(decision);
                continue;
            }
            let mut parts = vec![decision.clone()];
            for earlier in returns.overlapping(&decision.packets) {
                parts = parts.iter().flat_map(|part| after_return(part, earlier)).collect();
                self.findings.count(parts.len(), &earlier.origin)?;
            }
            decisions.append(&mut parts);
        }
        Ok(decisions)
    }

    fn rule(&mut self, rule: &'a Rule, depth: usize) -> Result<Vec<Decision>, String> {
        let Some(packets) = self.matched(rule) else { return Ok(Vec::new()) };
        let is_unknown = rule.conditions.contains(&Condition::Unknown);
        if !self.route.host.skipped.is_empty() && self.route.host.skipped.contains(&rule.origin.id()) {
            self.findings.note(format!("Skipped: {}", rule.origin));
            return Ok(Vec::new());
        }
        // Programs use marks and statistics for their published ports.
        if rule.owner.is_some() && is_unknown && !self.base.is_nat && self.route.publisher != rule.owner {
            if rule.target == Target::Accept {
                self.findings
                    .note(format!("What this rule accepts can need an `allow`: {}", rule.origin.text));
            }
            return Ok(Vec::new());
        }
        let mut decisions = self.target(rule, packets, depth)?;
        if rule.owner.is_some() {
            // The owner goes on denying.
            decisions.retain(|decision| {
                decision.owner().is_none() || !(decision.denies() || decision.verdict == Verdict::Unknown)
            });
        }
        for decision in &mut decisions {
            if is_unknown && rule.owner.is_none() {
                decision.doubt = Some(rule.origin.clone());
            }
            for condition in &rule.conditions {
                if let Condition::Rate { limit, is_over, is_shared } = *condition {
                    apply_rate(decision, rule, limit, is_over);
                    if is_shared && decision.doubt.is_none() {
                        self.findings.note(format!(
                            "A rate that all sources share counts for each source: {}",
                            rule.origin.text
                        ));
                    }
                }
            }
        }
        Ok(decisions)
    }

    fn target(&mut self, rule: &'a Rule, packets: Packets, depth: usize) -> Result<Vec<Decision>, String> {
        let is_specific = |condition: &Condition| {
            matches!(condition, Condition::In(Field::Port | Field::Source | Field::Destination, _))
        };
        let kind = match rule.owner {
            Some(owner) => Kind::Owned(owner),
            None if rule.conditions.iter().any(is_specific) => Kind::Explicit,
            None => Kind::Remainder,
        };
        let decide = |verdict| Decision {
            packets: packets.clone(),
            verdict,
            origin: rule.origin.clone(),
            comment: rule.comment.clone(),
            doubt: None,
            kind,
        };
        let name = match &rule.target {
            Target::Masquerade if self.base.is_nat => return Ok(vec![decide(Verdict::Masquerade)]),
            // This can be SNAT, after which a packet meets no further rule.
            Target::Modify if self.base.is_nat && self.base.hook == Hook::Postrouting => {
                return Ok(vec![decide(Verdict::Unknown)]);
            }
            Target::Continue | Target::Modify | Target::Masquerade => return Ok(Vec::new()),
            Target::Accept => return Ok(vec![decide(Verdict::ALLOW)]),
            Target::Return => return Ok(vec![decide(Verdict::Return(None))]),
            Target::Deny { rejects } if !self.base.is_nat => {
                return Ok(vec![decide(Verdict::Deny { rejects: *rejects })]);
            }
            Target::Translate(to) if self.base.is_nat => return Ok(vec![decide(Verdict::Translate(*to))]),
            Target::Jump(name) | Target::Goto(name)
                if self.table.chains.contains_key(name) || owner_of(name).is_some() =>
            {
                name
            }
            _ => return Ok(vec![decide(Verdict::Unknown)]),
        };
        if depth == JUMPS_MAX {
            return Err(rule.origin.error(format!("the jumps have a loop, or more than {JUMPS_MAX} levels")));
        }
        let mut decisions: Vec<Decision> =
            self.jump(name, depth + 1)?.iter().filter_map(|inner| inner.within(&packets)).collect();
        for decision in decisions.iter_mut().filter(|decision| decision.comment.is_none()) {
            decision.comment.clone_from(&rule.comment);
        }
        if matches!(rule.target, Target::Goto(_)) {
            decisions.push(decide(Verdict::Return(None)));
        }
        Ok(decisions)
    }

    fn jump(&mut self, name: &'a str, depth: usize) -> Result<Rc<[Decision]>, String> {
        // That chain has the addresses of the present containers, which matter only behind their published ports.
        let is_direct_access = name == "DOCKER" && !self.base.is_nat && self.route.phase == Phase::New;
        if is_direct_access {
            return Ok(Rc::default());
        }
        let Some(chain) = self.table.chains.get(name) else {
            return Ok(Rc::default());
        };
        if !self.known.contains_key(name) {
            let decisions = self.chain(chain, depth)?;
            self.known.insert(name, decisions.into());
        }
        Ok(self.known[name].clone())
    }

    /// The packets for which the known conditions of a rule hold.
    fn matched(&mut self, rule: &Rule) -> Option<Packets> {
        let mut packets = self.route.packets.clone();
        for condition in &rule.conditions {
            let holds = match condition {
                Condition::In(field, values) => self.restrict(&mut packets, *field, values),
                Condition::Type(field, types) => {
                    self.restrict(&mut packets, *field, &self.addresses(*field, types))
                }
                Condition::Original(field, values) => {
                    packets[*field] = packets[*field].and(values);
                    !packets[*field].is_empty()
                }
                Condition::During(phases) => phases.contains(&self.route.phase),
                Condition::ReversePath(holds) => {
                    if self.route.family == Family::V4 {
                        self.findings.note("The check of the reverse path is left out. The sysctl rp_filter does the same for IPv4.");
                    } else if self.route.host.may_use_ipv6() {
                        self.findings.note("The check of the reverse path is left out for IPv6, so packets with a forged source can pass.");
                    }
                    *holds
                }
                Condition::Rate { .. } | Condition::Unknown => true,
            };
            if !holds {
                return None;
            }
        }
        Some(packets)
    }

    /// Returns whether packets are left.
    fn restrict(&self, packets: &mut Packets, field: Field, values: &Ranges) -> bool {
        let has_no_interface = match field {
            Field::Arriving => self.route.direction == Direction::Outgoing,
            Field::Leaving => matches!(self.base.hook, Hook::Prerouting | Hook::Input),
            _ => false,
        };
        if has_no_interface {
            return values.has(0_u8);
        }
        if let Some(value) = self.route.translated.get(&field) {
            return values.has(*value);
        }
        packets[field] = packets[field].and(values);
        !packets[field].is_empty()
    }

    fn addresses(&self, field: Field, types: &[AddressType]) -> Ranges {
        let Route { family, direction, host, .. } = *self.route;
        let is_own_end = matches!(
            (field, direction),
            (Field::Source, Direction::Outgoing) | (Field::Destination, Direction::Incoming)
        );
        let is_usual = types.contains(if is_own_end { &AddressType::Local } else { &AddressType::Remote });
        let mut exceptions = Vec::new();
        if field == Field::Destination && direction != Direction::Forwarded && !self.base.is_nat {
            if types.contains(&AddressType::Multicast) != is_usual {
                exceptions.push(multicast(family));
            }
            if types.contains(&AddressType::Broadcast) != is_usual && family == Family::V4 {
                let links = host
                    .network
                    .links()
                    .filter(|(_, net)| net.prefix_len() < 31 && !net.addr().is_loopback());
                exceptions.push(Ranges::of(
                    links.filter_map(|(_, net)| family.number(net.broadcast())).chain([u32::MAX.into()]),
                ));
            }
        }
        Ranges::union(&exceptions).negated_if(is_usual)
    }
}

fn apply_rate(decision: &mut Decision, rule: &Rule, limit: Limit, is_over: bool) {
    match (decision.verdict, is_over) {
        (Verdict::Deny { .. }, true) => decision.verdict = Verdict::Throttle(limit),
        (Verdict::Allow(None), false) => decision.verdict = Verdict::Allow(Some(limit)),
        (Verdict::Return(None), false) => decision.verdict = Verdict::Return(Some(limit)),
        _ => decision.doubt = Some(rule.origin.clone()),
    }
}

/// What is left of a decision after an earlier return.
fn after_return(decision: &Decision, earlier: &Decision) -> Vec<Decision> {
    let mut parts: Vec<Decision> =
        decision.packets.without(&earlier.packets).into_iter().map(|part| decision.with(part)).collect();
    let Some(common) = decision.within(&earlier.packets) else { return parts };
    match (earlier.verdict, &earlier.doubt) {
        (Verdict::Return(None), None) => {}
        (Verdict::Return(Some(limit)), None) if common.denies() => {
            parts.push(Decision { verdict: Verdict::Throttle(limit), ..common })
        }
        _ => parts.push(Decision { doubt: Some(earlier.origin.clone()), ..common }),
    }
    parts
}
