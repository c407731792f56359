//! Combines the base chains on the way of a packet. It passes only if each of them accepts it.

use std::rc::Rc;

use super::decision::{Decision, Decisions, Direction, Kind, Verdict, reached};
use super::host::Findings;
use super::merge;
use super::route::Route;
use super::walk;
use crate::model::firewall::{Base, Chain, Firewall, Hook, Origin, Phase, Table};

/// The priority of DNAT. Earlier chains see the original destination.
const DNAT_PRIORITY: i32 = -100;

/// The decisions for all packets of a route. The last one has all of them, and each allows or denies.
pub(super) fn decide(
    firewall: &Firewall,
    route: &Route<'_>,
    findings: &mut Findings,
) -> Result<Vec<Decision>, String> {
    let hooks: &[Hook] = match route.direction {
        Direction::Incoming => &[Hook::Prerouting, Hook::Input],
        Direction::Outgoing => &[Hook::Output, Hook::Postrouting],
        Direction::Forwarded => &[Hook::Prerouting, Hook::Forward, Hook::Postrouting],
    };
    let original = Route {
        direction: Direction::Incoming,
        phase: Phase::New,
        translated: Default::default(),
        ..route.clone()
    };
    let mut combined = vec![Decision::new(route.packets.clone(), Verdict::ALLOW)];
    for hook in hooks {
        for (table, chain, base) in base_chains(firewall, route, *hook) {
            if base.is_nat {
                report_denials_beside_nat(route, table, chain, base, findings)?;
                continue;
            }

            let is_before_nat = route.phase == Phase::Translated
                && *hook == Hook::Prerouting
                && base.priority < DNAT_PRIORITY;
            let seen = if is_before_nat { &original } else { route };
            let mut decisions = walk::flatten(seen, table, chain, base, findings)?;
            decisions.push(Decision {
                origin: policy_of(table, base),
                ..Decision::new(
                    route.packets.clone(),
                    if base.drops { Verdict::DROP } else { Verdict::ALLOW },
                )
            });
            let decisions = with_limits(without_doubts(decisions, findings), findings)?;
            combined = both(combined, &Decisions::from_iter(reachable(decisions)), findings)?;
        }
    }
    Ok(merge::neighbours(reachable(combined)))
}

/// A chain for NAT can drop packets too, but which ones depends on the translations in the other chains.
fn report_denials_beside_nat(
    route: &Route<'_>,
    table: &Table,
    chain: &Chain,
    base: Base,
    findings: &mut Findings,
) -> Result<(), String> {
    let policy = policy_of(table, base);
    if base.drops && route.host.skipped.contains(&policy.id()) {
        findings.note(format!("Skipped: {policy}"));
    } else if base.drops {
        findings.unknown.insert(policy);
    }

    let as_filter = Base { is_nat: false, ..base };
    let decisions = walk::flatten(route, table, chain, as_filter, &mut Findings::default())?;
    findings.unknown.extend(decisions.into_iter().filter(Decision::denies).map(|denial| denial.origin));
    Ok(())
}

fn policy_of(table: &Table, base: Base) -> Rc<Origin> {
    let text = format!("the policy of {:?}", base.hook).to_lowercase();

    Rc::new(Origin { place: format!("table {}", table.name), text })
}

/// In the order of their priorities.
pub(super) fn base_chains<'a>(
    firewall: &'a Firewall,
    route: &Route<'_>,
    hook: Hook,
) -> Vec<(&'a Table, &'a Chain, Base)> {
    let mut found = Vec::new();
    for table in firewall.tables.iter().filter(|table| table.family == route.family) {
        found.extend(
            table
                .chains
                .values()
                .filter_map(|chain| Some((table, chain, chain.base.filter(|base| base.hook == hook)?))),
        );
    }
    found.sort_by_key(|(_, _, base)| base.priority);
    found
}

/// Leaves out the decisions that no packet reaches. The list still ends with one for all packets.
pub(super) fn reachable(decisions: Vec<Decision>) -> Vec<Decision> {
    let (Some(last), mut earlier) = (decisions.last().cloned(), Decisions::default()) else {
        return decisions;
    };
    for decision in decisions {
        if !earlier.covers(&decision.packets) {
            earlier.push(decision);
        }
    }
    let mut decisions = earlier.into_vec();
    if let Some(end) = decisions.last_mut() {
        end.packets = last.packets;
    }
    decisions
}

/// A doubt does not matter if the packets get the same verdict without the rule. The same holds for a limit.
fn without_doubts(decisions: Vec<Decision>, findings: &mut Findings) -> Vec<Decision> {
    let (mut earlier, mut later) = (Decisions::from_iter(decisions), Decisions::default());
    while let Some(mut decision) = earlier.pop() {
        let is_followed_by = |verdict: Verdict| {
            later.following(&decision.packets).iter().all(|next| next.verdict.is_like(verdict))
        };
        if decision.doubt.is_some() || decision.verdict == Verdict::Unknown {
            if !is_followed_by(decision.verdict) && !earlier.covers(&decision.packets) {
                findings.unknown.insert(decision.doubt.unwrap_or(decision.origin));
            }
            continue;
        }
        if matches!(decision.verdict, Verdict::Allow(Some(_))) && is_followed_by(Verdict::ALLOW) {
            decision.verdict = Verdict::ALLOW;
        }
        later.push(decision);
    }
    later.into_reversed()
}

/// Moves the limit of each throttle to the later decisions that allow its packets.
fn with_limits(decisions: Vec<Decision>, findings: &mut Findings) -> Result<Vec<Decision>, String> {
    let (mut throttles, mut result) = (Decisions::default(), Vec::new());
    for decision in decisions {
        if let Verdict::Throttle(limit) = decision.verdict {
            throttles.push(Decision { verdict: Verdict::Allow(Some(limit)), ..decision });
            continue;
        }
        if decision.verdict == Verdict::ALLOW {
            for throttle in throttles.overlapping(&decision.packets) {
                findings.count(1, &throttle.origin)?;
                result.extend(
                    decision
                        .within(&throttle.packets)
                        .map(|part| Decision { verdict: throttle.verdict, ..part }),
                );
            }
        }
        result.push(decision);
    }
    Ok(result)
}

/// The decisions for packets that must pass both lists.
pub(super) fn both(
    first: Vec<Decision>,
    second: &Decisions,
    findings: &mut Findings,
) -> Result<Vec<Decision>, String> {
    let mut result = Vec::new();
    for one in first {
        let next =
            if one.allows() { reached(second.overlapping(&one.packets), &one.packets) } else { Vec::new() };
        findings.count(next.len(), &one.origin)?;
        if next.iter().all(|other| other.verdict == Verdict::ALLOW) {
            result.push(one);
            continue;
        }
        for mut other in next.into_iter().filter_map(|other| other.within(&one.packets)) {
            if other.verdict == Verdict::ALLOW {
                other.verdict = one.verdict;
                other.comment = other.comment.or(one.comment.clone());
            } else if other.denies() && one.kind == Kind::Explicit {
                other.kind = Kind::Remainder;
            }
            result.push(other);
        }
    }
    Ok(result)
}
