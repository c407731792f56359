//! The automatic replacement of a lost voter by a learner (`--replace-lost-voters-after`). There are always at least
//! three voters.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use appliance_tests::api::Api;
use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::rng::seed;
use appliance_tests::sets::SETS;
use serde_json::{Value, json};

/// The setting of the nodes: a voter is lost after this time without contact.
const LOST_VOTER_TIMEOUT: Duration = Duration::from_secs(2);

/// Tolerance for the measured time, because contact is counted in heartbeats.
const TOLERANCE: Duration = Duration::from_millis(300);

/// How long the members are observed when nothing must change.
const OBSERVATION_TIME: Duration = Duration::from_millis(3_500);

const PAUSE: Duration = Duration::from_millis(50);

/// The role of each member by name.
type Roles = BTreeMap<String, String>;

fn roles(cluster: &Cluster, observer: usize) -> Option<Roles> {
    let status = cluster.status(observer)?;
    let members = status["members"].as_array()?.iter();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    Some(members.map(|member| (text(&member["name"]), text(&member["role"]))).collect())
}

fn expected(voters: &[usize], learners: &[usize]) -> Roles {
    let of = |numbers: &[usize], role: &str| -> Vec<(String, String)> {
        numbers.iter().map(|number| (name(*number), role.to_owned())).collect()
    };
    [of(voters, "voter"), of(learners, "learner")].concat().into_iter().collect()
}

/// Waits until the members have these roles, and checks that there are always at least three voters.
fn wait_roles(cluster: &Cluster, observer: usize, voters: &[usize], learners: &[usize]) {
    let wanted = expected(voters, learners);
    let ask = || {
        let roles = roles(cluster, observer);
        if let Some(roles) = &roles {
            let voting = roles.values().filter(|role| *role == "voter").count();
            assert!(voting >= 3, "below three voters: {roles:?}");
        }
        roles
    };
    let _ = cluster
        .eventually(&format!("the members to be {wanted:?}"), ask, |roles| roles.as_ref() == Some(&wanted));
}

/// Checks that the members have these roles and keep them.
fn assert_roles_stay(cluster: &Cluster, observer: usize, voters: &[usize], learners: &[usize]) {
    let wanted = expected(voters, learners);
    let since = Instant::now();
    while since.elapsed() < OBSERVATION_TIME {
        if let Some(roles) = roles(cluster, observer) {
            assert_eq!(roles, wanted, "changed after {:?}", since.elapsed());
        }
        thread::sleep(PAUSE);
    }
    assert_eq!(roles(cluster, observer).as_ref(), Some(&wanted));
}

/// Writes an object through this member.
fn write(cluster: &Cluster, at: usize, set: &str) {
    let object =
        json!({"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkSet", "metadata": {"name": set}});
    let answer = Api::new(cluster.nodes[at].socket()).ask("POST", SETS, Some(&object)).expect("an answer");
    assert_eq!(answer.status, 201, "{answer:?}");
}

#[test]
#[ignore = "long: make test-all runs it"]
fn lost_voter_is_replaced_by_a_learner() {
    let arguments =
        vec!["--replace-lost-voters-after".to_owned(), format!("{}s", LOST_VOTER_TIMEOUT.as_secs())];
    let mut cluster = Cluster::form_with(
        3,
        Options { seed: seed(), arguments, default_timers: true, ..Options::default() },
    );
    let leader = cluster.wait_leader(&[0, 1, 2]);
    let [first, second] = cluster.others(&[leader])[..] else { panic!("two followers") };

    // There is no learner, so the lost member stays a voter.
    cluster.nodes[first].kill();
    assert_roles_stay(&cluster, leader, &[0, 1, 2], &[]);
    let fourth = cluster.add_host();
    cluster.begin_join(fourth, leader);
    wait_roles(&cluster, leader, &[leader, second, fourth], &[first]);
    write(&cluster, fourth, "with-the-fourth");

    // The member returns and becomes a voter again.
    cluster.nodes[first].spawn();
    wait_roles(&cluster, leader, &[leader, second, fourth, first], &[]);
    cluster.wait_healthy();

    voter_is_replaced_only_after_the_time_limit(&mut cluster, [first, second, fourth]);
    no_replacement_without_a_quorum(&mut cluster);
    replacement_can_be_disabled(&mut cluster);
}

/// A learner that joins early becomes a voter only when the other voter counts as lost.
fn voter_is_replaced_only_after_the_time_limit(cluster: &mut Cluster, members: [usize; 3]) {
    let leader = cluster.wait_leader(&cluster.running());
    let lost = members.into_iter().find(|number| *number != leader).expect("a follower");
    let rest = cluster.others(&[lost]);
    let token = cluster.token(leader, &[]);
    let fifth = cluster.add_host();
    let since = Instant::now();
    cluster.nodes[lost].kill();
    // Otherwise the new member could become the fifth voter at once.
    let silent = || cluster.member_seen_by(leader, lost).map(|member| member["reachable"] == false);
    let _ = cluster.eventually("the member to be unreachable", silent, |silent| *silent == Some(true));
    cluster.begin_join_with(fifth, leader, &token);
    wait_roles(cluster, leader, &[&rest[..], &[fifth]].concat(), &[lost]);
    let waited = since.elapsed();
    assert!(waited + TOLERANCE >= LOST_VOTER_TIMEOUT, "it was replaced after {waited:?}");
    write(cluster, fifth, "with-the-fifth");
}

/// Without a quorum no voter is replaced, even if there is a learner.
fn no_replacement_without_a_quorum(cluster: &mut Cluster) {
    let leader = cluster.wait_leader(&cluster.running());
    let learner = *cluster.others(&cluster.running()).first().expect("the one that was replaced");
    let voters = cluster.running();
    let [returning, lost] = cluster.others(&[leader, learner])[1..] else { panic!("four voters") };
    cluster.nodes[returning].kill();
    cluster.nodes[lost].kill();
    // Until the leader notices the loss of the quorum, it could still promote the learner.
    let quorum = || cluster.status(leader).map(|status| status["quorum"].clone());
    let _ = cluster
        .eventually("two of four to be no quorum", quorum, |quorum| *quorum == Some(Value::Bool(false)));
    cluster.nodes[learner].spawn();
    assert_roles_stay(cluster, leader, &voters, &[learner]);

    cluster.nodes[returning].spawn();
    wait_roles(cluster, leader, &cluster.others(&[lost]), &[lost]);
    cluster.wait_healthy();
    write(cluster, learner, "with-a-quorum-again");
}

/// With `off`, the learner becomes a further voter and the lost member stays one.
fn replacement_can_be_disabled(cluster: &mut Cluster) {
    let stopped = *cluster.others(&cluster.running()).first().expect("the one that is lost");
    for number in cluster.others(&[stopped]) {
        cluster.nodes[number].set_argument("--replace-lost-voters-after", "off");
        cluster.restart(number);
        cluster.wait_healthy();
    }
    let leader = cluster.wait_leader(&cluster.running());
    let status = cluster.status(leader).expect("a status");
    assert!(status["autopilot"]["replaceAfterSeconds"].is_null(), "{status}");
    let lost = cluster.others(&[leader, stopped])[0];
    cluster.nodes[lost].kill();
    cluster.nodes[stopped].set_argument("--replace-lost-voters-after", "off");
    cluster.nodes[stopped].spawn();
    wait_roles(cluster, leader, &cluster.others(&[]), &[]);
    assert_roles_stay(cluster, leader, &cluster.others(&[]), &[]);
    write(cluster, stopped, "with-it-off");
}
