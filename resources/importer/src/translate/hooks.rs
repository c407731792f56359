//! Combines all base chains on the way of a packet into one list of [`Decision`]s, which are rules without jumps. A packet passes only if
//! each of these chains accepts it, so the result is the intersection of what the chains allow.
//!
//! [`walk`] flattens one chain. Its decisions can still have two things that our rules cannot express, and this file resolves both:
//!
//! * A *doubt* marks a decision whose rule has a match that the import does not understand, such as `-m time --weekdays Sat -j DROP`. If the
//!   chain would drop these packets anyway, the decision is left out. Otherwise the rule is reported as unknown.
//! * A *throttle* drops only the packets beyond a rate, and lets the others go on, such as `tcp dport 22 limit rate over 6/minute drop`. It
//!   becomes the limit of the later rules that allow its packets: `tcp dport 22 accept` turns into an `allow` with a limit.
//!
//! A decision is a *remainder* ([`Kind::Remainder`]) if it only takes what the earlier rules have left, as the policy of a chain or a final
//! `-j REJECT` does. Later steps may shrink or omit a remainder, whereas they try to keep a rule in which the user has named a port.

use std::rc::Rc;

use appliance_resources::compact::CompactSort;

use super::decision::{Decision, Decisions, Direction, Kind, Verdict, reached};
use super::host::Findings;
use super::merge;
use super::route::Route;
use super::walk;
use crate::model::firewall::{Base, Chain, Firewall, Hook, Origin, Phase, Table};

/// The priority of DNAT. Earlier chains see the original destination.
const DNAT_PRIORITY: i32 = -100;

/// The decisions for all packets of a route, in the order in which they apply. Each one allows or denies, and the last one matches every
/// packet of the route.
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

    // A chain that runs before DNAT sees the packets as they have arrived.
    let before_nat = Route {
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
            let route_at_chain = if is_before_nat { &before_nat } else { route };
            let mut decisions = walk::flatten(route_at_chain, table, chain, base, findings)?;

            // The policy of the chain decides about all other packets.
            let policy = if base.drops { Verdict::DROP } else { Verdict::ALLOW };
            let remainder = Decision::new(route.packets.clone(), policy);
            decisions.push(Decision { origin: policy_of(table, base), ..remainder });

            let decisions = resolve_doubts(decisions, findings);
            let decisions = throttles_to_limits(decisions, findings)?;
            combined = intersect(combined, &Decisions::from_iter(reachable(decisions)), findings)?;
        }
    }
    Ok(merge::neighbours(reachable(combined)))
}

/// Reports each denial in a NAT chain as an unknown rule. Such a chain can drop packets too, but which ones depends on the translations in
/// the other chains.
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

/// Names the policy of a base chain like a rule, for messages and for `--skip`.
fn policy_of(table: &Table, base: Base) -> Rc<Origin> {
    let text = format!("the policy of {:?}", base.hook).to_lowercase();

    Rc::new(Origin { place: format!("table {}", table.name), text })
}

/// The base chains at one hook for the IP version of the route, in the order of their priorities.
pub(super) fn base_chains<'a>(
    firewall: &'a Firewall,
    route: &Route<'_>,
    hook: Hook,
) -> Vec<(&'a Table, &'a Chain, Base)> {
    let mut chains = Vec::new();
    for table in firewall.tables.iter().filter(|table| table.family == route.family) {
        chains.extend(
            table
                .chains
                .values()
                .filter_map(|chain| Some((table, chain, chain.base.filter(|base| base.hook == hook)?))),
        );
    }
    chains.compact_sort_by_key(|(_, _, base)| base.priority);
    chains
}

/// Leaves out the decisions that no packet reaches. The last decision of the input must match all packets, and the last one of the result
/// does so too.
pub(super) fn reachable(decisions: Vec<Decision>) -> Vec<Decision> {
    let Some(last) = decisions.last().cloned() else { return decisions };

    let mut earlier = Decisions::default();
    for decision in decisions {
        if !earlier.covers(&decision.packets) {
            earlier.push(decision);
        }
    }

    // If the final decision was unreachable, the one that ends the list is widened to all packets in its place.
    let mut decisions = earlier.into_vec();
    if let Some(end) = decisions.last_mut() {
        end.packets = last.packets;
    }
    decisions
}

/// Removes the decisions with a doubt or an unknown verdict. Their rule is reported as unknown, unless the later decisions give its packets
/// the same verdict, or the earlier ones leave it no packet.
///
/// It also removes a limit without effect: one whose excess packets are all allowed by later decisions.
fn resolve_doubts(decisions: Vec<Decision>, findings: &mut Findings) -> Vec<Decision> {
    // The list is read from its end, so that `later` has only decisions without a doubt.
    let (mut earlier, mut later) = (Decisions::from_iter(decisions), Decisions::default());
    while let Some(mut decision) = earlier.pop() {
        let is_followed_by = |verdict: Verdict| {
            later.following(&decision.packets).iter().all(|next| next.verdict.is_like(verdict))
        };

        if decision.doubt.is_some() || decision.verdict == Verdict::Unknown {
            let is_without_effect = is_followed_by(decision.verdict) || earlier.covers(&decision.packets);
            if !is_without_effect {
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

/// Replaces the throttles with limits. Each later decision that allows some packets of a throttle is preceded by a copy for these packets,
/// which has the throttle's limit.
fn throttles_to_limits(decisions: Vec<Decision>, findings: &mut Findings) -> Result<Vec<Decision>, String> {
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

/// The decisions for packets that must pass both lists. Each decision of `first` that allows is split by what `second` does with its packets.
pub(super) fn intersect(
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
                // The packets keep the limit of the first list, if it has one.
                other.verdict = one.verdict;
                other.comment = other.comment.or(one.comment.clone());
            } else if other.denies() && one.kind == Kind::Explicit {
                // The user has not written a denial for just this part, so later steps need not keep it.
                other.kind = Kind::Remainder;
            }
            result.push(other);
        }
    }
    Ok(result)
}
