//! Changes on trial in a cluster, with real packets. Each test is a case in which hosts must return to the stored policy, or keep the
//! change.

use std::io::{Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use appliance_tests::closed_port::CLOSED;
use appliance_tests::cluster::{PEER_PORT, name, port};
use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::enforcement::{OPEN, endpoints, reached};
use appliance_tests::kubectl::kubectl_at;
use appliance_tests::netns::Host;
use appliance_tests::packets::Listeners;
use appliance_tests::prerequisites;
use appliance_tests::trials::{Hosts, TRIED, trial_name};
use serde_json::json;

/// An `nft` that sends the rules of a trial with jumps to missing chains, so that the kernel refuses them.
const REFUSING_NFT: &str = r#"#!/bin/sh
case "$*" in
*-f*) sed 's|"target":"trial/|"target":"missing/|g' | nft "$@" ;;
*) exec nft "$@" ;;
esac
"#;

const QUESTION: &str = "Keep this change? [y/N] ";

const CONTROL_C: &str = "\u{3}";

/// The port of the outside host in the network.
const OUTSIDER: u8 = 99;

/// Begins `appliance ctl apply --confirm` on a terminal of the outside host, and waits for its question. The operator
/// types `y` too early, which must have no effect.
fn ask_operator(hosts: &Hosts) -> Operator {
    let file = hosts.cluster.nodes[0].data_dir().with_file_name("tried.yaml");
    std::fs::write(&file, TRIED).expect("write the manifest");
    let (program, kubeconfig) = (prerequisites::appliance(), hosts.cluster.nodes[0].kubeconfig());
    let (program, kubeconfig, file) = (program.display(), kubeconfig.display(), file.display());
    let command = format!("exec {program} ctl --kubeconfig {kubeconfig} apply -f {file} --confirm 1h");
    let mut script = hosts.outsider.namespace.command("script");
    script.args(["--quiet", "--return", "--command", &command, "/dev/null"]);
    let mut terminal = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("start script");
    writeln!(terminal.stdin.as_mut().expect("a piped standard input"), "y").expect("type an answer");
    let mut output = terminal.stdout.take().expect("a piped standard output");
    let (mut printed, mut byte) = (Vec::new(), [0]);
    while !printed.ends_with(QUESTION.as_bytes()) {
        let count = output.read(&mut byte).expect("read from the terminal");
        assert_eq!(count, 1, "the command has ended: {}", String::from_utf8_lossy(&printed));
        printed.push(byte[0]);
    }
    Operator { trial: trial_name(&String::from_utf8_lossy(&printed)), terminal, output }
}

/// Runs `appliance ctl apply --confirm` on a host, with a probe of this port of h3.
fn apply_with_probe(hosts: &Hosts, client: &Host, port: u16) -> CommandOutput {
    let mut command = client.namespace.command(prerequisites::appliance().to_str().expect("a path"));
    command.args(["ctl", "--kubeconfig"]).arg(hosts.cluster.nodes[1].kubeconfig());
    command.args(["apply", "-f", "-", "--confirm", "1h", "--probe"]);
    run(command.arg(format!("{}:{port}", hosts.addresses[2])), TRIED)
}

/// An operator who has to answer the question of `--confirm`.
struct Operator {
    trial: String,
    terminal: Child,
    output: ChildStdout,
}

impl Operator {
    /// Types an answer. Returns the exit code and the rest of the output.
    fn answer(mut self, answer: &str) -> (Option<i32>, String) {
        let mut input = self.terminal.stdin.take().expect("a piped standard input");
        writeln!(input, "{answer}").expect("type an answer");
        let mut printed = String::new();
        self.output.read_to_string(&mut printed).expect("read from the terminal");
        (self.terminal.wait().expect("wait for script").code(), printed)
    }
}

#[test]
fn operator_cut() {
    let hosts = Hosts::new();
    let operator = ask_operator(&hosts);
    hosts.wait_open([false; 3]);
    hosts.cluster.network.partition(&[OUTSIDER], &[port(0), port(1), port(2)]);
    let trial = operator.trial.clone();
    let (code, printed) = operator.answer("y");
    assert_eq!(code, Some(4), "{printed}");
    assert!(
        printed.contains("No member answers. Each host reverts the change by itself within "),
        "{printed}"
    );
    hosts.cluster.network.heal();
    hosts.skip_trial(&trial);
    hosts.wait_open([true; 3]);
}

#[test]
fn operator_keeps_or_ends_the_change() {
    let hosts = Hosts::new();
    let operator = ask_operator(&hosts);
    hosts.wait_open([false; 3]);
    let (code, printed) = operator.answer("n");
    assert!(
        code == Some(3) && printed.contains("Not confirmed. The change is reverted"),
        "{code:?} {printed}"
    );
    hosts.wait_open([true; 3]);
    let (code, printed) = ask_operator(&hosts).answer(CONTROL_C);
    assert!(
        code == Some(3) && printed.contains("Not confirmed. The change is reverted"),
        "{code:?} {printed}"
    );
    hosts.wait_open([true; 3]);
    let (code, printed) = ask_operator(&hosts).answer("y");
    assert!(code == Some(0) && printed.contains("Kept as change "), "{code:?} {printed}");
    hosts.wait_open([false; 3]);
}

#[test]
fn probes_of_the_operator_decide() {
    let hosts = Hosts::new();
    let apply = |port| apply_with_probe(&hosts, &hosts.outsider, port);
    let own = apply_with_probe(&hosts, &hosts.cluster.hosts[2], CLOSED);
    assert!(own.code == 1 && own.err.contains("is this machine, so policy does not apply"), "{own:?}");
    let ended = apply(CLOSED);
    assert!(ended.code == 3 && ended.err.contains("no TCP connection to 172.17.0.4:8055"), "{ended:?}");
    hosts.wait_open([true; 3]);
    let kept = apply(OPEN);
    assert!(kept.code == 0 && kept.out.contains("Kept as change "), "{kept:?}");
    hosts.wait_open([false; 3]);
}

#[test]
fn node_reconnects() {
    let hosts = Hosts::new();
    hosts.cluster.partition(&[2], &[0, 1]);
    hosts.cluster.wait_leader(&[0, 1]);
    // This probe works only because h3 does not know the change.
    let probed = apply_with_probe(&hosts, &hosts.outsider, CLOSED);
    assert!(probed.code == 3 && probed.err.contains("a node that did not answer"), "{probed:?}");
    let arguments = ["apply", "-f", "-", "--confirm", "1h", "--detach"];
    let started = hosts.cluster.nodes[0].ctl_with(&arguments, TRIED).success();
    assert!(started.contains("active on 2 of 3 hosts; h3 did not answer"), "{started}");
    hosts.wait_open([false, false, true]);
    hosts.cluster.network.heal();
    hosts.wait_open([false; 3]);
}

#[test]
fn node_never_heard_the_confirm() {
    let hosts = Hosts::new();
    hosts.cluster.make_leader(0);
    let trial = hosts.start(0);
    hosts.cluster.partition(&[2], &[0, 1]);
    let confirm = || hosts.cluster.ctl(0, &["trial", "confirm", "--at-console", "--force"]);
    let kept = hosts.cluster.eventually("the confirmation", confirm, |printed| printed.code == 0);
    assert!(kept.err.contains("Warning: no answer from h3"), "{kept:?}");
    hosts.skip_trial(&trial);
    hosts.wait_open([false, false, true]);
    let status = || hosts.cluster.ctl(0, &["cluster", "status"]).out;
    let names_it =
        |printed: &String| printed.split_once("WHAT TO DO").is_some_and(|(_, advice)| advice.contains("h3"));
    let _ = hosts.cluster.eventually("the status to name the node", status, names_it);
    hosts.cluster.network.heal();
    hosts.wait_open([false; 3]);
}

#[test]
fn majority_cut() {
    let hosts = Hosts::new();
    let trial = hosts.start(0);
    // The members stay connected, as under a policy that closes their ports. Only new connections fail.
    let rule = format!("tcp dport {PEER_PORT} tcp flags syn drop");
    let cut =
        format!("nft 'table inet cut {{ chain out {{ type filter hook output priority 0; {rule}; }}; }}'");
    assert_eq!(hosts.cluster.hosts[0].namespace.shell(&cut), "");
    let refused = hosts.cluster.ctl(0, &["trial", "confirm", "--at-console", "--force"]).failure();
    assert!(refused.contains("h1 reaches only 1 of 2 voters that a majority needs"), "{refused}");
    hosts.cluster.partition(&[0], &[1, 2]);
    hosts.skip_trial(&trial);
    hosts.wait_open([true; 3]);
    hosts.cluster.network.heal();
    hosts.cluster.restore_port(0);
    hosts.wait_phase(&trial, "Expired");
}

#[test]
fn minority_cut() {
    let hosts = Hosts::new();
    hosts.cluster.make_leader(0);
    let trial = hosts.start(0);
    hosts.cluster.partition(&[2], &[0, 1]);
    let aborted = hosts.cluster.ctl(0, &["trial", "abort", &trial]);
    assert!(aborted.code == 0 && aborted.err.contains("no answer from h3"), "{aborted:?}");
    hosts.wait_open([true, true, false]);

    hosts.skip_trial(&trial);
    hosts.wait_open([true; 3]);
    let trace = hosts.cluster.ctl(2, &["trace", "--from", "192.0.2.1", "--to", "h1:80"]).success();
    assert!(trace.contains("Note: h3 cannot reach a leader, so its rules may be old"), "{trace}");
}

#[test]
fn all_links_cut() {
    let hosts = Hosts::new();
    let trial = hosts.start(0);
    hosts.cluster.partition(&[0], &[1, 2]);
    hosts.cluster.partition(&[1], &[2]);
    let refused = hosts.cluster.ctl(0, &["trial", "confirm", &trial, "--at-console"]);
    assert!(refused.code != 0 && refused.out.is_empty(), "{refused:?}");
    // No member has a quorum, so nothing can be written.
    hosts.skip_trial(&trial);
    hosts.wait_open([true; 3]);
    // A majority is enough to record the end.
    hosts.cluster.network.heal();
    hosts.cluster.partition(&[2], &[0, 1]);
    hosts.wait_phase(&trial, "Expired");
    hosts.wait_open([true; 3]);
}

#[test]
fn daemon_killed() {
    let mut hosts = Hosts::new();
    let trial = hosts.start_short(1);
    (0..3).for_each(|number| hosts.cluster.nodes[number].kill());
    // Only the kernels are left.
    hosts.wait_open([true; 3]);
    (0..3).for_each(|number| hosts.cluster.nodes[number].spawn());
    hosts.cluster.wait_healthy();
    hosts.wait_phase(&trial, "Expired");
    hosts.wait_open([true; 3]);
}

#[test]
fn daemon_restarts() {
    let mut hosts = Hosts::new();
    let trial = hosts.start(0);
    hosts.cluster.restart(2);
    hosts.wait_open([false, false, true]);
    hosts.cluster.wait_healthy();
    let status = || hosts.cluster.ctl(0, &["trial", "status"]).out;
    let expected = "active on 2 of 3 hosts; h3 did not begin it";
    let _ = hosts
        .cluster
        .eventually("the report of the new process", status, |printed| printed.contains(expected));
    hosts.wait_open([false, false, true]);
    let refused = hosts.cluster.ctl(0, &["trial", "confirm", "--at-console"]).failure();
    assert!(
        refused.contains("not all hosts have tried the change: h3 enforces the stored policy"),
        "{refused}"
    );
    let aborted = hosts.cluster.ctl(2, &["trial", "abort", &trial]).success();
    assert_eq!(aborted, format!("Reverted trial {trial}.\n"));
    hosts.wait_open([true; 3]);
}

#[test]
fn leader_dies() {
    let mut hosts = Hosts::new();
    let leader = hosts.cluster.wait_leader(&[0, 1, 2]);
    let others = hosts.cluster.others(&[leader]);
    let trial = hosts.start(others[0]);
    hosts.cluster.nodes[leader].kill();
    hosts.cluster.wait_leader(&others);
    let status = || hosts.cluster.ctl(others[0], &["trial", "status"]).out;
    let silent = format!("{} did not answer", name(leader));
    let _ = hosts.cluster.eventually("the status to name the dead node", status, |out| out.contains(&silent));
    let confirm = || hosts.cluster.ctl(others[1], &["trial", "confirm", &trial, "--at-console", "--force"]);
    let kept = hosts.cluster.eventually("the confirmation", confirm, |printed| printed.code == 0);
    assert!(kept.out.starts_with("Kept as change "), "{kept:?}");
    hosts.cluster.nodes[leader].spawn();
    hosts.cluster.wait_healthy();
    hosts.wait_open([false; 3]);
    let status = hosts.trial(&trial)["status"].clone();
    assert_eq!(
        (&status["phase"], &status["reason"]),
        (&json!("Confirmed"), &json!("confirmed at the console of the host"))
    );
}

#[test]
fn other_object_written_and_second_trial() {
    let hosts = Hosts::new();
    let trial = hosts.start(0);
    let write = |at: usize, manifest: &str, more: &[&str]| {
        hosts.cluster.nodes[at].ctl_with(&[&["apply", "-f", "-"], more].concat(), manifest)
    };
    let same = write(1, TRIED, &[]).failure();
    assert!(same.contains(&format!("part of trial {trial} of root")), "{same}");
    let second = write(2, &TRIED.replace("access", "other"), &["--confirm", "10s", "--detach"]).failure();
    assert!(second.contains(&format!("trial {trial} of root is open, and ends within 3")), "{second}");
    // In force at once on top of the trial, and also after an abort and a confirmation.
    let other = format!(
        "apiVersion: projectcalico.org/v3\nkind: GlobalNetworkPolicy\nmetadata: {{name: other}}\n\
         spec: {{order: 1, selector: all(), ingress: [{{action: Allow, protocol: TCP, destination: {{ports: [{CLOSED}]}}}}]}}\n"
    );
    let _ = write(1, &other, &[]).success();
    hosts.wait_open([true; 3]);
    let _ = hosts.cluster.ctl(1, &["trial", "abort"]).success();
    let _ = write(1, TRIED, &["--confirm", "1h", "--detach"]).success();
    let kept = hosts.cluster.ctl(1, &["trial", "confirm", "--at-console"]).success();
    assert!(kept.starts_with("Kept as change "), "{kept}");
    hosts.wait_open([true; 3]);
    let _ = hosts.cluster.ctl(0, &["delete", "gnp", "other"]).success();
    hosts.wait_open([false; 3]);
}

#[test]
fn same_object_written() {
    let hosts = Hosts::new();
    let trial = hosts.start_short(0);
    let patch = [
        "patch",
        "globalnetworkpolicy",
        "access",
        "--type",
        "merge",
        "-p",
        r#"{"metadata":{"labels":{"a":"b"}}}"#,
    ];
    let _ = kubectl_at(&hosts.cluster, 1, &patch, "").success();
    assert_eq!(hosts.trial(&trial)["status"]["phase"], "Expired", "the write came after the trial");
    hosts.wait_open([true; 3]);
}

#[test]
fn kernel_refuses_the_trial() {
    let mut hosts = Hosts::new();
    let nft = hosts.cluster.nodes[2].data_dir().with_file_name("nft");
    let install = ["-c", "cat >$0 && chmod +x $0", &nft.display().to_string()];
    let _ = run(Command::new("sh").args(install), REFUSING_NFT).success();
    hosts.cluster.nodes[2].set_argument("--nft", &nft.display().to_string());
    hosts.cluster.restart(2);
    hosts.cluster.wait_healthy();
    hosts.cluster.nodes[2].wait_enforced();
    let probed = apply_with_probe(&hosts, &hosts.outsider, CLOSED);
    assert!(probed.code == 3 && probed.out.contains("on 2 of 3 hosts; h3 refused it"), "{probed:?}");
    let _ = hosts.cluster.nodes[0]
        .ctl_with(&["apply", "-f", "-", "--confirm", "1h", "--detach"], TRIED)
        .success();
    hosts.wait_open([false, false, true]);
    let _ = hosts.cluster.ctl(0, &["trial", "abort"]).success();

    // No kernel can change this setting back by itself.
    let settings = "
apiVersion: projectcalico.org/v3
kind: FelixConfiguration
metadata: {name: default}
spec: {chainInsertMode: Append}
";
    let arguments = ["apply", "-f", "-", "--confirm", "1h", "--detach"];
    let refused = hosts.cluster.nodes[0].ctl_with(&arguments, settings).failure();
    assert!(refused.contains("active on 0 of 3 hosts; h1 refused it: "), "{refused}");
    assert!(refused.contains("the trial was ended, and nothing was changed"), "{refused}");
    hosts.wait_open([true; 3]);
}

#[test]
fn recover() {
    let mut hosts = Hosts::new();
    let _ = hosts.start(0);
    let cluster = hosts.cluster.status(0).expect("a status")["cluster"].as_str().expect("an id").to_owned();
    [1, 2].into_iter().for_each(|number| hosts.cluster.nodes[number].kill());
    // It fails until the loss of the quorum is noticed.
    let recover = || hosts.cluster.ctl(0, &["recover", "--yes", "--cluster", &cluster]);
    let _ = hosts.cluster.eventually("the recovery", recover, |printed| printed.code == 0);
    let status = || hosts.cluster.ctl(0, &["trial", "status"]).err;
    let _ = hosts
        .cluster
        .eventually("a cluster without the trial", status, |printed| printed == "there is no trial\n");
    let is_open = || reached(&hosts.outsider, &hosts.addresses[..1], CLOSED);
    let _ = hosts.cluster.eventually("the stored policy", is_open, |open| *open == [true]);
}

#[test]
fn node_joins() {
    let mut hosts = Hosts::new();
    let _ = hosts.cluster.nodes[0].ctl_with(&["apply", "-f", "-"], &endpoints(4)).success();
    let trial = hosts.start(0);
    let number = hosts.cluster.add_host();
    let _listeners = Listeners::new(&hosts.cluster.hosts[number].namespace, &[CLOSED]);
    hosts.cluster.join(number, 0);
    let status = || hosts.cluster.ctl(number, &["trial", "status"]).out;
    let expected = format!("active on 3 of 4 hosts; {} did not begin it", name(number));
    let _ =
        hosts.cluster.eventually("the report of the new host", status, |printed| printed.contains(&expected));
    let refused = hosts.cluster.ctl(number, &["trial", "confirm", &trial, "--at-console"]).failure();
    assert!(refused.contains("does not enforce the change"), "{refused}");
    hosts.cluster.nodes[number].wait_enforced();
    let is_open = || reached(&hosts.outsider, &[hosts.cluster.hosts[number].ipv4.into()], CLOSED);
    assert_eq!(is_open(), [true], "the new host skips the trial");
    let _ = hosts.cluster.ctl(1, &["trial", "confirm", "--at-console", "--force"]).success();
    let _ = hosts.cluster.eventually("the confirmed policy", is_open, |open| *open == [false]);
}
