//! The answer of `trace --live` as text: the verdict, and for each host the packets with the rules that they met.

use serde_json::Value;

use super::printable;
use super::trace::{aligned, full_name, step};
use crate::object::{array, text};

pub(crate) fn render(status: &Value) -> String {
    let hosts = array(status, "/hosts");
    let has_packets = hosts.iter().any(|host| !array(host, "/packets").is_empty());
    let title = status["verdict"].as_str().unwrap_or(if has_packets {
        "No single answer"
    } else {
        "No packet was traced"
    });
    let lines = std::iter::once(title.to_owned()).chain(hosts.iter().flat_map(host));
    lines.map(|line| printable(line.trim_end()) + "\n").collect()
}

fn host(host: &Value) -> Vec<String> {
    let node = text(host, "/node");
    let mut lines: Vec<String> =
        array(host, "/packets").iter().flat_map(|found| packet(&node, found)).collect();
    match host["error"].as_str() {
        Some(error) => lines.push(format!("{node}: {error}")),
        None if lines.is_empty() => lines.push(format!("{node}: no packet of a new connection")),
        None => {}
    }
    if host["established"] != 0 {
        lines.push(format!("{node}: {} of established connections", packets(&host["established"])));
    }
    if host["incomplete"] == true {
        lines.push(format!("{node}: some packets are missing, because a buffer was full"));
    }
    lines
}

fn packet(node: &str, packet: &Value) -> Vec<String> {
    let parts = [
        (" from", "from"),
        (" to", "to"),
        (", translated to", "dnat"),
        (", in", "interface"),
        (", out", "outInterface"),
    ];
    let way = parts
        .map(|(words, field)| {
            packet[field].as_str().map(|value| format!("{words} {value}")).unwrap_or_default()
        })
        .concat();
    let verdict = packet["verdict"].as_str();
    let trial = if packet["trial"] == true { " with the trial" } else { "" };
    let (count, revision) = (packets(&packet["count"]), &packet["revision"]);
    let mut lines = vec![format!(
        "{node}: {count}{way}: {} at revision {revision}{trial}",
        verdict.unwrap_or("no verdict")
    )];
    let steps = array(packet, "/steps");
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
fn place(step: &Value) -> String {
    let (stage, endpoint) = (text(step, "/stage"), &step["endpoint"]);
    match step["table"].as_str() {
        Some(table) => format!("  table {table}"),
        None if endpoint.is_object() => {
            format!("  stage {stage}, {} {}", text(endpoint, "/kind"), full_name(endpoint))
        }
        None => format!("  stage {stage}"),
    }
}

fn row(found: &Value) -> [String; 3] {
    let [label, action, detail] = step(found);
    match (found["trial"] == true, found["revision"].is_number()) {
        (true, _) => [label, action, "on trial".to_owned()],
        (false, true) => [label, action, detail],
        (false, false) => [label, action, text(found, "/message")],
    }
}

fn packets(count: &Value) -> String {
    if count == 1 { "1 packet".to_owned() } else { format!("{count} packets") }
}
