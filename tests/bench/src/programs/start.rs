//! The size of the binary, one change in a large kernel set beside `nft`, and the time from the start to the first filtered packet.

use std::fs;
use std::net::IpAddr;
use std::process::Command;
use std::time::Instant;

use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::prerequisites;

/// The number of policies for the start measurement.
const POLICIES: usize = 1_000;

pub(crate) fn run(_arguments: &[String]) {
    let lan = Lan::new();
    let host = lan.host(2);
    let size = fs::metadata(prerequisites::appliance()).expect("the binary").len();
    println!("the binary has {:.1} MB (limit: 30)", size as f64 / 1e6);
    one_element(&host);
    first_filtered_packet(&lan, &host);
}

fn one_element(host: &Host) {
    println!(
        "\none element into a set of 100,000, from the calculation to the kernel, against `nft add element`"
    );
    let example = prerequisites::appliance().with_file_name("examples").join("one_element");
    let status = host.namespace.inside(|| Command::new(&example).status());
    assert!(status.is_ok_and(|status| status.success()), "{} failed", example.display());
}

fn first_filtered_packet(lan: &Lan, host: &Host) {
    let client = lan.host(9);
    let _listeners = Listeners::new(&host.namespace, &[8055]);
    let mut node = Node::start(host, "h1");
    let policies: String = (0..POLICIES).map(policy).collect();
    let _ = node.ctl_with(&["apply", "-f", "-"], &policies).success();
    node.apply(
        "{apiVersion: projectcalico.org/v3, kind: HostEndpoint, metadata: {name: h1-eth0, labels: {ep: h1}}, \
         spec: {node: h1, interfaceName: eth0}}",
    );
    node.stop();
    assert_eq!(host.namespace.shell("nft flush ruleset"), "");
    let started = Instant::now();
    node.spawn();
    while packets::udp(&client.namespace, IpAddr::V4(host.ipv4), 8055) {}
    // The last attempt waited for an answer that was blocked. This time does not count.
    let until_closed = started.elapsed().saturating_sub(packets::ATTEMPT);
    println!(
        "\nstart to first filtered packet with {POLICIES} policies stored: {} ms (goal: under 500)",
        until_closed.as_millis()
    );
}

fn policy(number: usize) -> String {
    format!(
        "---\napiVersion: projectcalico.org/v3\nkind: GlobalNetworkPolicy\nmetadata: {{name: p{number}}}\n\
         spec: {{selector: \"ep == 'h1'\", order: {number}, ingress: [{{action: Allow, protocol: TCP, \
         source: {{nets: [10.{}.{}.0/24]}}, destination: {{ports: [{}]}}}}]}}\n",
        number / 250,
        number % 250,
        9000 + number
    )
}
