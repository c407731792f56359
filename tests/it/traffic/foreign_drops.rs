//! The node notices the connections that other tables drop, and reports a problem if they are all that a rule of ours allows.

use std::net::IpAddr;
use std::time::Duration;

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::run;
use appliance_tests::eventually::eventually;
use appliance_tests::netns::Host;
use appliance_tests::node::Node;
use appliance_tests::other_firewalls::OtherFirewalls;
use appliance_tests::packets::{Request, carries_data, is_answered, open};
use appliance_tests::rng::seed;
use appliance_tests::router::Routed;
use appliance_tests::testbed::{BARE, Testbed, policy};
use serde_json::Value;

use super::{json, send, shows};
use crate::firewall::{assert_has, change, ctl, protected};

const METRIC: &str = "appliance_foreign_drop_problems";

#[track_caller]
fn nft(host: &Host, commands: &str) {
    assert_eq!(host.namespace.shell(&format!("nft '{commands}' 2>&1")), "");
}

/// Adds a chain, which is named after its hook, to the table `inet guard`.
#[track_caller]
fn guard(host: &Host, hook: &str, rules: &str) {
    nft(
        host,
        &format!("table inet guard {{ chain {hook} {{ type filter hook {hook} priority 10; {rules}; }}; }}"),
    );
}

/// Sends the first packet of a TCP connection.
fn knock(from: &Host, to: impl Into<IpAddr>, port: u16) {
    let _ = is_answered(&from.namespace, to.into(), Request::Tcp(port), Duration::from_millis(20));
}

/// Repeats `attempt` until `cluster check` has exactly one problem for each of these texts.
#[track_caller]
fn has_problems(node: &Node, expected: &[&str], attempt: impl Fn()) {
    let check = || {
        attempt();
        ctl(node, "cluster check").out
    };
    eventually(&format!("the problems {expected:?}"), check, |text| {
        !text.is_empty()
            && text.matches(" drops the ").count() == expected.len()
            && expected.iter().all(|problem| text.contains(problem))
    });
}

fn flows(node: &Node, port: u16) -> Value {
    json(node, &format!("drops --port {port}"))["flows"].take()
}

#[test]
fn later_table_is_a_problem_until_it_is_gone() {
    let bed = Testbed::new();
    change(&bed.node, "protect --yes --ssh-port 22 --allow 443/tcp");
    let mut older = open(&bed.x.namespace, bed.h1.ipv4.into(), 443).expect("a connection");

    guard(&bed.h1, "input", r#"meta nfproto ipv4 ct state new tcp dport 443 drop comment "no web""#);
    has_problems(&bed.node, &["incoming IPv4 connections to 443/tcp that `allow 443/tcp"], || {
        knock(&bed.x, bed.h1.ipv4, 443);
        knock(&bed.x, bed.h1.ipv6, 443);
    });
    assert!(carries_data(&mut older) && bed.reaches6(443));
    assert_eq!(ctl(&bed.node, "cluster check").code, 1);
    assert_eq!(bed.node.api().metric(METRIC).expect("metrics"), Some(1.0));
    for line in ["drops", "status", "trace --from 172.17.0.9 --to 172.17.0.2:443"] {
        shows(&bed.node, line, &["inet guard input", "no web"]);
        assert_has(&bed.node.view(line).out, &["guard"]);
    }
    let flow = &flows(&bed.node, 443)[0];
    assert_eq!([&flow["table"], &flow["chain"], &flow["comment"]], ["inet guard", "input", "no web"]);
    assert!(flow["remedy"].is_null() && flow["allowedNow"].is_null(), "{flow}");

    nft(&bed.h1, "delete table inet guard");
    has_problems(&bed.node, &[], || {});
    assert_eq!(bed.node.api().metric(METRIC).expect("metrics"), Some(0.0));
}

#[test]
fn lost_ssh_is_a_problem() {
    let bed = protected();
    guard(&bed.h1, "input", "tcp dport 22 drop");

    let expected = ["IPv4", "IPv6"]
        .map(|version| format!("{version} connections to 22/tcp, which should always stay open"));
    has_problems(&bed.node, &[&expected[0], &expected[1]], || {
        knock(&bed.x, bed.h1.ipv4, 22);
        knock(&bed.x, bed.h1.ipv6, 22);
    });
    assert_has(&bed.node.view("status -o wide").out, &["drops 22/tcp over IPv4"]);
    shows(&bed.node, "trace --from 172.17.0.9 --to 172.17.0.2:22", &["inet guard input"]);
}

#[test]
fn bans_in_iptables_legacy_are_named_and_are_no_outage() {
    let mut bed = protected();
    let programs = OtherFirewalls::install(&bed.h1.namespace, "legacy");
    let shell = |script: &str| run(&mut programs.command(script), "").success();
    let _ = shell(&format!(
        "for program in iptables ip6tables; do $program -N f2b-sshd; $program -A INPUT -p tcp --dport 22 -j f2b-sshd; done
        iptables -A f2b-sshd -s {} -j REJECT; ip6tables -A f2b-sshd -s {} -j DROP
        ipset create crowdsec-blacklists hash:net; ipset add crowdsec-blacklists {}
        iptables -A INPUT -m set --match-set crowdsec-blacklists src -j DROP",
        bed.x.ipv4, bed.x.ipv6, bed.h2.ipv4
    ));
    bed.node.stop();
    bed.node.set_wrapper(&programs.wrapper().each_ref().map(String::as_str));
    bed.node.run();
    change(&bed.node, "allow 8055/tcp");

    for (client, program) in [
        (bed.x.ipv4.into(), "fail2ban"),
        (bed.x.ipv6.into(), "fail2ban"),
        (IpAddr::from(bed.h2.ipv4), "CrowdSec"),
    ] {
        assert_has(&bed.node.view(&format!("status {client}")).out, &[program, "iptables-legacy"]);
    }

    // The outage begins after the bans, so they would have become problems before it.
    let banned_attempts = || {
        knock(&bed.x, bed.h1.ipv4, 22);
        knock(&bed.x, bed.h1.ipv6, 22);
        knock(&bed.h2, bed.h1.ipv4, 22);
    };
    let after_attempts = || (banned_attempts(), flows(&bed.node, 22)).1;
    eventually("repeated attempts of each client", after_attempts, |flows| {
        let has_lasted = |flow: &&Value| flow["firstSecondsAgo"].as_u64() > Some(4);
        flows.as_array().is_some_and(|flows| flows.iter().filter(has_lasted).count() == 3)
    });

    let _ = shell("iptables -A INPUT -p tcp --dport 8055 -j DROP");
    has_problems(&bed.node, &["incoming IPv4 connections to 8055/tcp"], || {
        banned_attempts();
        knock(&bed.x, bed.h1.ipv4, 8055);
    });
}

#[test]
fn stopped_node_leaves_its_policy_without_the_observing_chains() {
    let mut bed = protected();
    guard(&bed.h1, "postrouting", "tcp dport 9 drop");
    let chains = || bed.h1.namespace.shell("nft list chains");
    eventually("the chains", chains, |chains| chains.contains("watch/"));

    bed.node.stop();
    assert!(!chains().contains("watch/"));
    assert!(!bed.reaches(8055));
}

#[test]
fn drops_and_rejects_are_found_in_all_directions_and_end_with_their_rule() {
    let routed = Routed::new();
    let Routed { node, r1, p0, p1, .. } = &routed;
    change(node, "protect --yes --ssh-port 22 --forward open");
    eventually("NAT", || ctl(node, "masquerade --on eth1 --out-on eth0"), |output| output.code == 0);
    change(node, "port-forward 8080/tcp --to 198.51.100.2:443");
    change(node, "allow 8055/tcp");
    change(node, "allow 8056/tcp --out");
    change(node, "allow 8057/tcp --forward --on eth0 --out-on eth1");

    guard(r1, "input", "tcp dport 8055 reject with tcp reset");
    guard(r1, "output", "meta nfproto ipv4 tcp dport 8056 reject; tcp dport 8056 drop");
    guard(r1, "forward", "meta nfproto ipv6 reject; drop");
    let expected = [
        "incoming IPv6 connections to 8055/tcp",
        "incoming IPv4 connections to 8080/tcp",
        "outgoing IPv4 connections to 8056/tcp",
        "outgoing IPv6 connections to 8056/tcp",
        "forwarded IPv6 connections to 8057/tcp",
        "forwarded IPv4 connections that",
    ];
    has_problems(node, &expected, || {
        knock(p0, r1.ipv6, 8055);
        knock(p0, r1.ipv4, 8080);
        knock(r1, p0.ipv4, 8056);
        knock(r1, p0.ipv6, 8056);
        knock(p0, p1.ipv6, 8057);
        knock(p1, p0.ipv4, 8060);
    });
    let directions = [8055, 8056, 8057].map(|port| flows(node, port)[0]["direction"].take());
    assert_eq!(directions, ["Incoming", "Outgoing", "Forwarded"]);

    change(node, "deny 8055/tcp");
    has_problems(node, &expected[1..], || {});
}

#[test]
fn problem_of_a_client_from_the_internet_ends_when_it_gets_through() {
    let bed = Testbed::enforcing(BARE);
    bed.node.apply(&policy(
        "web",
        "ingress: [{action: Allow, protocol: TCP, destination: {ports: [443, 8055]}}]",
    ));
    bed.x.namespace.ip(&["address", "add", "11.0.0.9/32", "dev", "eth0"]);
    bed.x.namespace.ip(&["route", "add", "172.17.0.2", "dev", "eth0", "src", "11.0.0.9"]);
    bed.h1.namespace.ip(&["route", "add", "11.0.0.9", "dev", "eth0"]);
    nft(&bed.h1, "table inet guard { set open { type inet_service; elements = { 8055 }; }; }");
    guard(&bed.h1, "input", "policy drop; iif lo accept; meta l4proto != tcp accept; tcp dport @open accept");

    let attempt = || [443, 8055].into_iter().for_each(|port| knock(&bed.x, bed.h1.ipv4, port));
    has_problems(
        &bed.node,
        &["input, policy) drops the incoming IPv4 connections to 443/tcp that policy web"],
        attempt,
    );
    assert_eq!(flows(&bed.node, 443)[0]["isScan"], false);

    // No rule changes, so only the connection shows the cure.
    nft(&bed.h1, "add element inet guard open { 443 }");
    has_problems(&bed.node, &[], attempt);
}

#[test]
fn bans_scans_isolation_and_partial_drops_are_listed_but_no_problem() {
    let bed = protected();
    change(&bed.node, "allow 443,8055,8056,8057/tcp");
    change(&bed.node, "allow 9000-9011/udp");
    nft(
        &bed.h1,
        "table inet guard { chain f2b-web { ip saddr 172.17.0.9 reject; }; chain DOCKER-ISOLATION-STAGE-2 { drop; }; }",
    );
    let rules = "tcp dport 8055 jump f2b-web; tcp dport 8056 jump DOCKER-ISOLATION-STAGE-2
        tcp dport 8057 ip ttl 9 drop; udp dport 9000-9011 drop; tcp dport 443 drop";
    guard(&bed.h1, "input", rules);
    guard(&bed.h1, "output", "tcp dport 8060 drop");
    assert_eq!(bed.x.namespace.shell("echo 9 >/proc/sys/net/ipv4/ip_default_ttl"), "");

    let harmless = || {
        [8055, 8056, 8057].into_iter().for_each(|port| knock(&bed.x, bed.h1.ipv4, port));
        knock(&bed.h2, bed.h1.ipv4, 8057);
        send(&bed.h2, bed.h1.ipv4, 9_000..9_012);
        knock(&bed.h1, bed.x.ipv4, 8060);
    };
    let listed = || {
        harmless();
        ctl(&bed.node, "drops --scans").out
    };
    let expected = ["fail2ban drops", "Docker drops", "8057/tcp", "9000-9011/udp", "8060/tcp"];
    eventually("the flows", listed, |text| expected.iter().all(|part| text.contains(part)));

    // This client begins last, so the others have had the time to become a problem.
    has_problems(&bed.node, &["443/tcp"], || {
        harmless();
        knock(&bed.x, bed.h1.ipv4, 443);
    });
    assert_eq!(bed.node.log().matches(" drops the ").count(), 1, "{}", bed.node.log());
}

#[test]
fn restricted_host_reports_its_problem_while_it_is_connected() {
    let mut cluster = Cluster::form_with(1, Options { seed: seed(), enforce: true, ..Options::default() });
    let outsider = cluster.network.host(9);
    change(&cluster.nodes[0], "protect --yes --ssh-port 22");
    let number = cluster.add_host();
    let token = cluster.token(0, &["--restricted", "--label", "role=edge"]);
    cluster.begin_join_with(number, 0, &token);
    let leader = &cluster.nodes[0];
    let edge = &cluster.hosts[number];
    eventually("the rule", || ctl(leader, "allow 9000/udp --to role=edge"), |output| output.code == 0);

    guard(edge, "input", "udp dport 9000 drop");
    has_problems(leader, &["On h2, another program"], || send(&outsider, edge.ipv4, [9_000]));
    shows(leader, "status h2", &["inet guard input"]);
    assert_eq!(flows(leader, 9_000)[0]["table"], "inet guard");
    let metric = leader.api().metric(r#"appliance_member_foreign_drop_problems{host="h2"}"#);
    assert_eq!(metric.expect("metrics"), Some(1.0));

    cluster.nodes[number].stop();
    has_problems(&cluster.nodes[0], &[], || {});
}

#[test]
fn forward_policy_is_one_problem_before_and_after_the_first_packet() {
    let routed = Routed::new();
    let Routed { node, r1, p0, p1, .. } = &routed;
    nft(r1, "table ip guard { chain forward { type filter hook forward priority 0; policy drop; }; }");
    eventually("NAT", || ctl(node, "masquerade --on eth1 --out-on eth0"), |output| output.code == 0);
    has_problems(node, &["(ip guard forward, policy) drops the forwarded IPv4"], || {});

    let reported = || {
        knock(p1, p0.ipv4, 443);
        node.current_report()["status"]["hostState"]["dropProblems"].take()
    };
    let problems = eventually("an observed problem", reported, |problems| problems[0]["predicted"].is_null());
    assert_eq!(problems.as_array().map(Vec::len), Some(1), "{problems}");
    assert_eq!(ctl(node, "status").out.matches(" drops the ").count(), 1);
}

#[test]
fn forward_policy_that_stops_one_of_two_protocols_says_so() {
    let routed = Routed::new();
    let Routed { node, r1, .. } = &routed;
    change(node, "protect --yes --ssh-port 22 --forward open");
    let chain = "type filter hook forward priority 0; policy drop; ct state established accept; tcp dport 8057 accept";
    nft(r1, &format!("table ip guard {{ chain forward {{ {chain}; }}; }}"));

    // Without a protocol, the port is for TCP and UDP.
    change(node, "allow 8057 --forward --on eth0 --out-on eth1");
    let check = || ctl(node, "cluster check").out;
    eventually("the problem", check, |text| text.contains("drops some of the forwarded IPv4 connections"));
    assert_has(&node.view("status -o wide").out, &["drops a part of it over IPv4"]);
}

#[test]
fn setting_switches_the_observation_off() {
    let beds = [Testbed::with(&["--no-watch-other-tables"]), Testbed::new()];
    for bed in &beds {
        change(&bed.node, "protect --yes --ssh-port 22 --allow 443/tcp");
        guard(&bed.h1, "input", "tcp dport 443 drop");
    }

    let [off, on] = &beds;
    has_problems(&on.node, &["443/tcp"], || beds.iter().for_each(|bed| knock(&bed.x, bed.h1.ipv4, 443)));
    assert!(flows(&off.node, 443)[0].is_null());
    assert_eq!(off.node.api().metric(METRIC).expect("metrics"), Some(0.0));
}
