//! Port forwards and masquerading, and the policies that the hosts derive from them.

use appliance_tests::eventually::eventually_true;
use appliance_tests::packets::tcp;

use super::{change, check, end_and_comment, interfaces, nets, router};

/// The flags for a selector that nearly has the maximum length.
fn most_sites() -> String {
    Vec::from_iter((1..=48).map(|site| format!("--at site=shop-{site:02}"))).join(" ")
}

#[test]
fn forward() {
    let router = router();
    let clients = nets(63, format!("{},{}", router.p0.ipv4, router.p1.ipv4));
    let flags =
        format!("--from {clients} --on {} {} {}", interfaces("eth0"), most_sites(), end_and_comment());
    change(&router.node, "label h1 site=shop-01");

    change(
        &router.node,
        &format!("port-forward 7000-7255 --to {}:8000-8255 --masquerade {flags}", router.p1.ipv4),
    );

    check(&router, 5_500, "p0 → r1:7055 ✔, p0 → r1:7061/udp ✔, p1 → r1:7055 ✘, p0 → p1:8055 ✘");
}

#[test]
fn masquerading_and_redirect_survive_a_trial_a_deleted_table_and_a_rollback() {
    let router = router();
    let clients = nets(62, format!("198.51.100.0/24,{},{}", router.p1.ipv4, router.p1.ipv6));
    let flags =
        format!("--from {clients} --on {} {} {}", interfaces("eth1*"), most_sites(), end_and_comment());
    change(&router.node, "label h1 site=shop-01");

    // Without a route back, p0 responds only to masqueraded packets.
    router.p0.namespace.ip(&["route", "delete", "default"]);
    router.p0.namespace.ip(&["-6", "route", "delete", "default"]);
    let packets =
        "p1 → p0:8055 ✔, p1 → p0/6:8055 ✔, p1 → r1:81 ✔, p1 → r1/6:81/udp ✔, p0 → r1:81 ✘, p1 → r1:443 ✘";

    change(&router.node, &format!("masquerade --out-on {} {flags}", interfaces("eth0")));
    let before = router.node.revision();
    change(&router.node, &format!("port-forward 81 --to :443 {flags} --confirm 10m --detach"));
    check(&router, 500, packets);
    change(&router.node, "trial confirm --at-console");

    assert_eq!(router.r1.namespace.shell("nft delete table inet appliance"), "");
    eventually_true("the repair", || tcp(&router.p1.namespace, router.r1.ipv4.into(), 81));
    check(&router, 250, packets);

    change(&router.node, &format!("rollback {before} --now"));
    router.hosts().check("without the redirect", "p1 → p0:8055 ✔, p1 → r1:81 ✘");
}

#[test]
fn values_beyond_the_limits_of_a_stored_policy_close_nothing() {
    let router = router();
    change(&router.node, "allow 8055");

    let client = router.p0.ipv4;
    for (annotations, spec) in [
        ("", format!("selector: site != '{}'", "x".repeat(1_014))),
        ("", format!("selector: {}all(){}", "(".repeat(200), ")".repeat(200))),
        ("", format!("selector: all(), from: [{client}, {client}/32]")),
        ("appliance/expires: '2200-12-31T23:00:00-12:00'", "selector: all()".to_owned()),
    ] {
        router.node.apply(&format!(
            "apiVersion: appliance/v1\nkind: NatPolicy\nmetadata: {{name: web, annotations: {{{annotations}}}}}\n\
             spec: {{{spec}, portForward: {{port: 81, toPort: 443}}}}"
        ));
        router.hosts().check(&spec, "p0 → r1:81 ✔, p0 → r1:8055 ✔, p0 → r1:443 ✘");
        router.node.delete("natpolicy", "web");
    }
}

#[test]
fn moved_ranges_are_counted_before_they_are_planned() {
    let router = router();
    let ranges = Vec::from_iter((10_000..20_000).map(|first| format!("{first}-{}", first + 255))).join(" ");
    let line = format!("port-forward {ranges} --to :8000-8255 --from {}", nets(64, router.p0.ipv4));

    let refusal = router.node.ctl_on_host(&Vec::from_iter(line.split(' '))).failure();
    assert!(refusal.contains("forwards; keep the ports"), "{refusal}");
    check(&router, 200, "p0 → r1:10055 ✘");
}
