//! `protect`, `unprotect` and `status` on one host.

use std::net::IpAddr;
use std::time::Duration;

use appliance_tests::containers::{IPTABLES, container};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Lan;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::testbed::{BARE, Testbed, object};
use appliance_tests::trials::trial_name;

use super::ssh_search::configure_sshd;
use super::{assert_has, change, ctl, json, objects, protected};

#[test]
fn protect_closes_all_but_the_named_ports_and_unprotect_opens_them() {
    let testbed = Testbed::new();
    let (node, hosts) = (&testbed.node, TestHosts::of(&testbed));
    // Failsafe ports of Calico.
    let _others = Listeners::new(&testbed.h1.namespace, &[179, 2379]);
    assert_has(&ctl(node, "status").success(), &["h1 is NOT protected"]);
    let asked = ctl(node, "protect --allow https --ssh-port 22");
    assert_has(&asked.out, &["Unchanged: 22/tcp (SSH)", "- 22/udp anyone nobody"]);
    assert_has(&asked.failure(), &["add --yes"]);
    hosts.check("not confirmed", "x → h1:8055 ✔");

    assert_has(&change(node, "protect --allow https --ssh-port 22 --yes"), &["Protected h1"]);
    hosts.check(
        "protected",
        "x → h1:443 ✔, x → h1/6:443 ✔, x → h1:22 ✔, x → h1/6:22 ✔, x → h1 ping ✔, x → h1/6 ping ✔, x → h1:8055 ✘, \
         x → h1/6:8055 ✘, x → h1:53/udp ✘, x → h1:179 ✘, x → h1:2379 ✘, h1 → x:8055 ✔, h1 → x/6:53/udp ✔, \
         h1 → lo:8055 ✔, h1 → lo/6:8055 ✔, h1 → h1:8055 ✔",
    );
    let status = ctl(node, "status").success();
    assert_has(&status, &["h1 is protected", "22/udp - nobody", "Blocked: nothing"]);
    assert!(!status.contains("Trial:") && !status.contains("Calico"), "{status}");

    let before = objects(node);
    assert_has(&change(node, "protect --allow https --ssh-port 22"), &["Already protected: h1"]);
    assert_eq!(objects(node), before);

    change(node, "unprotect");
    hosts.check("unprotected", "x → h1:8055 ✔, x → h1:179 ✔");
    for kind in ["gnp", "hep", "felixconfiguration"] {
        assert!(!node.ctl(&["get", kind, "-o", "yaml"]).success().contains("protect"), "{kind}");
    }
    change(node, "protect --yes --ssh-port 22 --ssh-from 172.17.0.3");
    change(node, "unprotect");
    change(node, "protect --yes --ssh-port 22");
    hosts.check("protected again", "x → h1:443 ✔, x → h1:22 ✘, h2 → h1:22 ✔");
}

#[test]
fn later_interface_is_closed() {
    let testbed = protected();
    let lan = Lan::new();
    let client = lan.host(7);
    lan.plug(&testbed.h1.namespace, "wlan0", 2);
    let _ = testbed.h1.namespace.shell("ip address add 192.0.2.1/24 dev wlan0");
    let _ = client.namespace.shell("ip address add 192.0.2.7/24 dev eth0");
    let reaches = |port| packets::tcp(&client.namespace, IpAddr::from([192, 0, 2, 1]), port);
    assert_eq!([reaches(8055), reaches(22)], [false, true]);
}

#[test]
fn ssh_server_on_another_port_stays_reachable() {
    let mut testbed = Testbed::new();
    let _server = Listeners::new(&testbed.h1.namespace, &[2222]);
    let _settings = configure_sshd(&mut testbed.node, "Port 2222");
    assert_has(&change(&testbed.node, "protect --yes"), &["Unchanged: 22/tcp (SSH), 2222/tcp (SSH)"]);
    TestHosts::of(&testbed).check("other port", "x → h1:2222 ✔, x → h1:8055 ✘");

    change(&testbed.node, "protect --yes --ssh-from 172.17.0.3");
    TestHosts::of(&testbed).check("one client", "x → h1:2222 ✘, h2 → h1:2222 ✔, h2 → h1/6:2222 ✘");

    let _ = testbed
        .h1
        .namespace
        .shell("iptables-nft -t nat -A PREROUTING -p tcp --dport 7022 -j REDIRECT --to-ports 2222");
    assert_has(&change(&testbed.node, "protect --yes"), &["+ 7022/tcp nobody 172.17.0.3 (to :2222)"]);
    TestHosts::of(&testbed).check("redirected", "x → h1:7022 ✘, h2 → h1:7022 ✔");

    change(&testbed.node, "allow 2222/tcp --limit 6/30s");
    TestHosts::of(&testbed).check("with a limit", "x → h1:2222 ✘, h2 → h1:2222 ✔");
}

#[test]
fn protect_in_an_ssh_session_is_a_trial_and_keeps_the_port_of_the_session() {
    let testbed = Testbed::new();
    let (node, hosts) = (&testbed.node, TestHosts::of(&testbed));
    let login =
        || packets::open(&testbed.x.namespace, IpAddr::V4(testbed.h1.ipv4), 8060).expect("a connection");
    let started = node.ctl_in_session(&login(), &["protect", "--yes"]);
    assert_has(&started.err, &["only a trial", "appliance trial confirm t-", "--now"]);
    assert_has(&started.success(), &["Protected h1 (on trial)"]);
    hosts.check("on trial", "x → h1:8060 ✔, x → h1:8055 ✘");
    assert_has(&ctl(node, "status").success(), &["h1 is protected only on trial", "is included above"]);
    change(node, "trial abort");
    eventually_true("the host to be open", || testbed.reaches(8055));

    let _ = node.ctl_in_session(&login(), &["protect", "--yes"]).success();
    let _ = node.ctl_in_session(&login(), &["trial", "confirm"]).success();
    let status = ctl(node, "status").success();
    assert!(status.starts_with("* h1 is protected") && !status.contains("Trial:"), "{status}");
}

#[test]
fn unprotect_of_an_open_host_ends_the_notice_of_its_expired_trial() {
    let mut testbed = Testbed::new();
    testbed.node.restart_with_test_clock();
    let has_notice = || ctl(&testbed.node, "status").success().contains("expired");

    let started = change(&testbed.node, "protect --yes --ssh-port 22 --confirm 1h --detach");
    // The hosts return five seconds after the hour. The leader records that later, and the notice does not wait for it.
    testbed.node.skip_time(&trial_name(&started), Duration::from_secs(3_605));
    eventually_true("the notice", has_notice);
    assert_has(&change(&testbed.node, "unprotect"), &["Not protected: h1"]);
    assert!(!has_notice());
}

#[test]
fn published_port_is_closed_until_it_is_allowed() {
    let testbed = protected();
    let (node, (container, _server)) = (&testbed.node, container(&testbed));
    let _ = testbed
        .h1
        .namespace
        .shell(&format!("set -e\n{IPTABLES}\nnat -A POSTROUTING -s 10.88.0.0/16 ! -o docker0 -j MASQUERADE"));
    let _ = testbed.x.namespace.shell("ip route add 10.88.0.0/16 via 172.17.0.2");
    let hosts =
        TestHosts::new(&[("h1", &testbed.h1), ("x", &testbed.x), ("h2", &testbed.h2), ("c", &container)]);
    let status = || ctl(node, "status -o wide").success();
    let closed = |status: &String| {
        status.lines().any(|line| line.split_whitespace().take(3).eq(["7001/tcp", "(published)", "nobody"]))
    };
    eventually("the published port", status, closed);
    node.wait_enforced();
    hosts.check(
        "closed",
        "x → h1:7001 ✘, x → h1:7003 ✘, x → c:80 ✘, h1 → c:80 ✔, c → x:8055 ✔, c → h1:53 ✔, c → h1:8055 ✘",
    );
    // The port of the container is not that of the host.
    change(node, "allow 80");
    hosts.check("inner port", "x → h1:7001 ✘, x → c:80 ✘");

    change(node, "allow 7001/tcp --from 172.17.0.9");
    hosts.check("allowed", "x → h1:7001 ✔, h2 → h1:7001 ✘, x → h1:7003 ✘, x → c:80 ✘");
    assert_has(&status(), &["7001/tcp (published) 172.17.0.9"]);
    for (client, verdict) in [("172.17.0.9", "Allow"), ("172.17.0.3", "Deny")] {
        let trace = json(&ctl(node, &format!("trace --from {client} --to h1:7001/tcp --json")));
        assert_eq!(trace["verdict"], verdict, "{trace}");
    }
    change(node, "block 172.17.0.9");
    hosts.check("blocked", "x → h1:7001 ✘");
}

#[test]
fn closed_outgoing_connections_need_a_rule() {
    let testbed = protected();
    let (node, hosts) = (&testbed.node, TestHosts::of(&testbed));
    change(node, "protect --yes --ssh-port 22 --outgoing closed");
    change(node, "allow https --out --to 172.17.0.9");
    hosts.check(
        "closed",
        "h1 → x:443 ✔, h1 → h2:443 ✘, h1 → x:8055 ✘, h1 → x:53/udp ✘, h1 → lo:8055 ✔, x → h1:22 ✔",
    );
}

#[test]
fn endpoint_of_the_user_is_not_replaced() {
    let testbed = Testbed::enforcing(&BARE.replace(": eth0,", ": '*',"));
    assert_has(&ctl(&testbed.node, "protect --yes").failure(), &["HostEndpoint(h1-eth0) is in the way"]);
    assert_has(&ctl(&testbed.node, "protect h9 --yes").failure(), &["h9"]);
}

#[test]
fn python_script_protects_a_host_through_the_api() {
    let testbed = Testbed::new();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/examples/protect_host.py");
    let run = || {
        testbed
            .h1
            .namespace
            .shell(&format!("python3 {script} https --socket {}", testbed.node.socket().display()))
    };
    assert_has(&run(), &["Allowed: 443/tcp from anywhere to h1", "Protected: h1 changed"]);
    testbed.node.wait_enforced();
    TestHosts::of(&testbed).check("protected", "x → h1:443 ✔, x → h1:22 ✔, x → h1:8055 ✘");
    assert_has(&run(), &["Already protected: h1 unchanged"]);
}

#[test]
fn trial_has_the_settings_that_the_new_labels_select() {
    let testbed = Testbed::new();
    let (node, hosts) = (&testbed.node, TestHosts::of(&testbed));
    let ports = "failsafeInboundHostPorts: [{protocol: TCP, port: 22}, {protocol: TCP, port: 8056}]";
    node.apply(&object("FelixConfiguration", "name: lab", &format!("nodeSelector: has(lab), {ports}")));
    change(node, "protect --yes --ssh-port 22 --label lab=1 --confirm 5m --detach");
    hosts.check("on trial", "x → h1:8056 ✔, x → h1:8055 ✘");
    change(node, "trial confirm --at-console");
    hosts.check("confirmed", "x → h1:8056 ✔, x → h1:8055 ✘");
}
