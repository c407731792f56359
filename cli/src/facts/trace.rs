//! The texts of `trace` and `trace --live` that the short and the wide form share.
//!
//! If the verdict depends on the way of the packet, the node responds with *choices*: more precise questions, each with its verdict.

use appliance_protocol::enforcement::LaggingHost;
use appliance_protocol::queries::trace::received::{Choice, Host, LiveStep, Packet, Step};

use super::lagging;
use super::words::many;

/// The explanation for a live packet that got no verdict.
pub(crate) const ENDED_ELSEWHERE: &str =
    "the packet ended outside of nftables; check routes, forwarding, rp_filter and iptables-legacy";

/// The warnings about hosts on the way that do not enforce the current rules.
pub(crate) fn not_enforced(hosts: &[LaggingHost]) -> Vec<String> {
    let warning = |cause| format!("{cause}. The rules in force there can differ from this answer.");
    lagging::causes(hosts).into_iter().map(warning).collect()
}

/// Converts a calculated step into a step of a live trace, so that a printer treats both alike.
pub(crate) fn as_live(step: &Step) -> LiveStep {
    let Step { stage, tier, policy, check, rule, action, message, change, .. } = step.clone();
    LiveStep { stage: Some(stage), tier, policy, check, rule, action, message, change, ..LiveStep::default() }
}

/// The flags for one of the `choices`, without those that are the same for all.
pub(crate) fn distinct_flags(choice: &Choice, choices: &[Choice]) -> String {
    let differs = |flag: &(&str, Option<&str>)| choices.iter().any(|other| !flags(other).contains(flag));
    let given = flags(choice).into_iter().filter(differs).filter_map(|(flag, value)| match value? {
        "*" => Some(format!("{flag} '*'")),
        value if flag == "--dnat" && value.starts_with('[') => Some(format!("{flag} '{value}'")),
        value => Some(format!("{flag} {value}")),
    });
    given.collect::<Vec<_>>().join(" ")
}

/// The flags that choose one of several ways, with their values.
fn flags(choice: &Choice) -> [(&'static str, Option<&str>); 6] {
    [
        ("--from", Some(&choice.from)),
        ("--to", Some(&choice.to)),
        ("--via", choice.via.as_deref()),
        ("--interface", choice.interface.as_deref()),
        ("--out-interface", choice.out_interface.as_deref()),
        ("--dnat", choice.dnat.as_deref()),
    ]
}

/// The headline of a live trace that has no single verdict.
pub(crate) fn without_verdict(hosts: &[Host]) -> &'static str {
    let has_packets = hosts.iter().any(|host| !host.recording.packets.is_empty());
    if has_packets { "No single answer" } else { "No packet was traced" }
}

/// The lines about a host in a live trace besides its packets: an error, or why packets are missing.
pub(crate) fn remarks(Host { node, error, recording }: &Host) -> Vec<String> {
    let mut lines = Vec::new();
    match error {
        Some(error) => lines.push(format!("{node}: {error}")),
        None if recording.packets.is_empty() => lines.push(format!("{node}: no packet of a new connection")),
        None => {}
    }
    if recording.established != 0 {
        lines.push(format!(
            "{node}: {} of established connections",
            many(recording.established, "packet", "packets")
        ));
    }
    if recording.incomplete {
        lines.push(format!("{node}: some packets are missing, because a buffer was full"));
    }
    lines
}

/// The addresses and interfaces of a packet: ` from CLIENT to SERVER, in eth0`.
pub(crate) fn way(packet: &Packet) -> String {
    let Packet { from, to, dnat, interface, out_interface, .. } = packet;
    let parts = [
        (" from", Some(from)),
        (" to", Some(to)),
        (", translated to", dnat.as_ref()),
        (", in", interface.as_ref()),
        (", out", out_interface.as_ref()),
    ];
    parts.iter().filter_map(|(words, value)| Some(format!("{words} {}", value.as_ref()?))).collect()
}
