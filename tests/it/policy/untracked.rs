//! Policy before connection tracking (`doNotTrack`), on two hosts of one cluster. A failure prints the name of its case.

use std::net::IpAddr;

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::netns::Host;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::testbed::{PORTS, object};

/// An untracked policy for the endpoint of one host.
fn untracked(host: &str, spec: &str) -> String {
    object(
        "GlobalNetworkPolicy",
        &format!("name: {host}"),
        &format!("selector: \"ep == '{host}'\", doNotTrack: true, applyOnForward: true, {spec}"),
    )
}

/// The endpoint of a host, whose addresses end with `number`.
fn endpoint(host: &str, number: u8, profiles: &str) -> String {
    object(
        "HostEndpoint",
        &format!("name: {host}-eth0, labels: {{ep: {host}}}"),
        &format!(
            "node: {host}, interfaceName: eth0, expectedIPs: [172.17.0.{number}, \"fd17::{number}\"], \
             profiles: [{profiles}]"
        ),
    )
}

/// Applies a manifest, and waits until both hosts enforce it.
fn apply(cluster: &Cluster, manifest: &str) {
    cluster.nodes[0].apply(manifest);
    cluster.nodes[1].wait_enforced();
}

/// The tracked connections to a port.
fn tracked(host: &Host, port: u16) -> String {
    let list = |family: &str| {
        host.namespace.shell(&format!("conntrack -L -f {family} -p tcp --orig-port-dst {port} 2>/dev/null"))
    };
    list("ipv4") + &list("ipv6")
}

#[test]
fn untracked_policy_applies_before_connection_tracking() {
    let cluster = Cluster::form_with(2, Options { enforce: true, ..Options::default() });
    let (h1, h2, x) = (&cluster.hosts[0], &cluster.hosts[1], cluster.network.host(9));
    let mut listeners: Vec<Listeners> =
        [h1, h2, &x].map(|host| Listeners::new(&host.namespace, &PORTS)).into();
    // The nodes themselves use the other failsafe ports.
    listeners.extend([h1, h2].map(|host| Listeners::new(&host.namespace, &[2379])));
    let hosts = TestHosts::new(&[("h1", h1), ("h2", h2), ("x", &x)]);
    let check = |case: &str, manifest: &str, expected: &str| {
        apply(&cluster, manifest);
        hosts.check(case, expected);
    };
    let from = |host: &str| format!("ingress: [{{action: Allow, source: {{selector: \"ep == '{host}'\"}}}}]");
    let to =
        |host: &str| format!("egress: [{{action: Allow, destination: {{selector: \"ep == '{host}'\"}}}}]");
    let both = |host: &str| format!("{}, {}", from(host), to(host));
    let first = untracked("h1", &both("h2"));

    check(
        "both directions are allowed",
        &[endpoint("h1", 2, ""), endpoint("h2", 3, ""), first.clone(), untracked("h2", &both("h1"))].concat(),
        "h1 → h2:8055 ✔, h2 → h1:8055 ✔, x → h1:8055 ✘, h1 → h2/6:8055 ✔, h2 → h1/6:8055 ✔, x → h1:22 ✔",
    );
    assert_eq!(tracked(h1, 8055) + &tracked(h2, 8055), "", "no connection is tracked");
    check(
        "only ingress is allowed",
        &untracked("h1", &format!("types: [Ingress, Egress], {}", from("h2"))),
        "h1 → h2:8055 ✘, h2 → h1:8055 ✘, h1 → h2:2379 ✔, h2 → h1:2379 ✔, h2 → h1/6:8055 ✘, h2 → h1/6:2379 ✔",
    );
    check(
        "ingress is denied",
        &untracked("h1", &format!("ingress: [{{action: Deny}}], {}", to("h2"))),
        "h1 → h2:8055 ✘, h2 → h1:8055 ✘, h2 → h1/6:8055 ✘, h1 → h2:2379 ✔, x → h1:22 ✔",
    );

    let _ = cluster.ctl(1, &["delete", "gnp", "h1", "h2"]).success();
    apply(
        &cluster,
        &[endpoint("h1", 2, "projectcalico-default-allow"), endpoint("h2", 3, "projectcalico-default-allow")]
            .concat(),
    );
    let mut open = packets::open(&x.namespace, IpAddr::V4(h1.ipv4), 8055).expect("open a connection");
    assert!(packets::carries_data(&mut open));
    let drop = "ingress: [{action: Deny, source: {selector: \"list == 'drop'\"}}]";
    check(
        "a denied set",
        &[
            object("GlobalNetworkSet", "name: drop, labels: {list: drop}", "nets: [172.17.0.9/32]"),
            untracked("h1", drop),
        ]
        .concat(),
        "x → h1:8055 ✘, x → h1 ping ✘, x → h1:22 ✔, h2 → h1:8055 ✔, x → h1/6:8055 ✔, h1 → x:8055 ✘, h1 → x:53/udp ✔",
    );
    assert!(!packets::carries_data(&mut open), "untracked policy applies to open connections too");
}
