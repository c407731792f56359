//! Hosts outside of the Raft group: replicas follow a member, and enter the group when it needs them.

use appliance_tests::api::Api;
use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::replicas::{GROUP, REPLICA_ONLY, has_seal_key, role, wait_group, with_role, write};
use appliance_tests::rng::seed;
use appliance_tests::sets::SETS;
use serde_json::Value;

/// Checks that a default read through each running host returns the set, so that no host answers with old data.
fn assert_readable(cluster: &Cluster, set: &str) {
    for number in cluster.running() {
        let path = format!("{SETS}/{set}");
        let answer = Api::new(cluster.nodes[number].socket()).ask("GET", &path, None).expect("an answer");
        assert_eq!(answer.status, 200, "{}: {answer:?}", name(number));
    }
}

/// Asks all hosts through this one. Returns what `ctl` prints.
fn ping(cluster: &Cluster, at: usize) -> String {
    cluster.ctl(at, &["cluster", "ping", "--timeout", "3s"]).out
}

#[test]
#[ignore = "long: make test-all runs it"]
fn hosts_beyond_the_group_are_replicas_and_replace_lost_members() {
    let arguments = ["--replace-lost-voters-after", "3s"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::form_with(3, Options { seed: seed(), arguments, ..Options::default() });
    for _ in 0..7 {
        let new = cluster.add_host();
        cluster.begin_join(new, 0);
    }
    wait_group(&cluster, GROUP);
    let replicas = with_role(&cluster, "replica");
    write(&cluster, replicas[0], "through-a-replica");
    assert_readable(&cluster, "through-a-replica");
    for number in cluster.running() {
        let wanted = !replicas.contains(&number);
        let is_right = || has_seal_key(&cluster, number);
        let _ = cluster.eventually("only the group to have the seal key", is_right, |has| *has == wanted);
    }

    // The promoted host takes the place of a learner.
    let promoted = replicas[0];
    let _ = cluster.ctl(0, &["member", "promote", &name(promoted)]).success();
    let _ =
        cluster.eventually("a voter", || role(&cluster, promoted), |role| role.as_deref() == Some("voter"));
    wait_group(&cluster, GROUP);
    for _ in 0..2 {
        let _ = cluster.ctl(0, &["member", "demote", "--replica", &name(promoted)]).success();
    }
    let _ = cluster.eventually(
        "a replica again",
        || role(&cluster, promoted),
        |role| role.as_deref() == Some("replica"),
    );
    wait_group(&cluster, GROUP);
    assert_eq!(role(&cluster, promoted).as_deref(), Some("replica"), "the leader adds another host");

    // A host can join through a replica, which has no key to issue a certificate.
    let eleventh = cluster.add_host();
    cluster.begin_join(eleventh, replicas[0]);
    let _ = cluster.eventually(
        "a replica",
        || role(&cluster, eleventh),
        |role| role.as_deref() == Some("replica"),
    );

    // Replicas follow another member, and one of them enters the group.
    let leader = cluster.wait_leader(&cluster.running());
    let lost = with_role(&cluster, "voter").into_iter().find(|number| *number != leader).expect("a follower");
    let _ = cluster.eventually(
        "all hosts to answer",
        || ping(&cluster, eleventh),
        |out| out.starts_with("All 11 hosts"),
    );
    cluster.nodes[lost].kill();
    // The replicas of the lost member answer as soon as they follow another one.
    let missing = format!("10 of 11 hosts answered. No answer from {}.\n", name(lost));
    let _ = cluster.eventually("all others to answer", || ping(&cluster, leader), |out| *out == missing);
    write(&cluster, eleventh, "after-the-loss");
    assert_readable(&cluster, "after-the-loss");
    wait_group(&cluster, GROUP);

    // The lost member has missed its removal from the group.
    cluster.nodes[lost].spawn();
    let _ =
        cluster.eventually("a replica", || role(&cluster, lost), |role| role.as_deref() == Some("replica"));
    assert_readable(&cluster, "after-the-loss");
    let _ = cluster.eventually("no seal key", || has_seal_key(&cluster, lost), |has| !has);
}

#[test]
fn replicas_follow_a_member_in_their_own_site() {
    let mut cluster = Cluster::form(1, seed());
    let near = cluster.add_host();
    cluster.nodes[near].set_argument("--site", "harbour");
    cluster.join(near, 0);
    let has_site = |member: &Option<Value>| member.as_ref().is_some_and(|member| member["site"] == "harbour");
    let member = cluster.eventually("the site", || cluster.member_seen_by(0, near), has_site);
    let member = member.expect("a member");
    for _ in 0..5 {
        let replica = cluster.add_host();
        cluster.nodes[replica].set_argument("--site", "harbour");
        cluster.nodes[replica].set_environment(REPLICA_ONLY, "true");
        cluster.begin_join(replica, 0);
        let followed = || cluster.nodes[replica].followed_member();
        let followed = cluster.eventually("the replica to follow a member", followed, Option::is_some);
        assert_eq!(followed.as_deref(), member["id"].as_str());
    }
}

/// The first connection can fail directly after a join or a restart: the address is not known yet, or the port is still closed.
#[test]
fn replica_is_promoted_although_the_first_connection_fails() {
    const REFUSE_ONE_CONNECTION: &str = "nft add table inet once; \
        nft add chain inet once in '{ type filter hook input priority -200; }'; \
        nft add rule inet once in tcp dport 2380 tcp flags syn \
        limit rate 1/hour burst 1 packets counter reject with tcp reset";

    let cluster = Cluster::form(2, seed());
    let leader = 0;
    let replica = 1;
    cluster.make_leader(leader);

    // The node that gets the command connects to the other one.
    for (asked, other) in [(leader, replica), (replica, leader)] {
        let _ = cluster.ctl(leader, &["member", "demote", "--replica", &name(replica)]).success();
        wait_group(&cluster, 1);
        write(&cluster, replica, &format!("before-the-promotion-at-{}", name(asked)));

        let namespace = &cluster.hosts[other].namespace;
        assert_eq!(namespace.shell(REFUSE_ONE_CONNECTION), "");
        let _ = cluster.ctl(asked, &["member", "promote", &name(replica)]).success();

        let rule = namespace.shell("nft list table inet once; nft delete table inet once");
        assert!(rule.contains("counter packets 1 "), "no connection was refused: {rule}");
        wait_group(&cluster, 2);
    }
}

/// Each host applies each revision, so the joins of a fleet depend on their number.
#[test]
fn join_writes_no_report_to_the_store() {
    let mut cluster = Cluster::form(1, seed());
    let _ = cluster.nodes[0].logged("the feature level of the cluster is");
    let replica = cluster.add_host();
    cluster.nodes[replica].set_environment(REPLICA_ONLY, "true");
    cluster.begin_join(replica, 0);
    cluster.wait_role(replica, "replica");
    let _ = cluster.nodes[replica].logged("created the default object Node(h2)");
    let file = cluster.nodes[0].data_dir().join("with-history.snap");
    let _ = cluster.ctl(0, &["snapshot", "save", &file.display().to_string()]).success();
    let snapshot = String::from_utf8_lossy(&std::fs::read(file).expect("a snapshot")).into_owned();
    assert!(snapshot.contains("/nodes/h2") && !snapshot.contains("/nodereports/h2"));
}
