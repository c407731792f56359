//! Says in the exposure of a host which of its rules have no effect, because another program drops their connections.
//!
//! The ports of those rules still count as open: the other program can let some clients in, and can remove its rule at any time.

use appliance_resources::host::drop_problem::{DROP_PROBLEMS_MAX, Direction, DropProblem, NamedConnections};
use appliance_resources::nat::admission::nat_name;
use appliance_resources::text::printable;

use super::host::HostExposure;
use super::rules::{RuleDrop, RuleExposure};
use crate::tracer::PreparedPolicy;
use crate::{traffic, words};

impl HostExposure {
    /// Adds an alarm for each problem, and a remark to its rule.
    pub fn add_drop_problems(&mut self, policy: &PreparedPolicy, problems: &[DropProblem]) {
        // A restricted host can send any number.
        for problem in problems.iter().take(DROP_PROBLEMS_MAX) {
            let connections = &problem.connections;
            let stored = words::stored_key(connections).and_then(|key| policy.object(&key));

            let alarm = words::with_rule(problem, stored).text();
            if !self.alarms.contains(&alarm) {
                self.alarms.push(alarm);
            }

            let rules = self.exposure.endpoints.iter_mut().flat_map(|endpoint| match connections.direction {
                Direction::Outgoing => &mut endpoint.outgoing,
                Direction::Incoming | Direction::Forwarded => &mut endpoint.rules,
            });
            for listed in rules.filter(|listed| allows(listed, connections)) {
                listed.drops.push(remark(problem));
            }
            let service = connections.protocol.zip(connections.port);
            for open in &mut self.exposure.failsafes {
                if connections.is_failsafe() && service == Some((open.protocol, open.port)) {
                    open.drops.push(remark(problem));
                }
            }
            for nat in &mut self.exposure.nat {
                if nat.names.iter().any(|name| nat_name(&connections.name) == Some(name)) {
                    nat.drops.push(remark(problem));
                }
            }
        }
    }
}

/// A view shows the rules of one command as one, so each of them gets the remark.
fn allows(listed: &RuleExposure, connections: &NamedConnections) -> bool {
    let has_number = connections.rule.is_none_or(|number| number as usize == listed.number);

    listed.policy == connections.policy() && (has_number || listed.command.is_some())
}

fn remark(DropProblem { connections, by, is_partial, .. }: &DropProblem) -> RuleDrop {
    let service = connections.protocol.zip(connections.port);
    let what = match service {
        Some((protocol, port)) => traffic::service(protocol, port),
        None if *is_partial => "a part of it".to_owned(),
        None => "it".to_owned(),
    };

    RuleDrop {
        service,
        text: printable(&format!("{} drops {what} over IPv{}", by.who(), connections.ip_version)),
    }
}

#[test]
fn only_the_rule_of_a_problem_gets_the_remark() {
    use serde_json::{from_value, json};

    let kind = "GlobalNetworkPolicy";
    let rules = [1, 2].map(|number| json!({"policy": {"kind": kind, "name": "web"}, "number": number}));
    let host = json!({"endpoints": [{"rules": rules, "outgoing": rules}], "nat": [{}, {}]});
    let mut host: HostExposure = from_value(host).unwrap();
    host.exposure.nat[1].names = vec!["vpn".to_owned()];

    let web = json!({"kind": kind, "name": "web", "rule": 2, "ipVersion": 6, "protocol": 17, "port": 443});
    let vpn = json!({"kind": kind, "name": "appliance-nat-vpn", "direction": "Forwarded", "ipVersion": 4});
    let problems = [web, vpn].map(|named| json!({"connections": named, "by": {"program": "Docker"}}));
    host.add_drop_problems(&PreparedPolicy::default(), &problems.map(|problem| from_value(problem).unwrap()));

    let endpoint = &host.exposure.endpoints[0];
    let of_rules = endpoint.rules.iter().chain(&endpoint.outgoing).map(|listed| &listed.drops);
    let all = of_rules.chain(host.exposure.nat.iter().map(|nat| &nat.drops));
    assert_eq!(
        Vec::from_iter(all.map(|drops| drops.first().map_or("", |drop| &drop.text))),
        ["", "Docker drops 443/udp over IPv6", "", "", "", "Docker drops it over IPv4"]
    );
    assert_eq!(host.alarms.len(), 2);
}
