//! Replaces the final denial of a firewalld zone with denials that need no order.
//!
//! A zone allows some ports and denies the rest, before the rules of the next zone. Our `deny` wins over each `allow`, so it cannot mean "the
//! rest". But only the packets that a later rule allows need a denial, and those are usually a few ports:
//!
//! ```text
//! allow 22 from 10.0.0.0/8              allow 22 from 10.0.0.0/8
//! deny  all from 10.0.0.0/8     ──►     deny  80 from 10.0.0.0/8
//! allow 80                              allow 80
//! ```

use appliance_resources::address::Ranges;

use super::commands::has_flags;
use super::decision::{Decision, Decisions, Kind, Verdict};
use super::host::Findings;
use super::route::Route;
use crate::model::interfaces;
use crate::model::packets::{Field, Packets};

/// Upper limit for the denials that replace one. With more, ordered rules are easier to read.
const DENIALS_MAX: usize = 32;

/// The narrow denials that replace `denial`. `allowing` has the later decisions that would allow some of its packets.
///
/// Returns `None` if `denial` does not take the rest after earlier allows, or if commands cannot name the packets.
pub(super) fn denials_without_order(
    denial: &Decision,
    allowing: &[&Decision],
    earlier: &Decisions,
    route: &Route<'_>,
) -> Option<Vec<Decision>> {
    let earlier_allows = |packets: &Packets| {
        Vec::from_iter(earlier.overlapping(packets).filter(|one| one.allows()).map(|one| one.packets.clone()))
    };
    if !denial.denies() || denial.kind != Kind::Remainder || earlier_allows(&denial.packets).is_empty() {
        return None;
    }

    // Deny what a later decision allows, without what an earlier one allows.
    let mut denied = Vec::new();
    for common in allowing.iter().rev().filter_map(|later| later.packets.and(&denial.packets)) {
        let mut parts = vec![common.clone()];
        for allowed in earlier_allows(&common) {
            parts = parts.iter().flat_map(|part| part.without(&allowed)).collect();
            if parts.len() > DENIALS_MAX {
                return None;
            }
        }
        denied.append(&mut parts);
    }

    let is_command = |packets: &Packets| {
        let has_no_negation = |field: Field| interfaces::widened(&packets[field]) == packets[field];
        has_flags(packets, route) && has_no_negation(Field::Arriving) && has_no_negation(Field::Leaving)
    };
    if denied.len() > DENIALS_MAX || !denied.iter().all(is_command) {
        return None;
    }
    Some(denied.into_iter().map(|packets| denial.with(packets)).collect())
}

/// Whether `denial` differs from the `later` decision only for packets that a container sends with a forged source.
///
/// That is so if `later` trusts the bridges of containers, and `denial` ends a zone for addresses that are not on these bridges. Such packets
/// need no rule, because the container can send the same with its own address.
pub(super) fn is_forged_by_container(
    denial: &Decision,
    later: &Decision,
    route: &Route<'_>,
    findings: &mut Findings,
) -> bool {
    let trusts_interfaces =
        later.verdict == Verdict::ALLOW && later.packets.covers_except(Field::Arriving, &route.packets);
    if denial.kind != Kind::Remainder || !trusts_interfaces || route.host.includes_other_hosts {
        return false;
    }

    let bridges = interfaces::patterns(&later.packets[Field::Arriving]);
    let has_other_addresses = |bridge: &String| {
        let links = route.host.network.links().filter(|(name, _)| name == bridge);
        let own = Ranges::new(links.filter_map(|(_, net)| route.family.range(&net)));
        route.host.network.has_containers(bridge)
            && !own.is_empty()
            && !own.overlaps(&denial.packets[Field::Source])
    };

    let is_forged = bridges.iter().all(has_other_addresses);
    if is_forged {
        findings.note(format!(
            "All packets from {} are trusted, even those with a source address of another zone.",
            bridges.join(",")
        ));
    }
    is_forged
}
