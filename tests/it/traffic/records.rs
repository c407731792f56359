//! The settings of the records, their metrics, and the records of other hosts.

use appliance_tests::api::Api;
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::eventually::eventually;
use appliance_tests::rng::seed;
use appliance_tests::testbed::{Testbed, object};

use super::{send, shows};
use crate::firewall::{assert_has, change, ctl};

#[test]
fn recording_can_be_switched_off() {
    let bed = Testbed::with(&["--traffic-memory", "0"]);
    change(&bed.node, "protect --yes --ssh-port 22");
    assert!(!bed.reaches(8055));
    assert_has(&ctl(&bed.node, "drops").failure(), &["no data of h1", "traffic-memory is 0"]);
    assert!(!bed.h1.namespace.shell("nft list table inet appliance").contains("log group"));
}

#[test]
fn drops_go_to_the_log_and_to_the_metrics() {
    let bed = Testbed::with(&["--log-drops", "2"]);
    change(&bed.node, "protect --yes --ssh-port 22");
    bed.node.apply(&object("GlobalNetworkPolicy", "name: quiet", "ingress: [{action: Deny, protocol: UDP}]"));
    send(&bed.x, bed.h1.ipv4, 9_000..9_010);
    assert_has(&bed.node.logged("port=9000"), &["denied", "source=172.17.0.9", "default/quiet rule 1"]);
    shows(&bed.node, "drops", &["9000-9009/udp", "policy quiet, rule 1"]);
    assert!(bed.node.log().matches("source=172.17.0.9").count() <= 4);
    let name = r#"appliance_policy_packets_total{policy="default/quiet",verdict="deny"}"#;
    eventually(
        "the metric",
        || Api::new(bed.node.socket()).metric(name).ok().flatten(),
        |value| *value == Some(10.0),
    );
}

#[test]
fn all_hosts_answer_but_a_restricted_one_cannot_ask_them() {
    let mut cluster = Cluster::form_with(1, Options { seed: seed(), enforce: true, ..Options::default() });
    let outsider = cluster.network.host(9);
    change(&cluster.nodes[0], "protect --yes --ssh-port 22");
    let (number, token) = (cluster.add_host(), cluster.token(0, &["--restricted", "--label", "role=edge"]));
    cluster.begin_join_with(number, 0, &token);
    let drops = || {
        [0, 1].into_iter().for_each(|host| send(&outsider, cluster.hosts[host].ipv4, [9_000 + host as u16]));
        ctl(&cluster.nodes[0], "drops").out
    };
    eventually("the drops of both", drops, |text| text.contains("9000/udp") && text.contains("9001/udp"));
    assert!(!shows(&cluster.nodes[0], "drops h2", &["9001/udp"]).contains("9000/udp"));

    assert!(!shows(&cluster.nodes[1], "drops", &["9001/udp"]).contains("9000/udp"));
    assert_has(&ctl(&cluster.nodes[1], "drops h1").failure(), &["restricted"]);

    cluster.nodes[1].kill();
    let partial = ctl(&cluster.nodes[0], "drops");
    assert_has(&partial.err, &["no data of h2"]);
    assert_has(&partial.success(), &["9000/udp"]);
}
