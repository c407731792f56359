//! Connects the planner to the store. The planner is pure code that turns a command such as `allow` into changes of objects, and it reads
//! only through the trait [`Source`]. [`StoreSource`] implements that trait with the state of this node, and [`read_past`] reads the
//! earlier objects that a rollback needs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use appliance_analysis::evaluator::Changes;
use appliance_cluster::records::{
    self, ABSENT, MemberId, MemberRecord, OPEN_TRIAL, feature_level, reported_addresses,
};
use appliance_planner::facts::{Facts, Past};
use appliance_planner::never_block::Remainder;
use appliance_planner::request::Request;
use appliance_planner::rollback::Rollback;
use appliance_planner::sites;
use appliance_planner::source::{PlanError, Source};
use appliance_resources::command::CommandStatus;
use appliance_resources::host::sites::Visibility;
use appliance_resources::network::HostNetwork;
use appliance_resources::{
    AnyResource, Kind, Labels, Message, Reason, ReportedAddresses, ResourceKey, Status, protection,
};
use appliance_storage::{Fatal, Key, Reader, Record, Revision};
use ipnet::IpNet;

use crate::bans::Bans;
use crate::bans::records::{net_in_key, of_addresses};
use crate::error::{ApiError, expired};
use crate::history::ListError;
use crate::policy_cache::prepared::CachedPolicy;
use crate::registry::Registry;
use crate::selection::Selection;
use crate::stored::prefix;
use crate::{spared, stored};

/// The planner's view of the store, for one attempt of a write.
pub struct StoreSource<'a> {
    reader: &'a Reader,
    bans: &'a Bans,
    /// The policy that an earlier request has prepared, which can be of an older revision.
    prepared: Option<Arc<CachedPolicy>>,
    /// The revision before the first read.
    pub(crate) revision: Revision,
    /// The revision of the record of the open trial. Zero without a trial.
    pub(crate) trial_revision: Revision,
    /// The objects that the open trial writes or deletes.
    on_trial: Changes,
    /// For a command with `--local`: the objects that only this host has.
    pub(crate) local: Vec<AnyResource>,
}

impl StoreSource<'_> {
    pub fn new(registry: &Registry) -> Result<StoreSource<'_>, ApiError> {
        let reader = registry.reader();
        let revision = reader.revision();
        let trial_revision =
            reader.get(&Key::from(OPEN_TRIAL))?.map_or(Revision::ZERO, |record| record.mod_revision);
        // A trial that only a newer version can read must not stop all commands. The guard still protects its objects.
        let on_trial = registry.open_trial_name()?.and_then(|name| registry.trial_changes(&name).ok());

        Ok(StoreSource {
            reader,
            bans: registry.bans(),
            prepared: registry.kept_policy(),
            revision,
            trial_revision,
            local: Vec::new(),
            on_trial: on_trial.unwrap_or_default(),
        })
    }

    /// The same store, in which these changes are in force instead of those of the open trial.
    pub(crate) fn with_changes(self, on_trial: Changes) -> Self {
        StoreSource { on_trial, ..self }
    }
}

impl Source for StoreSource<'_> {
    fn get(&self, key: &ResourceKey) -> Result<Option<AnyResource>, PlanError> {
        if let Some(local) = self.local.iter().find(|local| local.key() == *key) {
            return Ok(Some(local.clone()));
        }
        self.reader.get(&Key::from(key.path())).map_err(unreadable)?.as_ref().map(decode).transpose()
    }

    /// Lists the objects of a kind with these labels, without bans. An unreadable object has no effect on the hosts, and is left out.
    fn list(&self, kind: Kind, labels: &str) -> Result<Vec<AnyResource>, PlanError> {
        let selection = Selection::parse(kind, labels, "")?;
        let listed = match kind {
            Kind::GlobalNetworkSet => self.bans.list_others(self.reader, &[prefix(kind)], |_| None),
            _ => self.reader.list(&prefix(kind)),
        };
        let (_, records) = listed.map_err(unreadable)?;

        let is_selected = |local: &&AnyResource| {
            local.kind() == kind
                && selection.matches(None, &local.meta().name, local.to_value().to_string().as_bytes())
        };
        Ok(records
            .iter()
            .filter(|record| selection.selects(record))
            .filter_map(|record| decode(record).ok())
            .chain(self.local.iter().filter(is_selected).cloned())
            .collect())
    }

    fn decoded(&self, kind: Kind) -> Option<Vec<&AnyResource>> {
        let prepared = self.prepared.as_ref()?;
        // The prepared policy has exactly the stored objects of these kinds. Its endpoints also have the reported addresses in `expectedIPs`,
        // so a plan must not write them back.
        let is_of_hosts = matches!(kind, Kind::Node | Kind::HostEndpoint | Kind::FelixConfiguration);
        let is_usable = is_of_hosts && prepared.has_current(self.reader, kind);

        let local = self.local.iter().filter(|local| local.kind() == kind);
        is_usable.then(|| prepared.policy.of_kind(kind).chain(local).collect())
    }

    fn bans(&self, is_wanted: &dyn Fn(&IpNet) -> bool, limit: usize) -> Result<Vec<AnyResource>, PlanError> {
        let mut found = Vec::new();
        for key in self.bans.find(self.reader, is_wanted, limit).map_err(unreadable)? {
            if let Some(record) = self.reader.get(&key).map_err(unreadable)? {
                found.push(decode(&record)?);
            }
        }
        Ok(found)
    }

    fn bans_of(&self, address: IpAddr) -> Result<Vec<AnyResource>, PlanError> {
        of_addresses(self.reader, [address]).map_err(unreadable)?.iter().map(decode).collect()
    }

    fn on_trial(&self) -> &Changes {
        &self.on_trial
    }

    fn addresses(&self, host: &str, interface: &str) -> Result<Vec<IpAddr>, PlanError> {
        let record = self.reader.get(&reported_addresses::key(host)).map_err(unreadable)?;
        let own =
            record.map(|record| (host.to_owned(), reported_addresses::decode(&record.key, &record.value)));
        Ok(ReportedAddresses::from_iter(own).of_interface(host, interface).into_iter().collect())
    }

    fn network(&self, host: &str) -> Result<Option<HostNetwork>, PlanError> {
        records::host_network::read(self.reader, host).map_err(unreadable)
    }

    fn closes_by_default(&self) -> Result<bool, PlanError> {
        Ok(feature_level::of_cluster(self.reader).map_err(unreadable)? >= feature_level::CLOSED_BY_DEFAULT)
    }

    fn member_addresses(&self) -> Result<Vec<IpAddr>, PlanError> {
        Ok(spared::members(self.reader).map_err(unreadable)?.into_keys().collect())
    }

    fn relays(&self) -> Result<Vec<(String, IpAddr)>, PlanError> {
        let prefixes = [records::MEMBERS, ABSENT].map(Key::from);
        let (_, stored) = self.reader.list_several(&prefixes).map_err(unreadable)?;
        let members = stored.iter().filter_map(|record| records::decode::<MemberRecord>(&record.value).ok());

        Ok(members.filter_map(|member| Some((member.name, member.relay?))).collect())
    }

    fn visibility(&self, host: &str) -> Result<Visibility, PlanError> {
        let member = member_by_name(self.reader, host).map_err(unreadable)?;
        let network = self.network(host)?.unwrap_or_default();
        Ok(member.map(|member| member.visibility(&network)).unwrap_or_default())
    }

    fn joined_after(&self, host: &str, revision: u64) -> Result<bool, PlanError> {
        let name = self.reader.get(&records::name_key(host)).map_err(unreadable)?;
        Ok(name.is_some_and(|name| name.create_revision.0 > revision))
    }
}

/// The member with this name, or else the host that has not returned yet after a recovery or a restore.
pub(crate) fn member_by_name(reader: &Reader, host: &str) -> Result<Option<MemberRecord>, Fatal> {
    let name = reader.get(&records::name_key(host))?;
    if let Some(id) = name.and_then(|record| records::decode::<MemberId>(&record.value).ok()) {
        return Ok(reader
            .get(&records::member_key(id))?
            .and_then(|record| records::decode(&record.value).ok()));
    }

    let (_, absent) = reader.list(&Key::from(ABSENT))?;
    let mut absent = absent.iter().filter_map(|record| records::decode::<MemberRecord>(&record.value).ok());
    Ok(absent.find(|member| member.name == host))
}

/// Reads from the history the objects that a rollback restores.
pub async fn read_past(registry: &Registry, rollback: &Rollback) -> Result<Past, ApiError> {
    let history = registry.history();
    // The revision that the user has named: the one to undo, or else the one to return to.
    let named = rollback.undone().unwrap_or(rollback.revision);
    if registry.is_future(named) {
        let message = Message::from(format!("there is no revision {named} yet; "))
            .mention("history")
            .then(" lists them");
        return Err(Status::bad_request(message).into());
    }
    let too_old = expired(rollback.revision, history.oldest()?.0);

    // For an undo, find the objects that the undone revision has changed.
    let mut past = Past::default();
    if let Some(undone) = rollback.undone() {
        let outline = history.outline(Revision(undone))?.ok_or_else(|| too_old.clone())?;
        past.undone
            .extend(outline.changes.iter().filter_map(|change| ResourceKey::parse(change.key.as_str()?)));
    }

    // Without `keys`, the rollback is of all objects except the bans. A set that only has the name of a ban is ordinary policy.
    let keys: Option<BTreeSet<Key>> =
        rollback.keys(&past.undone).map(|keys| keys.iter().map(|key| Key::from(key.path())).collect());
    let not_bans = registry.bans().others(registry.reader())?;
    let is_wanted = move |key: &Key| match &keys {
        Some(keys) => keys.contains(key),
        None => net_in_key(key).is_none() || not_bans.contains(key),
    };

    // Read the wanted objects as they were at the revision.
    let prefixes = Kind::POLICY.map(prefix).to_vec();
    let (_, current) = registry.reader().list_again(&prefixes, &is_wanted, |_| None)?;
    let records = match history.rewind(current, prefixes, is_wanted, Revision(rollback.revision)).await {
        Ok(records) => records,
        Err(ListError::TooOld { .. }) => return Err(too_old.into()),
        Err(error @ ListError::Removed { oldest, .. }) => {
            let message = format!("{}: {error}", expired(rollback.revision, oldest.0).message);
            return Err(Status::expired(message).into());
        }
        Err(ListError::Fatal(error)) => return Err(error.into()),
    };

    // Take the networks of `never-block` out of the restored blocks, because the guard would refuse the whole rollback for them.
    let never = spared::never_blocked(registry.reader())?;
    let source = StoreSource::new(registry)?;
    for record in &records {
        let mut object = decode(record)?;
        // The earlier address of a site may belong to somebody else now.
        sites::refresh(&source, &mut object)?;
        match Remainder::of(&object, &never) {
            Remainder::Unaffected | Remainder::Conflict(_) => past.objects.push(object),
            Remainder::Part(rest) => past.objects.push(*rest),
            Remainder::Nothing => {}
        }
    }
    Ok(past)
}

impl From<PlanError> for ApiError {
    fn from(error: PlanError) -> ApiError {
        error.into_status(|why| ApiError::new(422, Some(Reason::Invalid), why).into_status()).into()
    }
}

fn decode(record: &Record) -> Result<AnyResource, PlanError> {
    let key = record.key.as_str().and_then(ResourceKey::parse);
    let key = key.ok_or_else(|| unreadable(format!("{} is not the key of an object", record.key)))?;
    let mut object =
        stored::decode(&key, &record.value).map_err(|error| unreadable(format!("{key}: {error}")))?;
    object.meta_mut().resource_version = Some(record.mod_revision.to_string());
    Ok(object)
}

fn unreadable(why: impl ToString) -> PlanError {
    PlanError::Unreadable(why.to_string())
}

/// The labels by which rules name a host: those of its protection, or else those of its Node.
pub fn labels_of_host(reader: &Reader, host: &str) -> Result<Labels, Fatal> {
    for key in [protection::endpoint_key(host), ResourceKey::global(Kind::Node, host)] {
        if let Some(record) = reader.get(&Key::from(key.path()))?
            && let Ok(object) = stored::decode(&key, &record.value)
        {
            return Ok(object.meta().labels.clone());
        }
    }
    Ok(Labels::new())
}

/// Exports the rules file from this member's own copy of the store, which needs no quorum.
pub fn export_own_copy(registry: &Registry, facts: &Facts) -> Result<CommandStatus, ApiError> {
    let source = StoreSource::new(registry)?;
    let status = Request::Export.plan(&source, facts)?.status(false);

    Ok(CommandStatus { revision: source.revision.0, ..status })
}

#[cfg(test)]
mod tests {
    use appliance_planner::request::Defaults;
    use appliance_resources::expiry::Time;
    use appliance_storage::{Author, Op};
    use serde_json::json;

    use super::*;
    use crate::testing::TestRegistry;

    async fn with_protected(hosts: &[&str]) -> TestRegistry {
        let node = TestRegistry::start_upgraded().await;
        for host in hosts {
            node.put("Node", host, json!({})).await;
            node.put("FelixConfiguration", &format!("node.{host}"), json!({})).await;
            node.put_object(AnyResource::from(protection::endpoint(host, Labels::new())).to_value()).await;
        }
        node
    }

    /// Plans a `deny` for all hosts. Returns its warnings, and the number of objects that it has decoded.
    fn plan_deny(node: &TestRegistry) -> (Vec<String>, usize) {
        let now = Time(1_800_000_000);
        let spec = serde_json::from_value(json!({"deny": {"ports": ["80/tcp"], "to": ["all"]}})).unwrap();
        let request = Request::parse(&spec, Defaults { host: None, now }).unwrap();

        let before = stored::DECODED.get();
        let plan = request.plan(&StoreSource::new(&node.registry).unwrap(), &Facts::at(now)).unwrap();
        let warnings =
            plan.status(false).warnings.iter().map(|warning| warning.message.to_string()).collect();
        (warnings, stored::DECODED.get() - before)
    }

    #[tokio::test]
    async fn command_decodes_no_host_that_the_prepared_policy_has() {
        let mut decoded = Vec::new();
        for hosts in [&["h1"][..], &["h1", "h2", "h3"]] {
            let node = with_protected(hosts).await;
            node.registry.policy().await.unwrap();
            node.put("GlobalNetworkPolicy", "later", json!({})).await;

            decoded.push(plan_deny(&node).1);
        }
        assert_eq!(decoded[0], decoded[1]);
    }

    #[tokio::test]
    async fn command_sees_the_hosts_that_have_changed_since_the_policy_was_prepared() {
        let node = with_protected(&["h1", "h2"]).await;
        node.registry.policy().await.unwrap();
        assert_eq!(plan_deny(&node).0, [""; 0]);

        node.put("Node", "h3", json!({})).await;
        node.put("FelixConfiguration", "node.h1", json!({"ipv6Support": false})).await;
        let unprotect = Op::Delete { key: protection::endpoint_key("h2").path().into() };
        node.cluster.records.txn(Author::default(), Vec::new(), vec![unprotect]).await.unwrap();

        let (warnings, _) = plan_deny(&node);
        assert!(warnings[0].starts_with("h2, h3 are not protected"), "{warnings:?}");
        assert!(warnings[1].starts_with("h1 is open for IPv6"), "{warnings:?}");

        node.registry.policy().await.unwrap();
        assert_eq!(plan_deny(&node).0, warnings);
    }
}
