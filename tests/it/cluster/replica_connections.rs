//! The connections of replicas: they find the cluster again after its members were replaced, they work on slow links,
//! and they leave a member that does not answer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use appliance_tests::api::Api;
use appliance_tests::closed_port::CLOSED;
use appliance_tests::cluster::{Cluster, Options, name, port};
use appliance_tests::enforcement::{NO_FAILSAFES, OPEN, endpoints};
use appliance_tests::eventually::eventually;
use appliance_tests::netem::Link;
use appliance_tests::node::FOLLOWING;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::replicas::{REPLICA_ONLY, add_replicas, write};
use appliance_tests::rng::seed;
use appliance_tests::sets::{self, SETS};
use serde_json::{Value, json};

/// The path of the policies.
const POLICIES_PATH: &str = "/apis/projectcalico.org/v3/globalnetworkpolicies";

/// Opens the port [`CLOSED`] of all endpoints.
const ALLOW_PORT: &str = "
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: allow-port}
spec: {selector: all(), types: [Ingress], ingress: [{action: Allow, protocol: TCP, destination: {ports: [8055]}}]}
";

/// The numbers of the voters, as this node reports them.
fn voters(cluster: &Cluster, observer: usize) -> BTreeSet<usize> {
    let is_voter = |number: &usize| {
        cluster.member_seen_by(observer, *number).is_some_and(|member| member["role"] == "voter")
    };
    (0..cluster.nodes.len()).filter(is_voter).collect()
}

/// Makes `new` a voter, and removes `old` from the cluster.
fn replace_voter(cluster: &mut Cluster, old: usize, new: usize) {
    let promote = || {
        let printed = cluster.ctl(new, &["member", "promote", &name(new)]);
        (printed, voters(cluster, new))
    };
    let _ = cluster.eventually("a new voter", promote, |(_, voters)| voters.contains(&new));
    let _ = cluster.ctl(new, &["member", "remove", &name(old), "--yes"]).success();
    cluster.nodes[old].kill();
}

#[test]
#[ignore = "long: make test-all runs it"]
fn replica_finds_the_cluster_after_all_members_of_the_raft_group_were_replaced() {
    let mut cluster = Cluster::form_with(3, Options { seed: seed(), enforce: true, ..Options::default() });
    let replicas = add_replicas(&mut cluster, 4);
    let (new_voters, replica) = (&replicas[..3], replicas[3]);
    let outsider = cluster.network.host(99);
    let _listeners = [
        Listeners::new(&outsider.namespace, &[OPEN]),
        Listeners::new(&cluster.hosts[replica].namespace, &[CLOSED]),
    ];
    let (host, address) = (Arc::clone(&cluster.hosts[replica].namespace), cluster.hosts[replica].ipv4);
    let can_receive = || packets::tcp(&outsider.namespace, IpAddr::V4(address), CLOSED);
    let can_send = || packets::tcp(&host, IpAddr::V4(outsider.ipv4), OPEN);
    assert!(can_receive() && can_send(), "open without a policy");
    let closed = endpoints(cluster.nodes.len()) + "---" + NO_FAILSAFES;
    let _ = cluster.nodes[0].ctl_with(&["apply", "-f", "-"], &closed).success();
    let _ = cluster.eventually("the replica to be closed", || can_receive() || can_send(), |open| !open);
    assert_eq!(voters(&cluster, replica), BTreeSet::from([0, 1, 2]));
    cluster.nodes[replica].stop();

    for number in new_voters {
        cluster.nodes[*number].stop();
        cluster.nodes[*number].unset_environment(REPLICA_ONLY);
        cluster.nodes[*number].spawn();
    }
    for (old, new) in new_voters.iter().enumerate() {
        replace_voter(&mut cluster, old, *new);
    }
    let _ = cluster.nodes[new_voters[0]].ctl_with(&["apply", "-f", "-"], ALLOW_PORT).success();
    assert!(!can_receive(), "the replica is off, so its policy is the old one");

    cluster.nodes[replica].spawn();
    let _ = cluster.eventually("the replica to enforce the change", can_receive, |open| *open);
    assert!(!can_send(), "policy still closes all outgoing connections");
    assert_eq!(voters(&cluster, replica), new_voters.iter().copied().collect());
}

#[test]
fn replica_finds_members_that_have_joined_while_it_was_off() {
    let mut cluster = Cluster::form(3, seed());
    let replicas = add_replicas(&mut cluster, 2);
    let (known, replica) = (replicas[0], replicas[1]);
    let knows_other = |member: &Option<Value>| member.is_some();
    let _ = cluster.eventually("the records", || cluster.member_seen_by(replica, known), knows_other);
    cluster.nodes[replica].stop();

    for old in 0..3 {
        let new = cluster.add_host();
        cluster.begin_join(new, known);
        replace_voter(&mut cluster, old, new);
    }
    cluster.nodes[replica].spawn();

    let member = || cluster.member_seen_by(replica, replica).filter(|member| member["role"] == "replica");
    let _ = cluster.eventually(
        "the replica to have the new voters",
        || (member(), voters(&cluster, replica)),
        |seen| seen.0.is_some() && seen.1.is_disjoint(&BTreeSet::from([0, 1, 2])) && seen.1.len() == 3,
    );
    let api = Api::new(cluster.nodes[replica].socket());
    let object = sets::object("through-a-new-member", None, 0, &[]);
    let create = || api.ask("POST", SETS, Some(&object)).expect("an answer").status;
    let _ = cluster.eventually("a write", create, |status| matches!(status, 201 | 409));
}

/// A slow link: 64 kbit/s and half a second in each direction.
const SLOW: Link = Link {
    cut: false,
    loss: 0,
    duplicate: 0,
    delay: Duration::from_millis(500),
    jitter: Duration::ZERO,
    rate: Some(8_000),
};

/// The number of policies that are written.
const POLICIES: u32 = 30;

/// The time between two writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// Writes a policy through a node.
fn write_policy(api: &Api, policy: &str) {
    let rule = |port: u16| json!({"action": "Allow", "protocol": "TCP", "destination": {"ports": [port]}});
    let object = json!({
        "apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkPolicy", "metadata": {"name": policy},
        "spec": {"selector": "all()", "types": ["Ingress"], "ingress": [rule(80), rule(443)]}
    });
    let answer = api.ask("POST", POLICIES_PATH, Some(&object)).expect("an answer");
    assert_eq!(answer.status, 201, "{answer:?}");
}

/// The number of policies in the node's own copy of the data.
fn count_policies(api: &Api) -> u32 {
    let answer = api.ask("GET", &format!("{POLICIES_PATH}?resourceVersion=0"), None).expect("an answer");
    answer.body["items"].as_array().map_or(0, |items| u32::try_from(items.len()).unwrap_or(u32::MAX))
}

#[test]
#[ignore = "long: make test-all runs it"]
fn replica_on_a_slow_link_follows_a_normal_rate_of_changes() {
    let mut cluster = Cluster::form_with(3, Options { seed: seed(), enforce: true, ..Options::default() });
    let replica = add_replicas(&mut cluster, 1)[0];
    let _ = cluster.nodes[0].ctl_with(&["apply", "-f", "-"], &endpoints(4)).success();
    for member in 0..3 {
        cluster.network.set_both(port(replica), port(member), SLOW);
    }
    // The connection must also begin on the slow link.
    cluster.nodes[replica].stop();
    let connections = |cluster: &Cluster| cluster.nodes[replica].log().matches(FOLLOWING).count();
    let before = connections(&cluster);
    cluster.nodes[replica].spawn();
    let _ = cluster.eventually("a new connection", || connections(&cluster), |count| *count > before);
    let connected = connections(&cluster);

    let [member, slow] = [0, replica].map(|number| Api::new(cluster.nodes[number].socket()));
    let begin = Instant::now();
    let mut last_write = begin;
    for number in 0..POLICIES {
        thread::sleep((WRITE_INTERVAL * number).saturating_sub(begin.elapsed()));
        last_write = Instant::now();
        write_policy(&member, &format!("policy-{number}"));
    }
    eventually("the replica to have all policies", || count_policies(&slow), |count| *count == POLICIES);
    assert!(last_write.elapsed() >= SLOW.delay, "the link was not slow");
    // A default read asks the leader, and the answer takes longer than a second.
    let read = slow.ask("GET", POLICIES_PATH, None).expect("an answer");
    assert_eq!(read.status, 200, "{read:?}");
    assert_eq!(connections(&cluster), connected, "the replica has lost its connection");
}

/// The number of the member with this id.
fn number_of(cluster: &Cluster, id: &str) -> usize {
    let has_id =
        |number: &usize| cluster.member_seen_by(0, *number).is_some_and(|member| member["id"] == *id);
    (0..cluster.nodes.len()).find(has_id).expect("a member with this id")
}

/// Loses all packets from and to the voter with this id, and waits until the other two have a leader.
fn cut_off(cluster: &Cluster, id: &str) {
    let number = number_of(cluster, id);
    cluster.partition(&[number], &cluster.others(&[number]));

    // A write that is forwarded to a lost leader has an unknown outcome.
    let voters: Vec<usize> = (0..3).filter(|voter| *voter != number).collect();
    cluster.wait_leader(&voters);
}

#[test]
fn replica_leaves_a_member_that_has_lost_the_other_members() {
    let mut cluster = Cluster::form(3, seed());
    let replica = add_replicas(&mut cluster, 1)[0];
    let lost = cluster.nodes[replica].followed_member().expect("it follows a member");
    let number = number_of(&cluster, &lost);
    cluster.partition(&[number], &cluster.others(&[number, replica]));
    let followed = || cluster.nodes[replica].followed_member();
    let _ =
        cluster.eventually("another member", followed, |now| now.as_ref().is_some_and(|now| *now != lost));
    write(&cluster, replica, "through-another-member");
}

#[test]
fn replicas_leave_a_member_whose_packets_are_lost() {
    let mut cluster = Cluster::form(3, seed());
    let replicas = add_replicas(&mut cluster, 4);
    let mut replicas_by_member: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for number in replicas {
        let member = cluster.nodes[number].followed_member().expect("it follows a member");
        replicas_by_member.entry(member).or_default().push(number);
    }
    let most = replicas_by_member.into_iter().max_by_key(|(_, replicas)| replicas.len());
    let (id, replicas) = most.expect("a member");
    assert!(replicas.len() > 1, "four replicas follow three members");
    cut_off(&cluster, &id);

    for number in &replicas {
        // No connection is closed, so each replica has to notice by itself that nothing arrives.
        let followed = || cluster.nodes[*number].followed_member();
        cluster.eventually("another member", followed, |now| now.as_ref().is_some_and(|now| *now != id));
        write(&cluster, *number, &name(*number));
    }
    cluster.network.heal();
    cluster.wait_same_history();
}

#[test]
fn replica_with_a_long_keepalive_leaves_a_lost_member_when_a_client_writes() {
    let arguments = ["--replica-keepalive", "5m"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::form_with(3, Options { seed: seed(), arguments, ..Options::default() });
    let replica = add_replicas(&mut cluster, 1)[0];
    let lost = cluster.nodes[replica].followed_member().expect("it follows a member");
    cut_off(&cluster, &lost);
    // The write waits until the replica follows another member.
    write(&cluster, replica, "through-another-member");
    assert_ne!(cluster.nodes[replica].followed_member(), Some(lost));
}
