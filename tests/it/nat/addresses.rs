//! Gateways with several addresses: `--address`, `--source` and `--except`.

use std::net::{IpAddr, TcpListener};

use appliance_tests::eventually::eventually_true;
use appliance_tests::packets::{self, tcp};

use super::{Gateway, INNER, INNER6, seen_as};
use crate::firewall::assert_has;

const SECOND: &str = "172.17.0.77";
const THIRD: &str = "172.17.0.78";
const SECOND6: &str = "fd77::77";

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// A protected gateway that also has [`SECOND`] and [`SECOND6`] at its outer interface.
fn with_second_address() -> Gateway {
    let gateway = Gateway::protected();
    gateway.r1.add_address("eth0", ip(SECOND));
    gateway.r1.add_address("eth0", ip(SECOND6));

    // Without a neighbour in this network, the gateway would never choose the address by itself.
    gateway.p0.namespace.ip(&["route", "add", SECOND6, "dev", "eth0"]);
    gateway
}

#[test]
fn each_address_has_a_forward_of_its_own() {
    let gateway = with_second_address();
    let (r1, p0, p1) = (&gateway.r1, &gateway.p0, &gateway.p1);
    gateway
        .change(&format!("port-forward 8080/tcp --to {INNER}:80,[{INNER6}]:80 --address {SECOND},{SECOND6}"));

    for (own, other) in [(SECOND, gateway.outside()), (SECOND6, gateway.outside6())] {
        assert!(seen_as(p0, ip(own), 8080, p1).is_some(), "{own}");
        assert!(seen_as(p1, ip(own), 8080, p1).is_some(), "{own} from the target's network");
        assert_eq!(seen_as(p0, other, 8080, p1), None);
    }

    gateway.change("port-forward 8080/tcp --to :80");
    assert!(seen_as(p0, gateway.outside(), 8080, r1).is_some());
    assert!(seen_as(p0, ip(SECOND), 8080, p1).is_some(), "the rule with the address wins");

    gateway.change(&format!("port-forward 8080/tcp --address {SECOND} --remove"));
    assert_eq!(seen_as(p0, ip(SECOND), 8080, p1), None);
    assert!(seen_as(p0, ip(SECOND6), 8080, p1).is_some());
}

#[test]
fn forward_at_a_floating_address_applies_while_the_host_has_it() {
    let gateway = Gateway::protected();
    let said = gateway.change(&format!("port-forward 8080/tcp --to {INNER}:443 --address {THIRD}"));
    assert_has(&said, &[THIRD, "floating"]);

    gateway.r1.add_address("eth0", ip(THIRD));
    assert!(tcp(&gateway.p0.namespace, ip(THIRD), 8080));
}

#[test]
fn narrower_source_wins_and_so_does_the_rule_of_a_user() {
    let gateway = with_second_address();
    let (p0, p1) = (&gateway.p0, &gateway.p1);
    let seen = || [IpAddr::from(p0.ipv4), p0.ipv6.into()].map(|server| seen_as(p1, server, 80, p0));
    let expect = |ipv4: &str, ipv6: &str| [Some(ipv4.to_owned()), Some(ipv6.to_owned())];
    gateway.r1.add_address("eth0", ip(THIRD));

    gateway.change(&format!("masquerade --from {INNER} --out-on eth0 --source {THIRD}"));
    gateway.change(&format!("masquerade --on eth1 --out-on eth0 --source {SECOND},{SECOND6}"));
    assert_eq!(seen(), expect(THIRD, SECOND6));

    gateway.change(&format!("masquerade --from {INNER} --out-on eth0 --remove"));
    assert_eq!(seen(), expect(SECOND, SECOND6));

    gateway.shell(&format!("iptables-nft -t nat -A POSTROUTING -s {INNER} -j SNAT --to-source {THIRD}"));
    assert_eq!(seen(), expect(THIRD, SECOND6));
}

#[test]
fn excepted_network_sees_the_real_client() {
    let gateway = Gateway::protected();
    let (r1, p0, p1) = (&gateway.r1, &gateway.p0, &gateway.p1);

    gateway.change(&format!("masquerade --on eth1 --out-on eth0 --except {}", p0.ipv4));
    assert_eq!(seen_as(p1, p0.ipv4.into(), 80, p0).as_deref(), Some(INNER));
    assert_eq!(seen_as(p1, p0.ipv6.into(), 80, p0), Some(r1.ipv6.to_string()));
    assert_eq!(seen_as(p0, p1.ipv4.into(), 80, p1), None, "the other direction");

    gateway.change(&format!("masquerade --on eth1 --out-on eth0 --except {}", p0.ipv6));
    assert_eq!(seen_as(p1, p0.ipv4.into(), 80, p0), Some(r1.ipv4.to_string()));
    assert_eq!(seen_as(p1, p0.ipv6.into(), 80, p0).as_deref(), Some(INNER6));
}

#[test]
fn redirect_reaches_a_service_at_a_second_address() {
    let gateway = with_second_address();
    gateway.change("port-forward 81/tcp --to :9443");

    for address in [SECOND, SECOND6].map(ip) {
        let listener = gateway.r1.namespace.inside(|| TcpListener::bind((address, 9443))).expect("a port");
        eventually_true("the redirect", || packets::open(&gateway.p0.namespace, address, 81).is_ok());
        drop(listener);
    }
}

#[test]
fn redirect_to_a_service_on_loopback_says_why_it_cannot_work() {
    let gateway = Gateway::new();
    let _listener = gateway.r1.namespace.inside(|| TcpListener::bind("127.0.0.1:9443")).expect("a port");

    assert_has(&gateway.change("port-forward 81/tcp --to :9443"), &["loopback"]);
    assert!(!gateway.change("port-forward 82/tcp --to :443").contains("loopback"));
}

#[test]
fn trial_and_undo_bring_the_earlier_source_back() {
    let gateway = with_second_address();
    let seen = || seen_as(&gateway.p1, gateway.p0.ipv4.into(), 80, &gateway.p0);
    let first = gateway.outside().to_string();
    gateway.change("masquerade --on eth1 --out-on eth0");
    let with_source = format!("masquerade --on eth1 --out-on eth0 --source {SECOND}");

    let _ = gateway.ctl(&format!("{with_source} --confirm 10m --detach --at-console")).success();
    assert_eq!(seen().as_deref(), Some(SECOND));
    let _ = gateway.ctl("trial abort").success();
    eventually_true("the trial to end", || seen().as_ref() == Some(&first));

    gateway.change(&with_source);
    assert_eq!(seen().as_deref(), Some(SECOND));
    gateway.change("undo --now");
    assert_eq!(seen(), Some(first));
}
