//! Converts the records of the store to updates for the dataplane.
//!
//! An object with a value that this version cannot read closes the endpoints that depend on it. A record that is no object at all is
//! passed on as deleted, and the NodeReport lists it. NodeReports have another key prefix,
//! so the status never influences policy.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_cluster::records::reported_addresses;
use appliance_dataplane::Update;
use appliance_registry::bans;
use appliance_registry::stored::{Unreadable, decode, is_enforced};
use appliance_resources::node_configuration::is_setting_of_other_node;
use appliance_resources::{AnyResource, InterfaceAddresses, Refusal, ResourceKey};
use appliance_storage::{Event, Key, Record};

/// In a message with more updates, the further policies and objects of other hosts stay encoded.
const DECODED_MAX: usize = 128;

/// Objects that the dataplane did not receive, because they could not be decoded.
pub(crate) type Refusals = BTreeMap<ResourceKey, Refusal>;

/// Converts records to updates. Remembers the keys of the objects that the dataplane has, and the refused objects.
#[derive(Default)]
pub(crate) struct Translator {
    /// The name of this host.
    node: String,
    /// The keys of the objects that the dataplane has, except the bans, which are too many. The keys share their memory with those of the
    /// store.
    passed_on: BTreeSet<Key>,
    /// Whether the dataplane has got any ban. The next list must then remove all bans first.
    has_passed_bans: bool,
    /// The nodes whose addresses the dataplane has.
    reporting: BTreeSet<String>,
    pub(crate) refusals: Refusals,
}

impl Translator {
    pub(crate) fn new(node: &str) -> Translator {
        Translator { node: node.to_owned(), ..Translator::default() }
    }

    /// Returns an update for each record, and a deletion for each earlier object that no longer exists.
    pub(crate) fn on_list(&mut self, records: impl IntoIterator<Item = impl Borrow<Record>>) -> Vec<Update> {
        let mut missing = std::mem::take(&mut self.passed_on);
        let mut missing_nodes = std::mem::take(&mut self.reporting);
        self.refusals.clear();

        let mut updates: Vec<Update> = Vec::new();
        if self.has_passed_bans {
            updates.push(Update::NoBans);
        }
        for record in records {
            let record = record.borrow();
            if let Some(node) = reported_addresses::node_of(&record.key) {
                missing_nodes.remove(node);
                updates.push(self.set_addresses(node, record));
                continue;
            }
            let Some(key) = resource_key(&record.key) else { continue };
            missing.remove(&record.key);
            let update = self.set(key, record);
            self.push(&mut updates, update, Some(record));
        }

        updates.extend(missing.iter().filter_map(resource_key).map(Update::Deleted));
        updates.extend(missing_nodes.into_iter().map(no_addresses));
        updates
    }

    /// Like `on_list`, for a list whose bans are already decoded.
    pub(crate) fn on_list_with_bans(&mut self, records: Vec<Record>, mut bans: Vec<Update>) -> Vec<Update> {
        let others = self.on_list(records);
        self.has_passed_bans |= !bans.is_empty();

        // The dataplane adds sorted addresses to its sets several times as fast.
        bans.sort_by_cached_key(|update| match update {
            Update::Ban { ban, .. } => Some(ban.net),
            _ => None,
        });

        // The bans come last, because the other updates remove the earlier bans, and the sets that have become bans.
        bans.splice(..0, others);
        bans
    }

    /// Returns an update for each event that concerns the dataplane.
    pub(crate) fn on_events(&mut self, events: &[Arc<Event>]) -> Vec<Update> {
        let mut updates = Vec::with_capacity(events.len());
        for event in events {
            if let Some(update) = self.on_event(event) {
                self.push(&mut updates, update, event.after.as_ref());
            }
        }
        updates
    }

    /// Adds an update to a message. In a long message, an object that the dataplane does not keep whole is replaced by its record.
    fn push(&self, updates: &mut Vec<Update>, update: Update, record: Option<&Record>) {
        let update = match (update, record) {
            (Update::Set(object), Some(record))
                if updates.len() >= DECODED_MAX && !self.is_kept_whole(&object) =>
            {
                Update::Encoded {
                    key: object.key(),
                    value: Arc::clone(&record.value),
                    decode: |key, value| decode(key, value).ok(),
                }
            }
            (update, _) => update,
        };
        updates.push(update);
    }

    fn is_kept_whole(&self, object: &AnyResource) -> bool {
        match object {
            AnyResource::HostEndpoint(endpoint) => endpoint.spec.node == self.node,
            AnyResource::WorkloadEndpoint(endpoint) => endpoint.spec.node == self.node,
            _ => object.policy().is_none() && !is_setting_of_other_node(&object.key(), &self.node),
        }
    }

    /// The update for one event. `None` if its record does not concern the dataplane.
    pub(crate) fn on_event(&mut self, event: &Arc<Event>) -> Option<Update> {
        if let Some(node) = reported_addresses::node_of(&event.key) {
            return Some(match &event.after {
                Some(record) => self.set_addresses(node, record),
                None => {
                    self.reporting.remove(node);
                    no_addresses(node.to_owned())
                }
            });
        }
        let key = resource_key(&event.key)?;
        Some(match &event.after {
            Some(record) => self.set(key, record),
            None => {
                self.refusals.remove(&key);
                self.passed_on.remove(&event.key);
                Update::Deleted(key)
            }
        })
    }

    fn set_addresses(&mut self, node: &str, record: &Record) -> Update {
        self.reporting.insert(node.to_owned());
        let interfaces = reported_addresses::decode(&record.key, &record.value);
        Update::Addresses { node: node.to_owned(), interfaces }
    }

    /// The update for a written object. An object that cannot be decoded is refused, and the update deletes it.
    fn set(&mut self, key: ResourceKey, record: &Record) -> Update {
        let update = match bans::records::decode(&record.key, &record.value) {
            Some(ban) => Ok(Update::Ban { name: key.name.clone(), ban }),
            None => decode(&key, &record.value).map(|resource| Update::Set(Box::new(resource))),
        };
        match update {
            Ok(update) => {
                self.refusals.remove(&key);
                if matches!(update, Update::Ban { .. }) {
                    self.has_passed_bans = true;
                } else {
                    self.passed_on.insert(record.key.clone());
                }
                update
            }
            Err(unreadable) => {
                match &unreadable {
                    Unreadable::Json(reason) => {
                        tracing::warn!("{key} cannot be read from the store, treating as missing: {reason}");
                    }
                    // The same text as in Felix, for operators who search their logs for it.
                    Unreadable::Resource(reason) => {
                        tracing::warn!("Validation failed for {key}, treating as missing: {reason}");
                    }
                }
                let reason = unreadable.to_string();
                self.passed_on.remove(&record.key);
                let refusal = Refusal { kind: key.kind.name().to_owned(), name: key.name.clone(), reason };
                self.refusals.insert(key.clone(), refusal);
                Update::Deleted(key)
            }
        }
    }
}

fn no_addresses(node: String) -> Update {
    Update::Addresses { node, interfaces: InterfaceAddresses::default() }
}

/// Returns `None` for other records, and for kinds that this version does not serve.
fn resource_key(key: &Key) -> Option<ResourceKey> {
    key.as_str().filter(|_| is_enforced(key)).and_then(ResourceKey::parse)
}

#[cfg(test)]
mod tests {
    use appliance_registry::stored::POLICY_PREFIX;
    use appliance_resources::Kind;
    use appliance_resources::blocks::ban::Ban;
    use appliance_storage::Revision;
    use serde_json::json;

    use super::*;
    use crate::keys::is_policy;

    fn record(name: &str, spec: serde_json::Value) -> Record {
        let value = json!({
            "apiVersion": "projectcalico.org/v3", "kind": "HostEndpoint", "metadata": {"name": name}, "spec": spec,
        });
        Record {
            key: Key::from(format!("{POLICY_PREFIX}hostendpoints/{name}")),
            value: value.to_string().into_bytes().into(),
            create_revision: Revision(2),
            mod_revision: Revision(2),
            version: 1,
        }
    }

    fn good(name: &str) -> Record {
        record(name, json!({"node": "n1", "interfaceName": "eth0"}))
    }

    fn deleted(record: &Record) -> Arc<Event> {
        Arc::new(Event {
            revision: Revision(3),
            key: record.key.clone(),
            before: Some(record.clone()),
            after: None,
        })
    }

    fn set(record: Record) -> Arc<Event> {
        Arc::new(Event { revision: Revision(3), key: record.key.clone(), before: None, after: Some(record) })
    }

    /// `+name` for an object that was set, `-name` for one that was deleted.
    fn text(updates: &[Update]) -> Vec<String> {
        let line = |update: &Update| match update {
            Update::Set(resource) => format!("+{}", resource.meta().name),
            Update::Encoded { key, value, decode } => {
                format!("encoded {}", decode(key, value).unwrap().meta().name)
            }
            Update::Ban { name, .. } => format!("+{name}"),
            Update::Deleted(key) => format!("-{}", key.name),
            Update::NoBans => "no bans".to_owned(),
            Update::KeptBans(_) => unreachable!("only the dataplane keeps bans"),
            Update::Addresses { node, interfaces } if interfaces.is_empty() => {
                format!("{node} is missing_nodes")
            }
            Update::Addresses { node, .. } => format!("{node} reports"),
        };
        updates.iter().map(line).collect()
    }

    fn event(translator: &mut Translator, event: Arc<Event>) -> Vec<String> {
        text(translator.on_event(&event).as_slice())
    }

    #[test]
    fn second_list_reports_missing_objects_as_deleted() {
        let mut translator = Translator::default();
        assert_eq!(text(&translator.on_list([good("a"), good("b")])), ["+a", "+b"]);
        assert_eq!(text(&translator.on_list([good("b"), good("c")])), ["+b", "+c", "-a"]);
        assert_eq!(text(&translator.on_list([good("b"), good("c")])), ["+b", "+c"], "only once");
    }

    #[test]
    fn long_message_has_only_the_objects_of_this_host_decoded() {
        let mut records = Vec::from_iter((0..DECODED_MAX).map(|number| good(&format!("e{number}"))));
        records.push(good("other"));
        records.push(record("own", json!({"node": "n2", "interfaceName": "eth0"})));
        records.push(record("invalid", json!("no spec")));
        let events = Vec::from_iter(records.iter().cloned().map(set));

        for is_list in [false, true] {
            let mut translator = Translator::new("n2");
            let updates = if is_list { translator.on_list(&records) } else { translator.on_events(&events) };

            assert_eq!(text(&updates[DECODED_MAX..]), ["encoded other", "+own", "-invalid"]);
            assert_eq!(translator.refusals.len(), 1);
        }
    }

    #[test]
    fn second_list_replaces_the_bans_of_the_first() {
        let mut translator = Translator::default();
        let ban = Ban { net: "192.0.2.1/32".parse().unwrap(), end: None };
        let mut list = |name: &str| {
            let bans = vec![Update::Ban { name: name.to_owned(), ban }];
            text(&translator.on_list_with_bans(vec![good("a")], bans))
        };

        assert_eq!(list("first"), ["+a", "+first"]);
        assert_eq!(list("second"), ["no bans", "+a", "+second"]);
    }

    #[test]
    fn addresses_of_hosts_are_passed_on_until_their_record_is_deleted() {
        let mut translator = Translator::default();
        let report = |node: &str, interfaces: &str| Record {
            key: reported_addresses::key(node),
            value: format!(r#"{{"interfaces": {interfaces}}}"#).into_bytes().into(),
            ..good("a")
        };
        let addresses = r#"{"eth0": ["10.0.0.1"]}"#;
        let listed = [good("a"), report("n1", addresses), report("n2", addresses)];
        assert_eq!(text(&translator.on_list(&listed)), ["+a", "n1 reports", "n2 reports"]);
        assert_eq!(text(&translator.on_list(&listed[..2])), ["+a", "n1 reports", "n2 is missing_nodes"]);
        assert_eq!(event(&mut translator, set(report("n2", addresses))), ["n2 reports"]);
        assert_eq!(event(&mut translator, set(report("n2", "7"))), ["n2 is missing_nodes"], "not readable");
        assert_eq!(event(&mut translator, deleted(&report("n1", addresses))), ["n1 is missing_nodes"]);
        assert_eq!(text(&translator.on_list(&listed[..1])), ["+a", "n2 is missing_nodes"]);
    }

    #[test]
    fn records_that_are_no_policy_are_ignored() {
        let mut translator = Translator::default();
        let report = Key::from(ResourceKey::global(Kind::NodeReport, "n1").path());
        for key in [report, Key::from("/appliance/v1/members/0000000000000001"), Key::from("/other")] {
            assert!(!is_policy(&key), "{key}");
            assert!(event(&mut translator, set(Record { key, ..good("a") })).is_empty());
        }
        assert!(is_policy(&good("a").key) && is_policy(&reported_addresses::key("n1")));
    }

    #[test]
    fn invalid_record_is_deleted_and_refused_until_it_is_fixed() {
        let mut translator = Translator::default();
        let mut garbage = good("a");
        garbage.value = b"{".as_slice().into();
        for bad in [garbage, record("a", json!("no spec"))] {
            assert_eq!(event(&mut translator, set(good("a"))), ["+a"]);
            assert!(translator.refusals.is_empty());
            assert_eq!(event(&mut translator, set(bad)), ["-a"]);
            let refusal = translator.refusals.values().next().expect("refused");
            assert_eq!((refusal.kind.as_str(), refusal.name.as_str()), ("HostEndpoint", "a"));
            assert!(!refusal.reason.is_empty());
        }
        assert_eq!(event(&mut translator, deleted(&good("a"))), ["-a"]);
        assert!(translator.refusals.is_empty(), "a deleted object is not refused");
    }

    #[test]
    fn record_under_the_wrong_key_is_refused() {
        let mut translator = Translator::default();
        let mut moved = good("a");
        moved.key = Key::from(format!("{POLICY_PREFIX}hostendpoints/b"));
        assert_eq!(event(&mut translator, set(moved)), ["-b"]);
        let refusal = translator.refusals.values().next().expect("refused");
        assert_eq!(refusal.reason, "Validation failed: the record describes HostEndpoint(a)");
    }

    #[test]
    fn decoded_objects_are_passed_on_without_validation() {
        let mut translator = Translator::default();
        assert_eq!(event(&mut translator, set(record("a", json!({})))), ["+a"]);
        assert!(translator.refusals.is_empty(), "the dataplane validates it");
    }

    #[test]
    fn unknown_kinds_are_ignored() {
        let mut translator = Translator::default();
        let mut foreign = good("a");
        foreign.key = Key::from(format!("{POLICY_PREFIX}unknowns/a"));
        assert!(event(&mut translator, set(foreign)).is_empty());
    }
}
