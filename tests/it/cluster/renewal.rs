//! Certificate renewal after two thirds of the lifetime: without a restart, an election or a failed request.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use appliance_tests::certificates::server_certificate;
use appliance_tests::clocks::{clock_environment, cluster_with_adjustable_clocks, set_clock_offset};
use appliance_tests::cluster::{Cluster, name};
use appliance_tests::ctl::run;
use appliance_tests::rng::seed;
use appliance_tests::stop_on_drop::StopOnDrop;
use serde_json::Value;

const NODES: &str = "https://appliance:6443/apis/projectcalico.org/v3/nodes";

const DAY: i64 = 24 * 3_600;

/// A node certificate is valid for 90 days. The CA and client certificates are valid for longer.
const TWO_THIRDS_AND_A_DAY: i64 = 61 * DAY;

/// Pause between two requests of a client. Each request uses a new connection.
const PAUSE: Duration = Duration::from_millis(300);

/// Each client sends at least this number of requests, however early the renewal is.
const REQUESTS_MIN: usize = 4;

/// The administrator of the first node, with copies of the certificate files.
struct Client(tempfile::TempDir);

impl Client {
    fn of(cluster: &Cluster) -> Client {
        let directory = tempfile::tempdir().expect("a temporary directory");
        for file in ["ca.crt", "admin.crt", "admin.key"] {
            let from = cluster.nodes[0].data_dir().join("pki").join(file);
            fs::copy(from, directory.path().join(file)).expect("copied");
        }
        Client(directory)
    }

    /// Lists objects over a new connection, with the clock of the node. Returns the status code, or the error of
    /// `curl`.
    fn request(&self, cluster: &Cluster, number: usize, offset_file: &Path) -> String {
        let mut command = cluster.hosts[number].namespace.command("curl");
        command.envs(clock_environment(offset_file)).args([
            "-sS",
            "-m",
            "20",
            "--resolve",
            "appliance:6443:127.0.0.1",
        ]);
        for (argument, file) in [("--cacert", "ca.crt"), ("--cert", "admin.crt"), ("--key", "admin.key")] {
            command.arg(argument).arg(self.0.path().join(file));
        }
        let printed = run(command.args(["-o", "/dev/null", "-w", "%{http_code}", NODES]), "");
        if printed.code == 0 { printed.out } else { format!("curl {}: {}", printed.code, printed.err) }
    }

    /// Sends requests until `stop` is set. Returns the errors.
    fn request_until(
        &self,
        (cluster, number): (&Cluster, usize),
        offset_file: &Path,
        stop: &AtomicBool,
    ) -> Vec<String> {
        let mut results = Vec::new();
        while !stop.load(Ordering::Relaxed) || results.len() < REQUESTS_MIN {
            results.push(self.request(cluster, number, offset_file));
            thread::sleep(PAUSE);
        }

        results.retain(|result| result != "200");
        results
    }
}

/// The certificate files of all nodes.
fn certificates(cluster: &Cluster) -> Vec<String> {
    let read = |node: &appliance_tests::node::Node| fs::read_to_string(node.data_dir().join("pki/node.crt"));
    cluster.nodes.iter().map(|node| read(node).expect("a certificate").trim().to_owned()).collect()
}

/// The process ids, the leader and its term. A renewal must not change them.
fn processes_and_leader(cluster: &Cluster) -> (Vec<Option<u32>>, Vec<(Value, Value)>) {
    let pids = cluster.nodes.iter().map(appliance_tests::node::Node::pid).collect();
    let leader_and_term = |number: usize| {
        let status = cluster.status(number).expect("a status");
        (status["leader"].clone(), status["term"].clone())
    };
    (pids, (0..3).map(leader_and_term).collect())
}

/// The expiry times of the certificates, as the first node reports them.
fn expiry_times(cluster: &Cluster) -> Vec<String> {
    let status = cluster.status(0).unwrap_or_default();
    let members = status["members"].as_array().cloned().unwrap_or_default();
    let end = |number: usize| {
        let member = members.iter().find(|member| member["name"] == name(number));
        member.and_then(|member| member["certificateExpires"].as_str()).unwrap_or_default().to_owned()
    };
    (0..3).map(end).collect()
}

fn all_differ(now: &[String], before: &[String]) -> bool {
    now.iter().zip(before).all(|(now, before)| !now.is_empty() && now != before)
}

/// Changes all clocks, and waits until every member has a new certificate, uses it and has reported it.
fn renew(cluster: &Cluster, offset_files: &[PathBuf]) {
    let (before, old_expiry_times) = (certificates(cluster), expiry_times(cluster));
    for (number, certificate) in before.iter().enumerate() {
        assert_eq!(server_certificate(&cluster.hosts[number], 6443), *certificate, "{}", name(number));
    }
    // All clocks at the same time. A certificate from a clock that is ahead would not be valid yet for the others.
    offset_files.iter().for_each(|offset_file| set_clock_offset(offset_file, TWO_THIRDS_AND_A_DAY));
    let ask = || certificates(cluster);
    let now = cluster.eventually("all certificates to be renewed", ask, |now| all_differ(now, &before));
    for (number, certificate) in now.iter().enumerate() {
        for port in [6443, 2380] {
            let shown = || server_certificate(&cluster.hosts[number], port);
            let what = format!("{} to use its new certificate on {port}", name(number));
            let _ = cluster.eventually(&what, shown, |shown| shown == certificate);
        }
        let _ = cluster.nodes[number].logged("updated the node's certificate");
    }
    let _ = cluster.eventually(
        "the expiry times to be reported",
        || expiry_times(cluster),
        |now| all_differ(now, &old_expiry_times),
    );
}

#[test]
fn certificate_renewal_does_not_interrupt_the_cluster() {
    let directory = tempfile::tempdir().expect("a directory");
    let (mut cluster, offset_files) = cluster_with_adjustable_clocks(directory.path(), seed());
    let client = Client::of(&cluster);
    for (number, offset_file) in offset_files.iter().enumerate() {
        assert_eq!(client.request(&cluster, number, offset_file), "200", "at {}", name(number));
    }
    let before = processes_and_leader(&cluster);
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let clients: Vec<_> = offset_files
            .iter()
            .enumerate()
            .map(|(number, offset_file)| {
                let (client, cluster, stop) = (&client, &cluster, &stop);
                scope.spawn(move || client.request_until((cluster, number), offset_file, stop))
            })
            .collect();
        let stop_on_drop = StopOnDrop(&stop);
        renew(&cluster, &offset_files);
        drop(stop_on_drop);
        for (number, client) in clients.into_iter().enumerate() {
            let bad = client.join().expect("a client");
            assert!(bad.is_empty(), "requests to {} failed: {bad:?}", name(number));
        }
    });
    assert_eq!(processes_and_leader(&cluster), before, "the process, the leader or the term changed");
    // A restart creates new connections, which use the new certificates on both sides.
    cluster.restart(1);
    cluster.wait_healthy();
}
