//! Searches the history for a change that a host lacks and that can affect it.
//!
//! Each change is judged separately, because a host can have received a change, but not the later one that undid it. A change that is
//! missing from the history, or that cannot be decoded, is assumed to affect every host.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_analysis::tracer::KINDS;
use appliance_cluster::records::{self, MEMBERS, MemberRecord, reported_addresses};
use appliance_dataplane::policy::relevance::{HostNames, Relevance};
use appliance_protocol::enforcement::{LagCause, LaggingHost};
use appliance_registry::error::ApiError;
use appliance_registry::parallel::{self, MayContinue};
use appliance_registry::policy_cache::prepared::{self, CachedPolicy};
use appliance_registry::registry::Registry;
use appliance_registry::{bans, stored};
use appliance_resources::compact::CollectMap;
use appliance_resources::expiry::Time;
use appliance_resources::{AnyResource, Kind, ResourceKey, TrialPhase, TrialSpec};
use appliance_storage::{Event, Fatal, Reader, Record, Revision};
use tokio::sync::Semaphore;

use super::standing::Standing;

/// Upper limit for concurrent searches. They are short, so they do not wait behind traces and previews.
static SEARCHES: Semaphore = Semaphore::const_new(2);

/// The hosts that can be affected by a change after their own revision, and up to `last`.
pub(super) async fn affected(
    registry: &Registry,
    hosts: Vec<Standing>,
    last: u64,
) -> Result<Vec<LaggingHost>, ApiError> {
    let found = search(registry, hosts, last, last).await?;
    Ok(found.into_iter().map(|host| host.lag).collect())
}

/// Calculates how far the recorded revision of each silent host can be raised. A host that lacks no relevant change gets `last`. A host
/// that lacks only blocks gets the revision before the first of them, because blocks can end by themselves. The other hosts are left out.
pub(super) async fn raised_revisions(
    registry: &Registry,
    hosts: Vec<Standing>,
    last: u64,
) -> Result<BTreeMap<String, u64>, ApiError> {
    let mut raised = hosts.iter().map(|host| (host.lag.name.clone(), last)).collect_map();

    let lagging = search(registry, hosts, last, last).await?;
    raised.extend(lagging.iter().filter_map(|host| Some((host.lag.name.clone(), host.up_to_date?))));

    // Leave out the hosts that lack more than blocks. Such a change can make an earlier one look harmless; see `Search::run`.
    let no_blocks = 0;
    for host in search(registry, lagging, last, no_blocks).await? {
        raised.remove(&host.lag.name);
    }
    Ok(raised)
}

/// Returns the affected hosts, each with the revision before the first change that was found for it. Blocks count only up to the revision
/// `last_block`, so 0 ignores all of them.
async fn search(
    registry: &Registry,
    hosts: Vec<Standing>,
    last: u64,
    last_block: u64,
) -> Result<Vec<Standing>, ApiError> {
    if hosts.is_empty() {
        return Ok(Vec::new());
    }

    // A program can ban many addresses each second, and a ban is judged without the policy.
    let reader = registry.reader().clone();
    let lacks_only_last =
        |host: &Standing| host.up_to_date >= last.checked_sub(1) && host.lag.cause != LagCause::Disabled;
    let is_only_ban = hosts.iter().all(lacks_only_last) && is_ban(&reader, Revision(last))?;
    let cached = if is_only_ban { Arc::default() } else { registry.policy().await? };

    let permit = SEARCHES.acquire().await;
    let search = move |may_continue: MayContinue<'_>| {
        let _permit = permit;
        let objects = KINDS.into_iter().flat_map(|kind| cached.policy.of_kind(kind));
        let relevance = Relevance::new(objects, hosts.iter().map(|host| host.lag.name.as_str()).collect());
        Search {
            reader: &reader,
            cached: &cached,
            relevance,
            last,
            last_block,
            relies_on_policies: Cell::new(false),
            now: prepared::now(&reader),
        }
        .run(&hosts, may_continue)
    };
    Ok(parallel::calculate(search).await??)
}

fn is_ban(reader: &Reader, revision: Revision) -> Result<bool, Fatal> {
    let Some(change) = reader.past_change(revision)? else { return Ok(false) };
    let mut versions = change.events.iter().flat_map(|event| event.before.iter().chain(&event.after));
    Ok(versions.all(|record| bans::records::decode(&record.key, &record.value).is_some()))
}

/// One pass over the history, from the oldest revision that a host lacks.
struct Search<'a> {
    reader: &'a Reader,
    cached: &'a CachedPolicy,
    relevance: Relevance<'a>,
    last: u64,
    /// Blocks count up to this revision. No block influences how another change is judged.
    last_block: u64,
    /// Whether a change up to `last` was judged with the help of the current policies, as a change of a list or a tier is. If so, changes
    /// of policies after `last` count too.
    relies_on_policies: Cell<bool>,
    now: Time,
}

impl<'a> Search<'a> {
    fn run(&self, hosts: &[Standing], may_continue: MayContinue<'_>) -> Result<Vec<Standing>, Fatal> {
        let mut affected = Vec::new();
        let mut undecided = Vec::new();
        for host @ Standing { up_to_date, lag, .. } in hosts {
            match up_to_date {
                // A member without enforcement and without an endpoint only serves the API, so nobody expects it to enforce a block.
                _ if lag.cause == LagCause::Disabled && !self.relevance.has_endpoint(&lag.name) => {}
                Some(revision) => undecided.push((*revision, host)),
                None => affected.push(host.clone()),
            }
        }

        // Changes are judged by the current objects. If a host has lost a label since, a rule for that label looks harmless.
        // So the changes after `last` count too.
        let end = self.last.max(self.cached.revision.0);

        // Go through the revisions in order. A host is decided at the first revision that it lacks and that can affect it.
        let mut searched = 0;
        while let Some(oldest) = undecided.iter().map(|(revision, _)| *revision).min()
            && searched.max(oldest) < end
        {
            searched = searched.max(oldest) + 1;
            let names = if may_continue() {
                self.of_revision(Revision(searched))?
            } else {
                self.relevance.all_hosts()
            };

            let found = undecided.extract_if(.., |(revision, host)| {
                *revision < searched && names.contains(host.lag.name.as_str())
            });
            affected
                .extend(found.map(|(_, host)| Standing { up_to_date: Some(searched - 1), ..host.clone() }));
        }
        Ok(affected)
    }

    fn of_revision(&self, revision: Revision) -> Result<HostNames<'a>, Fatal> {
        let Some(change) = self.reader.past_change(revision)? else { return Ok(self.relevance.all_hosts()) };

        let of_event =
            |event: &Arc<Event>| self.of_event(event).unwrap_or_else(|| self.relevance.all_hosts());
        Ok(change.events.iter().flat_map(of_event).collect())
    }

    /// The hosts that the change of one record can affect. `None` if the record cannot be decoded.
    fn of_event(&self, event: &Event) -> Option<HostNames<'a>> {
        if let Some(node) = reported_addresses::node_of(&event.key) {
            self.rely_on_policies(event);
            return Some(self.relevance.of_addresses(node));
        }
        if event.key.as_bytes().starts_with(MEMBERS.as_bytes()) {
            return self.of_member(event);
        }

        let key = event.key.as_str().and_then(ResourceKey::parse);
        let Some(key) = key.filter(|key| key.kind == Kind::Trial || stored::is_enforced(&event.key)) else {
            return Some(HostNames::new());
        };
        let versions = decode_versions(event, |record| stored::decode(&key, &record.value).ok())?;

        let is_judged_by_policies =
            |object: &AnyResource| object.policy().is_none() && object.block().is_none();
        if versions.iter().flatten().any(is_judged_by_policies) {
            self.rely_on_policies(event);
        }

        if key.kind == Kind::Trial {
            let open = versions.iter().flatten().find_map(|version| match version {
                AnyResource::Trial(trial) if trial.status.phase == Some(TrialPhase::Open) => {
                    Some(&trial.spec)
                }
                _ => None,
            });
            return match open {
                Some(trial) => self.of_trial(trial),
                None => Some(HostNames::new()),
            };
        }

        let [before, after] =
            versions.map(|version| version.filter(|object| self.counts(object, event.revision.0)));
        Some(self.relevance.of_change(before.as_ref(), after.as_ref()))
    }

    fn rely_on_policies(&self, event: &Event) {
        if event.revision.0 <= self.last {
            self.relies_on_policies.set(true);
        }
    }

    /// Whether it matters that a revision has written or removed this version of an object.
    fn counts(&self, object: &AnyResource, revision: u64) -> bool {
        if object.block().is_some() {
            // The kernel ends a timed block by itself.
            let has_ended = object.expiries().any(|end| end <= self.now);
            return !has_ended && revision <= self.last_block;
        }

        let is_later_policy = object.policy().is_some() && revision > self.last;
        !is_later_policy || self.relies_on_policies.get()
    }

    fn of_member(&self, event: &Event) -> Option<HostNames<'a>> {
        let [before, after] = decode_versions(event, |record| {
            let member = records::decode::<MemberRecord>(&record.value).ok()?;
            Some((BTreeSet::from_iter(member.socket_addresses()), member.seen, member.restricted))
        })?;
        if before == after {
            return Some(HostNames::new());
        }

        self.rely_on_policies(event);
        Some(self.relevance.of_member())
    }

    /// The beginning and the end of a trial affect the same hosts as its objects would.
    fn of_trial(&self, trial: &TrialSpec) -> Option<HostNames<'a>> {
        let mut hosts = HostNames::new();
        for object in &trial.put {
            let object = stored::decode_unstored(object.clone().into()).ok()?;
            hosts.extend(self.of_unstored(&object.key(), Some(&object))?);
        }
        for deletion in &trial.delete {
            hosts.extend(self.of_unstored(&ResourceKey::of_deletion(deletion)?, None)?);
        }
        Some(hosts)
    }

    fn of_unstored(&self, key: &ResourceKey, object: Option<&AnyResource>) -> Option<HostNames<'a>> {
        let path = key.path().into();
        if !stored::is_enforced(&path) {
            return Some(HostNames::new());
        }

        let record = self.reader.get(&path).ok()?;
        let stored = record.map(|record| stored::decode(key, &record.value)).transpose().ok()?;
        Some(self.relevance.of_change(stored.as_ref(), object))
    }
}

/// The values before and after an event. `None` if one of them cannot be decoded.
fn decode_versions<T>(event: &Event, decode: impl Fn(&Record) -> Option<T>) -> Option<[Option<T>; 2]> {
    let version = |record: &Option<Record>| match record {
        Some(record) => decode(record).map(Some),
        None => Some(None),
    };
    Some([version(&event.before)?, version(&event.after)?])
}
