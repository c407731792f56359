//! The API and `ctl`, with a target for each value, and compared with kubectl and etcd.
//!
//! Arguments select sections: get list atomic watches. Without arguments, all run.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use appliance_bench::appliance_cluster::ApplianceCluster;
use appliance_bench::etcd_clients::EtcdClients;
use appliance_bench::etcd_cluster::Etcd;
use appliance_bench::load::Target;
use appliance_bench::targets::{middle, print_heading, print_ratio, print_row};
use appliance_tests::api::Api;
use appliance_tests::h2::{Connection, credentials};
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::prerequisites::{self, tool};
use appliance_tests::process::rss;
use appliance_tests::{ctl, idle_watches};
use http::Request;
use http_body_util::Full;
use serde_json::{Value, json};

/// The number of started programs for each median.
const STARTS: usize = 41;

/// The number of lists for each median.
const LISTS: usize = 11;

/// The number of policies in a list.
const POLICIES: usize = 10_000;

/// The number of manifests in one `apply`.
const MANIFESTS: usize = 1_000;

/// Rounds of `apply`. The median counts.
const APPLIES: usize = 3;

/// The number of idle watches.
const WATCHES: usize = 1_000;

/// Watches that share a connection, as those of a client with many informers.
const WATCHES_PER_CONNECTION: usize = 100;

/// The media type with which kubectl asks for a table.
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

pub(crate) fn run(arguments: &[String]) {
    let runs = |section: &str| arguments.is_empty() || arguments.iter().any(|word| word == section);
    let lan = Lan::new();
    let hosts = [2, 3, 4].map(|number| lan.host(number));
    print_heading();
    if runs("get") {
        one_object(&Node::start_with(&hosts[0], "h1", &["--no-enforce"]), &hosts[0]);
    }
    if runs("list") {
        in_runtime(&hosts[0], lists(&hosts[0]));
    }
    if runs("watches") {
        in_runtime(&hosts[0], watches(&hosts[0]));
    }
    if runs("atomic") {
        many_manifests(&ApplianceCluster::form(&hosts.each_ref(), &[]).nodes[0]);
    }
}

fn in_runtime(host: &Host, work: impl Future<Output = ()> + Send) {
    host.namespace.inside(|| {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        runtime.expect("a runtime").block_on(work);
    });
}

/// Whole processes: start, request, output.
fn one_object(node: &Node, host: &Host) {
    let home = tempfile::tempdir().expect("a home directory for the cache of kubectl");
    let remote = |program: &mut Command, words: &[&str]| {
        program.env("HOME", home.path()).arg("--kubeconfig").arg(node.kubeconfig()).args(words);
        let _ = host.namespace.inside(|| ctl::run(program, "")).success();
    };
    let (mut socket, mut tls, mut kubectl) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..STARTS {
        socket.push(time(|| drop(node.ctl(&["get", "tier", "default"]).success())));
        let words = ["get", "tier", "default"];
        tls.push(time(|| remote(Command::new(prerequisites::appliance()).arg("ctl"), &words)));
        let words = ["get", "tiers.projectcalico.org", "default"];
        kubectl.push(time(|| remote(&mut Command::new(tool("usr/bin/kubectl")), &words)));
    }
    let (socket, tls, kubectl) = (median(socket), median(tls), median(kubectl));
    print_row("ctl get of one object over the socket, ms", socket, Some(15.0));
    print_ratio("kubectl get of the same object, ms", kubectl, socket);
    print_row("ctl get of one object over TLS, ms", tls, Some(15.0));
    print_ratio("kubectl get of the same object, ms", kubectl, tls);
}

async fn lists(host: &Host) {
    let node = Node::start_with(host, "h1", &["--no-enforce"]);
    let operations: Vec<Value> =
        (0..POLICIES).map(|number| json!({"operation": "create", "object": policy(number)})).collect();
    let api = Api::new(node.socket()).with_timeout(Duration::from_secs(60));
    let created =
        api.ask("POST", "/apis/appliance/v1/transactions", Some(&json!({"operations": operations})));
    assert_eq!(created.expect("an answer").status, 200);

    let address = SocketAddr::from(([127, 0, 0, 1], 6443));
    let connection = Connection::open(address, "localhost", &credentials(&node)).await;
    let read = async |accept: &str| {
        let url = "https://localhost:6443/apis/projectcalico.org/v3/globalnetworkpolicies";
        let request = Request::get(url).header("accept", accept).body(Full::default()).expect("a request");
        let answer = connection.send(request).await.expect("an answer");
        assert_eq!(answer.status(), 200);
        answer.body().len()
    };
    let bytes = read("application/json").await;
    let directory = tempfile::Builder::new().prefix("bench-").tempdir().expect("a directory");
    let place = (Arc::clone(&host.namespace), Ipv4Addr::LOCALHOST);
    let etcd = Etcd::start(&tool("usr/bin/etcd"), &[place], directory.path(), &[]);
    let etcd = Arc::new(etcd.connect(&[0], 1, bytes / POLICIES).await);
    fill(&etcd).await;

    let (mut table, mut plain, mut range) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..LISTS {
        let start = Instant::now();
        read(TABLE).await;
        table.push(start.elapsed());
        let start = Instant::now();
        read("application/json").await;
        plain.push(start.elapsed());
        let start = Instant::now();
        assert!(etcd.read_all().await.is_some_and(|answer| answer > bytes / 2));
        range.push(start.elapsed());
    }
    let (table, plain, range) = (median(table), median(plain), median(range));
    print_row(&format!("table of {POLICIES} policies, ms"), table, Some(250.0));
    print_ratio("list of the same policies, ms", plain, table);
    print_ratio("range of as many bytes from etcd, ms", range, table);
}

/// Writes as many records as there are policies.
async fn fill(etcd: &Arc<EtcdClients>) {
    const WRITERS: usize = 50;
    let writers = (0..WRITERS).map(|writer| {
        let etcd = Arc::clone(etcd);
        tokio::spawn(async move {
            for number in (writer..POLICIES).step_by(WRITERS) {
                assert!(etcd.write(0, number as u64).await, "record {number}");
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("a writer");
    }
}

fn many_manifests(node: &Node) {
    let (mut atomic, mut single) = (Vec::new(), Vec::new());
    for round in 0..APPLIES {
        let manifests = |part: usize| {
            let first = (2 * round + part) * MANIFESTS;
            (first..first + MANIFESTS).map(|number| format!("---\n{}\n", policy(number))).collect::<String>()
        };
        let (one, other) = (manifests(0), manifests(1));
        atomic.push(time(|| drop(node.ctl_with(&["apply", "--atomic", "-f", "-"], &one).success())));
        single.push(time(|| drop(node.ctl_with(&["apply", "-f", "-"], &other).success())));
    }
    let (atomic, single) = (median(atomic) / 1e3, median(single) / 1e3);
    print_row(&format!("apply --atomic of {MANIFESTS} manifests, three members, s"), atomic, Some(2.0));
    print_ratio("apply with a request for each manifest, s", single, atomic);
}

async fn watches(host: &Host) {
    let node = Node::start_with(host, "h1", &["--no-enforce"]);
    let memory = || rss(node.pid().expect("a running node"));
    // The first watches also allocate memory that is used again.
    drop(idle_watches::open(&node, 1, WATCHES_PER_CONNECTION).await);
    let each = |before: u64, after: u64| after.saturating_sub(before) as f64 / 1e3 / WATCHES as f64;
    let before = memory();
    let shared = idle_watches::open(&node, WATCHES / WATCHES_PER_CONNECTION, WATCHES_PER_CONNECTION).await;
    let ours = each(before, memory());
    let before = memory();
    let own = idle_watches::open(&node, WATCHES, 1).await;
    let with_connection = each(before, memory());
    drop((shared, own));

    let directory = tempfile::Builder::new().prefix("bench-").tempdir().expect("a directory");
    let place = (Arc::clone(&host.namespace), Ipv4Addr::LOCALHOST);
    let etcd = Etcd::start(&tool("usr/bin/etcd"), &[place], directory.path(), &[]);
    let clients = etcd.connect(&[0], WATCHES / WATCHES_PER_CONNECTION, 1).await;
    let memory = || rss(etcd.pid(0).expect("a running etcd"));
    let (before, mut opened) = (memory(), Vec::new());
    for number in 0..WATCHES {
        opened.push(clients.watch(number).await.expect("a watch"));
    }
    let theirs = each(before, memory());
    print_row(&format!("memory of an idle watch, of {WATCHES}, kB"), ours, Some(20.0));
    print_ratio("memory of an idle watch of etcd, kB", theirs, ours);
    print_row("memory of an idle watch with its own connection, kB", with_connection, None);
}

fn policy(number: usize) -> Value {
    json!({"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkPolicy",
        "metadata": {"name": format!("p{number}"), "labels": {"team": format!("t{}", number % 50)}},
        "spec": {"selector": format!("role == 'r{}'", number % 100), "order": number, "types": ["Ingress"],
            "ingress": [{"action": "Allow", "protocol": "TCP", "source": {"nets": ["10.1.2.0/24"]},
                "destination": {"ports": [80, 443]}}]}})
}

fn time(work: impl FnOnce()) -> Duration {
    let start = Instant::now();
    work();
    start.elapsed()
}

/// In milliseconds.
fn median(times: Vec<Duration>) -> f64 {
    middle(times).as_secs_f64() * 1e3
}
