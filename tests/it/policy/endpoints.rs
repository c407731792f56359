//! Which interface an endpoint applies to, and the traffic that an endpoint without policy allows.

use std::net::{IpAddr, Ipv4Addr};

use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets;
use appliance_tests::testbed::{ALLOWING, BARE, Testbed, object};

#[test]
fn endpoint_without_policy_allows_only_failsafe_ports() {
    let testbed = Testbed::new();
    assert!(
        testbed.reaches(8055) && testbed.reaches6(8055) && testbed.gets_out(8055),
        "without an endpoint all traffic is allowed"
    );

    testbed.node.apply(BARE);
    TestHosts::of(&testbed).check(
        "without policy",
        "x → h1:8055 ✘, x → h1/6:8055 ✘, h1 → x:8055 ✘, h1 → x/6:8055 ✘, x → h1 ping ✘, x → h1:8055/udp ✘, \
         x → h1:443 ✘, x → h1/6:443 ✘, h1 → x:443 ✘, h1 → x/6:443 ✘",
    );
    assert!(testbed.reaches(22) && testbed.reaches6(22), "inbound ssh is a failsafe port");
    assert!(!testbed.gets_out(22), "outbound ssh is not");
    assert!(
        packets::udp(&testbed.h1.namespace, IpAddr::V4(testbed.x.ipv4), 53),
        "outbound DNS is a failsafe port"
    );
    assert!(packets::udp(&testbed.h1.namespace, IpAddr::V6(testbed.x.ipv6), 53), "over IPv6 too");
    assert!(packets::tcp(&testbed.h1.namespace, Ipv4Addr::LOCALHOST.into(), 8055), "lo has no endpoint");

    testbed.node.delete("hostendpoint", "h1-eth0");
    assert!(
        testbed.reaches(8055) && testbed.reaches6(8055) && testbed.gets_out(8055) && testbed.pings(),
        "all traffic is allowed after the deletion"
    );
}

#[test]
fn endpoint_by_address_follows_the_address() {
    let testbed = Testbed::new();
    testbed.lan.plug(&testbed.h1.namespace, "eth1", 102);
    let moving: IpAddr = Ipv4Addr::new(172, 17, 0, 77).into();
    let staying: IpAddr = Ipv4Addr::new(172, 17, 0, 78).into();
    testbed.h1.add_address("eth0", moving);
    testbed.h1.add_address("eth1", staying);
    testbed.node.apply(&object("HostEndpoint", "name: by-address", "node: h1, expectedIPs: [172.17.0.77]"));
    // The node notices new addresses a moment later.
    eventually_true("all traffic of eth0 to be filtered, because it has the address", || {
        !testbed.reaches(8055)
    });
    assert!(!testbed.reaches6(8055), "IPv6 too");

    testbed.h1.remove_address("eth0", moving);
    testbed.h1.add_address("eth1", moving);
    let report = eventually(
        "the report to name the new interface",
        || testbed.node.report(),
        |report| report["status"]["endpoints"][0]["interfaces"][1] == "eth1",
    );
    assert_eq!(report["status"]["endpoints"][0]["state"], "up", "{report:#}");
    assert!(!testbed.reaches(8055), "eth0 stays protected");
}

#[test]
fn wildcard_endpoint_covers_interfaces_without_an_endpoint() {
    let testbed = Testbed::new();
    testbed.node.apply(&object(
        "HostEndpoint",
        "name: all, labels: {ep: h1}",
        "node: h1, interfaceName: \"*\"",
    ));
    assert!(!testbed.reaches(8055) && !testbed.gets_out(8055), "filtered like an endpoint with a name");
    assert!(testbed.reaches(22), "failsafe ports are open");
    assert!(!packets::tcp(&testbed.h1.namespace, Ipv4Addr::LOCALHOST.into(), 8055), "lo is an interface too");

    testbed.node.apply(ALLOWING);
    assert!(
        testbed.reaches(8055) && testbed.gets_out(8055),
        "an endpoint for the interface replaces the wildcard"
    );
}

#[test]
fn first_endpoint_by_name_is_enforced_and_the_next_replaces_it() {
    let testbed = Testbed::enforcing(&format!(
        "{}{}",
        object("HostEndpoint", "name: bbb", "node: h1, expectedIPs: [172.17.0.2]"),
        object(
            "HostEndpoint",
            "name: aaa",
            "node: h1, interfaceName: eth0, profiles: [projectcalico-default-allow]"
        ),
    ));
    assert!(testbed.reaches(8055), "aaa is enforced and allows");
    testbed.node.delete("hep", "aaa");
    assert!(!testbed.reaches(8055), "bbb is enforced and denies");
}

#[test]
fn endpoint_of_a_missing_interface_applies_when_it_appears() {
    let testbed = Testbed::enforcing(&object(
        "HostEndpoint",
        "name: later",
        "node: h1, interfaceName: eth9, expectedIPs: [172.17.0.2]",
    ));
    assert!(testbed.reaches(8055), "the address is ignored if the endpoint has an interface name");
    assert_eq!(testbed.node.current_report()["status"]["endpoints"][0]["state"], "error");

    testbed.lan.plug(&testbed.h1.namespace, "eth9", 109);
    eventually_true("the state up", || testbed.node.report()["status"]["endpoints"][0]["state"] == "up");
    assert!(testbed.reaches(8055), "eth0 still has no endpoint");
}

#[test]
fn endpoint_of_another_node_is_ignored() {
    let testbed = Testbed::enforcing(&object("HostEndpoint", "name: other", "node: h2, interfaceName: eth0"));
    assert!(testbed.reaches(8055) && testbed.gets_out(8055));
    let report = testbed.node.current_report();
    assert!(report["status"]["endpoints"].as_array().is_none_or(Vec::is_empty), "{report:#}");
}
