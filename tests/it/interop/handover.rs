//! A host brings its rules along to a cluster of an older release.

use appliance_tests::node::Node;
use appliance_tests::packets;
use appliance_tests::prerequisites::release_0_5;
use appliance_tests::testbed::Testbed;

use crate::firewall::change;

/// Version 0.5.0 has no blocks for one host.
#[test]
#[ignore = "needs an older release: make test-all runs it"]
fn older_cluster_takes_everything_except_blocks() {
    let bed = Testbed::with(&["--advertise-address", "172.17.0.2"]);
    let mut older = Node::prepare(&bed.h2, "h2", &["--advertise-address", "172.17.0.3"]);
    older.set_binary(&release_0_5());
    older.run();

    change(&bed.node, "protect --ssh-port 22 --ssh-from 172.17.0.3 --allow 443/tcp --yes");
    change(&bed.node, "block 172.17.0.9");
    let token = older.ctl(&["token", "create"]).success();
    let join = |flag| bed.node.ctl_with(&["join", "172.17.0.3", flag], &token);

    let refusal = join("--keep-rules").failure();
    assert!(refusal.contains("a block for one host"), "{refusal}");
    assert!(!bed.reaches(443) && packets::tcp(&bed.x.namespace, bed.h2.ipv4.into(), 443));

    let _ = join("--discard").success();
    assert!(bed.reaches(443) && !bed.reaches(22));
}
