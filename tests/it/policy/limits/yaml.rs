//! A rule in YAML whose lists are all full.

use appliance_tests::testbed::object;

use super::{change, check, interfaces, list, nets, router};

/// Ranges of two ports from `first` on, which cannot be joined.
fn ranges(count: usize, first: usize, real: &str) -> String {
    list(count, |number| format!("'{}:{}'", first + 3 * number, first + 3 * number + 1), format!("'{real}'"))
}

#[test]
fn rule_with_all_conditions() {
    let router = router();
    let side = |address, interface, ports| {
        format!(
            "{{nets: [{}], notNets: [{}], notSelector: role == '{}', interfaces: [{}], ports: [{}], notPorts: [{}, 7, 9]}}",
            nets(256, format!("{address}/32")),
            list(256, |number| format!("12.0.{number}.0/25"), "13.0.0.0/8"),
            "x".repeat(1_014),
            interfaces(interface),
            ranges(50, 1_000, ports),
            ranges(23, 2_000, "8056:8057"),
        )
    };
    let source = side(router.p0.ipv4, "eth0", "10000:65535");
    let destination = side(router.p1.ipv4, "eth1", "8055:8060");
    let options = "{annotations: {appliance/expires: '2200-01-01T00:00:00Z', appliance/limit: 10000/1d}}";
    let rule = format!(
        "action: Allow, protocol: TCP, notProtocol: UDP, metadata: {options}, source: {source}, destination: {destination}"
    );

    router.node.apply(&object(
        "GlobalNetworkPolicy",
        "name: full",
        &format!("applyOnForward: true, ingress: [{{{rule}}}]"),
    ));

    check(
        &router,
        400,
        "p0 → p1:8055 ✔, p0 → p1:8056 ✘, p0 → p1:8060 ✔, p0 → p1:8061 ✘, p1 → p0:8055 ✘, p0 → r1:8055 ✘",
    );
}

/// Only enforced policies have a limit for the excluded ports of both sides together.
#[test]
fn staged_rule_with_the_most_excluded_ports_closes_nothing() {
    let router = router();
    change(&router.node, "allow 8055");

    let side = format!("{{notPorts: [{}]}}", ranges(50, 1_000, "80:81"));
    let spec = format!("ingress: [{{action: Deny, protocol: TCP, source: {side}, destination: {side}}}]");
    router.node.apply(&object("StagedGlobalNetworkPolicy", "name: full", &spec));

    check(&router, 200, "p0 → r1:8055 ✔, p0 → r1:8056 ✘");
}
