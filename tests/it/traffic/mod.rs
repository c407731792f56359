//! What the firewall does, as `drops`, `flows`, `suggest` and `unused` show it.

mod cluster_software;
mod drops;
mod foreign_drops;
mod interfaces;
mod observe;
mod records;

use std::net::{IpAddr, UdpSocket};

use appliance_tests::eventually::eventually;
use appliance_tests::netns::Host;
use appliance_tests::node::Node;
use serde_json::Value;

use crate::firewall::ctl;

/// The JSON output of a command.
fn json(node: &Node, line: &str) -> Value {
    serde_json::from_str(&ctl(node, &format!("{line} -o json")).success()).expect("JSON")
}

/// Waits until the output of a command has these texts, whatever the width of its columns.
#[track_caller]
fn shows(node: &Node, line: &str, expected: &[&str]) -> String {
    let words = || ctl(node, line).out.split_whitespace().collect::<Vec<_>>().join(" ");
    eventually(&format!("{expected:?} in `{line}`"), words, |text| {
        expected.iter().all(|part| text.contains(part))
    })
}

/// Sends one datagram to each port, without waiting for answers.
fn send(from: &Host, to: impl Into<IpAddr>, ports: impl IntoIterator<Item = u16>) {
    let (socket, to) = (from.namespace.inside(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket"), to.into());
    for port in ports {
        socket.send_to(b"x", (to, port)).expect("a sent datagram");
    }
}
