//! The largest transaction on three members: one revision for all, also after a crash.

use std::fmt::Write;

use appliance_tests::cluster::Cluster;
use appliance_tests::rng::seed;

/// The maximum number of objects in a transaction.
const OBJECTS: usize = 10_000;

#[test]
#[ignore = "long: make test-all runs it"]
fn ten_thousand_objects_reach_all_members_in_one_revision() {
    let mut cluster = Cluster::form(3, seed());
    let leader = cluster.wait_leader(&[0, 1, 2]);
    let mut manifest = String::new();
    for number in 0..OBJECTS {
        let (high, low) = (number / 250, number % 250);
        write!(
            manifest,
            "---\napiVersion: projectcalico.org/v3\nkind: GlobalNetworkSet\nmetadata: {{name: set-{number}, labels: {{rack: r{high}}}}}\n\
             spec: {{nets: [10.0.{high}.{low}]}}\n"
        )
        .expect("write to memory");
    }
    // A follower forwards the command to the leader.
    let follower = cluster.others(&[leader])[0];
    let printed = cluster.nodes[follower].ctl_with(&["apply", "--atomic", "-f", "-"], &manifest).success();
    assert_eq!(printed, "Successfully applied 10000 'GlobalNetworkSet' resource(s)\n");
    cluster.wait_same_history();
    let revision = |node: usize, name: &str| {
        cluster.nodes[node].object("globalnetworkset", name)["metadata"]["resourceVersion"].to_string()
    };
    let first = revision(0, "set-0");
    assert!((0..3).all(|node| revision(node, "set-9999") == first), "one revision on every member");

    cluster.restart(follower);
    cluster.wait_healthy();
    cluster.wait_same_history();
}
