//! Diverged data of one member: the others detect it by the history hash, the member stops serving and fetches a new
//! copy. Its host stays closed.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use appliance_tests::api::{Api, Response};
use appliance_tests::closed_port::{CLOSED, assert_closed_during};
use appliance_tests::cluster::{API_PORT, Cluster, Options, name};
use appliance_tests::enforcement::{OPEN, endpoints};
use appliance_tests::eventually::eventually_true;
use appliance_tests::log_lines::{SNAPSHOT_RECEIVED, STOPPED};
use appliance_tests::packets::{self, Listeners};
use appliance_tests::rng::seed;
use appliance_tests::sets::SETS;
use appliance_tests::stop_on_drop::StopOnDrop;
use serde_json::{Value, json};

/// The member with the injected fault.
const DIVERGED: usize = 2;

/// The time between two reads from that member.
const READ_INTERVAL: Duration = Duration::from_millis(10);

/// A cluster of three members with enforcement. One member applies a certain write differently. The logs are so short
/// that a new copy needs a snapshot.
fn cluster_with_fault() -> Cluster {
    let arguments = ["--checkpoint-entries", "20", "--retained-entries", "5"].map(str::to_owned).to_vec();
    let mut cluster =
        Cluster::form_with(3, Options { seed: seed(), enforce: true, arguments, ..Options::default() });
    cluster.nodes[DIVERGED].set_environment("APPLIANCE_FAULT", "diverged");
    cluster.restart(DIVERGED);
    let _ = cluster.nodes[DIVERGED].logged("test build with an injected fault");
    cluster.wait_healthy();
    cluster
}

fn read_object(api: &Api) -> Option<Response> {
    api.ask("GET", &format!("{SETS}/diverge-me"), None).ok()
}

/// Reads the value with a linearizable read. `None` if the node does not serve it.
fn read_value(api: &Api) -> Option<String> {
    read_object(api).filter(|answer| answer.status == 200).map(|answer| stored_value(&answer))
}

fn stored_value(answer: &Response) -> String {
    answer.body["metadata"]["annotations"]["value"].to_string()
}

/// Reads from the diverged member until `stop` is set. Returns all responses after it logged that it stops.
fn responses_after_stop(cluster: &Cluster, stop: &AtomicBool) -> Vec<Response> {
    let api = Api::new(cluster.nodes[DIVERGED].socket());
    let mut has_stopped = false;
    let mut answers = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        has_stopped = has_stopped || cluster.nodes[DIVERGED].log().contains(STOPPED);
        if has_stopped {
            answers.extend(read_object(&api));
        }
        thread::sleep(READ_INTERVAL);
    }
    answers
}

/// Checks that the member returned no diverged data, and that its errors are 503 with a reason and `Retry-After`.
fn check_responses(answers: &[Response]) {
    let served = answers.iter().filter(|answer| answer.status == 200);
    let wrong: Vec<String> = served.map(stored_value).filter(|value| value != "\"agreed\"").collect();
    assert!(wrong.is_empty(), "it returned diverged data: {wrong:?}");
    let refused: Vec<&Response> = answers.iter().filter(|answer| answer.status != 200).collect();
    assert!(
        refused.iter().all(|answer| answer.status == 503 && answer.retry_after.is_some()),
        "unexpected errors: {refused:?}"
    );
}

fn waits_for_copy(answer: &Response) -> bool {
    answer.status == 503 && answer.body["message"].to_string().contains("waits for a copy")
}

/// Waits until the others report the diverged member, in the API and in `cluster status`.
fn wait_reported(cluster: &Cluster, id: &Value) {
    let id = id.as_str().expect("an id");
    let shown = || {
        let printed = cluster.ctl(0, &["cluster", "status", "-o", "wide"]).out;
        let status = cluster.status(0)?;
        let members = status["members"].as_array()?;
        let member = members.iter().find(|member| member["id"] == id)?;
        Some((member["diverged"].clone(), status["alarms"].to_string(), printed))
    };
    let is_reported = |shown: &Option<(Value, String, String)>| {
        let Some((diverged, alarms, printed)) = shown else { return false };
        let alarm = format!("the data of member {id} ({}) differs", name(DIVERGED));
        let row = |line: &str| line.starts_with(&name(DIVERGED)) && line.contains("DIVERGED");
        *diverged == true && alarms.contains(&alarm) && printed.contains(&alarm) && printed.lines().any(row)
    };
    let _ = cluster.eventually("the others to report it", shown, is_reported);
}

/// Triggers the fault, and waits until the member has a new copy and is a voter again.
fn diverge_and_recover(cluster: &Cluster, old_id: &Value) {
    let snapshots = || cluster.nodes[DIVERGED].log().matches(SNAPSHOT_RECEIVED).count();
    let snapshots_before = snapshots();
    // The member cannot fetch a new copy until the test has seen its errors and the report of the others.
    cluster.cut_port(DIVERGED, API_PORT);
    let set = json!({
        "apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkSet",
        "metadata": {"name": "diverge-me", "annotations": {"value": "agreed"}}, "spec": {}
    });
    let created = Api::new(cluster.nodes[0].socket()).ask("POST", SETS, Some(&set)).expect("an answer");
    assert_eq!(created.status, 201, "{created:?}");
    wait_reported(cluster, old_id);
    let diverged = Api::new(cluster.nodes[DIVERGED].socket());
    eventually_true("an error with the reason", || {
        read_object(&diverged).as_ref().is_some_and(waits_for_copy)
    });
    cluster.restore_port(DIVERGED);
    let id = old_id.as_str().expect("an id");
    let line = cluster.nodes[DIVERGED].logged("a new copy is fetched from the other members");
    assert!(line.contains("its history differs from the history of"), "{line}");
    for other in cluster.others(&[DIVERGED]) {
        let _ = cluster.nodes[other].logged(&format!("member {id} has stopped: its data differs"));
    }
    let seen =
        || cluster.member_seen_by(0, DIVERGED).map(|member| (member["id"].clone(), member["role"].clone()));
    let _ = cluster.eventually("a voter with the same name and a new id", seen, |seen| {
        seen.as_ref().is_some_and(|(id, role)| id != old_id && *role == "voter")
    });
    assert!(snapshots() > snapshots_before, "it recovered without a snapshot");
}

fn check_divergence(leader_diverges: bool) {
    let cluster = cluster_with_fault();
    let leader = if leader_diverges { DIVERGED } else { 0 };
    cluster.make_leader(leader);
    let outsider = cluster.network.host(99);
    let _listeners = Listeners::new(&cluster.hosts[DIVERGED].namespace, &[CLOSED, OPEN]);
    let host = IpAddr::V4(cluster.hosts[DIVERGED].ipv4);
    assert!(packets::udp(&outsider.namespace, host, CLOSED), "open without a policy");
    let _ = cluster.nodes[0].ctl_with(&["apply", "-f", "-"], &endpoints(3)).success();
    eventually_true("the host to be closed", || !packets::udp(&outsider.namespace, host, CLOSED));

    let old_id = cluster.member_seen_by(0, DIVERGED).expect("a member")["id"].clone();
    let stop = AtomicBool::new(false);
    assert_closed_during(&outsider, &[host], || {
        let answers = thread::scope(|scope| {
            let reader = scope.spawn(|| responses_after_stop(&cluster, &stop));
            let stop_reader = StopOnDrop(&stop);
            diverge_and_recover(&cluster, &old_id);
            drop(stop_reader);
            reader.join().expect("the reader")
        });
        check_responses(&answers);
    });

    cluster.wait_healthy();
    for number in 0..3 {
        let answer = || read_value(&Api::new(cluster.nodes[number].socket()));
        let value = cluster.eventually("the object", answer, Option::is_some);
        assert_eq!(value.as_deref(), Some("\"agreed\""), "at {}", name(number));
    }
    cluster.wait_same_history();
    let is_healthy = |status: &Value| {
        status["members"].as_array().map(Vec::len) == Some(3) && status["alarms"] == json!([])
    };
    let _ = cluster.eventually(
        "three members without an alarm",
        || cluster.status(0).unwrap_or_default(),
        is_healthy,
    );
}

#[test]
fn diverged_follower_stops_serving_and_fetches_a_snapshot() {
    check_divergence(false);
}

#[test]
fn diverged_leader_stops_serving_and_fetches_a_snapshot() {
    check_divergence(true);
}
