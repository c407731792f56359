//! The views about one port, one host or one change, and what the views say about hosts that are not protected yet.

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::eventually::eventually;
use appliance_tests::packets;
use appliance_tests::testbed::Testbed;

use super::Terminal;
use crate::firewall::{assert_has, change, ctl};

/// h1 is protected. h2 has a label, but is not protected.
fn two_hosts() -> Cluster {
    let cluster = Cluster::form_with(2, Options { enforce: true, ..Options::default() });

    for line in [
        "label h2 role=web",
        "protect h1 --yes --ssh-port 22",
        "allow 5432/tcp --from role=web --to h1",
        "allow 8055/tcp --to role=web",
        "allow 8056/tcp --to h1 --reason ticket-88",
        "deny 25/tcp --to all",
    ] {
        change(&cluster.nodes[0], line);
    }
    cluster
}

#[test]
fn history_selects_by_host_by_text_and_by_number() {
    let cluster = two_hosts();
    let terminal = Terminal::new(&cluster.hosts[0], &cluster.nodes[0]);
    let history = |words: &str| terminal.run(&format!("appliance history {words}")).words(0);
    let ports = |words: &str| {
        let text = history(words);
        ["5432/tcp", "8055/tcp", "8056/tcp", "25/tcp"].map(|port| text.contains(port))
    };

    assert_eq!(ports("h1"), [true, false, true, true]);
    assert_eq!(ports("H2"), [true, true, false, true]);
    assert_eq!(ports("--search TICKET-88"), [false, false, true, false]);
    assert_eq!(ports("h2 --search allow"), [true, true, false, false]);

    let of_h2 = history("h2");
    assert!(of_h2.contains("h2 joined the cluster") && !of_h2.contains("protect h1"), "{of_h2}");

    let found = history("--search 8056");
    let number = found.split(' ').find(|word| word.parse::<u64>().is_ok()).expect("a change");
    assert_has(
        &history(number),
        &["Reason: ticket-88", "allow 8056/tcp --to h1", &format!("appliance undo {number}")],
    );

    assert_has(&terminal.run("appliance history 5432").words(1), &["appliance history --search 5432"]);
    assert_has(&terminal.run("appliance history h7").words(1), &["no host and no kind has the name h7"]);
}

#[test]
fn views_explain_an_unprotected_host_and_a_trial() {
    let cluster = two_hosts();
    let terminal = Terminal::new(&cluster.hosts[0], &cluster.nodes[0]);
    let view = |line: &str, code: i32| terminal.run(&format!("appliance {line}")).words(code);

    let status = view("status h2", 0);
    assert_has(
        &status,
        &["AS SOON AS IT IS PROTECTED", "allow 8055/tcp --to role=web", "deny 25/tcp --to all"],
    );
    assert!(!status.contains("8056"), "{status}");

    let trace = view("trace h2 h1:5432", 1);
    assert!(
        trace.contains("only after `appliance protect h2`") && !trace.contains("not one of its clients"),
        "{trace}"
    );
    assert!(!view("trace h2 h1:5433", 1).contains("protect h2"));

    assert_has(
        &view("status 8056/tcp --all", 0),
        &["h1 8056/tcp - anyone allow 8056/tcp", "h2 8056/tcp - anyone not protected"],
    );
    assert_has(&view("status 25/tcp h1 h2", 0), &["h1 25/tcp - nobody deny 25/tcp"]);

    let flows = || view("flows", 0);
    let flows = eventually("the connections of the cluster", flows, |text| {
        text.contains("the cluster's own connections")
    });
    assert!(!flows.contains("2380/tcp") && view("flows --all", 0).contains("2380/tcp"), "{flows}");

    let _ = ctl(&cluster.nodes[0], "protect h2 --yes --ssh-port 22 --confirm 10m --detach").success();
    for line in ["status role=web", "cluster status"] {
        let text = view(line, 0);
        assert!(!text.contains("this is the stored"), "{text}");
    }
}

#[test]
fn drops_select_ping_of_both_ip_versions() {
    let bed = Testbed::new();
    change(&bed.node, "protect --yes --ssh-port 22");
    change(&bed.node, "deny ping");
    assert!(!bed.pings() && !bed.reaches(8055));

    assert!(!packets::ping(&bed.x.namespace, bed.h1.ipv6.into()));

    let drops = || {
        let table = ctl(&bed.node, "drops --port ping").success();
        Vec::from_iter(table.split_whitespace()).join(" ")
    };
    let drops = eventually("both pings", drops, |text| {
        text.contains("172.17.0.9 h1 ping") && text.contains("fd17::9 h1 ping")
    });
    assert!(!drops.contains("8055"), "{drops}");
}
