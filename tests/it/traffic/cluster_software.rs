//! `drops` and `suggest` for programs whose hosts are peers of each other.

use appliance_tests::eventually::eventually;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets::Listeners;

use super::{send, shows};
use crate::firewall::fleet::cluster;
use crate::firewall::{assert_has, change, ctl, protected};

#[test]
fn member_that_tries_many_ports_has_one_row_with_their_range() {
    let cluster = cluster(2);
    let node = &cluster.nodes[0];
    change(node, "protect --all --ssh-port 22 --yes --wait");
    node.wait_for_addresses_of("h2");

    send(&cluster.hosts[1], cluster.hosts[0].ipv4, 6800..6830);
    send(&cluster.network.host(9), cluster.hosts[0].ipv4, 6800..6830);
    shows(node, "drops", &["6800/udp", "6829/udp"]);

    let view = eventually("the range", || node.view("drops").out, |text| text.contains("6800-6829/udp"));
    assert_has(&view, &["h2", "allow 6800-6829/udp"]);
    assert!(!view.contains("6801/udp"), "{view}");
}

#[test]
fn destination_is_shown_if_the_host_has_several_addresses() {
    let bed = protected();
    bed.h1.add_address("eth0", [172, 17, 0, 77].into());

    let view = || {
        send(&bed.x, [172, 17, 0, 77], [9_000]);
        bed.node.view("drops").out
    };
    eventually("the address", view, |text| text.contains("172.17.0.77"));
}

#[test]
fn one_connection_between_peers_gives_a_rule_for_their_label() {
    let cluster = cluster(3);
    let node = &cluster.nodes[0];
    let [a, b, c] = [0, 1, 2].map(|number| &cluster.hosts[number]);
    let outsider = cluster.network.host(9);
    let _listeners = [a, b, c].map(|host| Listeners::new(&host.namespace, &[4567]));
    let hosts = TestHosts::new(&[("a", a), ("b", b), ("c", c), ("x", &outsider)]);

    change(node, "protect --all --observe --label role=db --ssh-port 22 --yes --wait");
    for name in ["h1", "h2", "h3"] {
        node.wait_for_addresses_of(name);
    }
    hosts.check("observed", "b → a:4567 ✔");

    let rule = "allow 4567/tcp --from role=db --to role=db";
    let suggested = || ctl(node, "suggest --to role=db --commands").out;
    eventually("the rule for the label", suggested, |text| text.contains(rule));

    change(node, "suggest --to role=db --enforce");
    change(node, "trial confirm --at-console");
    cluster.nodes.iter().for_each(|node| node.wait_enforced());
    hosts.check("enforced", "b → a:4567 ✔, a → b:4567 ✔, a → c:4567 ✔, x → a:4567 ✘");
}

#[test]
fn protocol_without_replies_gets_a_rule() {
    let bed = appliance_tests::testbed::Testbed::new();
    let _vxlan = bed.h1.namespace.inside(|| std::net::UdpSocket::bind("0.0.0.0:4789")).expect("a port");
    change(&bed.node, "protect --observe --ssh-port 22 --yes");

    send(&bed.h2, bed.h1.ipv4, [4789, 9_000]);
    let commands = shows(&bed.node, "suggest --to h1 --commands", &["allow 4789/udp --from 172.17.0.3"]);
    assert!(!commands.contains("allow 9000"), "{commands}");
}
