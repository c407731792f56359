//! Rate limits with many sources.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets;
use appliance_tests::process::peak_rss;

use super::{assert_has, change, ctl, protected};

/// More than a limit counts.
const SOURCES: u32 = 18_000;

#[test]
fn limit_can_count_an_ipv6_network_as_one_source() {
    let testbed = protected();
    let output = change(&testbed.node, "allow 8055/tcp --limit 2/h --per-64");
    assert_has(&output, &["at most 2/1h from each IPv4 address or IPv6 /64"]);
    assert_has(&ctl(&testbed.node, "get gnp -o yaml").success(), &["appliance/limit: 2/1h per /64"]);
    for server in [IpAddr::V4(testbed.h1.ipv4), IpAddr::V6(testbed.h1.ipv6)].repeat(2) {
        packets::open(&testbed.x.namespace, server, 8055).expect("a connection");
    }
    TestHosts::of(&testbed)
        .check("used up", "x → h1:8055 ✘, x → h1/6:8055 ✘, h2 → h1:8055 ✔, h2 → h1/6:8055 ✘");
    assert!(!ctl(&testbed.node, "status").success().contains("is full"));
}

#[test]
fn full_limit_is_reported_and_its_members_need_no_memory() {
    let testbed = protected();
    let (node, server) = (&testbed.node, testbed.h1.ipv4);
    change(node, "allow 7000/udp --limit 3/h");
    testbed.h1.namespace.ip(&["route", "add", "10.64.0.0/16", "via", "172.17.0.9"]);
    testbed.x.namespace.ip(&["route", "add", "local", "10.64.0.0/16", "dev", "lo"]);
    assert!(testbed.pings());
    testbed.x.namespace.inside(|| {
        for number in 1..SOURCES {
            let socket = UdpSocket::bind((Ipv4Addr::from_bits(0x0a40_0000 + number), 0)).expect("a socket");
            socket.send_to(b"x", (server, 7000)).expect("send");
        }
    });
    for command in ["status", "cluster check"] {
        let text = eventually(command, || ctl(node, command).out, |text| text.contains("is full"));
        assert_has(&text, &["the limit of gnp/allow-7000-udp"]);
    }

    // A foreign change causes an audit. With the members, that would need 40 MB.
    let peak = || peak_rss(node.pid().expect("a running node"));
    let before = peak();
    assert_eq!(testbed.h1.namespace.shell("nft add chain inet appliance foreign"), "");
    eventually_true("the repair", || node.log().contains("undid a change"));
    assert!(peak() < before + 20_000_000, "from {before} to {} bytes", peak());

    change(node, "allow 7000/udp --limit 3/m");
    eventually_true("the end of the gap", || !ctl(node, "status").success().contains("is full"));
}
