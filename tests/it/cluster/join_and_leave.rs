//! The life of a running host: `ctl join`, `ctl leave` and `reset`.

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;

use appliance_tests::closed_port::assert_closed_during;
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::{CommandOutput, program, run};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Lan;
use appliance_tests::node::{Node, assert_start_fails};
use appliance_tests::packets::Listeners;
use appliance_tests::prerequisites::appliance;
use appliance_tests::rng::seed;
use appliance_tests::testbed::{BARE, Testbed, object};

use crate::firewall::assert_has;

/// `h1` is the host of the tests. The cluster is at `h2`.
pub(super) struct TwoClusters {
    pub(super) testbed: Testbed,
    pub(super) other: Node,
}

pub(super) const OTHER: &str = "172.17.0.3:6443";

/// The token in the output of `token create`.
pub(super) fn token_in(printed: &str) -> &str {
    printed.split_whitespace().find(|word| word.starts_with("at1.")).expect("a token")
}

impl TwoClusters {
    pub(super) fn start() -> TwoClusters {
        let testbed = Testbed::with(&["--advertise-address", "172.17.0.2"]);
        let other = Node::start_with(&testbed.h2, "h2", &["--advertise-address", "172.17.0.3"]);
        TwoClusters { testbed, other }
    }

    /// All output of `token create`.
    pub(super) fn token(&self) -> String {
        self.other.ctl(&["token", "create"]).success()
    }

    pub(super) fn join(&self, flags: &[&str]) -> CommandOutput {
        self.testbed.node.ctl_with(&[&["join", OTHER], flags].concat(), &self.token())
    }

    /// Runs a command on the data directory of `h1`.
    fn offline(&self, arguments: &[&str], input: &str) -> CommandOutput {
        let mut command = self.testbed.h1.namespace.command(&appliance().display().to_string());
        command.env("APPLIANCE_ADVERTISE_ADDRESS", "172.17.0.2").env("APPLIANCE_NODE_NAME", "h1");
        run(command.args(arguments).arg("--data-dir").arg(self.testbed.node.data_dir()), input)
    }

    /// The leader would do this by itself after ten seconds.
    fn promote(&self) {
        let _ = self.other.ctl(&["member", "promote", "h1"]).success();
    }

    /// `h1` is closed, and a member.
    fn joined() -> TwoClusters {
        let two = TwoClusters::start();
        let _ = two.other.ctl_with(&["apply", "-f", "-"], BARE).success();
        let _ = two.join(&[]).success();
        two.promote();
        two
    }

    fn assert_nothing_is_left_of_h1(&self) {
        for kind in ["nodes", "hostendpoints"] {
            assert!(!self.other.ctl(&["get", kind]).success().contains("h1"), "{kind}");
        }
        assert!(!self.other.ctl(&["member", "list"]).success().contains("h1"));
        assert!(!self.other.ctl(&["credential", "list"]).success().contains("leave"));
    }
}

#[test]
fn running_node_joins_in_the_same_process_and_stores_no_token() {
    let two = TwoClusters::start();
    let (node, printed) = (&two.testbed.node, two.token());
    let process = node.pid().expect("it runs");
    let joined = node.ctl_with(&["join", "172.17.0.3"], &printed).success();
    assert_has(&joined, &["h1 has joined. The cluster has 2 hosts.", "accepts all traffic"]);
    eventually(
        "two voters",
        || two.other.ctl(&["cluster", "status", "-o", "wide"]).out,
        |status| status.contains("2 of 2 voters"),
    );
    let _ = two.other.ctl_with(&["apply", "-f", "-", "--wait"], BARE).success();
    assert!(!two.testbed.reaches(8055));

    let token = token_in(&printed);
    let places = [
        node.data_dir().display().to_string(),
        format!("/proc/{process}/environ"),
        format!("/proc/{process}/cmdline"),
    ];
    let found = program("grep", &["-rlF", token, &places[0], &places[1], &places[2]]);
    assert_eq!((found.code, found.out.as_str()), (1, ""), "{found:?}");
    assert!(!node.log().contains(token));
    let repeated = node.ctl_with(&["join", OTHER], &printed);
    assert!(
        repeated.code == 0 && repeated.err.contains("h1 is a member of this cluster already"),
        "a script may run again: {repeated:?}"
    );
    let third = Node::start(&two.testbed.x, "x");
    let refusal =
        node.ctl_with(&["join", "172.17.0.9"], &third.ctl(&["token", "create"]).success()).failure();
    assert!(refusal.contains("appliance leave"), "{refusal}");
}

#[test]
fn join_with_a_label_names_the_ports_that_it_closes() {
    let two = TwoClusters::start();
    let _ = two.other.ctl(&["allow", "8056/tcp", "--to", "role=db"]).success();
    let token = two.other.ctl(&["token", "create", "--label", "role=db"]).success();

    let printed = two.testbed.node.ctl_with(&["join", OTHER, "--json"], &token).success();
    let result: serde_json::Value = serde_json::from_str(&printed).expect("the result is JSON");
    assert_eq!(result["warnings"][0]["reason"], "ClosesMore", "{printed}");
    let warnings = result["warnings"].to_string();
    assert!(warnings.contains("8055/tcp") && !warnings.contains("8056/tcp"), "{printed}");

    let rows = result["plan"]["tables"][0]["rows"].as_array().expect("the rows of the plan");
    let closes = |port: &str| rows.iter().any(|row| row["sign"] == "-" && row["port"] == port);
    assert_eq!(["8055/tcp", "8056/tcp", "8057/tcp"].map(closes), [true, false, true], "{printed}");
}

#[test]
fn join_with_a_label_names_the_ports_that_it_opens_on_other_hosts() {
    let two = TwoClusters::start();
    let _ = two.other.ctl(&["protect", "--yes"]).success();
    let _ = two.other.ctl(&["allow", "5432/tcp", "--from", "role=web"]).success();
    let token = two.other.ctl(&["token", "create", "--label", "role=web"]).success();

    let joined = two.testbed.node.ctl_with(&["join", OTHER], &token).success();
    assert_has(&joined, &["h2 after this change: PORT NOW AFTERWARDS + 5432/tcp nobody role=web"]);
}

#[test]
fn refused_join_changes_nothing() {
    let two = TwoClusters::start();
    let node = &two.testbed.node;
    let cluster = || node.object("clusterinformation", "default")["spec"].clone();
    let before = cluster();
    let revoked = two.token();
    let id = revoked.split("at1.").nth(1).and_then(|rest| rest.split('.').next()).expect("an id");
    let _ = two.other.ctl(&["token", "revoke", id]).success();
    for (arguments, input, reason) in [
        (&["join", OTHER][..], "", "there is no token"),
        (&["join", OTHER], "secret", "the token "),
        (&["join", OTHER], &revoked, "token"),
        (&["join", "172.17.0.3:x"], &revoked, "must be the address"),
        (&["join", OTHER, "--node-name", "h9"], &two.token(), "the setting node-name: h1"),
        (&["join", "172.17.0.2"], &node.ctl(&["token", "create"]).success(), "from this node"),
        (&["leave", "--open"], "", "the only member"),
    ] {
        let refusal = node.ctl_with(arguments, input).failure();
        assert!(refusal.contains(reason), "{arguments:?}: {refusal}");
    }
    let key = |name: &str| node.data_dir().join("pki").join(name).display().to_string();
    let remote = format!(
        "curl -s --noproxy '*' --cacert {} --cert {} --key {} -d '{{}}' https://127.0.0.1:6443/cluster/switch",
        key("ca.crt"),
        key("admin.crt"),
        key("admin.key")
    );
    assert!(two.testbed.h1.namespace.shell(&remote).contains("only root on this host"));
    assert_eq!(cluster(), before);
    let _ = two.join(&[]).success();
}

#[test]
fn join_that_would_lose_objects_is_refused_and_its_advice_keeps_the_host_closed() {
    let two = TwoClusters::start();
    let node = &two.testbed.node;
    for manifest in [&object("FelixConfiguration", "name: default", "logPrefix: mine"), BARE] {
        let _ = node.ctl_with(&["apply", "-f", "-", "--wait"], manifest).success();
    }
    let refusal = two.join(&[]).failure();
    assert!(refusal.contains("HostEndpoint(h1-eth0") && refusal.contains("--keep-rules"), "{refusal}");
    assert_closed_during(&two.testbed.x, &[IpAddr::V4(two.testbed.h1.ipv4)], || {
        let joined = two.join(&["--keep-rules"]).success();
        assert!(!joined.contains("accepts all traffic"), "{joined}");
    });
}

#[test]
fn host_that_leaves_closed_stays_closed_and_can_join_again() {
    let mut two = TwoClusters::joined();
    assert!(two.testbed.node.ctl_on_host(&["leave"]).failure().contains("--closed or --open"));
    assert_closed_during(&two.testbed.x, &[IpAddr::V4(two.testbed.h1.ipv4)], || {
        let left = two.testbed.node.ctl_on_host(&["leave", "--closed"]);
        assert!(left.code == 0 && left.err.is_empty(), "{left:?}");
        two.testbed.node.stop();
        two.testbed.node.spawn();
        // A node that has applied its own removal has no NodeReport any more.
        let state = || two.testbed.node.ctl(&["status", "-o", "yaml"]).out;
        eventually("its own copy to be enforced", state, |status| status.contains(": Protected"));
    });
    two.assert_nothing_is_left_of_h1();
    assert!(two.join(&[]).failure().contains("keeps its last rules"));
    assert!(!two.testbed.reaches(8055));
    let _ = two.join(&["--discard"]).success();
    assert!(two.testbed.reaches(8055));
    two.promote();
}

#[test]
fn leave_is_complete_or_changes_nothing_if_trials_are_required() {
    let two = TwoClusters::joined();
    let settings = "{apiVersion: appliance/v1, kind: SafetySettings, metadata: {name: default}, spec: {requireTrial: true}}";
    let _ = two.other.ctl_with(&["apply", "-f", "-"], settings).success();
    assert!(two.other.ctl(&["delete", "node", "h1"]).failure().contains("require a trial"));

    assert!(two.testbed.node.ctl_on_host(&["leave", "--open"]).failure().contains("nothing was changed"));
    assert!(two.other.ctl(&["get", "hostendpoints"]).success().contains("h1"));

    let _ = two.testbed.node.ctl_on_host(&["leave", "--closed"]).success();
    two.assert_nothing_is_left_of_h1();
}

#[test]
fn repeated_command_waits_for_the_host_that_lacks_its_change() {
    let mut two = TwoClusters::start();
    let token = two.other.ctl(&["token", "create", "--restricted"]).success();
    let _ = two.testbed.node.ctl_with(&["join", OTHER], &token).success();
    let set = "{apiVersion: projectcalico.org/v3, kind: GlobalNetworkSet, metadata: {name: s}, spec: {nets: [192.0.2.0/24]}}";
    let run = |other: &Node, line: &str| other.ctl_with(&line.split(' ').collect::<Vec<_>>(), set);
    let lines =
        ["block 192.0.2.1", "unblock 192.0.2.1", "apply -f -", "label globalnetworkset s a=b --overwrite"];
    two.testbed.node.stop();

    for line in lines {
        let _ = run(&two.other, line).success();
        let repeated = run(&two.other, &format!("{line} --wait --timeout 1s")).failure();
        assert!(repeated.contains("not yet enforced") && repeated.contains("h1"), "{line}: {repeated}");
    }

    two.testbed.node.run();
    let _ = run(&two.other, "unblock 192.0.2.1 --wait").success();
}

#[test]
fn leader_that_leaves_open_accepts_all_traffic() {
    let two = TwoClusters::joined();
    let _ = two.other.ctl(&["leader", "transfer", "h1"]).success();
    assert!(!two.testbed.reaches(8055));
    let _ = two.testbed.node.ctl_on_host(&["leave", "--open"]).success();
    eventually_true("the host to be open", || two.testbed.reaches(8055));
    two.assert_nothing_is_left_of_h1();
    eventually("another join", || two.join(&[]), |joined| joined.code == 0);
}

#[test]
fn host_that_leaves_open_drops_blocks_and_trials_until_it_joins_again() {
    let mut two = TwoClusters::joined();
    let _ = two.other.ctl(&["block", "172.17.0.9", "--wait"]).success();
    let endpoint = object("HostEndpoint", "name: tried", "node: h1, interfaceName: '*'");
    let _ = two.other.ctl_with(&["apply", "-f", "-", "--confirm", "10m", "--detach"], &endpoint).success();
    assert!(!two.testbed.reaches(22));

    let _ = two.testbed.node.ctl_on_host(&["leave", "--open"]).success();
    assert!(two.testbed.reaches(22) && two.testbed.reaches(8055));

    two.testbed.node.stop();
    let _ = two.testbed.h1.namespace.shell("nft flush ruleset");
    two.testbed.node.spawn();
    let status = || two.testbed.node.ctl(&["status"]).out;
    let status =
        eventually("the state after a reboot", status, |status| status.contains("h1 is NOT protected"));
    assert!(two.testbed.reaches(8055) && !status.contains("172.17.0.9"), "{status}");

    let _ = two.join(&[]).success();
    eventually_true("the block to apply again", || !two.testbed.reaches(22));
}

#[test]
fn replica_leaves_closed_and_the_only_voter_cannot() {
    let mut cluster = Cluster::prepare(2, Options { seed: seed(), enforce: true, ..Options::default() });
    let _listeners = Listeners::new(&cluster.hosts[1].namespace, &[8055]);
    cluster.nodes[0].run();
    cluster.nodes[1].set_environment("APPLIANCE_REPLICA_ONLY", "true");
    cluster.begin_join(1, 0);
    cluster.wait_role(1, "replica");
    let endpoint = object("HostEndpoint", "name: e", "node: h2, interfaceName: eth0");
    let _ = cluster.nodes[0].ctl_with(&["apply", "-f", "-", "--wait"], &endpoint).success();
    assert!(cluster.nodes[0].ctl_on_host(&["leave", "--open"]).failure().contains("the only voter"));
    assert_closed_during(&cluster.hosts[0], &[IpAddr::V4(cluster.hosts[1].ipv4)], || {
        let _ = cluster.nodes[1].ctl_on_host(&["leave", "--closed"]).success();
    });
    assert!(!cluster.ctl(0, &["get", "hostendpoints"]).success().contains("h2"));
}

#[test]
fn host_joins_and_leaves_over_ipv6() {
    let lan = Lan::new();
    let [first, second] = [2, 3].map(|number| {
        let host = lan.host(number);
        host.remove_address("eth0", host.ipv4.into());
        (
            Node::start_with(&host, &format!("h{number}"), &["--advertise-address", &host.ipv6.to_string()]),
            host,
        )
    });
    let token = first.0.ctl(&["token", "create"]).success();
    let _ = second.0.ctl_with(&["join", &first.1.ipv6.to_string()], &token).success();
    eventually("a promotion", || first.0.ctl(&["member", "promote", "h3"]), |promote| promote.code == 0);
    let _ = second.0.ctl_on_host(&["leave", "--open"]).success();
    assert!(!first.0.ctl(&["member", "list"]).success().contains("h3"));
}

#[test]
fn reset_keeps_only_the_last_policy_and_the_host_joins_again() {
    let mut two = TwoClusters::start();
    two.testbed.node.apply(BARE);
    assert!(two.offline(&["reset", "--yes"], "").failure().contains("stop it first"));
    two.testbed.node.stop();
    assert!(two.offline(&["ctl", "join", OTHER], &two.token()).failure().contains("appliance reset"));
    assert!(two.offline(&["reset"], "yes\n").failure().contains("only copy of the policy"));
    let _ = two.offline(&["reset", "--yes"], "").success();
    let data_dir = two.testbed.node.data_dir();
    assert_eq!(program("ls", &["-A", &data_dir.display().to_string()]).success(), "dataplane\nlock\n");
    assert!(assert_start_fails(&mut two.testbed.node).contains("appliance join"));

    let _ = two.other.ctl_with(&["apply", "-f", "-"], BARE).success();
    let joined = two.offline(&["ctl", "join", OTHER], &two.token());
    assert!(joined.code == 0 && joined.err.contains("it keeps them"), "{joined:?}");
    assert_eq!(data_dir.join("pki").metadata().expect("keys").permissions().mode() & 0o777, 0o700);
    two.testbed.node.run();
    two.promote();
    assert!(!two.testbed.reaches(8055));

    two.testbed.node.stop();
    assert!(two.offline(&["reset"], "").failure().contains("h1 is still a member"));
    let _ = two.offline(&["reset", "--open", "--yes"], "").success();
    assert!(two.testbed.reaches(8055));
    two.testbed.node.run();
}

#[test]
fn gateway_that_leaves_open_is_told_that_its_nat_ends() {
    let two = TwoClusters::joined();
    let _ = two.other.ctl(&["port-forward", "81/tcp", "--to", ":8055", "--at", "h1", "--wait"]).success();

    let left = two.testbed.node.ctl_on_host(&["leave", "--open"]);
    assert!(left.code == 0 && left.err.contains("the masquerading of this host have ended"), "{left:?}");
    eventually_true("the forward to end", || !two.testbed.reaches(81));
}
