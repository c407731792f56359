//! Enforcement in a cluster: every node accepts writes, every host enforces them, policy cannot disconnect the
//! members, and a host loads its last policy before everything else.

use std::fs;
use std::net::IpAddr;

use appliance_tests::api::Api;
use appliance_tests::closed_port::{CLOSED, assert_closed_during};
use appliance_tests::cluster::{Cluster, Options, TIMEOUT, name};
use appliance_tests::damage::{flip_bits, listed};
use appliance_tests::enforcement::{
    NO_FAILSAFES, OPEN, close_hosts, endpoints, enforcing_cluster, none_reached, outside_host, reached,
};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::kubectl::kubectl_at;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::rng::{Rng, seed};

#[test]
fn every_node_accepts_writes_and_every_host_enforces_them() {
    let cluster = enforcing_cluster();
    let (outsider, hosts, _listeners) = outside_host(&cluster);
    assert!(hosts.iter().all(|host| packets::tcp(&outsider.namespace, *host, CLOSED)), "open before policy");

    for (number, manifest) in endpoints(3).split("---\n").skip(1).enumerate() {
        let _ = kubectl_at(&cluster, number, &["create", "--validate=false", "-f", "-"], manifest).success();
    }
    for number in 0..3 {
        let listed = kubectl_at(&cluster, number, &["get", "hostendpoints", "-o", "name"], "").success();
        assert_eq!(listed.lines().count(), 3, "at {}: {listed}", name(number));
    }
    for host in &hosts {
        eventually_true("every host to be closed", || !packets::tcp(&outsider.namespace, *host, CLOSED));
        assert!(packets::tcp(&outsider.namespace, *host, OPEN), "failsafe ports stay open");
    }
    let gone = name(1) + "-eth0";
    let _ = kubectl_at(&cluster, 2, &["delete", "hostendpoint", &gone], "").success();
    eventually_true("the host to open again", || packets::tcp(&outsider.namespace, hosts[1], CLOSED));
}

#[test]
fn policy_cannot_block_new_members() {
    let mut cluster = Cluster::prepare(4, Options { seed: seed(), enforce: true, ..Options::default() });
    cluster.nodes[0].run();
    cluster.join(1, 0);
    cluster.join(2, 0);
    let _ = cluster.ctl(0, &["get", "nodes"]).success();
    let _ = cluster.nodes[0].ctl_with(&["apply", "-f", "-"], NO_FAILSAFES).success();
    let _ = cluster.nodes[0].ctl_with(&["apply", "-f", "-"], &endpoints(4)).success();
    let _listeners: Vec<Listeners> =
        cluster.hosts.iter().map(|host| Listeners::new(&host.namespace, &[OPEN])).collect();
    let outsider = cluster.network.host(99);
    for number in 0..3 {
        let host = IpAddr::V4(cluster.hosts[number].ipv4);
        eventually_true("every host to be closed", || !packets::tcp(&outsider.namespace, host, OPEN));
    }
    // No policy contains the addresses of members, and the new member was unknown when the policy was written.
    cluster.join(3, 1);
    cluster.wait_healthy();
    for number in 0..4 {
        cluster.restart(number);
        cluster.wait_healthy();
    }
    let others = IpAddr::V4(cluster.hosts[1].ipv4);
    assert!(
        !packets::tcp(&cluster.hosts[0].namespace, others, OPEN),
        "only the ports of the cluster are open"
    );
}

/// Deletes the database of one member and damages the log of another.
fn damage(cluster: &Cluster, [database, log]: [usize; 2]) {
    let store = cluster.nodes[database].data_dir().join("store");
    let name = fs::read_to_string(store.join("CURRENT")).expect("the name of the database");
    fs::remove_dir_all(store.join(name.trim())).expect("lose the database");
    let mut rng = Rng::new(seed());
    let files = listed(&cluster.nodes[log].data_dir().join("wal"), "raftlog");
    files.iter().for_each(|file| flip_bits(file, &mut rng));
}

/// Checks three members without a quorum: one with intact data, one with a rebuilt database, and one that waits for a
/// new copy.
fn check_members_without_quorum(cluster: &Cluster, [intact, rebuilt, waiting]: [usize; 3]) {
    let status = eventually("a status", || cluster.status(intact), Option::is_some).expect("asked for");
    assert_eq!(status["quorum"], false, "{status}");
    let printed = cluster.ctl(intact, &["cluster", "status"]).out;
    for once in ["The rules cannot be changed", "needs 2 of the 3 hosts that vote"] {
        assert_eq!(printed.matches(once).count(), 1, "{printed}");
    }
    let stale = cluster.ctl(intact, &["get", "hostendpoints", "--stale", "-o", "name"]);
    assert!(stale.out.contains("h1-eth0"), "{stale:#?}");

    let output = cluster.nodes[rebuilt].logged("the database is damaged");
    assert!(output.contains("ERROR"), "{output}");
    let output = cluster.nodes[waiting].logged("a new copy is fetched from the other members");
    assert!(output.contains("ERROR"), "{output}");
    let response = || Api::new(cluster.nodes[waiting].socket()).ask("GET", "/cluster/status", None).ok();
    let response = eventually("the reason", response, |response| {
        response.as_ref().is_some_and(|response| response.status == 503)
    });
    let message = response.map(|response| response.body["message"].to_string()).unwrap_or_default();
    assert!(message.contains("waits for a copy") && message.contains("policy stays"), "{message}");
}

#[test]
fn hosts_load_their_last_policy_without_quorum_or_intact_data() {
    let mut cluster = enforcing_cluster();
    let (outsider, hosts, _listeners) = outside_host(&cluster);
    close_hosts(&outsider, &cluster, &hosts);

    // A power failure of all hosts and of the network between them. The boot unit is not installed.
    (0..3).for_each(|number| cluster.nodes[number].kill());
    for host in &cluster.hosts {
        assert_eq!(host.namespace.shell("nft flush ruleset"), "");
    }
    assert_eq!(reached(&outsider, &hosts, CLOSED), [true; 3], "open without a table");
    cluster.partition(&[0], &[1, 2]);
    cluster.partition(&[1], &[2]);
    damage(&cluster, [0, 2]);
    let before = cluster.nodes[2].log().len();
    (0..3).for_each(|number| cluster.nodes[number].spawn());
    let _ =
        eventually("the last policy", || reached(&outsider, &hosts, CLOSED), |reached| none_reached(reached));
    assert_eq!(reached(&outsider, &hosts, OPEN), [true; 3], "the failsafe ports of the last policy are open");
    // Member 2 waits for a new copy and cannot get it. It still protects its ruleset.
    eventually_true("the member to wait", || {
        cluster.nodes[2].log().split_off(before).contains("replacing the data of this member")
    });
    for change in ["nft flush ruleset", "nft flush table inet appliance"] {
        assert_eq!(cluster.hosts[2].namespace.shell(change), "");
        let closed = || reached(&outsider, &hosts[2..], CLOSED);
        let _ = eventually("the ruleset to be restored", closed, |reached| none_reached(reached));
    }

    assert_closed_during(&outsider, &hosts, || {
        check_members_without_quorum(&cluster, [1, 0, 2]);
        cluster.network.heal();
        // The two other members are a quorum, so member 2 can get a copy and a new id.
        let serves = || cluster.ctl(2, &["get", "hostendpoints", "-o", "name"]).out;
        let _ = cluster.eventually("the new copy", serves, |names| names.contains("h3-eth0"));
        cluster.wait_healthy();
    });
    assert!(cluster.nodes[2].log().split_off(before).contains("joins again as"));
    let _ = cluster.ctl(1, &["delete", "hep", "h1-eth0", "h3-eth0"]).success();
    for number in [0, 2] {
        eventually_true("the deletion to be enforced", || {
            packets::tcp(&outsider.namespace, hosts[number], CLOSED)
        });
    }
    assert!(!packets::tcp(&outsider.namespace, hosts[1], CLOSED));
}

#[test]
fn member_without_its_log_fetches_a_new_copy() {
    let mut cluster = Cluster::form(3, seed());
    let before = cluster.member_seen_by(0, 1).expect("a member")["id"].clone();
    cluster.nodes[1].kill();
    fs::remove_dir_all(cluster.nodes[1].data_dir().join("wal")).expect("lose the log");
    cluster.nodes[1].spawn();
    let id = || cluster.member_seen_by(0, 1).map(|member| (member["id"].clone(), member["role"].clone()));
    cluster.eventually("a voter with the same name and a new id", id, |seen| {
        seen.as_ref().is_some_and(|(id, role)| *id != before && *role == "voter")
    });
    cluster.wait_healthy();
    let status = cluster.status(0).expect("a status");
    assert_eq!(status["members"].as_array().map(Vec::len), Some(3), "{status}");
}

/// The test only watches, because a read would cause the leader to check its contacts.
#[test]
fn report_of_a_lost_voter_says_that_it_is_disconnected() {
    let mut cluster = enforcing_cluster();
    cluster.make_leader(0);
    let _ = cluster.eventually("the report of h3", || cluster.nodes[2].report(), |report| !report.is_null());
    let path = "/apis/appliance/v1/nodereports?watch=1&fieldSelector=metadata.name=h3";
    let mut events = Api::new(cluster.nodes[0].socket()).with_timeout(TIMEOUT).watch(path).expect("a watch");
    let mut wait_disconnected = |expected: bool| loop {
        let report = events.next_event().expect("an event")["object"].take();
        assert_eq!(report["metadata"]["name"], "h3", "{report}");
        if report["status"].get("disconnected").is_some() == expected {
            return;
        }
    };
    wait_disconnected(false);

    cluster.nodes[2].kill();
    wait_disconnected(true);

    cluster.nodes[2].spawn();
    wait_disconnected(false);
}
