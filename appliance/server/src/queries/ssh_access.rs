//! Finds out whether a change can lock anybody out of SSH or the API, so that it should be made as a trial. Unlike the login check, which
//! is about the caller, this looks at all clients and all hosts.

use std::collections::{BTreeMap, BTreeSet};

use appliance_analysis::access::{AccessChange, ChangeScope, Unknown};
use appliance_analysis::effects::narrowed_behind_forwards;
use appliance_analysis::evaluator::Changes;
use appliance_analysis::tracer::PreparedPolicy;
use appliance_planner::protect::SshSearch;
use appliance_registry::error::ApiError;
use appliance_registry::write::guard;
use appliance_resources::compact::CollectMap;
use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::packet::TCP;
use appliance_resources::protection::{SSH_PORT, Ssh};
use appliance_resources::{AnyResource, Kind};

use crate::api::Api;
use crate::call::Call;

/// Returns the reason for a trial if the cluster's settings allow this change only as a trial.
pub(super) fn required_trial(
    api: &Api,
    call: &Call<'_>,
    changes: &Changes,
) -> Result<Option<String>, ApiError> {
    let is_required = changes.keys().any(|key| guard::is_tried(key.kind))
        && guard::requires_trials(api.registry.reader(), call.caller.name())?;

    Ok(is_required
        .then(|| "the settings of this cluster require a trial for each change of rules".to_owned()))
}

/// The ways in which a change can cut off SSH or a client of the API, as sentences.
pub(super) fn risks(
    before: &PreparedPolicy,
    after: &PreparedPolicy,
    may_continue: &dyn Fn() -> bool,
) -> Vec<String> {
    let mut risks = Vec::new();
    if !before.of_kind(Kind::ClusterAccess).eq(after.of_kind(Kind::ClusterAccess)) {
        risks.push("it changes who can reach the ports of the cluster".to_owned());
    }

    // No host is asked for its SSH ports here, so each host with an endpoint gets an empty `SshSearch`. If a host had no configured ports,
    // as before its first protection, those of its new configuration stand in for the found ones.
    let earlier = settings(before);
    let mut later = settings(after);
    let mut members = BTreeMap::new();
    for endpoint in after.of_kind(Kind::HostEndpoint) {
        let AnyResource::HostEndpoint(endpoint) = endpoint else { continue };
        let host = &endpoint.spec.node;
        let assumed: &mut SshSearch = members.entry(host.clone()).or_default();

        if earlier.get(host).is_none_or(|ssh| ssh.ports.is_empty()) {
            assumed.found.extend(later.remove(host).into_iter().flat_map(|ssh| ssh.ports));
        }
    }

    let mut hosts = hosts_losing_forwards(before, after, &members, may_continue);
    hosts.extend(narrowed_hosts(before, after, members, may_continue));

    let hosts = first_names(hosts, NAMED_MAX);
    if !hosts.is_empty() {
        risks.push(format!("fewer clients can reach SSH on {hosts} afterwards"));
    }
    risks
}

/// The hosts whose SSH a client reaches only through a port forward that the change takes away.
pub(crate) fn hosts_losing_forwards(
    before: &PreparedPolicy,
    after: &PreparedPolicy,
    members: &BTreeMap<String, SshSearch>,
    may_continue: &dyn Fn() -> bool,
) -> BTreeSet<String> {
    let found = |(host, search): (&String, &SshSearch)| {
        (host.clone(), search.found.iter().copied().chain(search.session).collect())
    };

    narrowed_behind_forwards(before, after, &members.iter().map(found).collect_map(), may_continue)
}

/// Those of the `members` at which the change takes SSH from a client. A host also counts if its comparison reaches a limit.
pub(crate) fn narrowed_hosts(
    before: &PreparedPolicy,
    after: &PreparedPolicy,
    members: BTreeMap<String, SshSearch>,
    may_continue: &dyn Fn() -> bool,
) -> BTreeSet<String> {
    let mut narrowed = BTreeSet::new();
    for (ports, hosts) in hosts_by_ports(before, after, members) {
        let ports = ports.into_iter().map(|port| (TCP, port)).collect();
        let scope = ChangeScope { hosts: Some(hosts), ports: Some(ports), ..ChangeScope::default() };

        for group in AccessChange::new(before, after, &scope, may_continue).groups {
            let has_loss = group.rows.iter().any(|row| !row.lost.is_nobody());
            if has_loss || group.unknown.contains(&Unknown::LimitReached) {
                narrowed.extend(group.hosts);
            }
        }
    }
    narrowed
}

/// The hosts whose SSH depends on rules, grouped by their SSH ports. The ports of a host are:
///
/// 1. those in its configuration before the change,
/// 2. those in `SshSearch::found`,
/// 3. port 22, if the first two give none,
/// 4. the port of the user's session, if that is on this host.
fn hosts_by_ports(
    before: &PreparedPolicy,
    after: &PreparedPolicy,
    members: BTreeMap<String, SshSearch>,
) -> BTreeMap<BTreeSet<u16>, BTreeSet<String>> {
    let mut earlier = settings(before);
    let mut later = settings(after);

    let mut hosts: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
    for (host, search) in members {
        let mut ports = earlier.remove(&host).unwrap_or_default().ports;
        ports.extend(search.found);
        if ports.is_empty() {
            ports.insert(SSH_PORT);
        }
        ports.extend(search.session);

        // The comparison is slow for thousands of new rules, and no rule closes a port that is open to everybody.
        let ssh = later.remove(&host).unwrap_or_default();
        let is_open_to_everybody = !ssh.is_restricted() && ports.is_subset(&ssh.ports);
        if !is_open_to_everybody {
            hosts.entry(ports).or_default().insert(host);
        }
    }
    hosts
}

/// The SSH settings of each host, from its FelixConfiguration.
fn settings(policy: &PreparedPolicy) -> BTreeMap<String, Ssh> {
    let of_host = |object: &AnyResource| match object {
        AnyResource::FelixConfiguration(own) => {
            Some((own.metadata.name.strip_prefix(NODE_PREFIX)?.to_owned(), Ssh::of(own)))
        }
        _ => None,
    };
    policy.of_kind(Kind::FelixConfiguration).filter_map(of_host).collect_map()
}
