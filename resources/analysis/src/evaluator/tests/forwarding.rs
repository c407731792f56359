//! A host that forwards only for its NAT.

use serde_json::json;

use super::*;

const MASQUERADE: &str = "NatPolicy | name: out | selector: all(), 'on': [eth1], masquerade: {outOn: [eth0]}";
const FORWARD: &str =
    "NatPolicy | name: web | selector: all(), portForward: {port: 8080, toAddress: 10.0.1.5, toPort: 80}";

const OUTWARD: &str = "eth1 > eth0: 6 10.0.1.5:1000 > 10.0.0.9:80";
const INWARD: &str = "eth0 > eth1: 6 10.0.0.9:1000 > 10.0.1.5:80";

fn gateway(mut network: Value, nat: &str) -> Evaluator {
    network["interfaces"] = json!({"eth0": {}, "eth1": {"kind": "bridge"}});
    let forwarding = KernelForwarding::of(&serde_json::from_value(network).unwrap());

    Evaluator::new(Host { forwarding, ..host() }, &objects(nat))
}

fn denial<'a>(host: &'a Evaluator, packet: &Packet) -> Option<Reason<'a>> {
    let evaluation = host.evaluate(packet);
    assert_eq!(evaluation.verdict, host.verdict(packet));

    evaluation.decided_by().map(|stage| stage.reason)
}

fn to_forwarded_port() -> Packet {
    Packet {
        translated_to: "10.0.1.5:80".parse().ok(),
        ..packet("eth0 > eth1: 6 10.0.0.9:1000 > 10.0.0.1:8080")
    }
}

#[test]
fn unprotected_host_forwards_only_the_connections_of_its_nat() {
    let host = gateway(json!({}), &format!("{MASQUERADE}\n{FORWARD}"));

    assert_eq!(denial(&host, &packet(OUTWARD)), None);
    assert_eq!(denial(&host, &to_forwarded_port()), None);
    assert_eq!(denial(&host, &packet("eth1 > eth1: 6 10.0.1.6:1000 > 10.0.1.5:80")), None);
    assert_eq!(denial(&host, &packet("eth0 > eth1: 6 [fd00:a::9]:1000 > [fd00:b::5]:80")), None);
    assert_eq!(denial(&host, &packet(INWARD)), Some(Reason::OnlyForNat));
}

#[test]
fn forwarding_of_the_administrator_is_not_limited() {
    for (only_at, expected) in
        [(vec![], None), (vec!["eth0"], None), (vec!["eth1"], Some(Reason::OnlyForNat))]
    {
        let host = gateway(json!({"forwardsIpv4": true, "forwardsIpv4OnlyAt": only_at}), MASQUERADE);
        assert_eq!(denial(&host, &packet(INWARD)), expected);
    }
}

#[test]
fn host_without_nat_denies_lost_packets_only_on_request() {
    let host = gateway(json!({}), "");

    assert_eq!(denial(&host, &packet(INWARD)), None);
    assert_eq!(denial(&host.with_kernel_forwarding(), &packet(INWARD)), Some(Reason::NotForwarded));
}

#[test]
fn connection_loses_its_nat_although_the_host_still_forwards_it() {
    let router = |nat: &str| gateway(json!({"forwardsIpv4": true}), nat);

    assert!(router("").loses_nat_of(&router(MASQUERADE), &packet(OUTWARD)));
    assert!(!router("").loses_nat_of(&router(MASQUERADE), &packet(INWARD)));
    assert!(router(&FORWARD.replace("1.5", "1.6")).loses_nat_of(&router(FORWARD), &to_forwarded_port()));
    assert!(!router(FORWARD).loses_nat_of(&router(FORWARD), &to_forwarded_port()));
}
