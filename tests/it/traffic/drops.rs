//! `drops` and `flows` name what has decided about real packets.

use std::io::{BufRead, BufReader};
use std::iter::repeat_n;
use std::process::Stdio;
use std::thread;

use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::testbed::{BARE, Testbed, object, policy};
use appliance_tests::{packets, prerequisites};
use serde_json::{Value, json};

use super::{json, send, shows};
use crate::firewall::{assert_has, change, ctl, protected};

/// The tier, the policy, the rule and the check of a flow or a step.
fn decision(of: &Value) -> Value {
    json!([of["tier"], of["policy"]["name"], of["rule"], of["check"]])
}

/// Connects from x during a live trace, and expects a flow with the decision of the kernel, which is returned.
#[track_caller]
fn agrees(bed: &Testbed, port: u16) -> Value {
    let trace = thread::scope(|scope| {
        let trace =
            scope.spawn(|| ctl(&bed.node, &format!("trace --live --from 172.17.0.9 --to h1:{port} -o json")));
        eventually_true("the trace to begin", || {
            bed.h1.namespace.shell("nft list set inet appliance live/on 2>&1 || true").contains("expires")
        });
        bed.reaches(port);
        trace.join().expect("a trace").out
    });
    let trace: Value = serde_json::from_str(&trace).expect("JSON");
    let steps = trace["hosts"][0]["packets"][0]["steps"].as_array().unwrap_or_else(|| panic!("{trace:#}"));
    let last = steps.iter().rfind(|step| step.get("action").is_some()).expect("a decision");
    let expected = decision(last);
    let flows =
        || json(&bed.node, &format!("flows --port {port}"))["flows"].as_array().cloned().unwrap_or_default();
    eventually(&format!("a flow with {expected}"), flows, |flows| {
        flows.iter().any(|flow| decision(flow) == expected && flow["verdict"] == last["action"])
    });
    expected
}

#[test]
fn flow_has_not_worked_because_a_forward_or_another_address_has() {
    let bed = protected();
    assert_eq!(bed.h1.namespace.shell("ip address add 172.17.0.61/16 dev eth0"), "");
    let forward = || ctl(&bed.node, "port-forward 8057/tcp --to :8055 --wait");
    eventually("the cluster to accept NAT", forward, |output| output.code == 0);
    change(&bed.node, "allow 8056/tcp --to 172.17.0.2");

    let flows = |line: &str| json(&bed.node, line)["flows"].as_array().cloned().unwrap_or_default();
    for port in [8056, 8057] {
        let after_attempt = || (bed.reaches(port), flows(&format!("flows --port {port}"))).1;
        eventually("the answer", after_attempt, |flows| {
            flows.iter().any(|flow| flow["answered"].as_u64() > Some(0))
        });
    }

    let has_worked = |address: [u8; 4], port: u16| {
        let after_attempt = || {
            assert!(packets::open(&bed.x.namespace, address.into(), port).is_err());
            flows(&format!("drops --port {port}"))
        };
        !eventually("the drop", after_attempt, |flows| !flows.is_empty())[0]["answeredSecondsAgo"].is_null()
    };
    assert!(!has_worked([172, 17, 0, 2], 8055), "only the forward has worked");
    assert!(!has_worked([172, 17, 0, 61], 8056), "only the other address has worked");

    change(&bed.node, "deny 8057/tcp");
    assert!(has_worked([172, 17, 0, 2], 8057));
}

#[test]
fn flows_name_the_rule_of_a_live_trace_as_it_was_then() {
    let rules = |first: &str, second: &str| {
        let rule =
            |action, port| format!("{{action: {action}, protocol: TCP, destination: {{ports: [{port}]}}}}");
        format!("ingress: [{}, {}]", rule(first, 8055), rule(second, 8056))
    };
    let bed = Testbed::enforcing(BARE);
    bed.node.apply(&policy("web", &rules("Allow", "Deny")));
    assert_eq!(agrees(&bed, 8055), json!(["default", "web", 1, null]));
    assert_eq!(agrees(&bed, 8056), json!(["default", "web", 2, null]));
    assert_eq!(agrees(&bed, 8057), json!(["default", null, null, "end of tier"]));
    assert_eq!(agrees(&bed, 22), json!([null, null, null, "failsafe"]));

    bed.node.apply(&policy("first", &format!("order: 1, {}", rules("Deny", "Allow"))));
    assert_eq!([8055, 8056].map(|port| agrees(&bed, port)[1].clone()), ["first", "first"]);
    let decisions = ["allowed: policy web, rule 1", "denied: policy first, rule 1 (worked until"];
    shows(&bed.node, "flows --port 8055", &decisions);
    shows(&bed.node, "drops --port 8056", &["policy web, rule 2"]);

    let tried = policy("tried", &format!("order: 0, {}", rules("Allow", "Deny")));
    let _ = bed.node.ctl_with(&["apply", "-f", "-", "--confirm", "5m", "--detach"], &tried).success();
    bed.node.wait_enforced();
    assert_eq!([8055, 8056].map(|port| agrees(&bed, port)[1].clone()), ["tried", "tried"]);
}

#[test]
fn printed_command_admits_a_denied_flow() {
    let bed = protected();
    bed.node.apply(&object("GlobalNetworkSet", "name: office", "nets: [172.17.0.8/30]"));
    assert!(!bed.reaches(443) && !bed.reaches6(443));
    shows(&bed.node, "drops", &["172.17.0.9 (office) h1 443/tcp", "fd17::9 h1 443/tcp", "no rule allows it"]);
    shows(&bed.node, "drops -o wide", &["443/tcp https"]);
    assert_has(&ctl(&bed.node, "drops --port 80").success(), &["No such denied connection"]);
    assert_has(&ctl(&bed.node, "drops h7").failure(), &["h7"]);
    let admit = |filter: &str| {
        let flows = || json(&bed.node, &format!("drops {filter}"))["flows"].clone();
        for flow in
            eventually("a denied flow", flows, |flows| flows[0].is_object()).as_array().expect("flows")
        {
            change(&bed.node, &flow["remedy"].as_str().expect("a command")["appliance ".len()..]);
        }
    };
    admit("--port https");
    assert!(bed.reaches(443) && bed.reaches6(443) && !bed.h2_reaches(443));
    assert!(
        !shows(&bed.node, "drops --address 172.17.0.9 --port 443/tcp", &["(allowed now)"])
            .contains("To allow")
    );
    assert_has(&ctl(&bed.node, "drops --port 443/udp").success(), &["No such denied connection"]);

    change(&bed.node, "block 172.17.0.9");
    assert!(!bed.reaches(443));
    admit("--policy blocked");
    assert!(bed.reaches(443));
}

#[test]
fn server_is_the_name_of_a_host_with_several_addresses() {
    let bed = protected();
    for second in ["172.17.0.102", "fd17::102"] {
        let address = second.parse().expect("an address");
        bed.h1.add_address("eth0", address);

        let flow = || {
            assert!(!packets::tcp(&bed.x.namespace, address, 443));
            json(&bed.node, &format!("drops --address {second}"))["flows"][0].clone()
        };
        let flow = eventually("the address of the server", flow, |flow| flow["serverAddress"] == second);
        assert_eq!(flow["server"], "h1");
        assert_has(&bed.node.view("drops").success(), &[&format!("h1 ({second}) 443/tcp")]);
    }
}

#[test]
fn totals_are_exact_across_changes_and_a_scan_is_one_line() {
    let bed = protected();
    let denied = || json(&bed.node, "drops")["denied"].as_u64().expect("a number");
    assert!(bed.pings());
    let before = denied();
    for round in 0..5 {
        send(&bed.x, bed.h1.ipv4, repeat_n(9_000, 100));
        change(&bed.node, &format!("deny {}/udp", 9_000 + round));
    }
    eventually("the totals", denied, |denied| *denied == before + 500);
    let answer = json(&bed.node, "drops");
    let totals = answer["totals"].as_array().expect("totals").iter();
    assert_eq!(totals.filter_map(|total| total["packets"].as_u64()).sum::<u64>(), before + 500);
    assert!(answer["sampled"].as_u64() < Some(500), "{answer:#}");

    let mut ports = 100..;
    eventually_true("the scan", || {
        send(&bed.h2, bed.h1.ipv4, ports.by_ref().take(10));
        ctl(&bed.node, "drops").out.contains("1 scanner")
    });
    let text = shows(&bed.node, "drops", &["172.17.0.9 h1 9000/udp", "COUNT has a sample of"]);
    assert!(!text.contains("172.17.0.3 h1"), "{text}");
    // The row has the first port, or a range that begins with it.
    shows(&bed.node, "drops --scans", &["172.17.0.3 h1 100"]);
}

#[test]
fn watch_prints_a_flow_again_when_it_has_new_packets() {
    let bed = protected();
    let mut command = std::process::Command::new("timeout");
    command
        .arg("60")
        .arg(prerequisites::appliance())
        .args(["ctl", "drops", "-w", "--port", "9000", "-o", "json", "--socket"]);
    let mut watch = command.arg(bed.node.socket()).stdout(Stdio::piped()).spawn().expect("ctl");
    let mut lines = BufReader::new(watch.stdout.take().expect("its output")).lines();
    for count in 1..=2 {
        send(&bed.x, bed.h1.ipv4, [9_000]);
        let flow: Value = serde_json::from_str(&lines.next().expect("a line").expect("text")).expect("JSON");
        assert_eq!(flow["count"], count);
    }
    drop(lines);
    send(&bed.x, bed.h1.ipv4, [9_000]);
    assert!(watch.wait().expect("its end").success());
}
