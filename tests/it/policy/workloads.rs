//! Policy for workloads, and between workloads and their host. A failure prints the name of its case. The
//! policies `p` are replaced for each case.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use appliance_tests::delivery::until_delivered;
use appliance_tests::netns::Host;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets::Listeners;
use appliance_tests::testbed::{ALLOWING, BARE, object, policy};
use appliance_tests::workloads::{Workloads, endpoint, endpoints};

/// An endpoint for all interfaces of h1 that have no other one.
fn wildcard(fields: &str) -> String {
    object(
        "HostEndpoint",
        "name: h1-all, labels: {ep: h1}",
        &format!("node: h1, interfaceName: \"*\", expectedIPs: [172.17.0.2], {fields}"),
    )
}

fn felix(spec: &str) -> String {
    object("FelixConfiguration", "name: default", spec)
}

/// A NetworkPolicy for w1.
fn on_w1(spec: &str) -> String {
    object("NetworkPolicy", "name: p, namespace: default", &format!("selector: \"name == 'w1'\", {spec}"))
}

/// Applies a manifest, and then checks packets.
fn check_with(workloads: &Workloads, hosts: &TestHosts<'_>, case: &str, manifest: &str, expected: &str) {
    workloads.testbed.node.apply(manifest);
    hosts.check(case, expected);
}

#[test]
fn workloads_have_their_own_policy() {
    let workloads = Workloads::new();
    let (node, hosts) = (&workloads.testbed.node, workloads.hosts());
    let check = |case: &str, manifest: &str, expected: &str| {
        check_with(&workloads, &hosts, case, manifest, expected);
    };
    hosts.check(
        "no WorkloadEndpoint exists",
        "w1 → x:8055 ✔, x → w1:8055 ✔, w1 → h1:8055 ✔, h1 → w1:8055 ✔, w1 → w1b/6:8055 ✔, w1 → h1/6:8055 ✔",
    );
    let all = "profiles: [projectcalico-default-allow]";
    check(
        "only another workload has a WorkloadEndpoint",
        &endpoint("w1b", all),
        "w1 → x:8055 ✘, x → w1:8055 ✘, w1 → h1:22 ✘, h1 → w1:8055 ✔, x → w1b:8055 ✔, x → h1:8055 ✔",
    );
    check(
        "workloads without profiles",
        &endpoints(""),
        "w1 → x:8055 ✘, x → w1:8055 ✘, h1 → w1:8055 ✔, w1 → w1b:8055 ✘, x → w1/6:8055 ✘, h1 → w1/6:8055 ✔",
    );
    check(
        "a workload without profiles and one with",
        &endpoint("w1b", all),
        "w1b → x:8055 ✔, w1b → w1:8055 ✘, w1 → w1b:8055 ✘, w1b → w2/6:8055 ✔",
    );
    check(
        "the default profile",
        &endpoints(all),
        "w1 → x:8055 ✔, x → w1:8055 ✔, w1 → w1b:8055 ✔, w2 → w1:8055 ✔, w1 → w2/6:8055 ✔, x → w1/6 ping ✔",
    );

    let from_w2 = "ingress: [{action: Allow, source: {selector: \"name == 'w2'\"}}]";
    check(
        "only ingress rules",
        &on_w1(from_w2),
        "w2 → w1:8055 ✔, w1b → w1:8055 ✘, w1 → w1b:8055 ✔, w2 → w1/6:8055 ✔, w1b → w1/6:8055 ✘",
    );
    check(
        "the type Egress without rules",
        &on_w1(&format!("{from_w2}, types: [Ingress, Egress]")),
        "w2 → w1:8055 ✔, w1b → w1:8055 ✘, w1 → w1b:8055 ✘, w1 → x:8055 ✘, w1 → x:53/udp ✘",
    );
    check(
        "egress rules without the type Egress",
        &on_w1(&format!("{from_w2}, egress: [{{action: Deny}}], types: [Ingress]")),
        "w1 → w1b:8055 ✔, w1b → w1:8055 ✘",
    );
    check(
        "only egress rules",
        &on_w1("egress: [{action: Allow, destination: {selector: \"name == 'w2'\"}}]"),
        "w1 → w2:8055 ✔, w1 → w1b:8055 ✘, w1b → w1:8055 ✔, w1 → w2/6:8055 ✔, w1 → w1b/6:8055 ✘",
    );
    check(
        "empty ingress rules admit only the own host",
        &on_w1("ingress: []"),
        "x → w1:8055 ✘, w1b → w1:8055 ✘, w2 → w1:8055 ✘, h1 → w1:8055 ✔, w1 → x:8055 ✔, w1 → w2:8055 ✔",
    );
    check(
        "workloads have no failsafe ports",
        &on_w1("ingress: [{action: Deny}], egress: [{action: Deny}]"),
        "x → w1:22 ✘, w1 → x:53/udp ✘, x → w1/6:22 ✘, h1 → w1:22 ✔, x → w1b:8055 ✔",
    );
    let other = "name: p, namespace: other";
    node.delete("np", "p");
    check(
        "another namespace",
        &object("NetworkPolicy", other, "ingress: [{action: Deny}], egress: [{action: Deny}]"),
        "x → w1:8055 ✔, w1 → w1b:8055 ✔",
    );
    check(
        "a NetworkPolicy selects no host endpoint",
        &format!(
            "{ALLOWING}{}",
            object("NetworkPolicy", "name: p, namespace: default", "ingress: [{action: Deny}]")
        ),
        "x → h1:8055 ✔, w1b → w1:8055 ✘, h1 → x:8055 ✔",
    );
    node.delete("np", "p");
    node.delete("hep", "h1-eth0");
    let deny = "selector: all(), ingress: [{action: Deny}], egress: [{action: Deny}]";
    check(
        "a global policy, and a host without an endpoint",
        &object("GlobalNetworkPolicy", "name: p", deny),
        "x → h1:8055 ✔, h1 → x:8055 ✔, w1 → w1b:8055 ✘, x → w1:8055 ✘, w1 → x/6:8055 ✘",
    );
}

#[test]
fn namespaces_and_service_accounts_select_workloads() {
    let workloads = Workloads::new();
    let hosts = workloads.hosts();
    let check = |case: &str, manifest: &str, expected: &str| {
        check_with(&workloads, &hosts, case, manifest, expected);
    };
    let all = "projectcalico-default-allow";
    workloads.testbed.node.apply(
        &[
            object("Profile", "name: kns.other", "labelsToApply: {pcns.team: a}"),
            object("Profile", "name: ksa.default.builder", "labelsToApply: {pcsa.role: ci}"),
            object("GlobalNetworkSet", "name: outside", "nets: [172.17.0.9/32, \"fd17::9/128\"]"),
            endpoint("w1", &format!("profiles: [{all}]")),
            endpoint(
                "w1b",
                &format!(
                    "serviceAccountName: builder, profiles: [ksa.default.builder, {all}], \
                     ports: [{{name: web, protocol: TCP, port: 8055}}]"
                ),
            ),
            endpoint("w2", &format!("profiles: [kns.other, {all}]"))
                .replace("namespace: default", "namespace: other"),
            ALLOWING.replace("\napi", "---\napi"),
        ]
        .concat(),
    );
    let from = |source: &str| on_w1(&format!("ingress: [{{action: Allow, source: {{{source}}}}}]"));
    let cases = [
        ("selector: all()", "w1b → w1:8055 ✔, w2 → w1:8055 ✘, x → w1:8055 ✘"),
        ("selector: all(), namespaceSelector: all()", "w1b → w1:8055 ✔, w2 → w1:8055 ✔, x → w1:8055 ✘"),
        ("namespaceSelector: global()", "w1b → w1:8055 ✘, w2 → w1:8055 ✘, x → w1:8055 ✔, x → w1/6:8055 ✔"),
        ("namespaceSelector: team == 'a'", "w1b → w1:8055 ✘, w2 → w1:8055 ✔, x → w1:8055 ✘"),
        ("notSelector: name == 'w1b'", "w1b → w1:8055 ✘, w2 → w1:8055 ✘, x → w1:8055 ✘"),
        ("serviceAccounts: {names: [builder]}", "w1b → w1:8055 ✔, w2 → w1:8055 ✘, x → w1:8055 ✘"),
        ("serviceAccounts: {selector: role == 'ci'}", "w1b → w1:8055 ✔, w2 → w1:8055 ✘, x → w1:8055 ✘"),
        ("nets: [10.65.1.0/24]", "w1b → w1:8055 ✘, w2 → w1:8055 ✔, x → w1:8055 ✘"),
    ];
    for (source, expected) in cases {
        check(source, &from(source), expected);
    }
    workloads.testbed.node.delete("np", "p");
    check(
        "a port of a workload by name",
        &object(
            "NetworkPolicy",
            "name: p, namespace: default",
            "selector: has(name), ingress: [{action: Allow, protocol: TCP, destination: {ports: [web]}}]",
        ),
        "x → w1b:8055 ✔, x → w1b:8056 ✘, x → w1:8055 ✘, x → w1b/6:8055 ✔",
    );
    workloads.testbed.node.delete("np", "p");
    let global = |selector: &str| {
        object("GlobalNetworkPolicy", "name: p", &format!("{selector}, ingress: [{{action: Deny}}]"))
    };
    check(
        "a policy for all namespaces",
        &global("namespaceSelector: all()"),
        "x → w1:8055 ✘, x → w1b:8055 ✘, x → h1:8055 ✔",
    );
    check(
        "a policy for a service account",
        &global("serviceAccountSelector: role == 'ci'"),
        "x → w1:8055 ✔, x → w1b:8055 ✘, x → h1:8055 ✔",
    );
}

#[test]
fn policy_of_the_host_and_of_its_workloads_are_separate() {
    let workloads = Workloads::with_endpoints();
    let (node, hosts) = (&workloads.testbed.node, workloads.hosts());
    let check = |case: &str, manifest: &str, expected: &str| {
        check_with(&workloads, &hosts, case, manifest, expected);
    };
    hosts.check(
        "a workload cannot reach its host by default",
        "w1 → h1:8055 ✘, w1 → h1:22 ✘, h1 → w1:8055 ✔, w1 → h2:8055 ✔, w1 → h1/6:8055 ✘, h1 → w1/6:8055 ✔, w1 → h2/6:8055 ✔",
    );
    check(
        "a host endpoint without policy",
        BARE,
        "x → h1:8055 ✘, h1 → x:8055 ✘, x → h1:22 ✔, w1 → w2:8055 ✔, x → w1:8055 ✔, x → w1/6:8055 ✔",
    );
    node.delete("hep", "h1-eth0");
    check(
        "a host endpoint on a workload's interface",
        &object("HostEndpoint", "name: cali, labels: {ep: h1}", "node: h1, interfaceName: cali1"),
        "w1 → x:8055 ✔, x → w1:8055 ✔, h1 → w1:8055 ✔",
    );
    node.delete("hep", "cali");
    check(
        "a wildcard without policy",
        &wildcard(""),
        "x → h1:8055 ✘, h1 → x:8055 ✘, x → h1:22 ✔, w1 → w2:8055 ✔, x → w1:8055 ✔",
    );
    hosts.check(
        "from the host, with a wildcard",
        "h1 → w1:8055 ✔, h1 → w2:8055 ✘, w1 → w2:8055 ✔, h1 → h2:8055 ✘, h1 → w1/6:8055 ✔",
    );
    check(
        "applyOnForward on the wildcard",
        &policy("p", "applyOnForward: true, ingress: [{action: Deny}], egress: [{action: Allow}]"),
        "x → w1:8055 ✘, w1 → x:8055 ✘, w1 → w1b:8055 ✘, h1 → w1:8055 ✔, h1 → x:8055 ✔, x → w1/6:8055 ✘, w1 → x/6:8055 ✘",
    );
    check(
        "host policy does not admit workloads",
        &policy("p", "ingress: [{action: Allow}]"),
        "w1 → h1:8055 ✘, x → h1:8055 ✔",
    );
    check(
        "host policy does not admit workloads with pre-DNAT policy",
        &policy("p", "preDNAT: true, applyOnForward: true, ingress: [{action: Allow}]"),
        "w1 → h1:8055 ✘, w1 → h1/6:8055 ✘, x → h1:8055 ✔, w1 → w1b:8055 ✔",
    );
    check(
        "host policy and the action Accept",
        &[felix("defaultEndpointToHostAction: Accept"), policy("p", "ingress: [{action: Deny}]")].concat(),
        "w1 → h1:8055 ✔, w1 → h1/6:8055 ✔, x → h1:8055 ✘",
    );
    check(
        "host policy and the action Accept with pre-DNAT policy",
        &policy("p", "preDNAT: true, applyOnForward: true, ingress: [{action: Deny}]"),
        "w1 → h1:8055 ✘, w1 → w1b:8055 ✘, w1 → x:8055 ✘, h1 → w1:8055 ✔, w1 → h1/6:8055 ✘",
    );
    node.delete("gnp", "p");
    node.delete("hep", "h1-all");
    hosts.check("the action Accept", "w1 → h1:8055 ✔, w1 → h1/6:8055 ✔");
    check(
        "the workload's egress policy denies its host",
        &on_w1("egress: [{action: Deny, destination: {nets: [172.17.0.2/32]}}, {action: Allow}]"),
        "w1 → h1:8055 ✘, w1 → h2:8055 ✔, w1 → h1/6:8055 ✔",
    );
    node.delete("np", "p");
    check(
        "the action Return",
        &felix("defaultEndpointToHostAction: Return"),
        "w1 → h1:8055 ✔, x → h1:8055 ✔",
    );
    let output = workloads.testbed.h1.namespace.shell(
        "nft add table inet foreign
         nft add chain inet foreign in '{ type filter hook input priority 10; policy drop; }'
         nft add rule inet foreign in iifname eth0 accept",
    );
    assert_eq!(output, "");
    hosts.check("the action Return, on a host whose own rules deny", "w1 → h1:8055 ✘, x → h1:8055 ✔");
}

#[test]
fn workloads_send_only_from_their_addresses_and_without_tunnels() {
    let workloads = Workloads::with_endpoints();
    let (testbed, hosts) = (&workloads.testbed, workloads.hosts());
    let _listeners = [&testbed.x, &workloads.w1].map(|host| Listeners::new(&host.namespace, &[4789]));
    hosts.check(
        "VXLAN from a workload",
        "w1 → x:4789/udp ✘, x → w1:4789/udp ✔, w1 → x/6:4789/udp ✘, w1 → x:4789 ✔",
    );
    testbed.node.apply(&felix("allowVXLANPacketsFromWorkloads: true"));
    hosts
        .check("VXLAN from a workload, allowed", "w1 → x:4789/udp ✔, x → w1:4789/udp ✔, w1 → x/6:4789/udp ✔");

    let spoofed = Ipv4Addr::new(10, 65, 0, 99);
    workloads.w1.namespace.ip(&["addr", "add", &format!("{spoofed}/32"), "dev", "lo"]);
    assert!(arrives(&workloads.w1, workloads.w1.ipv4, &testbed.x), "its own address");
    assert!(!arrives(&workloads.w1, spoofed, &testbed.x), "an address that is not routed to the workload");
    let prefixes = "profiles: [projectcalico-default-allow], allowSpoofedSourcePrefixes: [10.65.0.96/28]";
    testbed.node.apply(&[felix("workloadSourceSpoofing: Any"), endpoint("w1", prefixes)].concat());
    assert!(arrives(&workloads.w1, spoofed, &testbed.x), "an address in allowSpoofedSourcePrefixes");
}

/// Whether a datagram with this source address arrives. An answer would not find its way back.
fn arrives(from: &Host, source: Ipv4Addr, to: &Host) -> bool {
    let receiver = to.namespace.inside(|| UdpSocket::bind((to.ipv4, 0))).expect("a receiver");
    receiver.set_nonblocking(true).expect("a flag");
    let address = receiver.local_addr().expect("the address of the receiver");
    let sender = from.namespace.inside(|| UdpSocket::bind((source, 0))).expect("a sender");
    until_delivered(&to.namespace, || sender.send_to(b"?", address)).expect("send a datagram");
    receiver.recv_from(&mut [0; 8]).is_ok_and(|(_, from)| from.ip() == IpAddr::V4(source))
}

#[test]
fn host_without_forwarding_reaches_its_workloads() {
    let workloads = Workloads::with_endpoints();
    for host in [&workloads.testbed.h1, &workloads.testbed.h2] {
        assert_eq!(host.namespace.shell("echo 0 >/proc/sys/net/ipv4/ip_forward"), "");
    }
    workloads.hosts().check(
        "no forwarding",
        "h1 → h2:8055 ✔, h2 → h1:8055 ✔, h1 → w1:8055 ✔, w1 → w2:8055 ✘, h1 → w2:8055 ✘",
    );
}
