//! `drops`, `suggest` and selectors on hosts with several interfaces.

use std::net::{IpAddr, SocketAddr};

use appliance_tests::packets;
use appliance_tests::router::Routed;
use socket2::{Domain, Socket, Type};

use super::{json, send, shows};
use crate::firewall::change;

#[test]
fn advice_for_a_forwarded_flow_admits_it() {
    let Routed { node, p0, p1, .. } = &Routed::new();
    change(node, "protect --forward closed --yes --now --wait");
    let pairs: [(IpAddr, IpAddr); 2] = [(p0.ipv4.into(), p1.ipv4.into()), (p0.ipv6.into(), p1.ipv6.into())];
    for (from, to) in pairs {
        assert!(!packets::tcp(&p0.namespace, to, 8055));
        let advice = format!("allow 8055/tcp --forward --from {from} --to {to} --at h1");
        shows(node, "drops", &["no rule allows forwarding it (at h1)", &advice]);
        shows(node, &format!("trace --from {from} --to {to}/esp -o wide"), &["Deny at", "from eth0 to eth1"]);
        change(node, &format!("{advice} --wait"));
        assert!(packets::tcp(&p0.namespace, to, 8055));
    }
}

#[test]
fn suggestion_names_the_dialled_address_of_a_forwarded_flow() {
    let Routed { node, r1, p0, .. } = &Routed::new();
    let balancer = "nft 'table ip other { chain pre { type nat hook prerouting priority -100
        ip daddr 192.0.2.240 tcp dport 80 dnat to 198.51.100.2:8055; }; }'";
    assert_eq!(r1.namespace.shell(balancer), "");
    change(node, "protect --forward closed --observe --yes --wait");
    // The query makes the recorder follow the new policy.
    change(node, "flows");
    assert!(packets::tcp(&p0.namespace, [192, 0, 2, 240].into(), 80));
    shows(node, "suggest", &["allow 80/tcp --from 172.17.0.2 --address 192.0.2.240 --to h1"]);
}

#[test]
fn rule_for_another_interface_does_not_make_a_flow_allowed_now() {
    let Routed { node, p0, .. } = &Routed::new();
    change(node, "protect --forward open --yes --now --wait");
    send(p0, [198, 51, 100, 1], [8055]);
    shows(node, "drops", &["8055/udp"]);
    for (interface, is_allowed) in [("eth1", false), ("eth0", true)] {
        change(node, &format!("allow 8055/udp --on {interface} --wait"));
        assert_eq!(
            json(node, "drops --port 8055")["flows"][0]["allowedNow"] == true,
            is_allowed,
            "{interface}"
        );
    }
}

#[test]
fn dhcp_request_is_allowed_now_only_by_a_rule_that_admits_it() {
    let Routed { node, p1, .. } = &Routed::new();
    change(node, "protect --forward open --yes --now --wait");

    // Only a client without any IPv4 address sends from 0.0.0.0.
    p1.namespace.ip(&["-4", "address", "flush", "dev", "eth0"]);
    let open = || Socket::new(Domain::IPV4, Type::DGRAM, None);
    let socket = p1.namespace.inside(open).expect("a socket");
    socket.set_broadcast(true).expect("permit broadcasts");
    socket.bind_device(Some(b"eth0")).expect("bind to the card");
    let to = SocketAddr::from(([255, 255, 255, 255], 67));
    socket.send_to(b"discover", &to.into()).expect("a sent packet");
    shows(node, "drops --port 67/udp", &["allow 67/udp --from 0.0.0.0 --to h1"]);

    for (clients, is_allowed) in
        [("--from 198.51.100.0/24", false), ("--on eth0", false), ("--on eth1", true)]
    {
        change(node, &format!("allow 67/udp {clients} --wait"));
        assert_eq!(
            json(node, "drops --port 67/udp")["flows"][0]["allowedNow"] == true,
            is_allowed,
            "{clients}"
        );
    }
}

#[test]
fn protocol_without_ports_has_its_name() {
    let Routed { node, p0, .. } = &Routed::new();
    change(node, "protect --forward open --yes --now --wait");
    let open = || Socket::new(Domain::IPV4, Type::RAW, Some(112.into()));
    let to = SocketAddr::from(([172, 17, 0, 1], 0));
    p0.namespace
        .inside(open)
        .expect("a socket")
        .send_to(b"advertisement", &to.into())
        .expect("a sent packet");
    shows(node, "drops --port vrrp", &["h1 (172.17.0.1) vrrp", "allow vrrp --from 172.17.0.2 --to h1"]);
    shows(node, "drops --port proto/50", &["No such denied connection"]);
}

#[test]
fn selectors_lose_the_address_of_a_guest_bridge_only_by_protect() {
    let Routed { node, r1, .. } = &Routed::new();
    assert_eq!(
        r1.namespace.shell("ip link add virbr0 up type bridge; ip address add 192.168.122.1/24 dev virbr0"),
        ""
    );
    change(node, "protect --forward open --yes --now --wait");
    let name = appliance_resources::protection::endpoint_key("h1").name;
    let describe = format!("describe hostendpoint {name}");
    assert!(!shows(node, &describe, &["198.51.100.1"]).contains("192.168.122.1"));
    // An older version has written its endpoints without this label.
    change(node, &format!("label hostendpoint {name} appliance/guests --remove"));
    shows(node, &describe, &["192.168.122.1"]);
}
