//! Facts about policy that the recorded verdicts cannot show, with the traces.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use appliance_resources::decode::Unknown;
use appliance_resources::packet::{IcmpMessage, Path};
use serde_json::Value;

use super::*;

mod closed;
mod connections;
mod exposure;
mod forwarding;
mod large_sets;
mod many_rules;
mod named_connections;
mod protected_host;
pub(crate) mod random;
mod revisions;
mod rules;
mod workloads;

/// An endpoint for each of the two interfaces to other networks.
const ENDPOINTS: &str = "
    HostEndpoint | name: h1-eth0, labels: {at: eth0} | node: h1, interfaceName: eth0
    HostEndpoint | name: h1-eth1, labels: {at: eth1} | node: h1, interfaceName: eth1";

/// Reads objects, one in a line: `KIND | METADATA | SPEC`.
pub(crate) fn objects(text: &str) -> Vec<AnyResource> {
    let object = |line: &str| {
        let mut parts = line.splitn(3, '|').map(str::trim);
        let mut part = || parts.next().expect("a part");
        let (kind, metadata, spec) = (part(), part(), part());
        let version = appliance_resources::Kind::from_name(kind).expect("a kind").api_version();
        let yaml =
            format!("{{apiVersion: {version}, kind: {kind}, metadata: {{{metadata}}}, spec: {{{spec}}}}}");
        let value: Value = serde_saphyr::from_str(&yaml).expect("YAML");
        let mut object = AnyResource::from_value(value, Unknown::Keep).expect("an object");
        object.set_defaults();
        object
    };
    text.lines().filter(|line| !line.trim().is_empty()).map(object).collect()
}

pub(crate) fn host() -> Host {
    let addresses = |text: &str| text.split(' ').map(|address| address.parse().unwrap()).collect();
    Host {
        name: "h1".to_owned(),
        interfaces: BTreeMap::from([
            ("lo".to_owned(), addresses("127.0.0.1 ::1")),
            ("eth0".to_owned(), addresses("10.0.0.1 fd00:a::1")),
            ("eth1".to_owned(), addresses("10.0.1.1 fd00:b::1")),
        ]),
        ..Host::default()
    }
}

pub(crate) fn evaluator(text: &str) -> Evaluator {
    Evaluator::new(host(), &objects(text))
}

/// A packet such as `eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:443`. For ICMP, `type/code` follows.
fn packet(text: &str) -> Packet {
    let (path, rest) = text.split_once(": ").expect("a path");
    let path = match path.split_once(" > ").expect("two interfaces") {
        ("host", "host") => Path::Loopback,
        ("host", to) => Path::Out { to: to.to_owned() },
        (from, "host") => Path::In { from: from.to_owned() },
        (from, to) => Path::Through { from: from.to_owned(), to: to.to_owned() },
    };
    let words: Vec<&str> = rest.split(' ').collect();
    let address =
        |text: &str| text.parse().unwrap_or_else(|_| std::net::SocketAddr::new(text.parse().unwrap(), 0));
    let mut packet = Packet::new(path, words[0].parse().unwrap(), address(words[1]), address(words[3]));
    packet.icmp = words.get(4).map(|message| {
        let (r#type, code) = message.split_once('/').unwrap();
        IcmpMessage { r#type: r#type.parse().unwrap(), code: code.parse().unwrap() }
    });
    packet
}

/// The trace: a line for each stage, and one for each rule.
fn trace(evaluation: &Evaluation<'_>) -> String {
    let mut text = String::new();
    for stage in &evaluation.stages {
        let (name, endpoint) = (stage.stage.info().name, stage.endpoint.map(|key| key.name.as_str()));
        let endpoint = endpoint.unwrap_or("-");
        writeln!(text, "{name} {endpoint}: {:?}, {:?}", stage.verdict, stage.reason).unwrap();
        for step in &stage.steps {
            write!(text, "  {}/{}", step.tier.unwrap_or("profile"), step.policy.name).unwrap();
            match step.rule {
                None => writeln!(text, " has no rules"),
                Some(RuleResult { index, action, mismatch: None, .. }) => writeln!(text, " {index} {action}"),
                Some(RuleResult { index, mismatch: Some(field), .. }) => {
                    writeln!(text, " {index} differs in {field}")
                }
            }
            .unwrap();
        }
    }
    text
}

/// Checks the last stage that the packet met: its name, the verdict, and the reason.
fn check(evaluator: &Evaluator, text: &str, expected: &str) {
    let evaluation = evaluator.evaluate(&packet(text));
    let last = evaluation
        .stages
        .last()
        .map(|last| format!("{} {:?} {:?}", last.stage.info().name, last.verdict, last.reason));
    assert_eq!(last.as_deref().unwrap_or("no stage"), expected, "{text}\n{}", trace(&evaluation));
}

fn check_trace(evaluator: &Evaluator, text: &str, expected: &str) {
    let lines = expected.lines().filter(|line| !line.trim().is_empty());
    let expected: String =
        lines.map(|line| format!("{}\n", line.strip_prefix("        ").unwrap_or(line))).collect();
    let found = trace(&evaluator.evaluate(&packet(text)));
    assert_eq!(found, expected, "found:\n{found}");
}
