//! What the operator is told when a host is open or closed in a way that nobody has asked for.

use std::net::IpAddr;

use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::packets;
use appliance_tests::prerequisites::appliance;
use appliance_tests::testbed::{BARE, Testbed, object, policy};
use rustix::process::Signal;

fn status(testbed: &Testbed) -> String {
    testbed.node.ctl(&["cluster", "status"]).out
}

/// Runs `ctl` as in an SSH session from x to port 2222.
fn over_ssh(testbed: &Testbed, arguments: &[&str], input: &str) -> CommandOutput {
    let mut command = testbed.h1.namespace.command(&appliance().display().to_string());
    command.env("SSH_CONNECTION", "172.17.0.9 50000 172.17.0.2 2222");
    run(command.arg("ctl").arg("--socket").arg(testbed.node.socket()).args(arguments), input)
}

#[test]
fn address_without_an_endpoint_is_shown() {
    let testbed = Testbed::new();
    testbed.lan.plug(&testbed.h1.namespace, "eth1", 101);
    testbed.h1.add_address("eth1", [172, 17, 0, 99].into());
    assert!(!status(&testbed).contains("eth1"), "the host is not protected at all");
    testbed.node.apply(BARE);
    let note = "h1 accepts all traffic on eth1 (172.17.0.99)";
    for command in [&["cluster", "status"][..], &["describe", "hep", "h1-eth0"], &["describe", "node", "h1"]]
    {
        eventually("the note", || testbed.node.ctl(command).success(), |output| output.contains(note));
    }
    testbed.node.apply(&object("HostEndpoint", "name: all", "node: h1, interfaceName: \"*\""));
    eventually_true("the note to end", || !status(&testbed).contains(note));
}

#[test]
fn endpoint_of_a_node_without_enforcement_is_a_problem() {
    let testbed = Testbed::with(&["--no-enforce"]);
    let _ = testbed.node.ctl_with(&["apply", "-f", "-"], BARE).success();
    eventually(
        "the problem",
        || status(&testbed),
        |status| status.split_once("WHAT TO DO").is_some_and(|(_, list)| list.contains("--no-enforce")),
    );
}

#[test]
fn write_that_opens_a_host_as_a_side_effect_names_it() {
    let testbed = Testbed::enforcing(BARE);
    let apply = |manifest: &str| testbed.node.ctl_with(&["apply", "-f", "-"], manifest).err;
    let warning = "host h1 accepts all traffic on eth0 now";
    let other = object("GlobalNetworkSet", "name: other", "");
    for moved in [
        BARE.replace("node: h1", "node: h2"),
        BARE.replace("interfaceName: eth0", "interfaceName: eth7") + &other,
    ] {
        let warnings = apply(&moved);
        assert!(warnings.contains(warning), "{warnings}");
        assert!(!apply(BARE).contains(warning));
    }
    assert!(!apply(&BARE.replace("ep: h1", "ep: other")).contains(warning));
    let deleted = testbed.node.ctl(&["delete", "node", "h1"]);
    assert!(deleted.code == 0 && deleted.err.contains(warning), "{deleted:?}");
}

#[test]
fn write_that_closes_the_ssh_port_of_the_session_warns() {
    let testbed = Testbed::new();
    let apply = |manifest: &str| over_ssh(&testbed, &["apply", "-f", "-"], manifest).err;
    let warning = "this change closes SSH at 172.17.0.2:2222 for your address 172.17.0.9";
    let ssh = policy("ssh", "ingress: [{action: Allow, protocol: TCP, destination: {ports: [2222]}}]");
    assert!(apply(BARE).contains(warning));
    testbed.node.delete("hep", "h1-eth0");
    assert!(!apply(&format!("{BARE}{ssh}")).contains("closes SSH"), "the same file allows the port");
    for command in [
        &["label", "hep", "h1-eth0", "ep=other", "--overwrite"][..],
        &["patch", "gnp", "ssh", "-p", r#"{"spec":{"selector":"has(other)"}}"#],
        &["delete", "gnp", "ssh"],
    ] {
        let output = over_ssh(&testbed, command, "");
        assert!(output.code == 0 && output.err.contains(warning), "{command:?}: {output:?}");
        testbed.node.apply(&format!("{BARE}{ssh}"));
    }
    let failsafe = |port: u16| {
        object(
            "FelixConfiguration",
            "name: default",
            &format!("failsafeInboundHostPorts: [{{protocol: tcp, port: {port}}}]"),
        )
    };
    assert!(apply(&failsafe(22)).contains("lacks TCP port 2222"));
    assert_eq!(apply(&failsafe(2222)), "");
}

#[test]
fn connection_that_got_in_during_a_foreign_change_is_an_alarm_until_it_ends() {
    let testbed = Testbed::enforcing(BARE);
    testbed.node.signal(Signal::STOP);
    eventually_true("all threads to stop", || testbed.node.is_stopped());
    let _ = testbed.h1.namespace.shell("nft insert rule inet appliance input accept");
    let connection =
        packets::open(&testbed.x.namespace, IpAddr::V4(testbed.h1.ipv4), 8055).expect("it is open");
    testbed.node.signal(Signal::CONT);
    let alarm = "connections are open that the rules deny: 1 to 172.17.0.2:8055/tcp";
    eventually("the alarm", || status(&testbed), |status| status.contains(alarm));
    eventually(
        "the report",
        || testbed.node.report()["status"]["alarms"].to_string(),
        |all| all.contains(alarm),
    );
    drop(connection);
    eventually_true("the alarm to end", || status(&testbed).contains("is healthy"));
}

#[test]
fn connection_that_got_in_while_the_node_was_stopped_is_an_alarm() {
    let replace = "set -- $(nft -a list chain inet appliance hep/h1-eth0/input | sed -n 's/.*goto denied comment \"\\(.*no rule.*\\)\" # handle \\(.*\\)/\\2 \\1/p'); \
                   handle=$1; shift; nft replace rule inet appliance hep/h1-eth0/input handle $handle accept comment \"\\\"$*\\\"\"";
    // The other table keeps connections tracked.
    let flush = "nft 'table inet other { chain c { type filter hook input priority 9; ct state new; }; }; delete table inet appliance'";
    for change in [replace, flush] {
        let mut testbed = Testbed::enforcing(BARE);
        testbed.node.stop();
        let _ = testbed.h1.namespace.shell(change);
        let _connection =
            packets::open(&testbed.x.namespace, IpAddr::V4(testbed.h1.ipv4), 8055).expect("it is open");
        testbed.node.run();
        eventually("the alarm", || status(&testbed), |status| status.contains("that the rules deny: 1 to"));
    }
}
