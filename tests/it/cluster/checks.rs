//! Tests of the checks for recorded histories. Test builds of the node can inject three faults: the checks must
//! detect each of them, and accept the same load without a fault.

use std::time::Duration;

use appliance_tests::chaos::{Findings, Plan, Recorded, record};
use appliance_tests::cluster::{Cluster, Options, port};
use appliance_tests::history::revisions::ViolationKind;
use appliance_tests::history::watches::WatchErrorKind;
use appliance_tests::netem::Link;
use appliance_tests::rng::seed;

/// The size of a load on one node. One write in 40 is lost, and only a later request for that object can show the loss.
const REQUESTS_ALONE: usize = 1_200;

/// The size of a load on several nodes. It has more than 80 events, of which one in 40 is skipped, and dozens of reads at each node.
const REQUESTS: usize = 400;

/// There are few objects, so that a stale read is often about one that has just changed.
const OBJECTS: u64 = 6;

/// The last node learns of a commit this much later than the others. Without that lag, a stale read would usually overlap with the
/// write that it misses, and some order of both would explain it.
const LINK_DELAY: Duration = Duration::from_millis(400);

/// Records the history of a load on a cluster. The last node has this fault, if there is one.
fn recorded_with(fault: Option<&str>, nodes: usize) -> Recorded {
    let seed = seed();
    let mut cluster = Cluster::form(nodes, seed);
    if let Some(fault) = fault {
        let last = nodes - 1;
        cluster.nodes[last].set_environment("APPLIANCE_FAULT", fault);
        cluster.restart(last);
        let _ = cluster.nodes[last].logged("test build with an injected fault");
        cluster.wait_healthy();
    }
    if nodes == 1 {
        return record(&cluster.apis(), &Plan::of(seed, 1), |load| load.wait_for_requests(REQUESTS_ALONE));
    }

    cluster.make_leader(0);
    cluster.network.set(port(0), port(nodes - 1), Link { delay: LINK_DELAY, ..Link::default() });

    // Each client uses all nodes, so the slow one gets its share. Each watcher stays at one node, and so gets all events from there.
    let mut plan = Plan { objects: OBJECTS, ..Plan::of(seed, nodes) };
    plan.clients.fill((0..nodes).collect());
    plan.watchers = (0..nodes).map(|node| vec![node]).collect();

    record(&cluster.apis(), &plan, |load| load.wait_for_requests(REQUESTS))
}

fn findings_with(fault: &str, nodes: usize) -> Findings {
    let findings = recorded_with(Some(fault), nodes).check();
    eprintln!("{fault}:\n{findings}");
    findings
}

#[test]
fn healthy_cluster_passes_every_check() {
    recorded_with(None, 3).assert_valid();
}

fn is_unexplained(findings: &Findings) -> bool {
    findings.by_search.as_ref().is_some_and(|found| found.starts_with("no order explains"))
}

#[test]
fn checks_detect_a_stale_read() {
    let findings = findings_with("stale-read", 3);

    assert!(is_unexplained(&findings));
    assert!(findings.by_revision.iter().any(|violation| violation.kind == ViolationKind::Stale));
    assert_eq!(findings.by_watches, []);
}

#[test]
fn checks_detect_a_lost_write() {
    let findings = findings_with("lost-write", 1);

    assert!(is_unexplained(&findings));
    assert!(findings.by_revision.iter().any(|violation| violation.kind == ViolationKind::LostWrite));
    assert_eq!(findings.by_watches, []);
}

#[test]
fn checks_detect_a_skipped_watch_event() {
    let findings = findings_with("skipped-event", 3);

    assert!(findings.by_watches.iter().any(|error| error.kind == WatchErrorKind::Skipped));
    assert_eq!(findings.by_search, None, "reads and writes are correct");
}

#[test]
fn repeatedly_killed_node_passes_every_check() {
    let seed = seed();
    let mut cluster = Cluster::form_with(1, Options { seed, ..Options::default() });
    let recorded = record(&cluster.apis(), &Plan::of(seed, 1), |load| {
        for _ in 0..8 {
            load.wait_for_writes();
            cluster.restart(0);
        }
    });
    recorded.assert_valid();
}
