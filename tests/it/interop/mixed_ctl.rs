//! During a rolling upgrade, the `ctl` of either version works with a node of either version.
//!
//! `check_commands` runs the same commands on two hosts. The first has only a release, and the second must store the same
//! objects after each command.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::prerequisites::{appliance, newest_release, release_0_5};
use serde_json::Value;

use super::installation::{Installation, PORT};

#[test]
fn released_ctl_works_with_the_current_node() {
    check_commands(&newest_release(), &newest_release(), &appliance());
}

#[test]
fn current_ctl_works_with_a_released_node() {
    check_commands(&newest_release(), &appliance(), &newest_release());
}

/// Otherwise one version could not remove what the other has written.
#[test]
fn current_version_stores_the_same_objects_as_the_release() {
    check_commands(&newest_release(), &appliance(), &appliance());
}

/// That node describes the rules of only one host in a response.
#[test]
fn report_of_several_hosts_works_with_a_released_node() {
    let options = Options { enforce: true, binary: Some(newest_release()), ..Options::default() };
    let cluster = Cluster::form_with(2, options);
    cluster.wait_feature_level(12);
    let run =
        |ctl: &Path, line: &str| cluster.nodes[0].ctl_of(ctl, &Vec::from_iter(line.split(' ')), "").success();
    run(&newest_release(), "protect --all --yes --now --ssh-port 22 --allow 8055/tcp --wait");

    let report = run(&appliance(), "report -o csv");

    assert!(report.contains("h1,8055/tcp") && report.contains("h2,8055/tcp"), "{report}");
    assert_eq!(report, run(&newest_release(), "report -o csv"));
}

/// An upgrade can skip a release, and `ctl` has code of its own for the responses of 0.5.0.
#[test]
#[ignore = "needs an older release: make test-all runs it"]
fn either_ctl_works_during_an_upgrade_from_0_5() {
    check_commands(&release_0_5(), &release_0_5(), &appliance());
    check_commands(&release_0_5(), &appliance(), &release_0_5());
}

/// That node refuses the field for profiles, so `ctl` repeats the command without it.
#[test]
#[ignore = "needs an older release: make test-all runs it"]
fn application_profile_works_with_a_node_of_0_5() {
    let etc = tempfile::tempdir().expect("a directory");
    let folder = etc.path().join("ufw/applications.d");
    let profiles = format!("[Shop]\nports={PORT}/tcp\n[Till]\nports={PORT},8056/tcp\n");
    fs::create_dir_all(&folder).expect("a folder");
    fs::write(folder.join("shop"), profiles).expect("written");

    let host = Installation::start(&appliance(), &release_0_5());
    let run = |line| host.node.shell_with_etc(etc.path(), line);

    let _ = run("appliance protect --allow Shop --ssh-port 22 --yes --wait").success();
    assert!(host.accepts(PORT));

    let removal = run("appliance allow Shop --remove --wait");
    assert!(removal.code == 0 && removal.err.contains("if you use Till"), "{removal:?}");
    assert!(!host.accepts(PORT));

    let _ = run("appliance allow Till --wait").success();
    assert!(host.accepts(PORT));
}

fn check_commands(release: &Path, ctl: &Path, node: &Path) {
    let hosts = Comparison {
        reference: Installation::start(release, release),
        tested: Installation::start(ctl, node),
    };
    hosts.wait_output("cluster check", 1, "h1");
    hosts.write("protect --label role=web --allow https --ssh-from 172.17.0.0/16 --yes", "Protected: h1");
    hosts.wait_open(false);
    hosts.wait_output("status", 0, "h1 is protected");
    hosts.wait_output("status --all", 0, "role=web");
    hosts.wait_output("cluster check", 0, "");

    check_rules(&hosts);
    check_blocks(&hosts);
    check_nat(&hosts);
    check_trial_and_rollback(&hosts);

    hosts.write("unprotect", "Not protected any more: h1");
    hosts.wait_open(true);
    hosts.wait_output("status", 0, "h1 is NOT protected");
}

fn check_rules(hosts: &Comparison) {
    hosts.write("allow 8055/tcp", "Allowed: 8055/tcp from anywhere to h1");
    hosts.wait_open(true);
    hosts.write("allow 53 --from 192.0.2.0/24 --to role=web --limit 6/30s", "at most 6/30s");
    hosts.write("deny smtp --out", "Denied: outgoing 25/tcp");
    hosts.write("deny 8055/tcp --from 172.17.0.9 --reject", "Denied: 8055/tcp");
    hosts.wait_open(false);
    hosts.write("deny 8055/tcp --from 172.17.0.9 --remove", "Removed: deny 8055/tcp");
    hosts.wait_open(true);
}

fn check_blocks(hosts: &Comparison) {
    hosts.write("block 172.17.0.9 --reason scans", "Blocked: 172.17.0.9");
    hosts.wait_open(false);
    hosts.write("unblock 172.17.0.9", "172.17.0.9");
    hosts.wait_open(true);
    hosts.write_with("block -f - --list spam", "192.0.2.0/24\n2001:db8::/32\n", "list spam with 2 entries");
    hosts.write_with("block -f - --list spam", "192.0.2.0/24\n172.17.0.9\n", "1 removed");
    hosts.wait_open(false);
    hosts.wait_output("status", 0, "list spam (2 entries)");
    hosts.write("unblock --list spam", "spam");
    hosts.wait_open(true);
}

fn check_nat(hosts: &Comparison) {
    hosts.write("port-forward 8060/tcp --to :8055", "8060/tcp");
    eventually_true("the port to be forwarded", || hosts.tested.accepts(8060));
    hosts.write("masquerade --from 192.168.7.0/24 --out-on eth0", "192.168.7.0/24");
    hosts.write("port-forward 8060/tcp --to :8055 --remove", "Removed");
}

fn check_trial_and_rollback(hosts: &Comparison) {
    hosts.write("allow 8055/tcp --remove", "Removed: allow 8055/tcp");
    hosts.wait_open(false);
    let before = hosts.both().map(Installation::objects);
    let revisions = hosts.both().map(Installation::revision);

    for host in hosts.both() {
        host.succeeds("allow 8055/tcp --confirm 10m --detach", "", "in force on 1 of 1 nodes");
    }
    hosts.wait_open(true);
    assert_eq!(
        hosts.both().map(Installation::objects),
        before,
        "a trial stores nothing before its confirmation"
    );
    hosts.write("trial confirm --at-console", "Kept as revision");
    hosts.wait_open(true);

    for (host, revision) in hosts.both().into_iter().zip(revisions) {
        host.succeeds(&format!("rollback {revision} --now"), "", "delete GlobalNetworkPolicy(allow-8055-tcp");
    }
    assert_eq!(hosts.both().map(Installation::objects), before, "after the rollback");
    hosts.wait_open(false);
}

/// These annotations tell a new protection from that of a release, whose bridges and pods an upgrade must not close.
fn without_new_annotations(
    mut objects: BTreeMap<String, Value>,
    released: &BTreeMap<String, Value>,
) -> BTreeMap<String, Value> {
    const ENDPOINT: &str = "hostendpoints/protected-h1";
    const NEW: [(&str, &str); 2] = [("appliance/bridges", "found"), ("appliance/pods", "filtered")];

    if let Some(of_release) = released.get(ENDPOINT)
        && let Some(endpoint) = objects.get_mut(ENDPOINT)
        && let Some(annotations) = endpoint["annotations"].as_object_mut()
    {
        let is_new = |name: &str, value: &Value| {
            of_release["annotations"][name].is_null() && NEW.iter().any(|new| new.0 == name && value == new.1)
        };

        annotations.retain(|name, value| !is_new(name, value));
        if annotations.is_empty() {
            endpoint["annotations"] = Value::Null;
        }
    }
    objects
}

/// Two hosts with the same name and addresses, each in a network of its own.
struct Comparison {
    reference: Installation,
    tested: Installation,
}

impl Comparison {
    /// Runs a command that must print `expected`, and make the same change on both hosts.
    fn write(&self, line: &str, expected: &str) {
        self.write_with(line, "", expected);
    }

    fn write_with(&self, line: &str, input: &str, expected: &str) {
        let before = self.tested.objects();
        for host in self.both() {
            host.succeeds(line, input, expected);
        }
        let after = self.tested.objects();
        assert_ne!(after, before, "`{line}` has changed nothing");

        let expected = self.reference.objects();
        assert_eq!(without_new_annotations(after, &expected), expected, "after `{line}`");
    }

    /// Repeats a command that reads, because the report of a node follows a change with a delay.
    fn wait_output(&self, line: &str, code: i32, expected: &str) {
        let what = format!("`{line}` to print {expected:?} with the exit code {code}");
        for host in self.both() {
            eventually(
                &what,
                || host.ctl(line, ""),
                |output| output.code == code && output.out.contains(expected),
            );
        }
    }

    fn wait_open(&self, is_open: bool) {
        let state = if is_open { "open" } else { "closed" };
        eventually_true(&format!("the port to be {state}"), || self.tested.accepts(PORT) == is_open);
    }

    fn both(&self) -> [&Installation; 2] {
        [&self.reference, &self.tested]
    }
}
