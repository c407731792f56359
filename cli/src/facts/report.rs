//! The rows of `report` for scripts: each rule that opens a port of a host, with who wrote it, why and when, and its last use.

use std::time::Duration;

use appliance_analysis::exposure::{HostExposure, LastChange, RuleExposure};
use appliance_resources::expiry::Time;
use appliance_resources::packet::TCP;
use appliance_resources::rule_text::ANYWHERE;
use appliance_resources::services::port_text;
use appliance_resources::{Action, PolicyType};
use serde::Serialize;
use time::OffsetDateTime;

use super::{host, rule_cells};

/// One open port. A text that is not known is empty.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Row {
    pub(crate) host: String,
    pub(crate) port: String,
    pub(crate) source: String,
    pub(crate) comment: String,
    /// The person behind the author, such as the login before `sudo`, or else the author.
    pub(crate) person: String,
    /// The time of the last change.
    pub(crate) date: String,
    pub(crate) last_use: String,
    /// For how long the host has watched for a use.
    watched_seconds: Option<u32>,
    pub(crate) reason: String,
    pub(crate) author: String,
    revision: Option<u64>,
    /// The command or the policy, or else why the port is open without one.
    pub(crate) rule: String,
}

/// One row for each thing that opens a port: a gap, a failsafe port, a port of the cluster, a rule, or an exemption that needs no rule.
pub(crate) fn of_host(host: &HostExposure, now: OffsetDateTime) -> Vec<Row> {
    let exposure = &host.exposure;
    let state = host.state();
    if state.is_unprotected() {
        return vec![Row::new(host, "any", None, &format!("the host is {}", host::summary(host)))];
    }

    let mut rows = Vec::new();
    if state.can_bypass_policy() {
        for gap in &state.gaps {
            rows.push(Row::new(host, "any", Some("partly open"), &gap.message));
        }
    }
    for open in &exposure.failsafes {
        let row = Row::new(host, &port_text(open.protocol, open.port), open.net.as_deref(), "failsafe port");
        rows.push(row.on(open.interface.as_slice()).with_change(host.failsafe_change.as_ref()));
    }
    for port in &exposure.cluster_ports {
        let clients = exposure.has_cluster_access.then_some("members, ClusterAccess");
        rows.push(Row::new(host, &port_text(TCP, *port), clients, "port of the cluster"));
    }

    let rules = exposure.endpoints.iter().flat_map(|endpoint| &endpoint.rules);
    for listed in rules.filter(|listed| listed.rule.action == Action::Allow && !listed.is_hidden) {
        let new = Row::of_rule(host, listed, now);

        // One command can have several rules that read the same, such as those for the two IP versions.
        let reads_the_same =
            |last: &&mut Row| (&last.port, &last.source, &last.rule) == (&new.port, &new.source, &new.rule);
        match rows.last_mut().filter(reads_the_same) {
            Some(last) if new.last_use > last.last_use => *last = new,
            Some(_) => {}
            None => rows.push(new),
        }
    }

    for exemption in exposure.without_rule.iter().flat_map(|exemptions| &exemptions.incoming) {
        let row = |port: &String| Row::new(host, port, None, &exemption.text).on(&exemption.interfaces);
        rows.extend(exemption.ports.iter().map(row));
    }
    rows
}

impl Row {
    /// A row without an author or a last use. Without `clients`, the port is open to all.
    fn new(host: &HostExposure, port: &str, clients: Option<&str>, rule: &str) -> Row {
        Row {
            host: host.name.clone(),
            port: port.to_owned(),
            source: clients.unwrap_or(ANYWHERE).to_owned(),
            rule: rule.to_owned(),
            ..Row::default()
        }
    }

    fn of_rule(host: &HostExposure, listed: &RuleExposure, now: OffsetDateTime) -> Row {
        let RuleExposure { policy, rule, comment, command, change, usage, .. } = listed;
        let [port, _, mut source] = rule_cells::cells(rule, PolicyType::Ingress);
        let options = rule_cells::options(rule, PolicyType::Ingress);
        if !options.is_empty() {
            source += &format!(" ({})", options.join(" "));
        }

        let row = Row::new(host, &port, Some(&source), command.as_ref().unwrap_or(&policy.name));
        let time = |seconds: u32| Time::from(now - Duration::from_secs(seconds.into())).to_string();
        Row {
            comment: comment.clone().unwrap_or_default(),
            last_use: usage.and_then(|usage| usage.last_seconds_ago).map(time).unwrap_or_default(),
            watched_seconds: usage.map(|usage| usage.watched_seconds),
            ..row.with_change(change.as_ref())
        }
    }

    /// Limits the clients to some interfaces. An empty list stands for all.
    fn on(mut self, interfaces: &[String]) -> Row {
        if !interfaces.is_empty() {
            self.source += &format!(" on {}", interfaces.join(","));
        }
        self
    }

    fn with_change(self, change: Option<&LastChange>) -> Row {
        let Some(LastChange { revision, time, author, person, reason }) = change.cloned() else {
            return self;
        };
        let person = if person.is_empty() { author.clone() } else { person };
        Row { revision: Some(revision), date: time, author, person, reason, ..self }
    }
}
