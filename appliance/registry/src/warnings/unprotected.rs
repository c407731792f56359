//! Warns of a write that leaves an interface of a member without a HostEndpoint, and so opens it to all traffic. That happens as a side
//! effect when an endpoint moves to another interface or host, or is deleted with other objects.

use appliance_cluster::records;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::{Kind, Message, ResourceKey};
use appliance_storage::{Key, Op, Reader, Record, Revision};

use super::kept::Kept;
use super::objects::{Labelled, OBJECTS_MAX, Objects};

/// The warnings about a write, which has this revision or is a dry run with the changes in `unstored`.
pub fn after_write(reader: &Reader, kept: &Kept, revision: Revision, unstored: &[Op]) -> Vec<Message> {
    let prefix = Key::from(ResourceKey::prefix(Kind::HostEndpoint, None));

    // Find the endpoints as they were before the write. For a dry run, they are still in the store.
    let stored = |op: &Op| match op {
        Op::Put { key, .. } | Op::Delete { key } if key.starts_with(&prefix) => reader.get(key).ok()?,
        _ => None,
    };
    let mut before: Vec<Record> = unstored.iter().filter_map(stored).collect();

    // For a real write, they are in the history. The whole change is read only if it has an endpoint, because it can have large objects.
    let outline = reader.outline(revision).ok().flatten().filter(|_| unstored.is_empty());
    let changed_endpoint = outline.is_some_and(|outline| {
        outline.changes.iter().any(|change| change.existed && change.key.starts_with(&prefix))
    });
    if changed_endpoint {
        let events =
            reader.past_change(revision).ok().flatten().map(|change| change.events).unwrap_or_default();
        before.extend(events.iter().filter_map(|event| event.before.clone()));
    }

    without(reader, kept, unstored, &before)
}

/// The warnings about the endpoints in `before`, the records from before a write, whose interface has no endpoint any more.
pub fn without(reader: &Reader, kept: &Kept, unstored: &[Op], before: &[Record]) -> Vec<Message> {
    let prefix = Key::from(ResourceKey::prefix(Kind::HostEndpoint, None));
    let before = before.iter().filter(|record| record.key.starts_with(&prefix));
    let mut before: Vec<Labelled> =
        before.filter_map(|record| serde_json::from_slice(&record.value).ok()).collect();

    // Keep the endpoints of members that have moved or are gone. All other endpoints are read only if there is such a one.
    let objects = Objects::new(reader, unstored).with_decoded(&kept.labelled);
    before.retain(|old| {
        let is_member = reader.get(&records::name_key(&old.spec.node)).is_ok_and(|member| member.is_some());
        let new = objects.get::<Labelled>(&ResourceKey::global(Kind::HostEndpoint, &old.metadata.name));
        is_member && !new.is_some_and(|new| covers(&new, old))
    });
    if before.is_empty() {
        return Vec::new();
    }
    let Some(all) = objects.labelled(Kind::HostEndpoint, OBJECTS_MAX) else {
        return Vec::new();
    };

    let warning = |old: &Labelled| {
        let place = match old.spec.interface_name.as_str() {
            ANY_INTERFACE => "the interfaces without an endpoint of their own".to_owned(),
            "" => format!("the interface with {}", old.spec.expected_ips.join(" or ")),
            name => name.to_owned(),
        };
        let (node, name) = (&old.spec.node, &old.metadata.name);

        // If the endpoint has changed between an interface name and addresses, it may still mean the same interface. Only the host knows
        // that, so the warning names the exception.
        let new = all.iter().find(|new| new.metadata.name == *name && new.spec.node == *node);
        let exception = match new.map(|new| &new.spec) {
            Some(new) if new.interface_name.is_empty() && old.spec.interface_name != ANY_INTERFACE => {
                format!(", unless it has {}", new.expected_ips.join(" or "))
            }
            Some(new) if old.spec.interface_name.is_empty() => {
                format!(", unless it is {}", new.interface_name)
            }
            _ => String::new(),
        };

        let key = ResourceKey::global(Kind::HostEndpoint, name);
        let text = format!(
            "host {node} accepts all traffic on {place} now{exception}: {key} does not protect it any more"
        );
        Message::from(text).about(key, "")
    };
    before.iter().filter(|old| !all.iter().any(|other| covers(other, old))).map(warning).collect()
}

/// Whether the first endpoint applies to the interface of the second one. An endpoint with an empty interface name finds its interface by
/// its addresses.
fn covers(Labelled { spec: new, .. }: &Labelled, Labelled { spec: old, .. }: &Labelled) -> bool {
    let is_same = match (new.interface_name.as_str(), old.interface_name.as_str()) {
        (ANY_INTERFACE, _) => true,
        (_, ANY_INTERFACE) => false,
        ("", "") => old.expected_ips.iter().all(|address| new.expected_ips.contains(address)),
        ("", _) | (_, "") => new.expected_ips.iter().any(|address| old.expected_ips.contains(address)),
        (new, old) => new == old,
    };
    new.node == old.node && is_same
}
