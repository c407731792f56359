//! The two styles of output, the colours, the remarks of a live node, and what `drops` leaves out.

use std::net::{IpAddr, UdpSocket};

use appliance_tests::eventually::eventually;
use appliance_tests::netns::Host;
use appliance_tests::node::Node;
use appliance_tests::packets;
use appliance_tests::testbed::Testbed;
use serde_json::Value;

use super::Terminal;
use super::screen::SAVE_CURSOR;
use crate::firewall::{assert_has, change, ctl};

/// Rules with long cells, and with each remark that `status` can make.
const RULES: [&str; 7] = [
    "allow 8055,8056,8057,8060,8061,9000-9100/tcp --from 2001:db8:1111:2222:3333:4444::/96,198.51.100.0/24,203.0.113.0/24,192.0.2.77",
    "allow 53 --on eth7 --for 3h",
    "allow 8057/tcp --from 172.17.0.3",
    "deny 8057/tcp",
    "deny 6443/tcp",
    "allow 443/tcp --out --to 192.0.2.0/24",
    "allow any --forward --on wg0 --out-on eth0",
];

fn json(node: &Node, line: &str) -> Value {
    serde_json::from_str(&ctl(node, &format!("{line} --json")).success()).expect("JSON")
}

fn new_token(node: &Node) -> String {
    json(node, "token create")["token"].as_str().expect("a token").to_owned()
}

#[test]
fn join_shows_the_rules_of_the_host_and_asks() {
    let bed = Testbed::with(&["--advertise-address", "172.17.0.2"]);
    let other = Node::start_with(&bed.h2, "h2", &["--advertise-address", "172.17.0.3"]);
    change(&bed.node, "protect --yes --ssh-port 22 --ssh-from 172.17.0.3");
    let join = format!("appliance join 172.17.0.3 {}", new_token(&other));

    for (answer, code) in [("no\n", 1), ("yes\n", 0)] {
        let shown = Terminal::new(&bed.h1, &bed.node).answer(&join, &[("Type yes:", answer)]);
        assert!(shown.code == code && shown.raw.contains("--ssh-from 172.17.0.3"), "{shown:?}");
        assert_eq!(ctl(&other, "export").success().contains("protect h1"), code == 0);
        assert!(!bed.reaches(22));
    }
}

#[test]
fn refused_join_names_its_remedy_on_a_terminal_and_in_json() {
    let bed = Testbed::with(&["--advertise-address", "172.17.0.2"]);
    let namesake = Node::start_with(&bed.h2, "h1", &["--advertise-address", "172.17.0.3"]);
    let token = new_token(&namesake);

    for (token, remedy) in [(token.as_str(), "member replace h1 --with"), ("at1.wrong", "token create")] {
        let join = format!("join 172.17.0.3 --token {token} --yes");
        let shown = Terminal::new(&bed.h1, &bed.node).run(&format!("appliance {join}"));

        assert_has(&shown.words(1), &[&format!("appliance {remedy}")]);
        assert_has(&ctl(&bed.node, &format!("{join} --json")).out, &[&format!("appliance {remedy}")]);
    }
}

#[test]
fn refused_file_names_its_remedy_on_a_terminal_and_in_json() {
    let bed = Testbed::new();
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("input");

    for (command, content, remedy) in [
        ("import", "#!/bin/sh\niptables -P INPUT DROP\n", "import"),
        ("apply", "apiVersion: v1\nkind: profile\nmetadata: {name: web}\n", "convert"),
    ] {
        std::fs::write(&file, content).expect("the file is written");
        let line = format!("{command} -f {}", file.display());
        let shown = Terminal::new(&bed.h1, &bed.node).run(&format!("appliance {line}"));

        assert_has(&shown.words(1), &[&format!("`appliance {remedy}`")]);
        assert_has(&ctl(&bed.node, &format!("{line} --json")).out, &[&format!("`appliance {remedy}`")]);
    }
}

#[test]
fn node_explains_each_rule_in_the_words_of_the_user() {
    let bed = Testbed::new();
    let protect =
        "protect --yes --ssh-port 22 --outgoing closed --label role=a-rather-long-role,env=production";
    for line in [protect].into_iter().chain(RULES) {
        let _ = ctl(&bed.node, &format!("{line} --wait")).success();
    }
    assert!(!bed.reaches6(443));

    let terminal = Terminal::new(&bed.h1, &bed.node);
    for view in [
        "status",
        "status --all",
        "drops",
        "flows",
        "history",
        "report",
        "unused --since 0s",
        "trace 172.17.0.9 h1:8055 --rules",
    ] {
        let shown = terminal.run(&format!("appliance {view}"));
        assert!(shown.code <= 1 && !shown.text().is_empty(), "{view}: {}", shown.text());

        // The list of networks is one word of a command, which no line can break.
        let is_unbreakable = |line: &&str| line.contains("192.0.2.77,198.51.100.0/24,203.0.113.0/24,2001");
        let lines = Vec::from_iter(shown.raw.split("\r\n").filter(|line| !is_unbreakable(line)));
        super::Shown { raw: lines.join("\r\n"), ..shown }.assert_readable();
    }

    let status = terminal.run("appliance status").words(0);
    assert_has(
        &status,
        &[
            "Outgoing: closed unless allowed",
            "anyone on eth7 allow 53 --on eth7 --to h1 (ends in 3 h) (the interface eth7 is absent)",
            "nobody deny 8057/tcp --to h1",
            "- allow 8057/tcp --from 172.17.0.3 --to h1 (no effect here: another rule decides first)",
            "- deny 6443/tcp --to h1 (no effect: this always stays open)",
            "OUTGOING RULES allow 443/tcp --out --from h1 --to 192.0.2.0/24",
            "RULES FOR FORWARDING allow any --forward --on wg0 --out-on eth0 --at h1",
        ],
    );
}

#[test]
fn port_that_is_open_to_everybody_never_looks_restricted() {
    let bed = Testbed::new();
    bed.h1.namespace.ip(&["route", "replace", "default", "via", &bed.x.ipv4.to_string()]);
    let terminal = Terminal::new(&bed.h1, &bed.node);
    for line in [
        "protect --yes --ssh-port 22 --ssh-from 192.0.2.0/24",
        "allow 443/tcp",
        "deny 443/tcp --from 0.0.0.0/8,::/3",
        "allow 8055/tcp --from 192.0.2.1",
    ] {
        change(&bed.node, line);
    }
    assert_has(&terminal.run("appliance status --all").words(0), &[" 443 22, 8055 "]);

    change(&bed.node, "allow any");
    let status = terminal.run("appliance status").text();
    for (port, clients) in [("22/tcp", " 192.0.2.0/24 "), ("8055/tcp", " anyone ")] {
        assert!(status.lines().any(|row| row.contains(port) && row.contains(clients)), "{status}");
    }
}

#[test]
fn rows_of_status_and_report_have_the_clients_that_get_in() {
    let bed = Testbed::new();
    bed.h1.namespace.ip(&["route", "replace", "default", "via", &bed.x.ipv4.to_string()]);
    for line in [
        "protect --yes --ssh-port 22",
        "allow ping 6443/tcp vrrp --from 192.0.2.1",
        "allow 7443/tcp",
        "deny 7443/tcp --from 192.0.2.0/24",
    ] {
        let _ = ctl(&bed.node, &format!("{line} --wait")).success();
    }

    let terminal = Terminal::new(&bed.h1, &bed.node);
    assert_has(
        &terminal.run("appliance status").words(0),
        &[
            "ping - anyone ",
            "vrrp - 192.0.2.1 allow vrrp",
            "6443/tcp - - allow 6443/tcp",
            "(no effect: this always stays open)",
            "7443/tcp - anyone except 192.0.2.0/24 allow 7443/tcp --to h1 deny 7443/tcp",
        ],
    );
    assert_has(
        &terminal.run("appliance report").words(0),
        &["ping anyone ", "vrrp 192.0.2.1 ", "6443/tcp anyone ", "7443/tcp anyone except 192.0.2.0/24 "],
    );
}

#[test]
fn form_and_colour_can_be_chosen() {
    let bed = Testbed::new();
    change(&bed.node, "protect --yes --ssh-port 22");
    let terminal = || Terminal::new(&bed.h1, &bed.node);
    let is_pretty = |terminal: Terminal<'_>, line: &str| {
        let words = terminal.run(line).words(0);
        assert_has(&words, &["h1 is protected", "22/tcp", "OPEN TO"]);
        words.contains("● h1")
    };

    assert!(is_pretty(terminal(), "appliance status"));
    assert!(!is_pretty(terminal(), "appliance status | cat"));
    assert!(!is_pretty(terminal(), "appliance status -o plain"));
    assert!(!is_pretty(terminal().with("APPLIANCE_OUTPUT", "plain"), "appliance status"));
    assert!(is_pretty(terminal(), "appliance status -o pretty | cat"));
    assert!(is_pretty(terminal().with("APPLIANCE_OUTPUT", "pretty"), "appliance status | cat"));
    assert!(is_pretty(terminal().with("APPLIANCE_OUTPUT", "plain"), "appliance status -o pretty"));
    assert_has(
        &terminal().with("APPLIANCE_OUTPUT", "nice").run("appliance status").words(0),
        &["set it to pretty or plain"],
    );

    let has_colour = |terminal: Terminal<'_>, line: &str| terminal.run(line).raw.contains("\x1b[32m");
    assert!(!has_colour(terminal(), "appliance status"));
    assert!(has_colour(terminal().with("NO_COLOR", ""), "appliance status"));
    assert!(!has_colour(terminal().with("NO_COLOR", ""), "appliance status -o pretty | cat"));
    assert!(!has_colour(terminal().with("NO_COLOR", "").with("TERM", "dumb"), "appliance status"));
    assert!(!has_colour(terminal().with("NO_COLOR", "").with("CLICOLOR", "0"), "appliance status"));
    assert!(terminal().with("LC_ALL", "C").run("appliance status").raw.is_ascii());
}

#[test]
fn trial_that_runs_out_raises_no_doubt_about_its_hosts() {
    let bed = Testbed::new();
    change(&bed.node, "protect --yes --ssh-port 22");

    let shown = Terminal::new(&bed.h1, &bed.node).run("appliance deny 8055/tcp --confirm 20s --at-console");
    let words = shown.words(3);
    assert!(words.contains("reverted") && !words.contains("enforces the stored policy"), "{words}");
}

#[test]
fn commands_without_a_node_wrap_between_words() {
    let bed = Testbed::new();
    let line = format!("appliance reset --data-dir {}", bed.node.data_dir().display());

    let text = Terminal::new(&bed.h1, &bed.node).answer(&line, &[("Type yes: ", "no\n")]).text();
    assert!(text.lines().all(|line| line.chars().count() <= super::COLUMNS), "{text}");
    assert_has(&text, &["nothing was changed"]);
}

#[test]
fn waiting_is_visible() {
    let bed = Testbed::new();
    change(&bed.node, "protect --yes --ssh-port 22");
    let terminal = Terminal::new(&bed.h1, &bed.node);

    let trial = terminal.answer(
        "appliance allow 8055/tcp --confirm 10m --at-console",
        &[(SAVE_CURSOR, ""), (SAVE_CURSOR, ""), ("you confirm it.\x1b8", "y\n")],
    );
    assert_has(&trial.words(0), &["It reverts in", "Keep this change? [y/N] y", "Kept as change"]);

    // A node that is stopped does not answer, so the command shows for how many seconds it has waited.
    bed.node.signal(rustix::process::Signal::STOP);
    let resume = || bed.node.signal(rustix::process::Signal::CONT);
    let slow = terminal.interact("appliance allow 8056/tcp", &[(" s)", "")], resume);
    assert_eq!(slow.words(0), "✓ Allowed 8056/tcp from anywhere to h1");
}

/// Sends a datagram to the broadcast address of the LAN from each of 40 addresses, and one to a multicast group.
fn send_broadcasts(neighbour: &Host) {
    for number in 100..140 {
        let address = IpAddr::from([172, 17, 0, number]);
        neighbour.add_address("eth0", address);

        neighbour.namespace.inside(|| {
            let socket = UdpSocket::bind((address, 0)).expect("a socket");
            socket.set_broadcast(true).expect("allow broadcasts");
            socket.send_to(b"hello", "255.255.255.255:137").expect("send a broadcast");
            socket.send_to(b"hello", "224.0.0.1:5353").expect("send to a group");
        });
    }
}

#[test]
fn broadcasts_hide_no_denied_client_and_are_not_logged() {
    let bed = Testbed::with(&["--log-drops", "100"]);
    change(&bed.node, "protect --yes --ssh-port 22");
    let terminal = Terminal::new(&bed.h1, &bed.node);

    send_broadcasts(&bed.h2);
    let broadcasts = || {
        let drops = json(&bed.node, "drops --limit 100");
        drops["flows"].as_array().into_iter().flatten().filter(|flow| flow["port"] == 137).count()
    };
    eventually("the broadcasts", broadcasts, |count| *count > 30);
    assert!(!packets::tcp(&bed.x.namespace, IpAddr::V4(bed.h1.ipv4), 8055));

    let view = eventually(
        "the client",
        || terminal.run("appliance drops").words(0),
        |text| text.contains("8055/tcp"),
    );
    assert_has(
        &view,
        &["broadcasts (--all shows them)", "appliance allow 8055/tcp --from 172.17.0.9 --to h1"],
    );
    assert!(!view.contains("137") && !view.contains("5353") && !view.contains("not fit"), "{view}");
    assert_has(&terminal.run("appliance drops --all").words(0), &["255.255.255.255 137/udp"]);
    assert_has(&terminal.run("appliance drops --port 5353").words(0), &["224.0.0.1 5353/udp"]);

    let piped = ctl(&bed.node, "drops").success();
    assert_has(&piped, &["WHY 172.17.0.9 h1 8055/tcp", "broadcasts (--all shows them)"]);
    assert!(!piped.contains("137/udp"), "{piped}");

    assert_has(&bed.node.logged("port=8055"), &["denied"]);
    assert!(!bed.node.log().contains("port=137") && !bed.node.log().contains("port=5353"));
}
