//! `appliance disarm` and `appliance arm` on a real host: who may use them, what they record, and that they need no node.
//!
//! The shortest time is one minute, so `dataplane/tests/kernel/disarm.rs` tests that the kernel closes the host by itself.

use std::fs;
use std::process::Command;

use appliance_tests::api::Api;
use appliance_tests::clocks::set_clock_offset;
use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::eventually::eventually_true;
use appliance_tests::testbed::{ALLOWING, BARE, Testbed};
use appliance_tests::tmpfs::Tmpfs;
use appliance_tests::{packets, prerequisites, units};
use serde_json::Value;

/// A port that the policy closes.
const CLOSED: u16 = 8055;

/// Runs a command of `appliance` on h1, with a `PATH` that has no `nft`.
fn emergency(testbed: &Testbed, arguments: &[&str]) -> CommandOutput {
    let binary = prerequisites::appliance();
    // `ip netns exec` needs the usual `PATH`.
    let mut command = testbed.h1.namespace.command("env");
    command.args(["PATH=/nonexistent", "SUDO_USER=alice", "SSH_CONNECTION=192.0.2.1 5 192.0.2.2 22"]);
    run(command.arg(binary).args(arguments).arg("--data-dir").arg(testbed.node.data_dir()), "")
}

fn disarm(testbed: &Testbed, reason: &str) -> CommandOutput {
    emergency(testbed, &["disarm", "--for", "10m", "--reason", reason, "--yes-open", &host_name()])
}

fn is_open(testbed: &Testbed) -> bool {
    let open = testbed.reaches(CLOSED);
    assert_eq!(open, testbed.reaches6(CLOSED), "both families are open or closed");
    open
}

fn records(testbed: &Testbed) -> Vec<Value> {
    let text = fs::read_to_string(testbed.node.data_dir().join("dataplane/disarms.jsonl"));
    let text = text.unwrap_or_default();
    text.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
}

fn host_name() -> String {
    run(&mut Command::new("hostname"), "").success().trim().to_owned()
}

#[test]
fn host_opens_and_closes_without_a_node() {
    let mut testbed = Testbed::enforcing(BARE);
    testbed.node.kill();
    assert!(!is_open(&testbed));
    let printed = disarm(&testbed, "locked out");
    assert!(printed.err.is_empty(), "{printed:?}");
    assert!(printed.success().contains(" is open until 2"));
    assert!(is_open(&testbed));
    let set = testbed.h1.namespace.shell("nft list set inet appliance disarmed");
    assert_eq!(set.matches("timeout 10m").count(), 2, "both families expire: {set}");

    testbed.node.run();
    eventually_true("the report", || testbed.node.report()["status"]["state"] == "Disarmed");
    let message = testbed.node.report()["status"]["message"].to_string();
    assert!(message.contains("disarmed by an operator until 2"), "{message}");
    assert!(
        testbed.node.log().contains("WARN") && testbed.node.log().contains("this host is disarmed until")
    );
    assert!(is_open(&testbed), "the start of the node changes nothing");

    assert!(emergency(&testbed, &["arm"]).success().contains("are in force again"));
    assert!(!is_open(&testbed));
    assert!(emergency(&testbed, &["arm"]).success().contains("was not disarmed"));
    eventually_true("the report", || testbed.node.report()["status"]["state"] == "Enforcing");

    let records = records(&testbed);
    assert_eq!(records.len(), 2, "{records:?}");
    assert_eq!((&records[0]["command"], &records[1]["command"]), (&"disarm".into(), &"arm".into()));
    assert_eq!((&records[0]["login"], &records[0]["reason"]), (&"alice".into(), &"locked out".into()));
    assert_eq!(records[0]["ssh"], "192.0.2.1 5 192.0.2.2 22");

    let history = || testbed.node.ctl(&["history", "disarm"]).success();
    eventually_true("both records in the store", || history().matches("alice ran appliance").count() == 2);
    assert!(history().contains("alice ran appliance disarm: locked out"), "{}", history());
    let disarm = testbed.node.ctl(&["get", "disarm", "-o", "yaml"]).success();
    assert!(disarm.contains("command: arm") && disarm.contains("login: alice"), "{disarm}");
    let refused = testbed.node.ctl(&["delete", "disarm", &host_name()]).failure();
    assert!(refused.contains("cannot delete resource"), "{refused}");
}

/// Blocks have a base chain of their own, which needs its own rule for that.
#[test]
fn blocked_address_reaches_a_disarmed_host() {
    let testbed = Testbed::enforcing(BARE);
    let (ipv4, ipv6) = (testbed.x.ipv4.to_string(), testbed.x.ipv6.to_string());
    let _ = testbed.node.ctl(&["block", &ipv4, &ipv6, "--wait"]).success();
    let reaches_ssh = || [testbed.reaches(22), testbed.reaches6(22)];
    assert_eq!(reaches_ssh(), [false, false], "a block also closes the failsafe ports");
    let _ = disarm(&testbed, "blocked by mistake").success();
    assert_eq!(reaches_ssh(), [true, true]);
    assert!(is_open(&testbed));
    let _ = emergency(&testbed, &["arm"]).success();
    assert_eq!(reaches_ssh(), [false, false]);
}

#[test]
fn long_reason_is_recorded() {
    let testbed = Testbed::enforcing(BARE);
    let _ = disarm(&testbed, &"ü".repeat(1_000)).success();
    eventually_true("the record", || testbed.node.ctl(&["history", "disarm"]).out.contains("disarm: üü"));
}

#[test]
fn clock_jumps_change_nothing_and_connections_continue() {
    let mut testbed = Testbed::enforcing(BARE);
    let clock = testbed.node.adjustable_clock();
    let _ = disarm(&testbed, "test").success();
    let message = || testbed.node.report()["status"]["message"].to_string();
    eventually_true("the report", || message().contains("disarmed"));
    for offset in [86_400, -3_600] {
        let before = message();
        set_clock_offset(&clock, offset);
        eventually_true("the end on the new clock", || message() != before);
        let set = testbed.h1.namespace.shell("nft list set inet appliance disarmed");
        assert!(is_open(&testbed) && set.matches("timeout 10m").count() == 2, "{set}");
    }
    let mut opened =
        packets::open(&testbed.x.namespace, testbed.h1.ipv4.into(), CLOSED).expect("a connection");
    assert!(packets::carries_data(&mut opened));
    let _ = emergency(&testbed, &["arm"]).success();
    assert!(!is_open(&testbed) && packets::carries_data(&mut opened));
}

#[test]
fn host_is_closed_after_a_reboot() {
    let mut testbed = Testbed::enforcing(BARE);
    let _ = disarm(&testbed, "test").success();
    eventually_true("the report", || testbed.node.report()["status"]["state"] == "Disarmed");
    // The node saves its ruleset at the end.
    testbed.node.stop();
    assert!(is_open(&testbed));
    assert_eq!(testbed.h1.namespace.shell("nft flush ruleset"), "");
    assert!(units::boot(&testbed.h1.namespace, &testbed.node.data_dir()), "the boot unit");
    assert!(!is_open(&testbed));
}

#[test]
fn mistakes_do_not_open_a_host() {
    let testbed = Testbed::enforcing(BARE);
    let disarm = |time, rest: &[&str]| {
        emergency(&testbed, &[&["disarm", "--for", time, "--reason", "test"], rest].concat())
    };
    let error = disarm("10m", &["--yes-open", "other-host"]).failure();
    assert!(error.contains("this host is not \"other-host\"; nothing was changed"), "{error}");
    let error = disarm("10m", &[]).failure();
    assert!(error.contains("add --yes-open HOSTNAME"), "{error}");
    for time in ["59s", "61m", "ten"] {
        let printed = disarm(time, &["--yes-open", &host_name()]);
        assert!(printed.code == 2 && printed.err.contains("must be from 1m to 60m"), "{printed:?}");
    }
    assert!(!is_open(&testbed));
    assert_eq!(records(&testbed), Vec::<Value>::new());
}

/// `script` runs the command on a terminal of its own.
#[test]
fn operator_types_the_host_name_on_a_terminal() {
    let testbed = Testbed::enforcing(BARE);
    let answer = |name: &str| {
        let (binary, data_dir) = (prerequisites::appliance(), testbed.node.data_dir());
        let line =
            format!("{} disarm --for 5m --reason test --data-dir {}", binary.display(), data_dir.display());
        let mut command = testbed.h1.namespace.command("script");
        run(command.args(["--quiet", "--return", "--command", &line, "/dev/null"]), &format!("{name}\n"))
    };
    let printed = answer("other-host");
    assert!(printed.code == 1 && printed.out.contains("this host is not \"other-host\""), "{printed:?}");
    assert!(!is_open(&testbed));
    let printed = answer(&host_name()).success();
    assert!(printed.contains("opens all ports of this host for 5 min"), "{printed}");
    assert!(is_open(&testbed));
    let terminal = records(&testbed)[0]["terminal"].to_string();
    assert!(terminal.contains("/dev/pts/"), "{terminal}");
}

#[test]
fn read_only_disk_does_not_prevent_it() {
    let mut testbed = Testbed::enforcing(BARE);
    testbed.node.stop();
    let disk = Tmpfs::mount(testbed.node.data_dir(), 1);
    disk.remount("ro");
    let reason = format!("the disk fails in {}", testbed.h1.namespace.name());
    let printed = disarm(&testbed, &reason);
    assert_eq!(printed.code, 0, "{printed:?}");
    assert!(
        printed.err.contains("disarms.jsonl") && printed.err.contains("log of the kernel"),
        "{printed:?}"
    );
    assert!(run(&mut Command::new("dmesg"), "").success().contains(&reason));
    assert!(is_open(&testbed));
}

#[test]
fn command_names_what_it_cannot_change() {
    let mut testbed = Testbed::enforcing(BARE);
    let other =
        "nft 'table ip other { chain c { type filter hook input priority 0; tcp dport 8055 drop; }; }'";
    assert_eq!(testbed.h1.namespace.shell(other), "");
    let printed = disarm(&testbed, "test");
    assert!(printed.err.contains("this command cannot change that: ip other"), "{printed:?}");
    assert!(!testbed.reaches(CLOSED) && testbed.reaches(8056));

    testbed.node.kill();
    assert_eq!(testbed.h1.namespace.shell("nft flush ruleset"), "");
    for printed in [disarm(&testbed, "test"), emergency(&testbed, &["arm"])] {
        let error = printed.failure();
        assert!(error.contains("nothing is enforced on this host"), "{error}");
    }
}

#[test]
fn disarmed_host_accepts_no_confirmation() {
    let testbed = Testbed::enforcing(ALLOWING);
    let node = &testbed.node;
    let _ = node
        .ctl_with(&["apply", "-f", "-", "--confirm", "5m", "--detach", "--reason", "ticket 88"], BARE)
        .success();
    let _ = disarm(&testbed, "locked out").success();
    eventually_true("the report", || node.ctl(&["trial", "status"]).out.contains("h1 is disarmed"));
    assert_eq!(Api::new(node.socket()).metric("appliance_disarmed").expect("metrics"), Some(1.0));
    let confirm = || node.ctl(&["trial", "confirm", "--at-console"]);
    assert!(confirm().failure().contains("appliance arm"));
    let _ = emergency(&testbed, &["arm"]).success();
    eventually_true("the confirmation", || confirm().code == 0);
    assert!(
        node.ctl(&["history", "hep"]).success().contains("ticket 88"),
        "the objects have the reason of the trial"
    );
}
