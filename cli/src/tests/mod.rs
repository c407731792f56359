//! Tests of whole commands: command line in, exit code and output out.
//!
//! Each test starts an empty node from `fake_api`, except for those in `views`, which replay the responses of a real node.

mod cluster;
mod describe;
mod endpoint;
mod failures;
mod fake_api;
mod get;
mod kept_connection;
mod lock_out;
mod manifests;
mod published_examples;
mod several_servers;
mod tls;
mod trial;
mod views;
mod write;

use appliance_protocol::snapshot::{Restored, SnapshotFile, SnapshotSummary};
use clap::Parser;
use serde_json::Value;

use crate::args::Calicoctl;
use crate::environment::Environment;
use crate::usage::{Usage, describe};
use fake_api::FakeApi;

const HEP1: &str = "\
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata:
  name: endpoint1
  labels:
    type: database
spec:
  node: host1
  interfaceName: eth0
  profiles: [prof1, prof2]
";
/// `HEP1` with another label, node and interface.
const HEP1B: &str = "\
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata:
  name: endpoint1
  labels:
    type: frontend
spec:
  node: host2
  interfaceName: cali7
  profiles: [prof1, prof2]
";
/// `HEP1B` with more metadata, some of which only the server can set.
const HEP1C: &str = "\
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata:
  name: endpoint1
  uid: test-uid-change
  creationTimestamp: \"2006-01-02T15:04:05Z\"
  generation: 3
  finalizers: [f]
  labels:
    type: frontend
    misc: version1
  annotations:
    key: value
spec:
  node: host2
  interfaceName: cali7
  profiles: [prof1, prof2]
";
const HEP2: &str = "\
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata:
  name: endpoint2
spec:
  node: host1
  interfaceName: \"*\"
  expectedIPs: [10.0.0.1, \"fd00::1\"]
";
const HEP3: &str = "\
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata:
  name: endpoint3
spec:
  node: host3
  interfaceName: eth1
";
const GNP1: &str = "\
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata:
  name: mypolicy1
spec:
  tier: default
  order: 100
  selector: type=='database'
  egress:
  - action: Allow
  ingress:
  - action: Deny
    protocol: TCP
";
const TIER_ADMIN: &str = "\
apiVersion: projectcalico.org/v3
kind: Tier
metadata:
  name: admin
spec:
  order: 10000
";
const TIER_BEFORE: &str = "\
apiVersion: projectcalico.org/v3
kind: Tier
metadata:
  name: before
spec:
  order: 100
";

/// The time of every test.
const NOW: time::OffsetDateTime = time::macros::datetime!(2026-01-01 00:00 UTC);

/// Functions that know one valid snapshot and return their arguments.
const OFFLINE: crate::Offline = crate::Offline {
    network: || Ok(Default::default()),
    plan: |_, _| Ok(Default::default()),
    join: |_, _, _| Err("no data directory".into()),
    try_modules: || Ok(Vec::new()),
    inspect: |file| match file.file_name().is_some_and(|name| name == "good.snapshot") {
        true => {
            let file = SnapshotFile {
                cluster: Some("c1".to_owned()),
                revision: 42,
                bytes: 1_000,
                ..SnapshotFile::default()
            };
            Ok(SnapshotSummary { file, rules: 3, ..SnapshotSummary::default() })
        }
        false => Err(format!("{}: its hash does not match", file.display())),
    },
    kept_hosts: |_| Ok(None),
    restore: |_, args| {
        let node = args.node_name.unwrap_or_default();
        Ok((Restored { node, revision: 42 + args.revision_jump, ..Restored::default() }, None))
    },
    reseed: |data_dir| match data_dir.file_name().is_some_and(|name| name == "stopped") {
        true => Ok("n1 fetches a new copy at its next start".to_owned()),
        false => Err(format!("data directory {}: in use", data_dir.display())),
    },
};

/// The exit code and the output of one command.
#[derive(Debug, PartialEq, Eq)]
struct CommandResult {
    status: u8,
    out: String,
    err: String,
}

/// A node, and a folder for its socket and for files.
struct TestNode {
    folder: tempfile::TempDir,
    api: FakeApi,
}

impl TestNode {
    fn new() -> TestNode {
        let folder = tempfile::tempdir().unwrap();
        let api = FakeApi::listen(&folder.path().join("appliance.sock"));
        TestNode { folder, api }
    }

    /// A node with the objects of these manifests.
    fn with(manifests: &[&str]) -> TestNode {
        let node = TestNode::new();
        if !manifests.is_empty() {
            let result = node.ctl("create -f -", &documents(manifests));
            assert_eq!(result.status, 0, "{result:?}");
        }
        node
    }

    /// Writes a file into the folder; returns its path.
    fn file(&self, name: &str, text: &str) -> String {
        let path = self.folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    /// Runs `ctl` with these arguments, separated by blanks, and this standard input.
    fn ctl(&self, words: &str, stdin: &str) -> CommandResult {
        let words: Vec<&str> = words.split_whitespace().collect();
        self.ctl_words(&words, stdin)
    }

    fn ctl_words(&self, words: &[&str], stdin: &str) -> CommandResult {
        let socket = self.folder.path().join("appliance.sock").display().to_string();
        let mut line = vec!["calicoctl"];
        line.extend(words);
        line.extend(["--socket", &socket]);
        ctl(&line, stdin)
    }

    /// Runs `ctl` on a terminal with this input.
    fn ctl_interactive(&self, words: &str, typed: &str) -> CommandResult {
        self.ctl_in(words, typed, |env| env.interactive = true)
    }

    /// Adds the next response to a request to `/cluster/…`.
    fn answers(&self, request: &str, code: u16, answer: Value) {
        self.api.state().cluster.entry(request.to_string()).or_default().push((code, answer));
    }

    /// The requests to `/cluster/…`, without reads and plans.
    fn sent(&self) -> Vec<(String, Value)> {
        let sent = self.api.state().sent.clone();
        sent.into_iter()
            .filter(|(request, _)| !request.starts_with("GET ") && request != "POST /cluster/plans")
            .collect()
    }

    /// Runs a command that does not end by itself, until it has printed this many times.
    fn ctl_until(&self, words: &str, prints: usize) -> CommandResult {
        self.ctl_in(words, "", |env| env.console.close_after(prints))
    }

    /// Runs `ctl` in an environment that `prepare` changes.
    fn ctl_in(&self, words: &str, stdin: &str, prepare: impl FnOnce(&mut Environment)) -> CommandResult {
        let socket = self.folder.path().join("appliance.sock").display().to_string();
        let line = ["calicoctl"].into_iter().chain(words.split_whitespace()).chain(["--socket", &socket]);
        let parsed = Calicoctl::try_parse_from(line).unwrap();
        let mut env = Environment::captured(&parsed.args, stdin, OFFLINE, NOW);
        prepare(&mut env);
        let status = crate::execute(parsed.args, &mut env);
        let (out, err) = env.console.take();
        CommandResult { status, out, err }
    }

    /// Reads an object from the node.
    fn stored(&self, words: &str) -> Value {
        let result = self.ctl(&format!("get {words} -o json"), "");
        assert_eq!(result.status, 0, "{result:?}");
        serde_json::from_str(&result.out).unwrap()
    }

    fn names(&self, kind: &str) -> Vec<String> {
        let list = self.stored(kind);
        crate::object::items(&list).iter().map(|item| crate::object::name(item).to_string()).collect()
    }
}

/// Runs one command line.
fn ctl(line: &[&str], stdin: &str) -> CommandResult {
    match Calicoctl::try_parse_from(line) {
        Ok(parsed) => {
            let mut env = Environment::captured(&parsed.args, stdin, OFFLINE, NOW);
            let status = crate::execute(parsed.args, &mut env);
            let (out, err) = env.console.take();
            CommandResult { status, out, err }
        }
        Err(error) => match describe("calicoctl", &error) {
            Usage::Help => {
                let line: Vec<_> = line.iter().map(Into::into).collect();
                let out = crate::usage::help_for(crate::views::screen::Screen::PLAIN, &line).finish();
                CommandResult { status: 0, out, err: String::new() }
            }
            Usage::Error(err) => CommandResult { status: 1, out: String::new(), err },
        },
    }
}

fn documents(manifests: &[&str]) -> String {
    manifests.join("---\n")
}

fn result(status: u8, out: &str, err: &str) -> CommandResult {
    CommandResult { status, out: out.to_string(), err: err.to_string() }
}

/// The name of a WorkloadEndpoint: its four identifiers with doubled hyphens, joined by hyphens.
fn workload_endpoint_name(identifiers: [&str; 4]) -> String {
    identifiers.map(|identifier| identifier.replace('-', "--")).join("-")
}

/// Adds a line to the metadata of a manifest.
fn with_metadata(manifest: &str, line: &str) -> String {
    manifest.replacen("metadata:\n", &format!("metadata:\n  {line}\n"), 1)
}
