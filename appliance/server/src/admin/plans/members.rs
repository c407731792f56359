//! Expresses the commands for members, such as `member remove`, `member restrict` and `leave`, as changes of objects. Each public function
//! returns the `Step` of one command, from which the parent module calculates the plan.
//!
//! The cluster forgets the addresses that a removed host has reported. For the other hosts, that is the same as the deletion of its
//! endpoints, unless these have addresses of their own. The removed host keeps its last rules.

use std::collections::BTreeSet;

use appliance_analysis::evaluator::Changes;
use appliance_analysis::tracer::KINDS;
use appliance_cluster::join::replacement;
use appliance_cluster::members::theft::Theft;
use appliance_cluster::records::{self, MemberId, MemberRecord, RemovedRecord, host_network};
use appliance_registry::error::ApiError;
use appliance_registry::expanded_change::ExpandedChange;
use appliance_registry::policy_cache::prepared::CachedPolicy;
use appliance_registry::stored;
use appliance_resources::compact::CollectMap;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::{AnyResource, HostEndpoint, Kind, ResourceKey};

use super::{Step, members_except};
use crate::admin::members::check_is_silent;
use crate::api::Api;

pub(super) async fn remove(api: &Api, named: &[String], purges: bool) -> Result<Step, ApiError> {
    let stored = api.registry.policy().await?;
    let hosts = names(api, named)?;

    let mut deleted = Vec::from_iter(endpoints_using_reports(&stored, &hosts).map(|(key, _)| key));
    if purges {
        deleted.extend(api.registry.objects_of_hosts(&hosts)?.into_values().flatten());
    }
    without(api, &hosts, deleted)
}

pub(super) async fn remove_stolen(api: &Api, host: &str) -> Result<Step, ApiError> {
    let Ok(theft) = Theft::examine(api.cluster(), host).await else { return Ok(Step::default()) };
    let stored = api.registry.policy().await?;
    let stolen = BTreeSet::from([theft.host.name]);

    let mut changes = endpoints_using_reports(&stored, &stolen).map(|(key, _)| (key, None)).collect_map();
    if !theft.spares_admitted {
        for admitted in &theft.admitted {
            let member = find(api, &admitted.name)?.filter(|member| !member.restricted);
            changes.extend(member.iter().flat_map(|member| with_seen_addresses(&stored, member)));
        }
    }
    for_other_hosts(api, &stolen, changes)
}

pub(super) async fn replace(api: &Api, host: &str, fingerprint: &str) -> Result<Step, ApiError> {
    let fingerprint = fingerprint.to_lowercase();

    // There is nothing to plan if that host has joined already, or if the command would be refused.
    let old = find(api, host)?
        .filter(|old| old.name == host && replacement::fingerprint(host, &old.key) != fingerprint);

    match old {
        Some(old)
            if replacement::is_fingerprint(host, &fingerprint)
                && check_is_silent(api, &old).await.is_ok() =>
        {
            let purges = false;
            remove(api, &[old.name], purges).await
        }
        _ => Ok(Step::default()),
    }
}

/// The step of `leave`, which deletes this host's Node and so its endpoints. `opens` is the flag `--open`.
pub(super) async fn leave(api: &Api, opens: bool) -> Result<Step, ApiError> {
    let name = &api.cluster().node_name;
    let own = BTreeSet::from([name.clone()]);

    let mut deleted = api.registry.objects_of_hosts(&own)?.remove(name).unwrap_or_default();
    deleted.retain(|key| matches!(key.kind, Kind::HostEndpoint | Kind::WorkloadEndpoint));
    let mut step = without(api, &own, deleted)?;

    // An opened host ignores the whole policy, also its blocks and its NAT.
    if opens {
        let stored = api.registry.policy().await?;
        let all = stored.records.keys().filter(|key| KINDS.contains(&key.kind));
        let changes = all.map(|key| (ResourceKey::clone(key), None)).collect_map();
        step.separate.push(ExpandedChange { changes, hosts: Some(own), ..ExpandedChange::default() });
    }
    Ok(step)
}

/// The step of `member restrict`: the host's endpoints keep only those reported addresses from which it connects.
pub(super) async fn restrict(api: &Api, host: &str) -> Result<Step, ApiError> {
    let member = find(api, host)?.filter(|member| !member.restricted && member.id != api.cluster().member);
    let Some(member) = member else { return Ok(Step::default()) };
    let stored = api.registry.policy().await?;

    for_other_hosts(api, &BTreeSet::from([member.name.clone()]), with_seen_addresses(&stored, &member))
}

/// The step of `member unrestrict`: the host's endpoints get all addresses of the interfaces that they name. The addresses come from the
/// description of its network that the host has stored.
pub(super) async fn unrestrict(api: &Api, host: &str) -> Result<Step, ApiError> {
    let Some(member) = find(api, host)?.filter(|member| member.restricted) else {
        return Ok(Step::default());
    };
    let stored = api.registry.policy().await?;
    let network = host_network::record(api.registry.reader(), &member.name)?.into_network();
    let hosts = BTreeSet::from([member.name]);

    let mut changes = Changes::new();
    for (key, mut endpoint) in endpoints_using_reports(&stored, &hosts) {
        let named = endpoint.spec.interface_name.clone();
        let interfaces =
            network.interfaces.iter().filter(|(name, _)| named == ANY_INTERFACE || **name == named);
        let addresses = interfaces.flat_map(|(_, interface)| &interface.addresses).map(|net| net.addr());

        endpoint.spec.expected_ips =
            addresses.filter(|address| !address.is_loopback()).map(|address| address.to_string()).collect();
        if !endpoint.spec.expected_ips.is_empty() {
            changes.insert(key, Some(endpoint.into()));
        }
    }
    for_other_hosts(api, &hosts, changes)
}

/// Limits the reported addresses of a member's endpoints to those from which it connects. An endpoint without any counts as deleted.
fn with_seen_addresses(stored: &CachedPolicy, member: &MemberRecord) -> Changes {
    let hosts = BTreeSet::from([member.name.clone()]);

    let mut changes = Changes::new();
    for (key, mut endpoint) in endpoints_using_reports(stored, &hosts) {
        let Some(AnyResource::HostEndpoint(completed)) = stored.policy.object(&key) else { continue };
        let is_seen = |text: &&String| text.parse().is_ok_and(|address| member.seen.contains(&address));

        endpoint.spec.expected_ips = completed.spec.expected_ips.iter().filter(is_seen).cloned().collect();
        changes.insert(key, (!endpoint.spec.expected_ips.is_empty()).then(|| endpoint.into()));
    }
    changes
}

/// A recovery keeps all objects and addresses of this member, but ends the open trial.
pub(super) async fn recover(api: &Api) -> Result<Step, ApiError> {
    if api.options.trial.borrow().is_none() {
        return Ok(Step::default());
    }

    let stored = api.registry.policy().await?;
    let undone = api.registry.open_trial_changes()?;
    let changes = undone.keys().map(|key| (key.clone(), stored.policy.object(key).cloned())).collect_map();

    let hosts = Some([api.cluster().node_name.clone()].into());
    let own = ExpandedChange { changes, undone, hosts, ..ExpandedChange::default() };
    Ok(Step { shared: ExpandedChange::default(), separate: vec![own] })
}

/// The step in which the objects `deleted` disappear for all members except `hosts`.
fn without(api: &Api, hosts: &BTreeSet<String>, mut deleted: Vec<ResourceKey>) -> Result<Step, ApiError> {
    deleted.retain(|key| KINDS.contains(&key.kind));

    for_other_hosts(api, hosts, deleted.into_iter().map(|key| (key, None)).collect_map())
}

fn for_other_hosts(api: &Api, hosts: &BTreeSet<String>, changes: Changes) -> Result<Step, ApiError> {
    let shared = ExpandedChange { hosts: members_except(api, hosts)?, ..api.registry.expand(changes)? };

    Ok(Step { shared, separate: Vec::new() })
}

/// The endpoints of these hosts that have no addresses of their own, and so use those that their host reports.
fn endpoints_using_reports<'a>(
    stored: &'a CachedPolicy,
    hosts: &'a BTreeSet<String>,
) -> impl Iterator<Item = (ResourceKey, HostEndpoint)> + 'a {
    let records = stored.records.iter().filter(|(key, _)| key.kind == Kind::HostEndpoint);

    records.filter_map(|(key, record)| match stored::decode(key, &record.value) {
        Ok(AnyResource::HostEndpoint(endpoint))
            if hosts.contains(&endpoint.spec.node) && endpoint.spec.expected_ips.is_empty() =>
        {
            Some((ResourceKey::clone(key), endpoint))
        }
        _ => None,
    })
}

/// The names of the hosts with these names or ids. A purge can name a member that is removed already.
fn names(api: &Api, named: &[String]) -> Result<BTreeSet<String>, ApiError> {
    let store = &api.cluster().records;

    let mut names = BTreeSet::new();
    for text in named {
        let mut name = None;
        if let Ok(id) = text.parse::<MemberId>() {
            let tombstone = store.get_local::<RemovedRecord>(&records::removed_key(id))?;
            name = store
                .host_local(id)?
                .map(|host| host.value.name)
                .or(tombstone.map(|removed| removed.value.name));
        }
        names.insert(name.unwrap_or_else(|| text.clone()));
    }
    Ok(names)
}

fn find(api: &Api, text: &str) -> Result<Option<MemberRecord>, ApiError> {
    let mut members = api.cluster().records.members_local()?.into_iter();

    Ok(members.find(|member| member.name == text || text.parse() == Ok(member.id)))
}
