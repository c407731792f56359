//! Compares the ports that an Exposure calls closed with the verdicts of the evaluator.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use appliance_resources::ReportedAddresses;
use appliance_resources::address::Family;
use appliance_resources::host::listener::Listener;
use appliance_resources::packet::UDP;
use appliance_resources::protection::{OBSERVE, PROTECTED};
use serde_json::json;

use super::random::RandomPolicy;
use super::*;
use crate::coverage::tests::with_objects;
use crate::exposure::{Detail, Exposure, Inventory, Service};
use crate::tracer::PreparedPolicy;

const SEEDS: u32 = 400;

#[test]
fn port_is_open_if_the_evaluator_allows_any_packet_to_it() {
    let mut closed = 0;
    for seed in 0..SEEDS {
        let objects = cluster(seed);
        let mut interfaces = host().interfaces;
        interfaces.retain(|name, _| name == "eth0" || (name == "eth1" && seed % 2 == 0));
        let mut coverage = with_objects(&objects, &interfaces);
        let policy = PreparedPolicy::new(objects, &ReportedAddresses::default(), Vec::new());
        let evaluator = policy.evaluator_with("h1", interfaces.clone(), BTreeMap::new());
        coverage.ignores_ipv6 = !evaluator.filters_ipv6();

        let mut exposure = Exposure::of_ports(&policy, "h1", &services(seed), Detail::WithoutRules);
        exposure.add_gaps(&coverage.state());

        for service in exposure.services.iter().filter(|service| !service.is_open) {
            closed += 1;
            for packet in interfaces.keys().flat_map(|interface| packets(service, interface)) {
                let explain = || trace(&evaluator.evaluate(&packet));
                assert_eq!(
                    evaluator.verdict(&packet),
                    Verdict::Deny,
                    "seed {seed}: {service:?}\n{packet:?}\n{}",
                    explain()
                );
            }
        }
    }
    assert!(closed > SEEDS, "only {closed} ports are closed, so the test has compared too little");
}

#[test]
fn each_packet_agrees_with_the_openings_of_its_port() {
    let route = |to| json!({"table": 254, "to": to, "interfaces": ["eth0"]});
    let network = json!({
        "interfaces": {"eth0": {"addresses": ["10.0.0.1/24", "fd00:a::1/64"]}},
        "routing": {"routes": [route("0.0.0.0/0"), route("::/0")]},
    });
    let mut listeners = BTreeSet::new();
    for Service { protocol, port, .. } in services(0) {
        listeners.extend(Family::ALL.map(|family| Listener::new(protocol, family.unspecified(), port)));
    }
    let inventory = Inventory::new(serde_json::from_value(network).unwrap(), listeners, BTreeMap::new());
    let mut compared = BTreeSet::new();
    for seed in 0..SEEDS {
        let policy = PreparedPolicy::new(cluster(seed), &ReportedAddresses::default(), Vec::new());
        let evaluator = policy.evaluator_in("h1", &inventory.network).without_blocks();
        for service in Exposure::new(&policy, "h1", &inventory, Detail::WithoutRules).services {
            for packet in packets(&service, "eth0") {
                let open =
                    service.open_on.iter().find(|open| (open.ip_version == 4) == packet.source.is_ipv4());
                if !inventory.network.is_own(packet.source.ip()) && open.is_none_or(|open| !open.partly) {
                    assert_eq!(evaluator.passes(packet.clone()), open.is_some(), "seed {seed}: {packet:?}");
                    compared.insert(open.is_some());
                }
            }
        }
    }
    assert_eq!(compared.len(), 2, "some ports are open, and some are closed");
}

/// A random policy. Some seeds add a protected or an observed host, an outgoing failsafe port, or unfiltered IPv6.
fn cluster(seed: u32) -> Vec<AnyResource> {
    let mut cluster = RandomPolicy::new(seed).cluster();
    // With all policies, few ports are closed.
    cluster.truncate(8 + seed as usize % 7);
    for object in cluster.iter_mut().filter(|object| object.meta().name == "all") {
        let labels = &mut object.meta_mut().labels;
        labels.insert(OBSERVE.to_owned(), seed.is_multiple_of(13).to_string());
        if seed % 5 < 2 {
            labels.insert(PROTECTED.to_owned(), "true".to_owned());
        }
    }
    let settings = match seed % 11 {
        0 => "ipv6Support: false",
        1..5 => "failsafeOutboundHostPorts: [{protocol: TCP, port: 81}, {protocol: UDP, port: 81}]",
        _ => "",
    };
    cluster.extend(objects(&format!("FelixConfiguration | name: node.h1 | {settings}")));
    cluster
}

/// Each port of the policy and one other: with a process, published or redirected.
fn services(seed: u32) -> Vec<Service> {
    let mut services = Vec::new();
    for protocol in [TCP, UDP] {
        for port in 80..85 {
            let service = Service { protocol, port, ..Service::default() };
            let target = Some(80 + (port + 1) % 5);
            services.push(match (seed + u32::from(port)) % 3 {
                0 => Service { published_as: target, ..service },
                1 => Service { redirected_to: target, ..service },
                _ => service,
            });
        }
    }
    services
}

/// A packet from each address and port that the policy can distinguish.
fn packets(service: &Service, interface: &str) -> Vec<Packet> {
    // The kernel drops an arriving packet that has the host's own address as its source.
    let mut ends: Vec<(String, &str)> =
        (0..7).filter(|last| *last != 1).map(|last| (format!("10.0.0.{last}"), "10.0.0.1")).collect();
    ends.push(("[fd00:a::9]".to_owned(), "[fd00:a::1]"));
    let Service { protocol, port, published_as, redirected_to, .. } = service;
    let to = if published_as.is_some() { "docker0" } else { "host" };
    let mut packets = Vec::new();
    for (client, server) in ends {
        for source_port in 80..85 {
            let mut packet =
                packet(&format!("{interface} > {to}: {protocol} {client}:{source_port} > {server}:{port}"));
            // The kernel forwards no packet to an address of the host itself.
            let target = match (published_as, packet.destination.ip()) {
                (None, own) => own,
                (Some(_), own) if own.is_ipv4() => "172.17.0.2".parse().unwrap(),
                (Some(_), _) => "fd00:17::2".parse().unwrap(),
            };
            packet.translated_to = published_as.or(*redirected_to).map(|port| SocketAddr::new(target, port));
            packets.push(packet);
        }
    }
    packets
}

#[test]
fn untracked_deny_does_not_close_a_port_for_the_source_port_of_a_failsafe() {
    let objects = objects(
        "HostEndpoint | name: e | node: h1, interfaceName: eth0, profiles: [projectcalico-default-allow]
         GlobalNetworkPolicy | name: p | applyOnForward: true, doNotTrack: true, ingress: [{action: Deny}]",
    );
    let from_dns = packet("eth0 > host: 17 10.0.0.9:53 > 10.0.0.1:80");
    assert_eq!(Evaluator::new(host(), &objects).verdict(&from_dns), Verdict::Allow);
    let policy = PreparedPolicy::new(objects, &ReportedAddresses::default(), Vec::new());
    let service = Service { protocol: UDP, port: 80, ..Service::default() };
    assert!(Exposure::of_ports(&policy, "h1", &[service], Detail::WithoutRules).services[0].is_open);
}

#[test]
fn tier_with_only_pre_dnat_policy_does_not_hide_later_tiers() {
    let evaluator = evaluator(
        "HostEndpoint | name: e | node: h1, interfaceName: eth0
         Tier | name: first | order: 1
         Tier | name: second | order: 2
         GlobalNetworkPolicy | name: a | tier: first, applyOnForward: true, preDNAT: true, ingress: [{action: Log}]
         GlobalNetworkPolicy | name: b | tier: second, ingress: [{action: Log}]
         GlobalNetworkPolicy | name: c | ingress: [{action: Allow}]",
    );
    let order = &evaluator.endpoint_tiers()[0].ingress;
    let names = |tiers: &[ListedTier]| Vec::from_iter(tiers.iter().map(|tier| tier.name.clone()));
    assert_eq!(names(&order.reached), ["first", "second"]);
    assert_eq!(order.denying_tier.as_deref(), Some("second"));
    assert_eq!(names(&order.after_pass), ["default"]);
}
