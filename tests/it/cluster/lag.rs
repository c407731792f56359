//! A member that is a moment behind the others neither refuses a valid request nor reports a problem.

use std::thread;
use std::time::{Duration, Instant};

use appliance_tests::cluster::{API_PORT, Cluster, name, port};
use appliance_tests::ctl;
use appliance_tests::eventually::TIMEOUT;
use appliance_tests::netem::Link;
use appliance_tests::prerequisites::appliance;
use appliance_tests::replicas::{REPLICA_ONLY, add_replicas};
use serde_json::Value;

const LEADER: usize = 0;

#[test]
fn new_credentials_work_at_a_member_that_has_not_received_them_yet() {
    let mut cluster = Cluster::form(1, 0);
    let replica = add_replicas(&mut cluster, 1)[0];
    let host = &cluster.hosts[replica];
    let server = format!("https://{}:{API_PORT}", host.ipv4);
    let file = cluster.nodes[replica].data_dir().with_file_name("viewer.kubeconfig").display().to_string();

    cluster.network.set(port(LEADER), port(replica), delayed(500));

    for kind in [&["--token"][..], &[]] {
        let create = [&["kubeconfig", "--role", "viewer", "--force", "-o", &file], kind].concat();
        let _ = cluster.ctl(LEADER, &create).success();

        let mut client = host.namespace.command(&appliance().display().to_string());
        client.args(["ctl", "--kubeconfig", &file, "--server", &server, "get", "tiers"]);
        assert!(ctl::run(&mut client, "").success().contains("default"), "{kind:?}");
    }
}

/// The replica closes its connection to the leader, and then both open new ones. The delay makes this gap long enough to see.
#[test]
fn replica_keeps_its_quorum_and_its_report_while_it_enters_the_raft_group() {
    let mut cluster = Cluster::form(1, 0);
    let replica = add_replicas(&mut cluster, 1)[0];
    cluster.nodes[replica].unset_environment(REPLICA_ONLY);
    cluster.restart(replica);
    cluster.links(delayed(30));

    let report_path = format!("/apis/appliance/v1/nodereports/{}", name(replica));
    let report = || cluster.nodes[LEADER].api().ask("GET", &report_path, None).expect("a response").body;
    let is_connected =
        |report: &Value| report["kind"] == "NodeReport" && report["status"]["disconnected"].is_null();
    let has_quorum = || cluster.metric(replica, "raft_has_quorum") == Some(1.0);
    cluster.eventually("the quorum", has_quorum, |has_quorum| *has_quorum);
    cluster.eventually("the report", report, is_connected);

    // Only a member of the group tells the leader which entry it has applied.
    let start = Instant::now();
    while cluster.member_seen_by(LEADER, replica).is_none_or(|member| member["applied"].is_null()) {
        let report = report();
        assert!(is_connected(&report), "{report:#}");
        assert!(has_quorum(), "the replica has lost its quorum");

        assert!(start.elapsed() < TIMEOUT, "the replica does not enter the group");
        thread::sleep(Duration::from_millis(50));
    }
}

fn delayed(milliseconds: u64) -> Link {
    Link { delay: Duration::from_millis(milliseconds), ..Link::default() }
}
