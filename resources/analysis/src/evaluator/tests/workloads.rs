//! Workloads: their checks, their way to the host, and selectors for namespaces and service accounts.

use super::*;

/// A workload that may send everything.
const WORKLOAD: &str = "
    WorkloadEndpoint | name: h1-k8s-w1-eth0, namespace: apps | node: h1, orchestrator: k8s, pod: w1, endpoint: eth0, interfaceName: cali1, ipNetworks: [10.65.0.2/32], serviceAccountName: web, profiles: [kns.apps, projectcalico-default-allow]
    Profile | name: kns.apps | labelsToApply: {pcns.env: prod}";

#[test]
fn workload_can_send_only_from_its_own_addresses() {
    let evaluator = evaluator(WORKLOAD);
    for (packet, expected) in [
        ("cali1 > eth0: 6 10.65.0.2:1000 > 10.0.0.9:443", "forward-egress Allow NoEndpoint"),
        ("cali1 > eth0: 6 10.65.0.3:1000 > 10.0.0.9:443", "workload-egress Deny WrongSource"),
        ("cali1 > host: 6 10.65.0.3:1000 > 10.0.0.1:443", "workload-to-host Deny WrongSource"),
        ("cali2 > eth0: 6 10.65.0.2:1000 > 10.0.0.9:443", "workload-egress Deny UnknownWorkload"),
        ("eth0 > cali2: 6 10.0.0.9:1000 > 10.65.0.2:443", "workload-ingress Deny UnknownWorkload"),
        ("host > cali2: 6 10.0.0.1:1000 > 10.65.0.2:443", "no stage"),
    ] {
        check(&evaluator, packet, expected);
    }
}

#[test]
fn workload_cannot_send_tunnel_packets() {
    let (vxlan, ip_in_ip) =
        ("cali1 > eth0: 17 10.65.0.2:1000 > 10.0.0.9:4789", "cali1 > eth0: 4 10.65.0.2 > 10.0.0.9");
    let closed = evaluator(WORKLOAD);
    check(&closed, vxlan, "workload-egress Deny Tunnel");
    check(&closed, ip_in_ip, "workload-egress Deny Tunnel");
    let settings = "
        FelixConfiguration | name: default | allowIPIPPacketsFromWorkloads: true, vxlanPort: 4790";
    let open = evaluator(&format!("{WORKLOAD}{settings}"));
    check(&open, vxlan, "forward-egress Allow NoEndpoint");
    check(&open, ip_in_ip, "forward-egress Allow NoEndpoint");
}

#[test]
fn host_is_closed_to_workloads_unless_the_setting_opens_it() {
    let packet = "cali1 > host: 6 10.65.0.2:1000 > 10.0.0.1:443";
    check(&evaluator(WORKLOAD), packet, "workload-to-host Deny EndpointToHostAction");
    for action in ["Accept", "return"] {
        let settings = format!(
            "
            FelixConfiguration | name: default | defaultEndpointToHostAction: {action}"
        );
        check(&evaluator(&format!("{WORKLOAD}{settings}")), packet, "workload-to-host Allow Rule");
    }
    check(
        &evaluator(WORKLOAD),
        "cali1 > host: 58 fe80::2 > fe80::1 135/0",
        "workload-to-host Allow NeighbourDiscovery",
    );
}

#[test]
fn first_of_two_endpoints_has_the_interface() {
    let second = "
        WorkloadEndpoint | name: h1-cni-x-eth0, namespace: apps | node: h1, orchestrator: cni, containerID: x, endpoint: eth0, interfaceName: cali1, ipNetworks: [10.65.0.3/32]";
    let evaluator = evaluator(&format!("{WORKLOAD}{second}"));
    check(&evaluator, "cali1 > eth0: 6 10.65.0.3:1000 > 10.0.0.9:443", "workload-egress Deny NothingAllows");
    check(&evaluator, "cali1 > eth0: 6 10.65.0.2:1000 > 10.0.0.9:443", "workload-egress Deny WrongSource");
}

#[test]
fn namespaces_and_service_accounts_select_workloads_only() {
    for (selectors, is_selected) in [
        ("namespaceSelector: all()", true),
        ("namespaceSelector: env == 'prod'", true),
        ("namespaceSelector: env == 'test'", false),
        ("selector: \"role != 'db'\", namespaceSelector: all()", true),
        ("serviceAccountSelector: all()", true),
        ("serviceAccountSelector: team == 'a'", false),
    ] {
        let evaluator = evaluator(&format!(
            "{WORKLOAD}
            HostEndpoint | name: h1-eth0 | node: h1, interfaceName: eth0, profiles: [projectcalico-default-allow]
            GlobalNetworkPolicy | name: p | types: [Ingress], {selectors}"
        ));
        let denied = |text: &str| evaluator.evaluate(&packet(text)).verdict == Verdict::Deny;
        assert_eq!(denied("eth0 > cali1: 6 10.0.0.9:1000 > 10.65.0.2:443"), is_selected, "{selectors}");
        assert!(!denied("eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:443"), "{selectors}");
    }
}

#[test]
fn rules_select_addresses_by_namespace_and_service_account() {
    for (source, is_selected) in [
        ("serviceAccounts: {names: [web]}", true),
        ("serviceAccounts: {names: [other]}", false),
        ("namespaceSelector: env == 'prod'", true),
        ("namespaceSelector: global()", false),
        ("selector: all()", true),
        ("notSelector: all()", false),
    ] {
        let evaluator = evaluator(&format!(
            "{WORKLOAD}{ENDPOINTS}
            GlobalNetworkPolicy | name: p | ingress: [{{action: Allow, source: {{{source}}}}}]"
        ));
        let packet = packet("eth0 > host: 6 10.65.0.2:1000 > 10.0.0.1:443");
        assert_eq!(evaluator.evaluate(&packet).verdict == Verdict::Allow, is_selected, "{source}");
    }
}
