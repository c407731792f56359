//! `ctl trace` on a router: several interfaces, reported addresses, forwarded and translated packets, and other tables.

use appliance_tests::eventually::eventually;
use appliance_tests::packets;
use appliance_tests::router::{Routed, endpoint};
use appliance_tests::testbed::policy;

/// Translates two ports of the router to the host behind it, and drops packets to a failsafe port.
const OTHER_TABLE: &str = "nft 'table ip other {
    chain pre { type nat hook prerouting priority -100; tcp dport 81 dnat to 198.51.100.2:8055; tcp dport 82 dnat to 198.51.100.2:8056; }
    chain in { type filter hook input priority 10; tcp dport 22 drop; }
}'";

#[test]
fn trace_agrees_with_packets_on_a_router() {
    let routed = Routed::new();
    let trace = |to: &str| {
        let line = format!("trace --from {} --to {to} -o wide", routed.p0.ipv4);
        routed.node.ctl(&line.split(' ').collect::<Vec<_>>())
    };
    let check = |to: &str, code: i32, expected: &str| {
        eventually(to, || trace(to), |printed| printed.code == code && printed.out.contains(expected)).out
    };
    let reaches_router = |port| packets::tcp(&routed.p0.namespace, routed.r1.ipv4.into(), port);
    check("172.17.0.1:8056/tcp", 0, "no protected host is on the way");
    assert!(reaches_router(8056));

    // The endpoints have no `expectedIPs`, so the trace uses the addresses that the host reports.
    let web = policy(
        "web",
        "applyOnForward: true, ingress: [{action: Allow, protocol: TCP, destination: {ports: [8055]}}]",
    );
    routed.node.apply(&[endpoint("eth0", "h1", ""), endpoint("eth1", "far", ""), web].concat());
    check("h1:8055/tcp --interface eth1", 1, "HostEndpoint r-eth1");
    check("h1:8055/tcp", 0, "the packet arrives at h1 on eth0");
    assert!(packets::tcp(&routed.p0.namespace, [198, 51, 100, 1].into(), 8055));
    let denied = check("h1:8056/tcp", 1, "Deny at revision");
    assert!(reaches_router(8055) && !reaches_router(8056));

    assert_eq!(routed.r1.namespace.shell(OTHER_TABLE), "");
    let via = "--via h1 --interface eth0 --out-interface eth1";
    for (port, published, code) in [(8055, 81, 0), (8056, 82, 1)] {
        check(&format!("198.51.100.2:{port}/tcp {via}"), code, "default/web");
        assert_eq!(packets::tcp(&routed.p0.namespace, routed.p1.ipv4.into(), port), code == 0);
        check(&format!("172.17.0.1:{published}/tcp --dnat 198.51.100.2:{port} {via}"), code, "default/web");
        assert_eq!(reaches_router(published), code == 0);
    }
    check("h1:22/tcp", 0, "Note: not evaluated: other nftables tables");
    assert!(!reaches_router(22));

    // An answer about the past uses the addresses of that time.
    let revision = denied.split_whitespace().nth(3).expect("a revision");
    routed.r1.remove_address("eth1", [198, 51, 100, 1].into());
    check("198.51.100.1:8056/tcp", 2, "no host of the cluster is known to be on the way");
    check(&format!("198.51.100.1:8056/tcp --at {revision}"), 1, "HostEndpoint r-eth0");
}
