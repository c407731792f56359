//! The readers understand the recorded rulesets of real programs, which `testdata/README.md` describes.

mod scale;

use std::io::Read;
use std::net::{IpAddr, SocketAddr};

use appliance_resources::address::Family;
use appliance_resources::network::{Arrival, HostNetwork, Interface};
use appliance_resources::packet::{Packet, Path, TCP, TransportMessage, UDP};
use flate2::read::GzDecoder;
use proptest::prelude::*;

use super::OWN_TABLE;
use super::ruleset::{Object, Ruleset};
use crate::netlink::wire::messages;

const KUBE_PROXY: [&str; 2] = ["kube-proxy-iptables", "kube-proxy-nftables"];
const FLANNEL: [&str; 2] = ["flannel-iptables", "flannel-nftables"];

/// The interfaces of the host in all recordings.
const LINKS: [(&str, &[&str]); 3] = [
    ("eth0", &["10.9.0.1/24", "fd09::1/64"]),
    ("cni0", &["10.42.1.1/24", "fd42:0:0:1::1/64"]),
    ("flannel.1", &["10.42.1.0/32", "fd42:0:0:1::/128"]),
];

/// A client, a server, and where the connection goes.
const SERVICES: &[(&str, &str, &str)] = &[
    ("10.42.1.50", "10.43.0.10:53", "10.42.2.10:53"),
    ("10.42.1.50", "10.43.0.80:80", "10.42.1.11:8080 10.42.2.11:8080 10.42.3.11:8080"),
    ("192.0.2.9", "10.9.0.1:30080", "10.42.1.11:8080 10.42.2.11:8080 10.42.3.11:8080"),
    ("2001:db8::9", "[fd09::1]:30080", "[fd42:0:0:1::11]:8080 [fd42:0:0:2::11]:8080 [fd42:0:0:3::11]:8080"),
    // Only pods reach the pods of other nodes if the traffic policy is Local.
    ("192.0.2.9", "192.0.2.200:443", "10.42.1.12:8443"),
    ("192.0.2.9", "10.9.0.1:30443", "10.42.1.12:8443"),
    ("10.42.1.50", "192.0.2.200:443", "10.42.1.12:8443 10.42.2.12:8443"),
    ("2001:db8::9", "[2001:db8::200]:443", "[fd42:0:0:1::12]:8443"),
    // Session affinity only chooses among the same pods.
    ("192.0.2.9", "10.9.0.1:30081", "10.42.1.13:8081 10.42.2.13:8081"),
    ("fd42:0:0:1::50", "[fd43::82]:81", "[fd42:0:0:1::13]:8081 [fd42:0:0:2::13]:8081"),
    ("198.51.100.7", "192.0.2.201:5432", "10.42.2.14:5432"),
    ("2001:db8:1::7", "[2001:db8::201]:5432", "[fd42:0:0:2::14]:5432"),
    // The service has no pods, or there is no service.
    ("192.0.2.9", "10.9.0.1:30082", "unchanged"),
    ("10.42.1.50", "10.43.0.84:82", "unchanged"),
    ("192.0.2.9", "10.9.0.1:22", "unchanged"),
    ("192.0.2.9", "192.0.2.200:80", "unchanged"),
    ("192.0.2.9", "10.9.0.2:30080", "unchanged"),
];

#[test]
fn services_of_kube_proxy_lead_to_all_their_pods() {
    for name in KUBE_PROXY {
        let network = network(&recorded(name));
        assert!(network.nat.iter().chain(&network.output_nat).all(|rule| rule.is_known()), "{name}");

        for (client, server, expected) in SERVICES {
            assert_eq!(targets(&network, client, server), *expected, "{name}: {client} to {server}");
        }
    }
}

/// In the other mode, a filter chain drops these clients before NAT.
#[test]
fn source_ranges_limit_the_translation_in_the_mode_iptables() {
    let network = network(&recorded("kube-proxy-iptables"));

    assert_eq!(targets(&network, "203.0.113.15", "192.0.2.201:5432"), "10.42.2.14:5432");
    assert_eq!(targets(&network, "203.0.113.16", "192.0.2.201:5432"), "unchanged");
}

#[test]
fn node_reaches_all_pods_of_a_service_with_a_local_policy() {
    for name in KUBE_PROXY {
        let own = network(&recorded(name));
        let network = HostNetwork { nat: own.output_nat.clone(), ..own };

        assert_eq!(
            targets(&network, "10.9.0.1", "192.0.2.200:443"),
            "10.42.1.12:8443 10.42.2.12:8443",
            "{name}"
        );
    }
}

#[test]
fn kube_proxy_masquerades_what_it_has_marked() {
    for name in KUBE_PROXY {
        let network = network(&recorded(name));

        for (client, server, pod, expected) in [
            ("192.0.2.9", "10.9.0.1:30080", "10.42.2.11:8080", "10.42.1.0"),
            ("2001:db8::9", "[fd09::1]:30081", "[fd42:0:0:2::13]:8081", "fd42:0:0:1::"),
            ("192.0.2.9", "10.43.0.80:80", "10.42.2.11:8080", "10.42.1.0"),
            ("10.42.1.50", "10.43.0.80:80", "10.42.2.11:8080", "unchanged"),
            ("192.0.2.9", "192.0.2.200:443", "10.42.1.12:8443", "unchanged"),
        ] {
            let packet = Packet { translated_to: pod.parse().ok(), ..forwarded(client, server, "flannel.1") };
            assert_eq!(source(&network, &packet), expected, "{name}: {client} to {server}");
        }
        assert_eq!(source(&network, &forwarded("10.42.1.50", "10.9.0.2:80", "eth0")), "unchanged", "{name}");
    }
}

#[test]
fn ip_version_without_services_leaves_the_mark_of_the_other_known() {
    for name in KUBE_PROXY {
        let mut ruleset = recorded(name);
        for table in ruleset.tables.values_mut().filter(|table| table.ip_families() == [Family::V6]) {
            table.chains.values_mut().filter(|chain| chain.is_nat).for_each(|chain| chain.rules.clear());
        }

        let dialled = forwarded("192.0.2.9", "10.9.0.1:30080", "flannel.1");
        let packet = Packet { translated_to: "10.42.2.11:8080".parse().ok(), ..dialled };
        assert_eq!(source(&network(&ruleset), &packet), "10.42.1.0", "{name}");
    }
}

#[test]
fn other_programs_masquerade_their_own_networks() {
    let check = |name: &str, client: &str, server: &str, leaving: &str, expected: &str| {
        let packet = forwarded(client, server, leaving);
        assert_eq!(source(&network(&recorded(name)), &packet), expected, "{name}: {client} to {server}");
    };

    for name in FLANNEL {
        check(name, "10.42.1.50", "10.9.0.2:9100", "eth0", "10.9.0.1");
        check(name, "fd42:0:0:1::50", "[fd09::2]:9100", "eth0", "fd09::1");
        check(name, "10.42.1.50", "10.42.2.10:80", "flannel.1", "unchanged");
        check(name, "192.0.2.9", "10.42.1.10:80", "cni0", "unchanged");
    }
    check("flannel-iptables", "192.0.2.9", "10.42.2.10:80", "flannel.1", "10.42.1.0");
    check("docker", "172.17.0.2", "10.9.0.2:80", "eth0", "10.9.0.1");
    check("docker", "172.17.0.2", "172.17.0.3:80", "docker0", "unchanged");
    check("docker", "192.0.2.9", "10.9.0.2:80", "eth0", "unchanged");
    check("netavark", "fd88::2", "[fd09::2]:80", "eth0", "fd09::1");
    check("netavark", "10.88.0.2", "10.88.0.3:80", "podman0", "unchanged");
    check("netavark", "192.0.2.9", "10.9.0.2:80", "eth0", "unchanged");
    check("firewalld", "192.0.2.9", "10.9.0.2:80", "eth0", "10.9.0.1");
    check("firewalld", "2001:db8::9", "[fd09::2]:80", "eth0", "unchanged");
}

#[test]
fn published_ports_lead_to_their_targets() {
    for (name, server, expected) in [
        ("docker", "10.9.0.1:8080", "172.17.0.2:80"),
        ("docker", "10.9.0.1:5432", "172.18.0.2:80"),
        ("docker", "10.9.0.1:8081", "unchanged"),
        ("netavark", "10.9.0.1:8080", "10.88.0.2:80"),
        ("netavark", "[fd09::1]:8080", "[fd88::2]:80"),
        ("firewalld", "10.9.0.1:8080", "10.0.0.2:80"),
        ("ufw", "10.9.0.1:8080", "unchanged"),
    ] {
        let client = if server.starts_with('[') { "2001:db8::9" } else { "192.0.2.9" };
        assert_eq!(targets(&network(&recorded(name)), client, server), expected, "{name}: {server}");
    }
}

#[test]
fn only_the_networks_of_the_whole_cluster_are_pod_networks() {
    for name in KUBE_PROXY.into_iter().chain(FLANNEL) {
        let found = Vec::from_iter(recorded(name).pod_networks().iter().map(ToString::to_string));
        assert_eq!(found, ["10.42.0.0/16", "fd42::/56"], "{name}");
        assert_eq!(recorded(name).has_kubernetes_rules(), KUBE_PROXY.contains(&name), "{name}");
    }

    for name in ["docker", "netavark", "ufw", "firewalld"] {
        assert!(recorded(name).pod_networks().is_empty() && !recorded(name).has_kubernetes_rules(), "{name}");
    }
}

#[test]
fn firewalls_are_told_from_programs_for_containers() {
    for (name, firewalls, forward_filters, policies) in [
        ("docker", "", "Docker", "ip filter FORWARD"),
        ("netavark", "", "", ""),
        ("ufw", "ufw", "", "ip filter FORWARD, ip6 filter FORWARD"),
        ("firewalld", "table inet firewalld", "", ""),
        ("kube-proxy-iptables", "", "", ""),
        ("kube-proxy-nftables", "", "", ""),
    ] {
        let ruleset = recorded(name);
        let found = ruleset.other_firewalls(OWN_TABLE);
        assert_eq!(Vec::from_iter(found.firewalls).join(", "), firewalls, "{name}");
        assert_eq!(Vec::from_iter(found.forward_filters).join(", "), forward_filters, "{name}");

        let chains =
            ruleset.forward_policies().into_iter().map(|one| format!("{} {}", one.by.table, one.by.chain));
        assert_eq!(Vec::from_iter(chains).join(", "), policies, "{name}");
    }
}

#[test]
fn docker_names_its_bridges_and_podman_its_subnets() {
    let docker = recorded("docker");
    assert_eq!(Vec::from_iter(docker.container_networks().bridges), ["br-636a7d84315d", "docker0"]);
    assert_eq!(docker.forward_policies()[0].bridges, docker.container_networks().bridges);

    assert!(recorded("netavark").container_networks().subnets.contains(&IpAddr::from([10, 88, 0, 0])));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn damaged_recording_causes_no_panic(
        name in prop::sample::select(vec!["kube-proxy-nftables", "netavark", "firewalld"]),
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..100),
    ) {
        let mut bytes = recording(name);
        for (position, byte) in changes {
            *position.get_mut(&mut bytes) = byte;
        }

        let ruleset = decode(&bytes);
        let _ = (ruleset.nat(), ruleset.forward_policies(), ruleset.pod_networks(), ruleset.container_networks());
    }
}

fn recorded(name: &str) -> Ruleset {
    decode(&recording(name))
}

fn recording(name: &str) -> Vec<u8> {
    let packed = std::fs::read(format!("{}/testdata/{name}.netlink.gz", env!("CARGO_MANIFEST_DIR"))).unwrap();

    let mut bytes = Vec::new();
    GzDecoder::new(&packed[..]).read_to_end(&mut bytes).unwrap();
    bytes
}

fn decode(bytes: &[u8]) -> Ruleset {
    let mut ruleset = Ruleset::new(|_| None);
    ruleset.extend(messages(bytes).filter_map(Object::decode));
    ruleset
}

fn network(ruleset: &Ruleset) -> HostNetwork {
    let interface = |(name, nets): (&str, &[&str])| {
        let addresses = nets.iter().map(|net| net.parse().unwrap()).collect();
        (name.to_owned(), Interface { addresses, ..Interface::default() })
    };
    let nat = ruleset.nat();

    HostNetwork {
        interfaces: LINKS.map(interface).into(),
        nat: nat.arriving,
        output_nat: nat.output,
        source_nat: nat.source,
        has_kubernetes_rules: ruleset.has_kubernetes_rules(),
        ..HostNetwork::default()
    }
}

/// Where a connection that arrives at `eth0` can go. Only port 53 has UDP.
fn targets(network: &HostNetwork, client: &str, server: &str) -> String {
    let destination: SocketAddr = server.parse().unwrap();
    let arrival = Arrival {
        interface: Some("eth0"),
        protocol: if destination.port() == 53 { UDP } else { TCP },
        source: client.parse().unwrap(),
        destination,
        is_local: network.is_own(destination.ip()),
    };

    let translation = arrival.translate(&network.nat);
    if translation.doubt.is_some() {
        return "not known".to_owned();
    }

    let outcomes = translation.outcomes().map(|outcome| Some(outcome?.1.apply(destination).to_string()));
    let mut texts = Vec::from_iter(outcomes.map(|text| text.unwrap_or("unchanged".to_owned())));
    texts.sort();
    texts.join(" ")
}

fn forwarded(client: &str, server: &str, leaving: &str) -> Packet {
    let server: SocketAddr = server.parse().unwrap();
    let path = Path::between(Some("eth0"), Some(leaving));

    TransportMessage { protocol: TCP, source_port: 50_000, port: server.port(), icmp: None }.first_packet(
        path,
        client.parse().unwrap(),
        server,
    )
}

fn source(network: &HostNetwork, packet: &Packet) -> String {
    let translation = network.source_translation(packet);

    match (translation.doubt, translation.found) {
        (Some(_), _) => "not known".to_owned(),
        (None, Some((_, address))) => address.to_string(),
        (None, None) => "unchanged".to_owned(),
    }
}
