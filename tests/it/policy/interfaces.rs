//! Interfaces that appear, disappear and are renamed, and endpoints that change fast.

use std::net::IpAddr;

use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets::Listeners;
use appliance_tests::testbed::{ALLOWING, BARE, Testbed, object, policy};
use serde_json::Value;

/// The status of an endpoint in the report of the node.
fn reported(testbed: &Testbed, name: &str) -> Value {
    let report = testbed.node.report();
    let endpoints = report["status"]["endpoints"].as_array().cloned().unwrap_or_default();
    endpoints.into_iter().find(|endpoint| endpoint["name"] == name).unwrap_or(Value::Null)
}

fn until_state(testbed: &Testbed, name: &str, state: &str) -> Value {
    eventually(&format!("{name} to be {state}"), || reported(testbed, name), |found| found["state"] == state)
}

fn until_interfaces(testbed: &Testbed, name: &str, interfaces: &[&str]) {
    eventually(
        &format!("{name} at {interfaces:?}"),
        || reported(testbed, name),
        |found| found["interfaces"] == Value::from(interfaces),
    );
}

/// Waits until the link works again, which takes up to a second. Only failsafe ports may be open during this time.
fn wait_link_closed(testbed: &Testbed, case: &str) {
    eventually_true(&format!("{case}: the link to carry packets"), || {
        assert!(!testbed.reaches_udp(8055), "{case}: it is open");
        testbed.reaches(22)
    });
}

#[test]
fn interface_that_returns_is_filtered_again() {
    let testbed = Testbed::enforcing(BARE);
    let hosts = TestHosts::of(&testbed);
    let h1 = &testbed.h1.namespace;
    until_state(&testbed, "h1-eth0", "up");
    h1.ip(&["link", "set", "eth0", "down"]);
    until_state(&testbed, "h1-eth0", "down");
    h1.ip(&["link", "set", "eth0", "up"]);
    wait_link_closed(&testbed, "the interface is up again");
    until_state(&testbed, "h1-eth0", "up");

    h1.ip(&["link", "del", "eth0"]);
    until_state(&testbed, "h1-eth0", "error");
    testbed.lan.plug(h1, "eth0", 2);
    testbed.h1.add_address("eth0", IpAddr::V4(testbed.h1.ipv4));
    // The new interface has another hardware address, so the neighbour cache of x is wrong.
    testbed.x.namespace.ip(&["neigh", "flush", "dev", "eth0"]);
    wait_link_closed(&testbed, "the interface appears");
    hosts.check("the interface appears", "x → h1:8055 ✘, h1 → x:8055 ✘, x → h1:22 ✔");
    until_state(&testbed, "h1-eth0", "up");
    testbed.node.delete("hep", "h1-eth0");
    eventually("the deleted endpoint is not reported", || reported(&testbed, "h1-eth0"), Value::is_null);
}

#[test]
fn renamed_interface_stays_filtered() {
    let testbed = Testbed::enforcing(BARE);
    let hosts = TestHosts::of(&testbed);
    let rename = |from: &str, to: &str| {
        testbed.h1.namespace.ip(&["link", "set", from, "down"]);
        testbed.h1.namespace.ip(&["link", "set", from, "name", to]);
        testbed.h1.namespace.ip(&["link", "set", to, "up"]);
    };
    hosts.check("before", "x → h1:8055 ✘");
    rename("eth0", "lan0");
    until_interfaces(&testbed, "h1-eth0", &["lan0"]);
    wait_link_closed(&testbed, "no interface has the name");
    rename("lan0", "eth0");
    wait_link_closed(&testbed, "the name is back");

    testbed.node.delete("hep", "h1-eth0");
    testbed.node.apply(&object("HostEndpoint", "name: here", "node: h1, expectedIPs: [172.17.0.2]"));
    hosts.check(
        "an endpoint by address",
        "x → h1:8055 ✘, h1 → x:8055 ✘, x → h1 ping ✘, x → h1:22 ✔, h1 → x:53/udp ✔",
    );
    rename("eth0", "lan0");
    eventually(
        "the endpoint to follow the address",
        || reported(&testbed, "here"),
        |here| here["interfaces"][0] == "lan0",
    );
    eventually_true("the link to carry packets", || testbed.reaches(22));
    hosts.check(
        "an endpoint by address under another name",
        "x → h1:8055 ✘, h1 → x:8055 ✘, x → h1:22 ✔, h1 → x:53/udp ✔",
    );

    testbed.node.delete("hep", "here");
    testbed.node.apply(&object("HostEndpoint", "name: all", "node: h1, interfaceName: \"*\""));
    rename("lan0", "eth0");
    wait_link_closed(&testbed, "the wildcard under another name");
}

#[test]
fn interface_stays_filtered_without_its_address_and_after_a_rename_while_the_node_is_stopped() {
    let endpoint =
        |address: &str| object("HostEndpoint", "name: here", &format!("node: h1, expectedIPs: [{address}]"));
    let mut testbed = Testbed::enforcing(&endpoint("172.17.0.2, 172.17.0.200"));
    testbed.h1.add_address("eth0", [172, 17, 0, 99].into());
    testbed.node.apply(&endpoint("172.17.0.99"));
    until_interfaces(&testbed, "here", &["eth0"]);
    testbed.h1.remove_address("eth0", [172, 17, 0, 99].into());
    testbed.h1.namespace.ip(&["link", "set", "eth0", "down"]);
    until_state(&testbed, "here", "down");

    testbed.node.stop();
    testbed.h1.namespace.ip(&["link", "set", "eth0", "name", "lan0", "up"]);
    testbed.node.run();
    until_interfaces(&testbed, "here", &["lan0"]);
    wait_link_closed(&testbed, "another name and no expected address");

    testbed.node.apply(&endpoint("172.17.0.98"));
    TestHosts::of(&testbed).check("the endpoint was changed", "x → h1:8055 ✔");
}

#[test]
fn selectors_find_the_addresses_of_a_renamed_interface() {
    let endpoint = object("HostEndpoint", "name: here", "node: h1, interfaceName: eth0");
    let testbed = Testbed::enforcing(&endpoint);
    let _ = testbed.h1.namespace.shell("ip link set eth0 down && ip link set eth0 name lan0 up");
    testbed.h1.add_address("lan0", [172, 17, 0, 99].into());
    let described = || testbed.node.ctl(&["describe", "hep", "here"]).success();
    eventually("the new address", described, |text| text.contains("172.17.0.99") && text.contains("lan0"));
}

#[test]
fn bridge_gets_the_endpoint_of_its_port() {
    let testbed = Testbed::enforcing(BARE);
    let _ = testbed.h1.namespace.shell(
        "ip link add br0 up type bridge && ip link set eth0 master br0 && ip -4 address flush dev eth0",
    );
    until_interfaces(&testbed, "h1-eth0", &["br0", "eth0"]);
    testbed.h1.add_address("br0", IpAddr::V4(testbed.h1.ipv4));
    wait_link_closed(&testbed, "a port of a bridge");
    until_state(&testbed, "h1-eth0", "up");
}

#[test]
fn loopback_can_have_a_wildcard_or_its_own_endpoint() {
    let wildcard = object("HostEndpoint", "name: all, labels: {ep: h1}", "node: h1, interfaceName: \"*\"");
    let testbed = Testbed::enforcing(&wildcard);
    let _listeners = Listeners::new(&testbed.h1.namespace, &[2379]);
    let hosts = TestHosts::of(&testbed);
    hosts.check(
        "the wildcard",
        "x → h1:8055 ✘, h1 → x:8055 ✘, x → h1 ping ✘, x → h1:22 ✔, h1 → x:53/udp ✔, x → h1/6:8055 ✘, x → h1/6:22 ✔",
    );
    hosts.check(
        "a port must be in both lists to pass lo",
        "lo → lo:2379 ✔, lo → lo/6:2379 ✔, lo → lo:22 ✘, lo → lo:8055 ✘, lo → h1:8055 ✘, lo → lo/6:8055 ✘",
    );
    testbed.node.apply(&policy(
        "lo",
        "ingress: [{action: Allow, source: {nets: [127.0.0.0/8]}}], egress: [{action: Allow, destination: {nets: [127.0.0.0/8]}}]",
    ));
    hosts.check("a policy for 127.0.0.0/8", "lo → lo:8055 ✔, lo → lo/6:8055 ✘, x → h1:8055 ✘");
    testbed.node.delete("gnp", "lo");
    testbed.node.apply(&object(
        "HostEndpoint",
        "name: loopback",
        "node: h1, interfaceName: lo, profiles: [projectcalico-default-allow]",
    ));
    hosts.check("an endpoint of its own", "lo → lo:8055 ✔, lo → lo/6:8055 ✔, lo → h1:8055 ✔, x → h1:8055 ✘");

    testbed.node.apply(&object(
        "HostEndpoint",
        "name: alb, labels: {ep: h1}",
        "node: h1, interfaceName: \"*\", profiles: [projectcalico-default-allow]",
    ));
    hosts.check("two wildcards: the smaller name", "x → h1:8055 ✔");
    until_state(&testbed, "all", "error");
    testbed.node.delete("hep", "alb");
    hosts.check("two wildcards: the other takes over", "x → h1:8055 ✘");
}

#[test]
fn interfaces_without_an_endpoint_stay_open() {
    let testbed = Testbed::enforcing(BARE);
    let hosts = TestHosts::of(&testbed);
    testbed.lan.plug(&testbed.h1.namespace, "cali1", 101);
    testbed.node.apply(&object("HostEndpoint", "name: workload", "node: h1, interfaceName: cali1"));
    let workload = until_state(&testbed, "workload", "error");
    assert!(
        workload["reason"].as_str().is_some_and(|reason| reason.contains("cali")),
        "an endpoint on a workload's interface: {workload:#}"
    );

    let exclude =
        |list: &str| object("FelixConfiguration", "name: default", &format!("interfaceExclude: \"{list}\""));
    for list in ["kube-ipvs0,eth0", "/^eth[0-9]$/"] {
        hosts.check("not excluded", "x → h1:8055 ✘");
        testbed.node.apply(&exclude(list));
        hosts.check(list, "x → h1:8055 ✔, h1 → x:8055 ✔");
        let excluded = until_state(&testbed, "h1-eth0", "error");
        assert!(
            excluded["reason"].as_str().is_some_and(|reason| reason.contains("interfaceExclude")),
            "{excluded:#}"
        );
        testbed.node.apply(&exclude("eth"));
    }
    hosts.check("only whole names count", "x → h1:8055 ✘");
}

#[test]
fn fast_endpoint_changes_are_all_enforced() {
    let testbed = Testbed::new();
    let hosts = TestHosts::of(&testbed);
    let named = |name: &str, interface: &str, profiles: &str| {
        object(
            "HostEndpoint",
            &format!("name: {name}, labels: {{ep: h1}}"),
            &format!("node: h1, interfaceName: {interface}, profiles: [{profiles}]"),
        )
    };
    let write = |manifest: &str| testbed.node.ctl_with(&["apply", "-f", "-"], manifest).success();
    let all = "projectcalico-default-allow";
    // Many changes without waiting. The last one of each name must be enforced.
    let burst = |last: &str| -> String {
        let round = |turn: usize| {
            let interface = if turn.is_multiple_of(2) { "eth0" } else { "eth1" };
            [
                named("burst", interface, all),
                named("burst-eth2", "eth2", ""),
                ALLOWING.replace("\napi", "---\napi"),
                named("h1-eth0", interface, ""),
            ]
            .concat()
        };
        (0..7).map(round).chain([last.to_owned()]).collect()
    };
    let _ = write(&burst(&[named("burst", "eth1", ""), named("h1-eth0", "eth0", all)].concat()));
    let _ = write(&burst(&[named("burst", "eth3", ""), named("h1-eth0", "eth0", "")].concat()));
    testbed.node.wait_enforced();
    hosts.check("an endpoint without policy after a burst", "x → h1:8055 ✘, h1 → x:8055 ✘, x → h1:22 ✔");

    let _ = write(&named("aaa", "eth0", all));
    let _ = write(&object("HostEndpoint", "name: bbb", "node: h1, expectedIPs: [172.17.0.2]"));
    let _ = testbed.node.ctl(&["delete", "hep", "h1-eth0", "burst", "burst-eth2"]).success();
    testbed.node.wait_enforced();
    hosts.check("the first of two endpoints", "x → h1:8055 ✔");
    testbed.node.delete("hep", "aaa");
    hosts.check("the first of two endpoints, deleted", "x → h1:8055 ✘");
    testbed.node.apply(&named("aaa", "eth0", all));
    hosts.check("the first of two endpoints, created again", "x → h1:8055 ✔");
    for _ in 0..5 {
        let _ = testbed.node.ctl(&["delete", "hep", "aaa"]).success();
        let _ = write(&named("aaa", "eth0", ""));
    }
    testbed.node.wait_enforced();
    hosts.check("deleted and created five times", "x → h1:8055 ✘, x → h1:22 ✔");
    eventually_true("the endpoint aaa to be reported as up", || reported(&testbed, "aaa")["state"] == "up");
}
