//! Connection tracking, untracked policy, and the translation of destinations.

use super::*;

const HTTPS: &str = "eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:443";

/// Accepts HTTPS without connection tracking.
const UNTRACKED: &str = "
    GlobalNetworkPolicy | name: raw | doNotTrack: true, applyOnForward: true, types: [Ingress, Egress], ingress: [{action: Allow, protocol: TCP, destination: {ports: [443]}}], egress: [EGRESS]";

fn outcome(evaluator: &Evaluator, packet: &Packet) -> (Verdict, Option<(Verdict, bool)>) {
    let connection = evaluator.evaluate_connection(packet);
    (connection.request.verdict, connection.reply.map(|reply| (reply.verdict, reply.skips_tracking)))
}

#[test]
fn answer_to_an_untracked_packet_needs_its_own_rule() {
    let without = evaluator(&format!("{ENDPOINTS}{}", UNTRACKED.replace("EGRESS", "")));
    assert_eq!(outcome(&without, &packet(HTTPS)), (Verdict::Allow, Some((Verdict::Deny, false))));
    let rule = "{action: Allow, protocol: TCP, source: {ports: [443]}}";
    let with = evaluator(&format!("{ENDPOINTS}{}", UNTRACKED.replace("EGRESS", rule)));
    assert_eq!(outcome(&with, &packet(HTTPS)), (Verdict::Allow, Some((Verdict::Allow, true))));
}

#[test]
fn answer_to_a_tracked_packet_needs_no_rule() {
    let evaluator = evaluator(&format!(
        "{ENDPOINTS}
        GlobalNetworkPolicy | name: p | types: [Ingress, Egress], ingress: [{{action: Allow}}]"
    ));
    assert_eq!(outcome(&evaluator, &packet(HTTPS)), (Verdict::Allow, Some((Verdict::Allow, false))));
    let ping = packet("eth0 > host: 1 10.0.0.9 > 10.0.0.1 8/0");
    assert_eq!(outcome(&evaluator, &ping), (Verdict::Allow, Some((Verdict::Allow, false))));
    let error = packet("eth0 > host: 1 10.0.0.9 > 10.0.0.1 3/0");
    assert_eq!(outcome(&evaluator, &error), (Verdict::Allow, None), "no answer to an error message");
}

#[test]
fn untracked_packet_reaches_the_host_instead_of_its_new_destination() {
    let evaluator = evaluator(&format!("{ENDPOINTS}{}", UNTRACKED.replace("EGRESS", "")));
    let mut packet = packet("eth0 > eth1: 6 10.0.0.9:1000 > 10.0.0.1:443");
    packet.translated_to = Some("10.0.1.9:8443".parse().unwrap());
    let evaluation = evaluator.evaluate(&packet);
    assert!(evaluation.skips_tracking);
    assert_eq!(evaluation.packet.path, Path::In { from: "eth0".to_owned() });
    assert_eq!(evaluation.packet.translated_to, None);
}

#[test]
fn policy_before_translation_sees_the_old_port_and_later_policy_the_new_one() {
    let policy = |port: u16, flags: &str| {
        let rule = format!("{{action: Deny, protocol: TCP, destination: {{ports: [{port}]}}}}");
        evaluator(&format!(
            "{ENDPOINTS}
            GlobalNetworkPolicy | name: p | types: [Ingress], applyOnForward: true, ingress: [{rule}, {{action: Allow}}]{flags}"
        ))
    };
    let mut packet = packet("eth0 > eth1: 6 10.0.0.9:1000 > 10.0.0.1:443");
    packet.translated_to = Some("10.0.1.9:8443".parse().unwrap());
    for (port, flags, verdict) in [
        (443, ", preDNAT: true", Verdict::Deny),
        (8443, ", preDNAT: true", Verdict::Allow),
        (443, "", Verdict::Allow),
        (8443, "", Verdict::Deny),
    ] {
        assert_eq!(policy(port, flags).evaluate(&packet).verdict, verdict, "{port}{flags}");
    }
}

#[test]
fn invalid_packets_are_dropped_unless_the_check_is_off() {
    let objects = format!(
        "{ENDPOINTS}
        GlobalNetworkPolicy | name: p | ingress: [{{action: Allow}}]"
    );
    let packet = Packet { connection: ConnectionState::Invalid, ..packet(HTTPS) };
    let reason =
        |evaluator: &Evaluator| format!("{:?}", evaluator.evaluate(&packet).decided_by().unwrap().reason);
    assert_eq!(reason(&evaluator(&objects)), "Invalid");
    let off = "
        FelixConfiguration | name: node.h1 | disableConntrackInvalidCheck: true";
    assert_eq!(reason(&evaluator(&format!("{objects}{off}"))), "Rule");
}

#[test]
fn ipv6_packets_pass_without_policy_if_it_is_off() {
    let off = "
        FelixConfiguration | name: default | ipv6Support: false";
    let evaluator = evaluator(&format!("{ENDPOINTS}{off}"));
    check(&evaluator, "eth0 > host: 6 [fd00:a::9]:1000 > [fd00:a::1]:443", "no stage");
    check(&evaluator, HTTPS, "input Deny NothingAllows");
}
