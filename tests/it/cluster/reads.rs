//! Reads, writes and watches through any node: linearizable reads with a quorum, local reads without one, and one
//! effect of a repeated request.

use std::thread;

use appliance_tests::api::{Api, Response};
use appliance_tests::cluster::Cluster;
use appliance_tests::eventually::eventually;
use appliance_tests::rng::seed;
use appliance_tests::sets::SETS;
use serde_json::{Value, json};

fn set(name: &str, content: u32) -> Value {
    json!({
        "apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkSet",
        "metadata": {"name": name, "annotations": {"content": content.to_string()}}
    })
}

fn api(cluster: &Cluster, number: usize) -> Api {
    Api::new(cluster.nodes[number].socket())
}

fn created(api: &Api, name: &str) -> Response {
    let answer = api.ask("POST", SETS, Some(&set(name, 1))).expect("an answer");
    assert_eq!(answer.status, 201, "{answer:?}");
    answer
}

fn version(answer: &Response) -> &str {
    answer.body["metadata"]["resourceVersion"].as_str().expect("a version")
}

#[test]
fn only_local_reads_work_without_a_quorum() {
    let mut cluster = Cluster::form(3, seed());
    let _ = created(&api(&cluster, 0), "before");
    cluster.wait_healthy();
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let remaining = api(&cluster, 0);
    let linearizable = || remaining.ask("GET", &format!("{SETS}/before"), None).expect("an answer");
    let read = eventually("reads to be refused", linearizable, |answer| answer.status != 200);
    assert_eq!((read.status, read.retry_after.is_some()), (503, true), "{read:?}");

    super::wait_quorum_lost(&cluster, 0);
    let refused = cluster.ctl(0, &["get", "globalnetworksets"]).failure();
    assert!(refused.contains("appliance get --stale"), "{refused}");
    let policy = format!("{}\n---\n{}", set("after", 1), set("later", 1));
    let refused = cluster.nodes[0].ctl_with(&["apply", "-f", "-"], &policy).failure();
    assert!(refused.starts_with("the cluster has no quorum, so nothing can be changed now"), "{refused}");
    assert!(!refused.contains("--stale") && refused.lines().count() == 1, "{refused}");
    let write = remaining.ask("POST", SETS, Some(&set("after", 1))).expect("an answer");
    assert_eq!((write.status, write.retry_after.is_some()), (503, true), "{write:?}");
    for path in [format!("{SETS}?resourceVersion=0"), format!("{SETS}/before?resourceVersion=0")] {
        let local = remaining.ask("GET", &path, None).expect("an answer");
        assert!(local.status == 200 && local.body.to_string().contains("before"), "{path}: {local:?}");
    }
    let status = cluster.status(0).expect("a status without quorum");
    assert_eq!(status["quorum"], false, "{status}");
    cluster.nodes[1].spawn();
    let _ = cluster.wait_leader(&[0, 1]);
    let read = remaining.ask("GET", &format!("{SETS}/after"), None).expect("an answer");
    assert_eq!(read.status, 404, "the rejected write had no effect: {read:?}");
    let _ = created(&remaining, "after");
}

#[test]
fn request_repeated_during_an_election_has_one_effect() {
    let mut cluster = Cluster::form_for_elections(3, seed());
    for round in 0..3 {
        let leader = cluster.wait_leader(&cluster.running());
        let followers = cluster.others(&[leader]);
        let id = [("appliance-request", format!("{:032x}", 0xabc0 + round))];
        let headers: Vec<(&str, &str)> = id.iter().map(|(name, id)| (*name, id.as_str())).collect();
        let name = format!("once-{round}");
        let ask =
            |number: usize| api(&cluster, number).ask_with("POST", SETS, &headers, Some(&set(&name, 7)));
        // The response may be lost with the leader. Repeated requests must return the same result.
        thread::scope(|scope| {
            let asked = scope.spawn(|| ask(leader));
            cluster.nodes[leader].signal(rustix::process::Signal::STOP);
            let _ = cluster.wait_leader(&followers);
            let [first, second] = [followers[0], followers[1]].map(|follower| {
                eventually("an outcome", || ask(follower).expect("an answer"), |answer| answer.status < 500)
            });
            assert_eq!((first.status, second.status), (201, 201), "{first:?}\n{second:?}");
            assert_eq!(version(&first), version(&second));
            cluster.nodes[leader].signal(rustix::process::Signal::CONT);
            if let Ok(Ok(late)) = asked.join() {
                assert!(late.status >= 500 || version(&late) == version(&first), "{late:?}, not {first:?}");
            }
        });
        cluster.restart(leader);
        cluster.wait_healthy();
        let stored = api(&cluster, leader).ask("GET", &format!("{SETS}/{name}"), None).expect("an answer");
        assert_eq!(stored.body["metadata"]["generation"].as_u64().unwrap_or(1), 1, "{stored:?}");
    }
}

#[test]
fn watch_can_continue_on_any_node() {
    let mut cluster = Cluster::form(3, seed());
    let mut at: u64 = version(&created(&api(&cluster, 0), "w-0")).parse().expect("a number");
    for number in 1..9_usize {
        let node = number % 3;
        // Written on one node, and watched on another after the last known version.
        let wrote: u64 = version(&created(&api(&cluster, (number + 1) % 3), &format!("w-{number}")))
            .parse()
            .expect("a number");
        let path = format!("{SETS}?watch=1&resourceVersion={at}");
        let mut events = eventually("a watch", || api(&cluster, node).watch(&path).ok(), Option::is_some)
            .expect("a watch");
        let event = events.next_event().expect("an event");
        let seen = event["object"]["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok());
        assert_eq!(
            (event["type"].as_str(), seen),
            (Some("ADDED"), Some(wrote)),
            "at node {node} after {at}: {event}"
        );
        at = wrote;
        if number == 4 {
            let leader = cluster.wait_leader(&[0, 1, 2]);
            cluster.restart(leader);
            cluster.wait_healthy();
        }
    }
}

#[test]
fn acknowledged_write_is_visible_on_every_node() {
    let cluster = Cluster::form(3, seed());
    for number in 0..12_usize {
        let name = format!("fresh-{number}");
        let wrote = created(&api(&cluster, number % 3), &name);
        for reader in 0..3 {
            let read = api(&cluster, reader).ask("GET", &format!("{SETS}/{name}"), None).expect("an answer");
            assert_eq!((read.status, version(&read)), (200, version(&wrote)), "node {reader}: {read:?}");
        }
    }
}
