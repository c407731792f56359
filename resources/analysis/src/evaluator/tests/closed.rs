//! What no policy can close, and endpoints that are closed because an object cannot be used.

use appliance_resources::packet::always_open::AlwaysOpen;

use super::*;

const HTTPS: &str = "eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:443";
const SSH: &str = "eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:22";

/// Allows everything at both endpoints.
const ALLOW: &str = "
    GlobalNetworkPolicy | name: allow | order: 1, ingress: [{action: Allow}], egress: [{action: Allow}]";

#[test]
fn neighbour_discovery_is_open_only_on_request() {
    let denying = "
        GlobalNetworkPolicy | name: raw | doNotTrack: true, applyOnForward: true, ingress: [{action: Deny}], egress: [{action: Deny}]
        GlobalNetworkPolicy | name: nat | preDNAT: true, applyOnForward: true, ingress: [{action: Deny}]";
    let objects = objects(&format!("{ENDPOINTS}{denying}"));
    let calico = Evaluator::new(host(), &objects);
    let always_open = AlwaysOpen { neighbour_discovery: true, ..AlwaysOpen::default() };
    let own = Evaluator::new(Host { always_open, ..host() }, &objects);
    for r#type in [130, 131, 132, 133, 134, 135, 136, 143] {
        let solicitation = format!("eth0 > host: 58 fe80::9 > fd00:a::1 {type}/0");
        check(&calico, &solicitation, "untracked-ingress Deny Rule");
        check(&own, &solicitation, "input Allow NeighbourDiscovery");
        let advertisement = format!("host > eth0: 58 fd00:a::1 > fe80::9 {type}/0");
        check(&own, &advertisement, "output Allow NeighbourDiscovery");
    }
    check(&own, "eth0 > host: 58 fe80::9 > fd00:a::1 128/0", "untracked-ingress Deny Rule");
}

#[test]
fn connections_of_the_cluster_stay_open() {
    let always_open = AlwaysOpen {
        inbound: [7443].into(),
        outbound: std::sync::Arc::new(["10.0.0.2:7444".parse().unwrap()].into()),
        ..AlwaysOpen::default()
    };
    let evaluator = Evaluator::new(
        Host { always_open, ..host() },
        &objects(&format!(
            "{ENDPOINTS}
            GlobalNetworkPolicy | name: raw | doNotTrack: true, applyOnForward: true, ingress: [{{action: Deny}}], egress: [{{action: Deny}}]"
        )),
    );
    for (packet, expected) in [
        ("eth0 > host: 6 10.0.0.2:1000 > 10.0.0.1:7443", "input Allow ClusterConnection"),
        ("host > eth0: 6 10.0.0.1:1000 > 10.0.0.2:7444", "output Allow ClusterConnection"),
        ("eth0 > host: 17 10.0.0.2:1000 > 10.0.0.1:7443", "untracked-ingress Deny Rule"),
        ("host > eth0: 6 10.0.0.1:1000 > 10.0.0.3:7444", "untracked-egress Deny Rule"),
        ("eth0 > host: 6 10.0.0.2:1000 > 10.0.0.1:7444", "untracked-ingress Deny Rule"),
    ] {
        check(&evaluator, packet, expected);
    }
    let connection = evaluator.evaluate_connection(&packet("eth0 > host: 6 10.0.0.2:1000 > 10.0.0.1:7443"));
    assert_eq!(
        connection.reply.unwrap().verdict,
        Verdict::Allow,
        "untracked policy does not deny the answer"
    );
}

#[test]
fn policy_that_cannot_be_used_closes_its_endpoints() {
    for (spec, key) in [
        ("at: {new: 1}, selector: at == 'eth0'", "GlobalNetworkPolicy, namespace: None, name: \"new\""),
        (
            "selector: at == 'eth0', ingress: [{action: Allow, source: {selector: a = b}}]",
            "GlobalNetworkPolicy, namespace: None, name: \"new\"",
        ),
        (
            "selector: at == 'eth0', ingress: [{action: Allow, http: {methods: [GET]}}]",
            "GlobalNetworkPolicy, namespace: None, name: \"new\"",
        ),
        (
            "selector: at == 'eth0', ingress: [{action: Deny, source: {selector: bad == 'yes'}}]",
            "GlobalNetworkSet, namespace: None, name: \"set\"",
        ),
    ] {
        let evaluator = evaluator(&format!(
            "{ENDPOINTS}{ALLOW}
            GlobalNetworkSet | name: set, labels: {{bad: 'yes'}} | nets: [10.0.0.9], new: 1
            GlobalNetworkPolicy | name: new | order: 2, {spec}"
        ));
        check(&evaluator, HTTPS, &format!("input Deny Unusable(ResourceKey {{ kind: {key} }})"));
        check(&evaluator, SSH, "input Allow Failsafe");
        check(&evaluator, "eth1 > host: 6 10.0.1.9:1000 > 10.0.1.1:443", "input Allow Rule");
        check(&evaluator, "eth0 > eth1: 6 10.0.0.9:1000 > 10.0.1.9:443", "forward-egress Allow Undecided");
    }
}

#[test]
fn early_policy_does_not_open_a_closed_endpoint() {
    for class in ["preDNAT", "doNotTrack"] {
        let evaluator = evaluator(&format!(
            "{ENDPOINTS}
            GlobalNetworkPolicy | name: new | order: 1, selector: at == 'eth0', {class}: true, applyOnForward: true, \
                 ingress: [{{action: Deny, source: {{nets: [10.0.0.9]}}, new: 1}}]
            GlobalNetworkPolicy | name: allow | order: 2, {class}: true, applyOnForward: true, ingress: [{{action: Allow}}]"
        ));
        let unusable =
            "Deny Unusable(ResourceKey { kind: GlobalNetworkPolicy, namespace: None, name: \"new\" })";
        check(&evaluator, HTTPS, &format!("input {unusable}"));
        let forwarded = "eth0 > eth1: 6 10.0.0.9:1000 > 10.0.1.9:443";
        check(&evaluator, forwarded, &format!("forward-ingress {unusable}"));
        let stage = if class == "preDNAT" { "pre-dnat" } else { "untracked-ingress" };
        check(&evaluator, "eth1 > host: 6 10.0.1.9:1000 > 10.0.1.1:443", &format!("{stage} Allow Rule"));
    }
}

#[test]
fn policy_whose_selector_cannot_be_read_closes_all_endpoints() {
    let evaluator = evaluator(&format!(
        "{ENDPOINTS}{ALLOW}
        GlobalNetworkPolicy | name: new | selector: a = b, applyOnForward: true"
    ));
    for (packet, stage) in [
        (HTTPS, "input"),
        ("host > eth1: 6 10.0.1.1:1000 > 10.0.1.9:443", "output"),
        ("eth0 > eth1: 6 10.0.0.9:1000 > 10.0.1.9:443", "forward-ingress"),
    ] {
        let unusable = "ResourceKey { kind: GlobalNetworkPolicy, namespace: None, name: \"new\" }";
        check(&evaluator, packet, &format!("{stage} Deny Unusable({unusable})"));
    }
}

#[test]
fn endpoint_or_profile_that_cannot_be_used_is_closed() {
    for (endpoint, key) in [
        ("new: 1", "HostEndpoint, namespace: None, name: \"h1-eth0\""),
        ("profiles: [new]", "Profile, namespace: None, name: \"new\""),
    ] {
        let evaluator = evaluator(&format!(
            "Profile | name: new | new: 1, ingress: [{{action: Allow}}]
            HostEndpoint | name: h1-eth0 | node: h1, interfaceName: eth0, {endpoint}{ALLOW}"
        ));
        check(&evaluator, HTTPS, &format!("input Deny Unusable(ResourceKey {{ kind: {key} }})"));
    }
}

#[test]
fn later_object_with_the_same_key_replaces_the_earlier_one() {
    let evaluator = evaluator(&format!(
        "{ENDPOINTS}
        GlobalNetworkPolicy | name: p | ingress: [{{action: Deny}}]
        GlobalNetworkPolicy | name: p | ingress: [{{action: Allow}}]"
    ));
    check(&evaluator, HTTPS, "input Allow Rule");
}

#[test]
fn excluded_interface_has_only_the_endpoint_for_all_interfaces() {
    let settings = "
        FelixConfiguration | name: default | interfaceExclude: '/^eth[0-9]$/'";
    check(&evaluator(&format!("{ENDPOINTS}{settings}")), HTTPS, "input Allow NoEndpoint");
    let any = "
        HostEndpoint | name: any | node: h1, interfaceName: '*'";
    check(&evaluator(&format!("{ENDPOINTS}{settings}{any}")), HTTPS, "input Deny NothingAllows");
}
