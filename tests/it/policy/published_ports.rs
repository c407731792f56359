//! Ports that other programs publish by DNAT. Traces and PolicyTests must say what real packets do.

use std::net::IpAddr;

use appliance_tests::containers::{IPTABLES, container};
use appliance_tests::eventually::eventually;
use appliance_tests::netns::Host;
use appliance_tests::packets;
use appliance_tests::testbed::{BARE, Testbed, policy};

const NFT: &str = "nft 'table inet own { chain pre { type nat hook prerouting priority -90;
    ip saddr 172.17.0.0/30 tcp dport 7005 accept
    iifname \"eth*\" tcp dport { 7005, 7020-7022 } dnat ip to 10.88.0.2:80
    ip saddr != { 172.17.0.9, 10.0.0.0/8 } tcp dport 7006-7007 dnat ip to 10.88.0.2:80
    iif eth0 meta l4proto { tcp, udp } th dport 7013 dnat ip to 10.88.0.2:80
    udp dport 7008 dnat ip to 10.88.0.2:80
    tcp dport 7009 redirect to 8055
    tcp dport 7030 meta mark 0 dnat ip to 10.88.0.2:80
    }; }'";

fn trace(testbed: &Testbed, from: &Host, port: u16) -> String {
    let (from, to) = (from.ipv4.to_string(), format!("h1:{port}/tcp"));

    testbed.node.ctl(&["trace", "--from", &from, "--to", &to, "-o", "wide"]).out
}

fn publish(testbed: &Testbed) {
    let _ = testbed.h1.namespace.shell(&format!("set -e\n{IPTABLES}\n{NFT}"));
    eventually(
        "the rules to be reported",
        || trace(testbed, &testbed.x, 7005),
        |trace| trace.contains("table inet own"),
    );
}

#[test]
fn trace_agrees_with_real_packets() {
    let testbed = Testbed::enforcing(BARE);
    let _container = container(&testbed);
    publish(&testbed);
    let open_ports = |client: &Host| {
        let ports = (7001..=7009).chain([7012, 7013, 7022, 7023]);
        let probe = |port| packets::tcp(&client.namespace, IpAddr::V4(testbed.h1.ipv4), port).then_some(port);
        let open: Vec<u16> = std::thread::scope(|scope| {
            let probes: Vec<_> = ports.clone().map(|port| scope.spawn(move || probe(port))).collect();
            probes.into_iter().filter_map(|probe| probe.join().expect("a probe")).collect()
        });
        for port in ports {
            let (trace, expected) =
                (trace(&testbed, client, port), if open.contains(&port) { "Allow" } else { "Deny" });
            assert!(
                trace.starts_with(expected) && !trace.contains("cannot tell"),
                "{} to {port}: {trace}",
                client.ipv4
            );
        }
        open
    };
    assert_eq!(open_ports(&testbed.x), [7001, 7003, 7004, 7005, 7012, 7013, 7022]);
    assert_eq!(open_ports(&testbed.h2), [7001, 7003, 7004, 7006, 7007, 7012, 7013, 7022]);
    assert!(trace(&testbed, &testbed.x, 7001).contains("table ip nat translates it to 10.88.0.2:80"));
    let unknown = trace(&testbed, &testbed.x, 7030);
    assert!(
        unknown.starts_with("Deny") && unknown.contains("cannot tell whether a DNAT rule in table inet own"),
        "{unknown}"
    );

    // Only a test whose connections meet that rule gets the warning.
    assert!(!testbed.node.ctl(&["test"]).err.contains("cannot read"));
    testbed.node.apply(
        "apiVersion: appliance/v1\nkind: PolicyTest\nmetadata: {name: unknown}\nspec: {cases: [{from: {nets: [172.17.0.8/29]}, \
         to: {endpoint: h1-eth0}, protocol: TCP, ports: [7030], expect: Deny}]}\n",
    );
    let tested = testbed.node.ctl(&["test"]).err;
    assert!(tested.contains("h1 cannot read all DNAT rules in table inet own"), "{tested}");

    testbed.node.apply(&policy("forwarded", "applyOnForward: true, types: [Ingress]"));
    assert_eq!(open_ports(&testbed.x), [7004]);
}

#[test]
fn rule_for_a_bridge_above_the_endpoint_is_followed() {
    let testbed = Testbed::enforcing(BARE);
    let _container = container(&testbed);
    let _ = testbed.h1.namespace.shell(
        "ip link add br0 up type bridge && ip link set eth0 master br0 && \
         iptables-nft -t nat -A PREROUTING -i br0 -p tcp --dport 7001 -j DNAT --to 10.88.0.2:80",
    );
    eventually("an Allow", || trace(&testbed, &testbed.x, 7001), |trace| trace.starts_with("Allow"));
}

#[test]
fn test_that_a_published_port_breaks_is_an_alarm_and_blocks_no_other_write() {
    let test = |name: &str, expect: &str| {
        format!(
            "---\napiVersion: appliance/v1\nkind: PolicyTest\nmetadata: {{name: {name}}}\nspec: {{cases: [{{from: {{nets: [172.17.0.8/29]}}, \
             to: {{endpoint: h1-eth0}}, protocol: TCP, ports: [7001], expect: {expect}}}]}}\n"
        )
    };
    let testbed = Testbed::enforcing(&format!("{BARE}{}", test("closed", "Deny")));
    let _container = container(&testbed);
    publish(&testbed);
    let status = || testbed.node.ctl(&["cluster", "status"]).out;
    eventually("the alarm", status, |status| {
        status.contains("PolicyTest(closed) case 1 fails because a host publishes the port")
    });
    assert_ne!(testbed.node.ctl(&["test"]).code, 0);
    testbed.node.apply(&policy(
        "unrelated",
        "ingress: [{action: Allow, protocol: TCP, destination: {ports: [443]}}]",
    ));

    // The rule has only the translated port.
    testbed.node.apply(&test("open", "Allow"));
    let closing = policy(
        "closing",
        "applyOnForward: true, ingress: [{action: Deny, protocol: TCP, destination: {ports: [80]}}]",
    );
    let refused = testbed.node.ctl_with(&["apply", "-f", "-"], &closing).failure();
    assert!(refused.contains("PolicyTest open case 1"), "{refused}");
}
