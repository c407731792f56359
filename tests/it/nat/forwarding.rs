//! The kernel's setting for forwarding: the node switches on what NAT needs, and leaves the administrator's choice alone.

use std::thread;

use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::packets::tcp;
use appliance_tests::prerequisites::appliance;
use appliance_tests::{ctl, units};

use super::running_flows::Flow;
use super::{Gateway, INNER, INNER6};
use crate::firewall::assert_has;

#[test]
fn open_host_forwards_only_for_nat_and_only_while_it_has_some() {
    let gateway = Gateway::new();
    let (p0, p1) = (&gateway.p0, &gateway.p1);
    let said = gateway.change(&format!("port-forward 8080/tcp --to {INNER}:443"));

    assert_has(&said, &["Forwarded 8080/tcp of h1", "switches IPv4 forwarding on", "sees the real clients"]);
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
        assert_has(&live.join().expect("ctl has run").out, &["x Denied", "forwards only for NAT"]);
    });

    let drops = eventually("the flow", || gateway.ctl("drops --port 443").out, |text| text.contains(INNER));
    assert_has(&drops, &["only for NAT"]);
    assert!(!drops.contains("allowed now") && !drops.contains("To allow"), "{drops}");
}

#[test]
fn flow_that_began_without_the_table_ends_and_those_of_nat_stay() {
    let mut gateway = Gateway::new();
    gateway.change("masquerade --on eth1 --out-on eth0");
    let routed = &mut gateway.0;
    let inward = Flow::new(&routed.p0, &routed.p1, 6000);
    let outward = Flow::new(&routed.p1, &routed.p0, 6000);

    routed.node.stop();
    let flush = "nft 'flush ruleset; table inet other { chain input { type filter hook input priority 0; ct state new; }; }'";
    assert_eq!(routed.r1.namespace.shell(flush), "");
    assert!(inward.seen_as().is_some());

    routed.node.run();
    routed.node.wait_enforced();
    assert!(inward.seen_as().is_none() && outward.seen_as().is_some());

    let _ = routed.node.ctl_on_host(&["sever"]).success();
    assert!(outward.seen_as().is_some());
}

#[test]
fn forward_completes_no_path_that_was_open_in_one_direction() {
    let gateway = Gateway::new();
    gateway.shell("echo 1 >/proc/sys/net/ipv4/conf/eth0/forwarding");
    let reaches_server = || tcp(&gateway.p0.namespace, gateway.p1.ipv4.into(), 8055);
    assert!(!reaches_server());

    gateway.change(&format!("port-forward 8080/tcp --to {INNER}:443"));
    assert!(tcp(&gateway.p0.namespace, gateway.outside(), 8080) && !reaches_server());

    gateway.shell("iptables-nft -t nat -A POSTROUTING -o eth1 -j MASQUERADE");
    assert!(!reaches_server(), "with the NAT of another table");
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
    let output =
        ctl::run(reset.args(["reset", "--open", "--yes", "--data-dir"]).arg(gateway.node.data_dir()), "");
    assert_has(&output.err, &["the masquerading of this host end"]);
    let _ = output.success();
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
