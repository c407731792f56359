//! IPVS and IPsec. `make test-platforms` runs these tests on a kernel that has both.

use std::net::IpAddr;

use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Host;
use appliance_tests::packets::{self, Request, is_eventually_answered, tcp};
use appliance_tests::prerequisites::tool;
use appliance_tests::router::Routed;
use appliance_tests::testbed::Testbed;

use crate::firewall::{assert_has, change, ctl};

const VIRTUAL: &str = "172.17.0.100";

#[track_caller]
fn shell(host: &Host, line: &str) {
    let line = line.replace("ipvsadm", &tool("sbin/ipvsadm").to_string_lossy());

    assert_eq!(host.namespace.shell(&line), "", "{line}");
}

/// Makes `balancer` send port 8055 of [`VIRTUAL`] to one server. `mode` is a flag of ipvsadm.
fn balance(balancer: &Host, server: &Host, mode: &str) -> IpAddr {
    shell(balancer, &format!("ip address add {VIRTUAL}/32 dev eth0"));
    for protocol in ["-t", "-u"] {
        let service = format!("{protocol} {VIRTUAL}:8055");
        shell(
            balancer,
            &format!("ipvsadm -A {service} -s rr && ipvsadm -a {service} -r {} {mode}", server.ipv4),
        );
    }

    VIRTUAL.parse().expect("an address")
}

/// The port is closed at first, and a plain `allow` makes whole connections work.
fn check_service(
    node: &appliance_tests::node::Node,
    client: &Host,
    address: IpAddr,
    server: &Host,
    flags: &str,
) {
    let preview = change(node, &format!("protect --yes --now --ssh-port 22{flags}"));
    assert_has(&preview, &["8055/tcp"]);
    assert!(!tcp(&client.namespace, address, 8055));

    change(node, "allow 8055");
    assert!(is_eventually_answered(&client.namespace, address, Request::Tcp(8055)));
    eventually("the row", || node.view("status").out, |text| text.contains("IPVS"));

    let open = || server.namespace.shell("ss -Htn state established 'sport = 8055'");
    eventually("the server to see the end of the connection", open, String::is_empty);

    change(node, "allow 8055 --remove");
    assert!(!tcp(&client.namespace, address, 8055));
}

#[test]
#[ignore = "needs a kernel with IPVS"]
fn kernel_ipvs_routes_directly() {
    let bed = Testbed::new();
    shell(
        &bed.h2,
        &format!("echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore; ip address add {VIRTUAL}/32 dev lo"),
    );
    shell(&bed.h2, "echo 2 >/proc/sys/net/ipv4/conf/all/arp_announce");
    let address = balance(&bed.h1, &bed.h2, "--gatewaying");

    check_service(&bed.node, &bed.x, address, &bed.h2, " --outgoing closed");
}

#[test]
#[ignore = "needs a kernel with IPVS"]
fn kernel_ipvs_serves_locally() {
    let bed = Testbed::new();
    let address = balance(&bed.h1, &bed.h1, "--gatewaying");

    check_service(&bed.node, &bed.x, address, &bed.h1, " --outgoing closed");
}

#[test]
#[ignore = "needs a kernel with IPVS"]
fn kernel_ipvs_translates() {
    let routed = Routed::new();
    let address = balance(&routed.r1, &routed.p1, "--masquerading");

    check_service(&routed.node, &routed.p0, address, &routed.p1, " --outgoing closed --forward closed");
    assert!(!tcp(&routed.p0.namespace, routed.p1.ipv4.into(), 8055), "the server is open by its own address");
}

#[test]
#[ignore = "needs a kernel with ESP"]
fn kernel_ipsec_traffic_is_not_masqueraded() {
    let routed = Routed::new();
    let (r1, p0, p1) = (&routed.r1, &routed.p0, &routed.p1);
    let needs_newest_level = || ctl(&routed.node, "masquerade --on eth1 --out-on eth0");
    eventually("the feature level to rise", needs_newest_level, |output| output.code == 0);
    routed.node.wait_enforced();

    // p0 stands for the router of the provider. It has no key, so it answers only what arrives unencrypted.
    shell(p0, "ip address add 10.2.0.7/32 dev lo; ip address add 10.3.0.7/32 dev lo");
    let tunnel = format!("src {} dst 172.17.0.50 proto esp", r1.ipv4);
    shell(r1, &format!("ip route add default via {}", p0.ipv4));
    shell(
        r1,
        &format!("ip xfrm state add {tunnel} spi 256 mode tunnel aead 'rfc4106(gcm(aes))' 0x{:040} 128", 7),
    );
    shell(
        r1,
        &format!("ip xfrm policy add src 198.51.100.0/24 dst 10.2.0.0/24 dir out tmpl {tunnel} mode tunnel"),
    );

    eventually_true("other traffic to leave", || packets::ping(&p1.namespace, [10, 3, 0, 7].into()));
    assert!(!tcp(&p1.namespace, [10, 2, 0, 7].into(), 8055));

    let encrypted = r1.namespace.shell("ip -s xfrm state | sed -n '/lifetime current/{n;p}'");
    assert!(encrypted.contains("(packets)") && !encrypted.contains(" 0(packets)"), "{encrypted}");
}
