//! The answer of `trace --live -o wide`: the verdict, and for each host the packets with the rules that they met.

use appliance_protocol::queries::trace::received::{Host, LiveStep, LiveTraceStatus, Packet};
use appliance_resources::text::printable;

use super::trace::{aligned, full_name, stage, step};
use crate::facts::trace::{ENDED_ELSEWHERE, remarks, way, without_verdict};
use crate::facts::words::many;

pub(crate) fn render(LiveTraceStatus { verdict, hosts, .. }: &LiveTraceStatus) -> String {
    let verdict = verdict.as_ref().map_or(without_verdict(hosts).to_owned(), ToString::to_string);

    let lines = std::iter::once(verdict).chain(hosts.iter().flat_map(host));
    lines.map(|line| printable(line.trim_end()) + "\n").collect()
}

fn host(host: &Host) -> Vec<String> {
    let packets = host.recording.packets.iter().flat_map(|found| packet(&host.node, found));
    packets.chain(remarks(host)).collect()
}

fn packet(node: &str, packet: &Packet) -> Vec<String> {
    let Packet { revision, verdict, steps, .. } = packet;
    let way = way(packet);
    let trial = if packet.trial { " with the trial" } else { "" };
    let count = many(packet.count, "packet", "packets");
    let result = verdict.as_ref().map_or("no verdict".to_owned(), ToString::to_string);

    let mut lines = vec![format!("{node}: {count}{way}: {result} at revision {revision}{trial}")];
    for steps in steps.chunk_by(|one, next| place(one) == place(next)) {
        lines.extend(steps.first().map(place));
        lines
            .extend(aligned(&steps.iter().map(row).collect::<Vec<_>>()).iter().map(|row| format!("  {row}")));
    }
    if verdict.is_none() {
        lines.push(format!("  {ENDED_ELSEWHERE}"));
    } else if steps.is_empty() {
        lines.push("  not policed: no endpoint applies to this packet".to_owned());
    }
    lines
}

/// The heading for a step: its stage with the endpoint, or the nftables table of another program.
fn place(step: &LiveStep) -> String {
    match (&step.table, &step.endpoint) {
        (Some(table), _) => format!("  table {table}"),
        (None, Some(endpoint)) => format!("  {}, {} {}", stage(step), endpoint.kind, full_name(endpoint)),
        (None, None) => format!("  {}", stage(step)),
    }
}

fn row(found: &LiveStep) -> [String; 3] {
    let [label, action, detail] = step(found);
    match (found.trial, &found.change) {
        (true, _) => [label, action, "on trial".to_owned()],
        (false, Some(_)) => [label, action, detail],
        (false, None) => [label, action, found.message.clone()],
    }
}
