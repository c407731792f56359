//! The answer of `trace --live` as text: the verdict, and for each host the packets with the rules that they met.

use appliance_resources::packet::live_trace::{Packet, Recording};
use serde::Deserialize;
use serde_json::Value;

use super::printable;
use super::trace::{Step, aligned, full_name, stage, step};
use crate::error::ClientError;
use crate::response::decode;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct LiveTrace {
    verdict: Option<String>,
    hosts: Vec<Host>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Host {
    node: String,
    error: Option<String>,
    #[serde(flatten)]
    recording: Recording<String, String>,
}

pub(crate) fn render(status: &Value) -> Result<String, ClientError> {
    let LiveTrace { verdict, hosts } = decode(status)?;
    let has_packets = hosts.iter().any(|host| !host.recording.packets.is_empty());
    let otherwise = if has_packets { "No single answer" } else { "No packet was traced" };
    let lines = std::iter::once(verdict.unwrap_or(otherwise.to_owned())).chain(hosts.iter().flat_map(host));
    Ok(lines.map(|line| printable(line.trim_end()) + "\n").collect())
}

fn host(Host { node, error, recording }: &Host) -> Vec<String> {
    let mut lines: Vec<String> = recording.packets.iter().flat_map(|found| packet(node, found)).collect();
    match error {
        Some(error) => lines.push(format!("{node}: {error}")),
        None if lines.is_empty() => lines.push(format!("{node}: no packet of a new connection")),
        None => {}
    }
    if recording.established != 0 {
        lines.push(format!("{node}: {} of established connections", packets(recording.established)));
    }
    if recording.incomplete {
        lines.push(format!("{node}: some packets are missing, because a buffer was full"));
    }
    lines
}

fn packet(node: &str, packet: &Packet<String, String>) -> Vec<String> {
    let Packet { from, to, dnat, interface, out_interface, revision, verdict, steps, .. } = packet;
    let parts = [
        (" from", Some(from)),
        (" to", Some(to)),
        (", translated to", dnat.as_ref()),
        (", in", interface.as_ref()),
        (", out", out_interface.as_ref()),
    ];
    let way: String =
        parts.iter().filter_map(|(words, value)| Some(format!("{words} {}", value.as_ref()?))).collect();
    let trial = if packet.trial { " with the trial" } else { "" };
    let (count, result) = (packets(packet.count), verdict.as_deref().unwrap_or("no verdict"));
    let mut lines = vec![format!("{node}: {count}{way}: {result} at revision {revision}{trial}")];
    for steps in steps.chunk_by(|one, next| place(one) == place(next)) {
        lines.extend(steps.first().map(place));
        lines
            .extend(aligned(&steps.iter().map(row).collect::<Vec<_>>()).iter().map(|row| format!("  {row}")));
    }
    if verdict.is_none() {
        lines.push(
            "  the packet ended outside of nftables; check routes, forwarding, rp_filter and iptables-legacy"
                .to_owned(),
        );
    } else if steps.is_empty() {
        lines.push("  not policed: no endpoint applies to this packet".to_owned());
    }
    lines
}

/// The stage with its endpoint, or another table.
fn place(step: &Step) -> String {
    match (&step.table, &step.endpoint) {
        (Some(table), _) => format!("  table {table}"),
        (None, Some(endpoint)) => format!("  {}, {} {}", stage(step), endpoint.kind, full_name(endpoint)),
        (None, None) => format!("  {}", stage(step)),
    }
}

fn row(found: &Step) -> [String; 3] {
    let [label, action, detail] = step(found);
    match (found.trial, &found.change) {
        (true, _) => [label, action, "on trial".to_owned()],
        (false, Some(_)) => [label, action, detail],
        (false, None) => [label, action, found.message.clone()],
    }
}

fn packets(count: u64) -> String {
    if count == 1 { "1 packet".to_owned() } else { format!("{count} packets") }
}
