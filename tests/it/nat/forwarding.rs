//! The kernel's setting for forwarding: the node switches on what NAT needs, and leaves the administrator's choice alone.

use std::net::UdpSocket;
use std::thread;

use appliance_tests::delivery::until_delivered;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Host;
use appliance_tests::packets::tcp;
use appliance_tests::prerequisites::appliance;
use appliance_tests::{ctl, units};

use super::{Gateway, INNER, INNER6};
use crate::firewall::assert_has;

#[test]
fn open_host_forwards_only_for_nat_and_only_while_it_has_some() {
    let gateway = Gateway::new();
    let (p0, p1) = (&gateway.p0, &gateway.p1);
    let said = gateway.change(&format!("port-forward 8080/tcp --to {INNER}:443"));

    assert_has(&said, &["Forwarded: 8080/tcp of h1", "switches IPv4 forwarding on", "sees the real clients"]);
    assert!(tcp(&p0.namespace, gateway.outside(), 8080));
    assert!(!tcp(&p0.namespace, p1.ipv4.into(), 443) && !tcp(&p1.namespace, p0.ipv4.into(), 443));

    gateway.change("port-forward 8080/tcp --remove");
    assert_eq!(gateway.forwarding(), "");
    assert!(!tcp(&p0.namespace, gateway.outside(), 8080));
}

#[test]
fn traces_and_drops_show_what_is_not_for_nat() {
    let gateway = Gateway::new();
    gateway.change("masquerade --on eth1 --out-on eth0");
    let trace = format!("trace {} {INNER}:443 --via h1", gateway.p0.ipv4);

    let calculated = eventually("the network of the host", || gateway.ctl(&trace), |output| output.code == 1);
    assert_has(&calculated.out, &["only for NAT"]);

    thread::scope(|scope| {
        let live = scope.spawn(|| gateway.ctl(&format!("{trace} --live")));
        eventually_true("a traced packet", || {
            !tcp(&gateway.p0.namespace, gateway.p1.ipv4.into(), 443) && live.is_finished()
        });
        assert_has(&live.join().expect("ctl has run").out, &["Deny", "no NAT rule needs the packet"]);
    });

    let drops = eventually("the flow", || gateway.ctl("drops --port 443").out, |text| text.contains(INNER));
    assert_has(&drops, &["only for NAT"]);
    assert!(!drops.contains("allowed now") && !drops.contains("To admit"), "{drops}");
}

#[test]
fn sever_ends_a_flow_that_began_without_the_table_and_keeps_those_of_nat() {
    let mut gateway = Gateway::new();
    gateway.change("masquerade --on eth1 --out-on eth0");
    let outside = gateway.p0.namespace.clone();
    let pair = |client: &Host, server: &Host| {
        [client, server].map(|host| {
            let socket = host.namespace.inside(|| UdpSocket::bind((host.ipv4, 0))).expect("a port");
            socket.set_nonblocking(true).expect("a socket");
            socket
        })
    };
    let inward = pair(&gateway.p0, &gateway.p1);
    let outward = pair(&gateway.p1, &gateway.p0);
    let passes = |[client, server]: &[UdpSocket; 2]| {
        until_delivered(&outside, || client.send_to(b"request", server.local_addr()?))
            .expect("a sent packet");
        let Ok((_, sender)) = server.recv_from(&mut [0; 16]) else { return false };
        until_delivered(&outside, || server.send_to(b"response", sender)).is_ok()
    };

    gateway.0.node.stop();
    gateway.shell("nft 'flush ruleset; table inet other { chain input { type filter hook input priority 0; ct state new; }; }'");
    assert!(passes(&inward));
    gateway.0.node.run();
    gateway.node.wait_enforced();
    assert!(passes(&inward) && passes(&outward));

    let _ = gateway.ctl("sever").success();
    assert!(!passes(&inward) && passes(&outward));
}

#[test]
fn setting_of_the_administrator_stays() {
    let gateway = Gateway::new();
    let routes = || tcp(&gateway.p0.namespace, gateway.p1.ipv4.into(), 443);
    gateway.change("masquerade --on eth1 --out-on eth0");
    assert!(!routes());

    gateway.shell("echo 1 >/proc/sys/net/ipv4/ip_forward");
    eventually_true("the host to forward everything", routes);

    gateway.change("masquerade --on eth1 --out-on eth0 --remove");
    assert!(routes());
}

#[test]
fn nat_returns_after_a_reboot_with_the_restrictions_of_the_unit() {
    let mut gateway = Gateway::protected();
    gateway.change(&format!("port-forward 8080/tcp --to {INNER}:443"));
    gateway.change("masquerade --on eth1 --out-on eth0");
    let works = |gateway: &Gateway| {
        tcp(&gateway.p0.namespace, gateway.outside(), 8080)
            && tcp(&gateway.p1.namespace, gateway.p0.ipv4.into(), 443)
    };

    gateway.0.node.stop();
    assert!(works(&gateway), "without the node");

    gateway.shell("nft delete table inet appliance; for file in /proc/sys/net/ipv4/conf/eth*/forwarding /proc/sys/net/ipv4/conf/eth*/tag; do echo 0 >$file; done");
    assert!(units::boot(&gateway.r1.namespace, &gateway.node.data_dir()));

    let read_only = r#"mount --bind /proc/sys /proc/sys && mount -o remount,bind,ro /proc/sys && exec "$@""#;
    let capabilities = units::with_node_capabilities();
    let wrapper = ["unshare", "--mount", "sh", "-c", read_only, "sh"].into_iter();
    gateway.0.node.set_wrapper(&Vec::from_iter(wrapper.chain(capabilities.iter().map(String::as_str))));
    gateway.0.node.run();

    eventually_true("NAT to work again", || works(&gateway));
    assert!(!tcp(&gateway.p0.namespace, gateway.p1.ipv4.into(), 443));
}

#[test]
fn interface_that_appears_later_is_masqueraded() {
    let gateway = Gateway::new();
    let said = gateway.change("masquerade --on wg0 --out-on eth0");
    assert_has(&said, &["h1 has no interface wg0 yet"]);

    gateway.shell("ip link add wg0 up type bridge");
    eventually_true("wg0 to forward", || gateway.forwarding() == "eth0 wg0");
}

#[test]
fn reset_leaves_no_router_behind() {
    let mut gateway = Gateway::new();
    gateway.change("masquerade --on eth1 --out-on eth0");
    gateway.0.node.stop();

    let mut reset = gateway.r1.namespace.command(&appliance().to_string_lossy());
    let _ = ctl::run(reset.args(["reset", "--open", "--yes", "--data-dir"]).arg(gateway.node.data_dir()), "")
        .success();
    assert_eq!(gateway.forwarding(), "");
}

#[test]
fn missing_settings_for_ipv6_are_named_and_not_changed() {
    let gateway = Gateway::new();
    gateway.shell("echo 0 >/proc/sys/net/ipv6/conf/all/forwarding");

    let said = gateway.change(&format!("port-forward 8080/tcp --to [{INNER6}]:443"));
    for text in [said, gateway.ctl("status").success()] {
        assert_has(&text, &["net.ipv6.conf.all.forwarding=1", "accept_ra=2"]);
    }
    assert_eq!(gateway.r1.namespace.shell("cat /proc/sys/net/ipv6/conf/all/forwarding"), "0\n");
    assert_eq!(gateway.forwarding(), "");
}
