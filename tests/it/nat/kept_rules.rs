//! A gateway whose node only keeps the last ruleset forwards after a reboot what it did before.

use std::fs;

use appliance_tests::eventually::eventually_true;
use appliance_tests::packets::tcp;
use appliance_tests::prerequisites::appliance;
use appliance_tests::{ctl, units};

use super::{Gateway, INNER};

/// The kernel loses its tables and its settings, and the boot unit loads the saved ruleset. The node must be stopped.
fn reboot(gateway: &Gateway) {
    gateway.shell("nft flush ruleset; cd /proc/sys/net/ipv4/conf; for file in */forwarding */tag; do echo 0 >$file; done");
    assert!(units::boot(&gateway.r1.namespace, &gateway.node.data_dir()));
}

/// Stops the node and deletes its store, so that its next start has only the last rules.
fn reset(gateway: &mut Gateway) {
    gateway.0.node.stop();

    let mut reset = gateway.r1.namespace.command(&appliance().to_string_lossy());
    let _ = ctl::run(reset.args(["reset", "--yes", "--data-dir"]).arg(gateway.node.data_dir()), "").success();
}

/// Starts the node with a join that gets no response.
fn wait_in_join(gateway: &mut Gateway, token: &str) {
    let nobody = format!("{}:6443", gateway.p0.ipv4);
    gateway.0.node.set_environment("APPLIANCE_JOIN", &nobody);
    gateway.0.node.set_environment("APPLIANCE_TOKEN", token);
    gateway.0.node.spawn();
}

fn token(gateway: &Gateway) -> String {
    let printed = gateway.ctl("token create").success();

    printed.split_whitespace().find(|word| word.starts_with("at1.")).expect("a token").to_owned()
}

fn masquerades(gateway: &Gateway) -> bool {
    tcp(&gateway.p1.namespace, gateway.p0.ipv4.into(), 443)
}

fn routes_inward(gateway: &Gateway) -> bool {
    tcp(&gateway.p0.namespace, gateway.p1.ipv4.into(), 443)
}

#[test]
fn held_gateway_masquerades_after_a_reboot_also_on_a_later_interface() {
    let mut gateway = Gateway::new();
    gateway.change("masquerade --on eth1,wg* --out-on eth0");
    gateway.change("block 203.0.113.7");
    reset(&mut gateway);
    reboot(&gateway);

    gateway.0.node.run();
    let _ = gateway.node.logged("keeps its last rules");
    eventually_true("NAT to work again", || masquerades(&gateway));
    assert!(!routes_inward(&gateway));

    gateway.shell("ip link add other0 up type bridge; ip link add wg0 up type bridge");
    eventually_true("wg0 to forward", || gateway.forwarding() == "eth0 eth1 wg0");
}

#[test]
fn gateway_that_waits_in_a_join_forwards_a_port_past_docker_after_a_reboot() {
    const DOCKER: &str = "iptables-nft -N DOCKER; iptables-nft -N DOCKER-USER; iptables-nft -P FORWARD DROP";
    let mut gateway = Gateway::protected();
    gateway.shell(DOCKER);
    gateway.change(&format!("port-forward 8080/tcp --to {INNER}:443 --past-docker"));
    let token = token(&gateway);
    reset(&mut gateway);
    reboot(&gateway);
    gateway.shell(DOCKER);

    wait_in_join(&mut gateway, &token);
    eventually_true("NAT to work again", || tcp(&gateway.p0.namespace, gateway.outside(), 8080));
    assert!(!routes_inward(&gateway));
}

#[test]
fn ruleset_that_was_saved_from_the_kernel_masquerades_after_a_reboot() {
    let mut gateway = Gateway::new();
    gateway.change("masquerade --on eth1 --out-on eth0");
    let token = token(&gateway);
    reset(&mut gateway);

    let saved = gateway.node.data_dir().join("dataplane");
    fs::remove_dir_all(&saved).unwrap();
    wait_in_join(&mut gateway, &token);
    eventually_true("the rules to be saved", || saved.join("ruleset.nft").exists());
    gateway.0.node.stop();
    reboot(&gateway);

    gateway.0.node.spawn();
    eventually_true("NAT to work again", || masquerades(&gateway));
    assert!(!routes_inward(&gateway));
}

#[test]
fn kept_rules_never_make_an_unchecked_interface_forward() {
    let mut gateway = Gateway::new();
    gateway.shell("echo 1 >/proc/sys/net/ipv4/conf/eth0/forwarding");
    gateway.change("masquerade --on eth1,wg0 --out-on eth0");
    let token = token(&gateway);
    reset(&mut gateway);
    reboot(&gateway);

    wait_in_join(&mut gateway, &token);
    eventually_true("eth1 to forward", || gateway.forwarding() == "eth1");

    // Without the saved files, the node cannot put the guard back.
    fs::remove_dir_all(gateway.node.data_dir().join("dataplane")).unwrap();
    gateway.shell("nft flush chain inet appliance nat-forward");
    eventually_true("the forwarding to end", || gateway.forwarding().is_empty());
}

#[test]
fn gateway_whose_node_cannot_start_masquerades_after_a_reboot_and_says_why() {
    let mut gateway = Gateway::new();
    gateway.change("masquerade --on eth1 --out-on eth0");
    gateway.0.node.stop();
    reboot(&gateway);

    gateway.0.node.set_name("other");
    gateway.0.node.spawn();
    assert!(!gateway.0.node.wait().success());

    assert!(masquerades(&gateway) && !routes_inward(&gateway));
    assert!(gateway.ctl("status").failure().contains("disagrees with the data directory"));
}
