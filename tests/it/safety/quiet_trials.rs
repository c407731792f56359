//! What a trial really breaks, and `--keep-if-quiet`.

use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;
use std::{fs, thread};

use appliance_tests::closed_port::CLOSED;
use appliance_tests::ctl::CommandOutput;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::packets::Listeners;
use appliance_tests::process::KillOnDrop;
use appliance_tests::router::Routed;
use appliance_tests::testbed::{Testbed, object};
use appliance_tests::trials::{Hosts, TRIED, trial_name};
use appliance_tests::{packets, prerequisites};
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

use crate::firewall::{assert_has, change, ctl, protected};

const TCP: i32 = 6;
const VRRP: i32 = 112;

/// For a trial that must revert long before its end, and for one that runs to its end.
const LONG: &str = "--confirm 2m --keep-if-quiet";
const SHORT: &str = "--confirm 15s --keep-if-quiet";

/// Repeats the traffic from the moment at which the node enforces the trial of a command, until that command ends.
fn during_trial(
    node: &Node,
    command: impl FnOnce() -> CommandOutput + Send,
    traffic: impl Fn(),
) -> CommandOutput {
    eventually_true("no trial", || node.report()["status"]["trial"]["state"] != "InForce");

    thread::scope(|scope| {
        let command = scope.spawn(command);
        eventually_true("the trial", || {
            command.is_finished() || node.report()["status"]["trial"]["state"] == "InForce"
        });
        eventually_true("the decision", || {
            traffic();
            command.is_finished()
        });
        command.join().unwrap()
    })
}

fn send_raw(from: &Host, to: IpAddr, protocol: i32, payload: &[u8]) {
    let to = SocketAddr::new(to, 0);
    let socket = from
        .namespace
        .inside(|| Socket::new(Domain::for_address(to), Type::RAW, Some(protocol.into())).unwrap());

    socket.bind_device(Some(b"eth0")).unwrap();
    socket.send_to(payload, &to.into()).unwrap();
}

#[track_caller]
fn assert_reverted(output: &CommandOutput, expected: &[&str]) {
    assert_eq!(output.code, 3, "{output:?}");
    assert_has(&output.err, expected);
}

#[test]
fn client_that_worked_a_moment_ago_reverts_the_change_and_gets_its_command() {
    let testbed = Testbed::new();
    let node = &testbed.node;
    assert!(testbed.reaches(8055));

    let protect = || ctl(node, &format!("protect --yes --ssh-port 22 {LONG}"));
    let reverted = during_trial(node, protect, || _ = testbed.reaches(8055));
    assert_reverted(&reverted, &["Stopped working: 8055/tcp from 172.17.0.9 to h1", "does not name"]);
    eventually_true("the earlier rules", || testbed.reaches(8055));

    let advice = reverted.err.lines().find_map(|line| line.split_once("To allow it: appliance ")).unwrap().1;
    change(node, advice);
    change(node, "protect --yes --ssh-port 22");
    assert!(testbed.reaches(8055));
}

#[test]
fn connected_clients_revert_a_file_that_forgets_them() {
    let testbed = protected();
    let node = &testbed.node;
    change(node, "allow 8055/tcp");
    let addresses = [IpAddr::V4(testbed.h1.ipv4), IpAddr::V6(testbed.h1.ipv6)];
    let _pool = addresses.map(|address| packets::open(&testbed.x.namespace, address, 8055).unwrap());

    let rules = "protect h1 --ssh-port 22\nallow 8055/tcp --from 172.17.0.90 --to h1\n";
    let reverted = node.ctl_with(&Vec::from_iter(format!("sync --yes -f - {LONG}").split(' ')), rules);
    assert_reverted(
        &reverted,
        &[
            "Cannot connect again: 8055/tcp from 172.17.0.9 to h1 (h1 has 1 open connection)",
            "Cannot connect again: 8055/tcp (IPv6)",
            "To allow it: appliance allow 8055/tcp --from 172.17.0.9",
            "does not name",
        ],
    );
    assert!(!reverted.out.contains("Cannot connect"), "{reverted:?}");
}

#[test]
fn idle_connections_that_are_older_than_the_node_revert_the_first_protection() {
    let lan = Lan::new();
    let (host, other) = (lan.host(2), lan.host(9));
    let _servers = [&host, &other].map(|host| Listeners::new(&host.namespace, &[8055]));
    let _incoming = packets::open(&other.namespace, host.ipv4.into(), 8055).unwrap();
    let _outgoing = packets::open(&host.namespace, other.ipv4.into(), 8055).unwrap();
    let node = Node::start(&host, "h1");
    node.wait_enforced();

    let incoming = "Cannot connect again: 8055/tcp from 172.17.0.9 to h1";
    let outgoing = "Cannot connect again: 8055/tcp from h1 to 172.17.0.9";
    for (flags, named, other) in
        [("--outgoing open", incoming, outgoing), ("--outgoing closed --allow 8055/tcp", outgoing, incoming)]
    {
        let reverted = ctl(&node, &format!("protect --yes --ssh-port 22 {flags} {LONG}"));
        assert_reverted(&reverted, &[named]);
        assert!(!reverted.err.contains(other), "{reverted:?}");
    }
}

#[test]
fn forwarded_and_translated_connections_revert_the_change() {
    let routed = Routed::new();
    let (node, client) = (&routed.node, &routed.p0.namespace);
    let forward = format!("port-forward 9000/tcp --to {}:8056", routed.p1.ipv4);
    eventually_true("the feature level to rise", || ctl(node, &format!("{forward} --dry-run")).code == 0);
    change(node, "protect --yes --ssh-port 22 --forward closed");
    change(node, "allow 8055/tcp --forward");
    change(node, &forward);
    let _routed = packets::open(client, routed.p1.ipv4.into(), 8055).unwrap();
    let _translated = packets::open(client, routed.r1.ipv4.into(), 9000).unwrap();

    let rules = "protect h1 --ssh-port 22 --forward closed\n";
    let reverted = node.ctl_with(&Vec::from_iter(format!("sync --yes -f - {LONG}").split(' ')), rules);
    assert_reverted(
        &reverted,
        &[
            "Cannot connect again: 8055/tcp from 172.17.0.2 to 198.51.100.2",
            "Cannot connect again: 9000/tcp from 172.17.0.2 to h1",
            &format!("To allow it: appliance {forward}"),
        ],
    );
}

#[test]
fn connected_clients_that_are_named_or_denied_already_keep_the_change() {
    let testbed = protected();
    let node = &testbed.node;
    change(node, "allow 8055,8056/tcp");
    change(node, "allow 8057/tcp");
    change(node, "allow 8060/tcp");
    let _pool = [8055, 8056, 8057, 8060]
        .map(|port| packets::open(&testbed.x.namespace, testbed.h1.ipv4.into(), port).unwrap());
    change(node, "allow 8060/tcp --remove");

    for (command, port) in [("deny 8055/tcp", 8055), ("allow 8057/tcp --remove", 8057)] {
        let kept = ctl(node, &format!("{command} {SHORT}"));
        assert_eq!(kept.code, 0, "{kept:?}");
        assert_eq!(kept.err.matches("Cannot connect again").count(), 1, "{kept:?}");
        assert_has(&kept.err, &[&format!("Cannot connect again: {port}/tcp"), "The command names"]);
    }
}

#[test]
fn closed_connections_and_unanswered_datagrams_keep_the_change() {
    let testbed = protected();
    let node = &testbed.node;
    change(node, "allow 8055/tcp,9000/udp");
    assert!(testbed.reaches(8055) && !testbed.reaches_udp(9000));

    let line = format!("sync --yes -f - {SHORT}");
    let kept = node.ctl_with(&Vec::from_iter(line.split(' ')), "protect h1 --ssh-port 22\n");
    assert!(kept.code == 0 && !kept.err.contains("Cannot connect"), "{kept:?}");
}

#[test]
fn member_that_is_connected_to_another_host_reverts_the_change() {
    let hosts = Hosts::new();
    let _pool = packets::open(&hosts.cluster.hosts[2].namespace, hosts.addresses[1], CLOSED).unwrap();

    let line = format!("apply -f - {LONG}");
    let reverted = hosts.cluster.nodes[0].ctl_with(&Vec::from_iter(line.split(' ')), TRIED);
    assert_reverted(&reverted, &["Cannot connect again: 8055/tcp from h3 to h2 (h2 has"]);
}

#[test]
fn waiting_command_shows_a_dropped_client_and_asks_again() {
    let testbed = Testbed::new();
    assert!(testbed.reaches_udp(8055));

    let screen = tempfile::NamedTempFile::new().unwrap();
    let mut terminal = testbed.h1.namespace.command("script");
    terminal
        .args(["-qec", r#""$BINARY" protect --yes --ssh-port 22 --confirm 1h --at-console"#, "/dev/null"])
        .env("BINARY", prerequisites::appliance())
        .env("APPLIANCE_SOCKET", testbed.node.socket())
        .env_remove("SSH_CONNECTION");
    let _command =
        KillOnDrop(terminal.stdin(Stdio::piped()).stdout(screen.reopen().unwrap()).spawn().unwrap());

    let shown = || {
        _ = testbed.reaches_udp(8055);
        fs::read_to_string(screen.path()).unwrap()
    };
    let text = eventually("the second question", shown, |text| text.matches("Keep this change?").count() > 1);
    assert_has(&text, &["Stopped working: 8055/udp from 172.17.0.9", "To allow it"]);
}

#[test]
fn vrrp_has_worked_without_an_answer() {
    let testbed = Testbed::new();
    let node = &testbed.node;
    // The host is a member of these groups without any program.
    let advertise = || {
        for group in ["224.0.0.1", "ff02::1"] {
            send_raw(&testbed.h2, group.parse().unwrap(), VRRP, &[0; 8]);
        }
    };
    advertise();

    change(node, "protect --yes --ssh-port 22 --confirm 1h --detach");
    let status = || {
        advertise();
        ctl(node, "trial status").err
    };
    eventually("both flows", status, |text| text.matches("To allow it").count() == 2);

    let confirmed = ctl(node, "trial confirm --at-console");
    assert_has(&confirmed.err, &["Stopped working: vrrp from", "Stopped working: vrrp (IPv6) from"]);
}

#[test]
fn named_clients_late_packets_and_strangers_keep_the_change() {
    let testbed = protected();
    let node = &testbed.node;
    for port in [8055, 8056, 8057] {
        change(node, &format!("allow {port}/tcp"));
        assert!(testbed.reaches(port));
    }
    change(node, "allow 8057/tcp --remove");

    // The file names 8055, and forgets 8056. The port 8057 is closed without it too.
    let rules = "protect h1 --ssh-port 22\ndeny 8055/tcp --to h1\n";
    let line = format!("sync --yes -f - {SHORT}");
    let sync = || node.ctl_with(&Vec::from_iter(line.split(' ')), rules);
    let fin = [&[0x9c, 0x40], &8056_u16.to_be_bytes()[..], &[0; 8], &[0x50, 0x11], &[0; 6]].concat();
    let kept = during_trial(node, sync, || {
        send_raw(&testbed.x, testbed.h1.ipv4.into(), TCP, &fin);
        assert!(!testbed.reaches(8055) && !testbed.reaches(8057) && !testbed.h2_reaches(8056));
    });

    assert_eq!(kept.code, 0, "{kept:?}");
    assert_eq!(kept.err.matches("Stopped working").count(), 1, "{kept:?}");
    let drops = ctl(node, "drops --port 8056").success();
    assert!(drops.contains("172.17.0.9") && !drops.contains("worked until"), "{drops}");
}

#[test]
fn forgotten_rule_bare_deny_and_undo_name_no_connection() {
    let testbed = protected();
    let node = &testbed.node;
    let _ = ctl(node, "allow 8055/tcp --wait").success();
    let closing = object(
        "GlobalNetworkPolicy",
        "name: closing",
        "order: 1, selector: all(), ingress: [{action: Deny}]",
    );

    for (command, input) in
        [("undo", ""), ("sync --yes -f -", "protect h1 --ssh-port 22\n"), ("apply -f -", &closing)]
    {
        eventually_true("the earlier rules", || testbed.reaches6(8055));

        let line = format!("{command} {LONG}");
        let command = || node.ctl_with(&Vec::from_iter(line.split(' ')), input);
        let reverted = during_trial(node, command, || _ = testbed.reaches6(8055));
        assert_reverted(&reverted, &["Stopped working: 8055/tcp (IPv6)"]);
    }
}

#[test]
fn address_that_is_missing_in_a_list_is_not_named_by_an_unchanged_deny() {
    let testbed = protected();
    let node = &testbed.node;
    let office =
        |net| object("GlobalNetworkSet", "name: office, labels: {office: a}", &format!("nets: [{net}]"));
    let rules = "order: 1, selector: all(), ingress: [{action: Allow, source: {selector: has(office)}}, {action: Deny, protocol: TCP}]";
    node.apply(&office("172.17.0.9/32"));
    node.apply(&object("GlobalNetworkPolicy", "name: database", rules));
    eventually_true("the rule", || testbed.reaches(8055));

    let line = format!("apply -f - {LONG}");
    let command = || node.ctl_with(&Vec::from_iter(line.split(' ')), &office("192.0.2.1/32"));
    assert_reverted(&during_trial(node, command, || _ = testbed.reaches(8055)), &["does not name"]);
}

#[test]
fn client_that_a_deny_on_trial_stops_gets_a_command_that_works_during_the_trial() {
    let testbed = protected();
    let node = &testbed.node;
    change(node, "allow 8055/tcp");
    assert!(testbed.reaches(8055));
    change(node, "deny 8055/tcp --confirm 1h --detach");

    let status = || {
        _ = testbed.reaches(8055);
        ctl(node, "trial status").err
    };
    let text = eventually("the client", status, |text| text.contains("Stopped working"));
    let advice =
        text.lines().find_map(|line| line.split_once("run this instead: appliance ")).expect(&text).1;

    change(node, advice);
    eventually_true("the earlier rules", || testbed.reaches(8055));
}

#[test]
fn result_is_unknown_after_a_restart_during_the_trial() {
    let mut testbed = protected();
    change(&testbed.node, "deny 8055/tcp --confirm 1h --detach");

    testbed.node.stop();
    testbed.node.run();
    eventually(
        "the doubt",
        || ctl(&testbed.node, "trial status").err,
        |text| text.contains("Not checked for dropped connections: h1"),
    );
}

#[test]
fn ssh_session_keeps_the_removal_of_a_used_rule_but_no_lock_out() {
    let testbed = protected();
    let node = &testbed.node;
    let session = packets::open(&testbed.x.namespace, testbed.h1.ipv4.into(), 22).unwrap();
    let run = |line: String| node.ctl_in_session(&session, &Vec::from_iter(line.split(' ')));
    change(node, "allow 8055/tcp");
    assert!(testbed.reaches(8055));

    let reverted = run(format!("protect --yes --ssh-port 22 --ssh-from 192.0.2.1 {LONG}"));
    assert_reverted(&reverted, &["it can lock you out, and no --probe has succeeded"]);

    let kept =
        during_trial(node, || run(format!("allow 8055/tcp --remove {SHORT}")), || _ = testbed.reaches(8055));
    assert_has(&kept.err, &["Stopped working: 8055/tcp"]);
    assert_has(&kept.success(), &["Kept"]);
}

#[test]
fn node_names_the_cause_and_the_command_for_a_forwarded_client() {
    let testbed = protected();
    let node = &testbed.node;
    change(node, &format!("port-forward 9000/tcp --to {}:8055 --on eth0 --masquerade", testbed.h2.ipv4));

    for (command, cause, advice) in [
        ("block 172.17.0.9", "AddedDenial", "unblock 172.17.0.9"),
        ("port-forward 9000/tcp --on eth0 --remove", "RemovedRule", "port-forward 9000/tcp --to"),
    ] {
        eventually_true("the port forward", || testbed.reaches(9000));
        let trial = trial_name(&change(node, &format!("{command} --confirm 1h --detach")));
        assert!(!testbed.reaches(9000));

        let spec = json!({"spec": {"trial": trial}});
        let first_flow = || {
            let response = node.api().ask("POST", "/apis/appliance/v1/impacts?observed=true", Some(&spec));
            response.unwrap().body["status"]["stoppedWorking"]["flows"][0].clone()
        };
        let stopped = eventually("the stopped flow", first_flow, Value::is_object);
        assert_eq!(stopped["cause"], cause);
        assert_has(&stopped["flow"]["advice"]["command"].to_string(), &[advice]);
        change(node, "trial abort");
    }
}

#[test]
fn drop_at_another_host_reverts_and_so_does_a_silent_host() {
    let mut hosts = Hosts::new();
    let apply = |node: &Node, flags: &str| {
        node.ctl_with(&Vec::from_iter(format!("apply -f - {flags}").split(' ')), TRIED)
    };

    let node = &hosts.cluster.nodes[0];
    let connect = || _ = packets::tcp(&hosts.outsider.namespace, hosts.addresses[1], CLOSED);
    assert_reverted(&during_trial(node, || apply(node, LONG), connect), &["(h2 dropped"]);

    hosts.cluster.nodes[2].stop();
    hosts.cluster.wait_leader(&[0, 1]);
    assert_reverted(&apply(&hosts.cluster.nodes[0], SHORT), &["its effect is unknown"]);
}
