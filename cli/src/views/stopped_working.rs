//! The lines with which a trial reports the connections that its change has stopped. They are printed as they arrive, so they form no
//! table.

use std::collections::BTreeMap;

use appliance_analysis::remedy::RemedyKind;
use appliance_analysis::traffic::{Direction, Flow};
use appliance_resources::Message;
use appliance_resources::name_list::{NAMED_MAX, first_names};

use super::flows::{client, port, server};
use crate::facts::words::many;

/// One line for the connection, and one for each command that it needs. If no command helps, a line names the cause.
pub(crate) fn connection(flow: &Flow) -> Vec<Message> {
    let version = if flow.key.source.is_ipv6() { " (IPv6)" } else { "" };
    let way = if flow.direction == Direction::Outgoing { " on the way out" } else { "" };
    let ends = format!("{}{version} from {} to {}", port(flow), client(flow), server(flow));
    let line = if flow.count == 0 && flow.open > 0 {
        let connections = many(flow.open, "open connection", "open connections");
        format!("Cannot connect again: {ends} ({} has {connections})", flow.host)
    } else {
        let packets = many(flow.count, "packet", "packets");
        format!("Stopped working: {ends} ({} dropped {packets}{way})", flow.host)
    };
    let mut lines = vec![line.into()];

    let commands = Vec::from_iter(flow.description.advice.iter().flat_map(|advice| advice.commands()));
    for (index, remedy) in commands.iter().enumerate() {
        let start = if index == 0 { "  To allow it: " } else { "  and: " };
        lines.push(Message::from(start).ctl(&remedy.command));
    }
    if commands.iter().any(|remedy| remedy.kind != RemedyKind::Allow) {
        // The other remedies take back a part of the trial, which the node refuses while the trial is open.
        lines.push(Message::from("  While the trial is open, run this instead: ").ctl("trial abort"));
    }
    if let (None, Some(why)) = (&flow.description.advice, &flow.description.why) {
        lines.push(format!("  Why: {why}").into());
    }
    lines
}

pub(crate) fn unlisted(count: usize) -> Message {
    format!("Stopped working: {} not listed", many(count, "connection that is", "connections that are"))
        .into()
}

pub(crate) fn not_checked(why: impl Into<Message>) -> Message {
    Message::from("Not checked for dropped connections: ").then(why)
}

/// The hosts that could not be checked, each with the reason: `db1 does not answer, web1 is disarmed`.
pub(crate) fn unknown_hosts(unknown: &BTreeMap<String, String>) -> String {
    first_names(unknown.iter().map(|(host, reason)| format!("{host} {reason}")), NAMED_MAX)
}
