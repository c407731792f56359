//! The current version opens what each release has stored. `tests/data/releases/README.md` describes the archives.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use appliance_cluster::records::feature_level;
use appliance_resources::protection::{BRIDGES, GUESTS, INHERITED, PODS, PROTECTED};
use appliance_tests::clocks::{clock_environment, set_clock_offset};
use appliance_tests::closed_port::CLOSED;
use appliance_tests::cluster::{API_PORT, Cluster, Options, name};
use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::enforcement::OPEN;
use appliance_tests::eventually::eventually_true;
use appliance_tests::netns::Host;
use appliance_tests::node::{Node, assert_start_fails};
use appliance_tests::packets::{self, Listeners};
use appliance_tests::prerequisites::{appliance, releases};
use appliance_tests::rng::seed;
use appliance_tests::{tree, units};
use serde_json::Value;
use tempfile::TempDir;

/// The stored policy opens this port for the outside host.
const ALLOWED: u16 = 8056;

/// In the releases with NAT, the second member forwards this port to its closed one.
const FORWARDED: u16 = 8060;

const MEMBERS: usize = 2;

#[test]
fn data_directories_and_kubeconfigs_of_each_release_work() {
    for commit in releases() {
        let mut release = Release::unpack(commit);
        for number in 0..MEMBERS {
            let data_dir = release.cluster.nodes[number].data_dir();
            fs::rename(release.file(&name(number)), data_dir).expect("move the data directory");
            release.cluster.nodes[number].spawn();
        }
        release.cluster.wait_healthy();
        release.cluster.wait_feature_level(feature_level::supported());
        for number in 0..MEMBERS {
            release.assert_objects(number);
            release.assert_history(number);
            release.assert_kubeconfigs_work(number);
        }
        for number in 0..MEMBERS {
            release.cluster.nodes[number].wait_enforced();
            release.assert_policy_in_force(number);
        }

        // A change of a large object converts an older store, which the next start must open too.
        let _ = release.ctl(0, &["label", "globalnetworkset", "scanners", "changed=true"]).success();
        let changed = release.cluster.nodes[0].object("globalnetworkset", "scanners");
        for number in 0..MEMBERS {
            release.cluster.restart(number);
        }
        release.cluster.wait_healthy();
        release.cluster.wait_same_history();
        for node in &release.cluster.nodes {
            assert_not_repaired(&node.data_dir());
            assert_eq!(node.object("globalnetworkset", "scanners"), changed);
        }
    }
}

#[test]
fn migration_continues_after_a_crash_before_each_step() {
    let mut release = Release::unpack(releases()[0]);
    for number in 0..MEMBERS {
        let data_dir = release.cluster.nodes[number].data_dir();
        fs::rename(release.file(&name(number)), data_dir).expect("move the data directory");
    }

    for step in ["history", "reports", "cluster-information"] {
        let nodes = &mut release.cluster.nodes;
        for node in nodes.iter_mut() {
            node.set_environment("APPLIANCE_FAULT", &format!("crash-before:{step}"));
            node.spawn();
        }
        eventually_true(&format!("the leader to crash before {step}"), || {
            nodes.iter_mut().any(Node::has_ended)
        });
        for node in nodes.iter_mut() {
            if !node.has_ended() {
                node.kill();
            }
            node.unset_environment("APPLIANCE_FAULT");
        }
    }

    release.cluster.nodes.iter_mut().for_each(Node::spawn);
    release.cluster.wait_healthy();
    let cluster_type = || release.get(0, &["clusterinformation", "default"])["spec"]["clusterType"].clone();
    eventually_true("the last step", || cluster_type() == "appliance,kdd");
    for number in 0..MEMBERS {
        release.assert_objects(number);
        release.assert_history(number);
    }
    for number in 0..MEMBERS {
        release.cluster.nodes[number].wait_enforced();
        release.assert_policy_in_force(number);
        assert_not_repaired(&release.cluster.nodes[number].data_dir());
    }
}

#[test]
fn snapshot_of_each_release_is_restored() {
    for commit in releases() {
        let mut release = Release::unpack(commit);
        let mut status = release.ctl_command(0);
        status.args(["snapshot", "status", "-o", "json"]).arg(release.file("snapshot"));
        let status: serde_json::Value = serde_json::from_str(&run(&mut status, "").success()).expect("JSON");
        assert_eq!(status["hosts"][0], "h1");
        assert!(status["date"].as_str() > Some("2026") && status["rules"].as_u64() > Some(0), "{status}");

        let mut restore = release.ctl_command(0);
        restore.args(["snapshot", "restore", "--node-name", "h1"]).arg(release.file("snapshot"));
        restore.arg("--data-dir").arg(release.cluster.nodes[0].data_dir());
        let _ = run(&mut restore, "").success();
        release.cluster.nodes[0].run();
        release.assert_objects(0);
        release.cluster.nodes[0].wait_enforced();
        release.assert_policy_in_force(0);
    }
}

#[test]
fn saved_rulesets_of_each_release_are_loaded() {
    for commit in releases() {
        let mut release = Release::unpack(commit);
        for number in 0..MEMBERS {
            // Without a store, the rules can come only from the saved ruleset.
            let data_dir = release.cluster.nodes[number].data_dir();
            fs::create_dir(&data_dir).expect("create the data directory");
            let saved = release.file(&name(number)).join("dataplane");
            fs::rename(saved, data_dir.join("dataplane")).expect("move the ruleset");

            let host = &release.cluster.hosts[number].namespace;
            assert!(units::boot(host, &data_dir), "the boot unit failed");
            release.assert_policy_in_force(number);

            assert_eq!(host.shell("nft flush ruleset"), "");
            eventually_true("the host to be open", || release.reaches(number, CLOSED));
            let log = assert_start_fails(&mut release.cluster.nodes[number]);
            assert!(log.contains("this host already enforces policy"), "{log}");
            release.assert_policy_in_force(number);
        }
    }
}

/// The unpacked archive of a release, and hosts with its addresses and its time. Their nodes have no data yet.
struct Release {
    cluster: Cluster,
    outsider: Host,
    directory: TempDir,
    _listeners: Vec<Listeners>,
}

impl Release {
    fn unpack(commit: &str) -> Release {
        eprintln!("release {commit}");
        let directory = tempfile::tempdir().expect("a directory");
        let archive = tree::root().join(format!("tests/data/releases/{commit}.tar.xz"));
        let mut tar = Command::new("tar");
        tar.args(["--extract", "--touch", "--file"]).arg(archive).current_dir(&directory);
        let _ = run(&mut tar, "").success();

        let stopped = read_json(&directory.path().join("time")).as_i64().expect("seconds");
        let now = UNIX_EPOCH.elapsed().expect("a clock").as_secs().cast_signed();
        let clock = directory.path().join("clock");
        set_clock_offset(&clock, stopped + 1 - now);
        let environment = clock_environment(&clock).map(|(name, value)| (name.to_owned(), value)).to_vec();

        let options = Options { seed: seed(), enforce: true, environment, ..Options::default() };
        let cluster = Cluster::prepare(MEMBERS, options);
        let ports = [OPEN, ALLOWED, CLOSED];
        let listeners = cluster.hosts.iter().map(|host| Listeners::new(&host.namespace, &ports)).collect();
        Release { outsider: cluster.network.host(99), cluster, directory, _listeners: listeners }
    }

    /// A member has exactly the objects that the release had, apart from what the migration writes.
    fn assert_objects(&self, number: usize) {
        let mut compared = 0;
        for entry in fs::read_dir(self.file("objects")).expect("list the kinds") {
            let path = entry.expect("a file").path();
            let kind = path.file_stem().expect("a name").to_string_lossy();
            let (recorded, found) = (read_json(&path), self.get(number, &[&kind]));
            let recorded = recorded["items"].as_array().expect("a list");
            let found = found["items"].as_array().expect("a list");
            assert_eq!(found.len(), recorded.len(), "the number of {kind}");
            for (found, recorded) in found.iter().zip(recorded) {
                assert_eq!(without_migration(found), without_migration(recorded));
                compared += 1;
            }
        }
        assert!(compared >= 10, "the archive has only {compared} objects");
    }

    fn assert_history(&self, number: usize) {
        let earlier = read_json(&self.file("earlier-policy.json"));
        let revision = earlier["metadata"]["resourceVersion"].as_str().expect("a revision");
        assert_eq!(self.get(number, &["gnp", "web", "--at", revision]), earlier);
    }

    /// Each kubeconfig can still do what only an administrator may.
    fn assert_kubeconfigs_work(&self, number: usize) {
        let server = format!("https://{}:{API_PORT}", self.cluster.hosts[number].ipv4);
        for file in ["kubeconfigs/certificate", "kubeconfigs/token", "kubeconfigs/admin"] {
            let mut command = self.ctl_command(number);
            command.args(["--server", &server, "--kubeconfig"]).arg(self.file(file));
            let output = run(command.args(["token", "create"]), "");
            assert_eq!(output.code, 0, "{file}: {output:#?}");
        }
    }

    fn assert_policy_in_force(&self, number: usize) {
        for port in [OPEN, ALLOWED] {
            eventually_true(&format!("port {port} of {} to be open", name(number)), || {
                self.reaches(number, port)
            });
        }
        if number == 1 && self.file("objects/natpolicies.json").exists() {
            eventually_true("the port to be forwarded", || self.reaches(number, FORWARDED));
        }
        assert!(!self.reaches(number, CLOSED), "{} is open", name(number));
    }

    fn reaches(&self, number: usize, port: u16) -> bool {
        packets::tcp(&self.outsider.namespace, IpAddr::V4(self.cluster.hosts[number].ipv4), port)
    }

    fn get(&self, number: usize, arguments: &[&str]) -> Value {
        let text = self.ctl(number, &[&["get", "-o", "json"], arguments].concat()).success();
        serde_json::from_str(&text).expect("ctl prints JSON")
    }

    fn ctl(&self, number: usize, arguments: &[&str]) -> CommandOutput {
        let socket = self.cluster.nodes[number].socket();
        run(self.ctl_command(number).arg("--socket").arg(socket).args(arguments), "")
    }

    /// `ctl` checks and issues certificates too, so it needs the same clock as the nodes.
    fn ctl_command(&self, number: usize) -> Command {
        let mut command = self.cluster.hosts[number].namespace.command(&appliance().display().to_string());
        command.arg("ctl").envs(clock_environment(&self.file("clock")));
        command
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

/// A node replaces data that it cannot read from its log or from another member, which would hide the fault.
fn assert_not_repaired(data_dir: &Path) {
    for directory in [data_dir.to_owned(), data_dir.join("store")] {
        for entry in fs::read_dir(directory).expect("list a directory") {
            let name = entry.expect("an entry").file_name().to_string_lossy().into_owned();
            assert!(
                !name.starts_with("quarantine-") && !name.starts_with("set-aside-"),
                "data was replaced: {name}"
            );
        }
    }
}

/// An object without the marks that the migration adds to the endpoint and the settings of a protected host.
fn without_migration(object: &Value) -> Value {
    let mut object = object.clone();
    if object["metadata"]["annotations"].get("appliance/ssh-ports").is_some() {
        object["metadata"]["resourceVersion"] = Value::Null;
        object["metadata"]["annotations"]["appliance/ssh-follows"] = Value::Null;
    }
    if object["kind"] != "HostEndpoint" || object["metadata"]["labels"].get(PROTECTED).is_none() {
        return object;
    }

    let metadata = &mut object["metadata"];
    metadata["resourceVersion"] = Value::Null;
    metadata["labels"][GUESTS] = Value::Null;
    for key in [INHERITED, BRIDGES, PODS] {
        metadata["annotations"][key] = Value::Null;
    }
    object
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).expect("read a file of the archive")).expect("JSON")
}
