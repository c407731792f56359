//! Runs the search for warnings at all hosts. The [`Judge`] gets one packet of each group of connections that the change concerns: those
//! whose rules differ, and those of the rules that the author has named. Its findings are collected with their connections and hosts.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::protection::{self, endpoint_key};
use appliance_resources::{AnyResource, Kind, ResourceKey};

use super::finding::{Exemption, Finding, Findings, OpenByDefault};
use super::judge::{Cell, Judge};
use super::statement::Statement;
use crate::access::search_hosts;
use crate::evaluator::Changes;
use crate::tracer::{Comparison, PreparedPolicy};

/// The result for all hosts.
#[derive(Default)]
pub(super) struct Judged {
    pub(super) findings: Findings,
    /// Whether the search at some host has reached a limit.
    pub(super) is_incomplete: bool,
}

/// Whether a host can deny packets, before and after the change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Filtering {
    /// It can in both states.
    Continues,
    /// It can only afterwards.
    Begins,
    /// Afterwards, it only records what it would deny.
    Observed,
    /// Afterwards, it is not protected.
    Unprotected,
}

/// The findings at all hosts. `states` has the policy before the change, after it, and if the change removes rules, after it with those rules.
pub(super) fn find(
    states: &[&PreparedPolicy],
    statement: &Statement,
    may_continue: &dyn Fn() -> bool,
) -> Judged {
    let is_stated = |policy: &ResourceKey| statement.states(policy);
    let mut judged = Judged::default();

    for (filtering, hosts) in host_groups(states[0], states[1], statement) {
        let protected: Vec<PreparedPolicy>;
        let states = match filtering {
            Filtering::Continues => states.to_vec(),
            _ if !statement.states_any() => continue,
            // The first protection of a host names all that it closes there, so only the stated rules remain to be judged.
            Filtering::Begins => {
                let mut unchanged = states.to_vec();
                unchanged[0] = states[1];
                unchanged
            }
            // Users write their rules before they close a host, and that is the time to tell them of a conflict.
            Filtering::Observed | Filtering::Unprotected => {
                protected = states.iter().map(|state| as_if_protected(state)).collect();
                protected.iter().collect()
            }
        };

        let results = search_hosts(&states, &hosts, &is_stated, may_continue, |search| {
            let judge = Judge::new(search, &states, statement);
            search.find(&|_, packets| {
                let mut findings = judge.findings(Cell { before: &packets[0], after: &packets[1] });
                findings.retain(|finding| filtering.can_have(finding));
                findings
            })
        });

        for (hosts, rows) in results {
            judged.is_incomplete |= rows.is_none();
            for row in rows.into_iter().flatten() {
                judged.findings.entry(row.result.clone()).or_default().add(&hosts, row);
            }
        }
    }
    judged
}

impl Filtering {
    /// Whether a finding makes sense at such a host.
    fn can_have(self, finding: &Finding) -> bool {
        match (self, finding) {
            (Filtering::Continues | Filtering::Begins, _) => true,
            // Only a change of its own endpoint opens a whole host, and that change names the host.
            (_, Finding::SideEffect { .. }) => false,
            // `protect` will choose these defaults, and replace the failsafe ports.
            (Filtering::Unprotected, Finding::AlwaysOpen(exemption)) => {
                matches!(exemption, Exemption::Cluster | Exemption::Ssh { .. })
            }
            (Filtering::Unprotected, Finding::StaysOpen(default)) => {
                matches!(default, OpenByDefault::Cluster | OpenByDefault::Ssh { .. })
            }
            _ => true,
        }
    }
}

/// Groups the hosts by all that the judge treats differently. The search visits only one of several equal hosts, so it runs once for each group.
fn host_groups<'a>(
    before: &'a PreparedPolicy,
    after: &'a PreparedPolicy,
    statement: &Statement,
) -> Vec<(Filtering, Vec<&'a str>)> {
    let filtered = filtering_hosts(before);
    let filters = filtering_hosts(after);

    let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for host in Comparison::new(before, after).hosts() {
        let filtering = match (filtered.contains(host), filters.contains(host)) {
            (true, true) => Filtering::Continues,
            (false, true) => Filtering::Begins,
            (_, false) if after.object(&endpoint_key(host)).is_some() => Filtering::Observed,
            (_, false) => Filtering::Unprotected,
        };
        let key = (filtering, statement.names_settings_of(host), statement.knows_sockets_of(host));
        groups.entry(key).or_default().push(host);
    }
    groups.into_iter().map(|((filtering, ..), hosts)| (filtering, hosts)).collect()
}

/// The hosts with an endpoint that can deny packets.
fn filtering_hosts(state: &PreparedPolicy) -> BTreeSet<&str> {
    let endpoints = state.of_kind(Kind::HostEndpoint).chain(state.of_kind(Kind::WorkloadEndpoint));
    let hosts = endpoints.filter_map(|object| match object {
        AnyResource::HostEndpoint(endpoint) if !endpoint.is_observed() => Some(endpoint.spec.node.as_str()),
        AnyResource::WorkloadEndpoint(endpoint) => Some(endpoint.spec.node.as_str()),
        _ => None,
    });
    hosts.collect()
}

/// The same cluster after a `protect` of each host that is observed or has no endpoint.
fn as_if_protected(state: &PreparedPolicy) -> PreparedPolicy {
    let with_endpoint: BTreeSet<&str> = state.endpoint_labels().into_iter().map(|(host, _)| host).collect();

    let mut endpoints = Changes::new();
    for node in state
        .of_kind(Kind::Node)
        .map(AnyResource::meta)
        .filter(|node| !with_endpoint.contains(node.name.as_str()))
    {
        endpoints.insert(
            endpoint_key(&node.name),
            Some(protection::endpoint(&node.name, node.labels.clone()).into()),
        );
    }
    state.with_changes(endpoints).as_if_enforced(&[])
}
