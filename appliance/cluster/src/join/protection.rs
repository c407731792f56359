//! The objects of a host that joins with a labelled token. They are in the transaction that makes it a member, so it is never one
//! without policy.

use std::collections::BTreeSet;

use appliance_resources::protection::{self, Ssh};
use appliance_resources::{
    AnyResource, FelixConfiguration, HostEndpoint, Kind, Labels, Node, NodeAddress, NodeSpec, ObjectMeta,
    ResourceKey,
};
use appliance_sockets::ssh;
use appliance_storage::{Compare, Key, Op};
use serde::de::DeserializeOwned;

use crate::join::refusal::JoinRefusal;
use crate::records::record_store::{self, RecordStore};
use crate::records::{MemberRecord, new_metadata};

/// The conditions and writes for the objects.
pub(super) struct Protection<'a> {
    records: &'a RecordStore,
    pub(super) compare: Vec<Compare>,
    pub(super) then: Vec<Op>,
}

impl<'a> Protection<'a> {
    /// A host that has left can have such objects still. The token decides about their labels.
    pub(super) fn new(
        records: &'a RecordStore,
        member: &MemberRecord,
        labels: &Labels,
        ssh: &BTreeSet<u16>,
    ) -> Result<Protection<'a>, JoinRefusal> {
        let (mut protection, name) =
            (Protection { records, compare: Vec::new(), then: Vec::new() }, &member.name);
        let stored = protection.read::<Node>(&ResourceKey::global(Kind::Node, name))?;
        let mut node = stored.unwrap_or_else(|| new_node(member));
        let endpoints = records.list_local::<HostEndpoint>(&ResourceKey::prefix(Kind::HostEndpoint, None))?;
        if let Some(other) = endpoints.iter().find(|other| protection::is_in_the_way(&other.value, name)) {
            return Err(JoinRefusal::EndpointInTheWay(other.value.metadata.name.clone()));
        }
        let mut endpoint = protection::endpoint(name, labels.clone());
        if let Some(stored) = protection.read::<HostEndpoint>(&protection::endpoint_key(name))? {
            node.metadata.labels.retain(|key, _| !stored.metadata.labels.contains_key(key));
            endpoint.metadata = ObjectMeta { labels: endpoint.metadata.labels, ..stored.metadata };
        }
        node.metadata.labels.extend(labels.clone());

        let own: Option<FelixConfiguration> = protection.read(&protection::configuration_key(name))?;
        let all =
            records.list_local::<FelixConfiguration>(&ResourceKey::prefix(Kind::FelixConfiguration, None))?;
        let all: Vec<FelixConfiguration> = all.into_iter().map(|stored| stored.value).collect();
        // An older version reports no ports.
        let ports =
            if ssh.is_empty() { [22].into() } else { ssh.iter().copied().take(ssh::PORTS_MAX).collect() };
        let ssh = Ssh { ports, ..own.as_ref().map(Ssh::of).unwrap_or_default() };
        let configuration = protection::configuration(name, &node.metadata.labels, &all, &ssh);

        let mut objects: Vec<AnyResource> = vec![node.into(), endpoint.into(), configuration.into()];
        for policy in protection::policies() {
            if protection.read::<serde::de::IgnoredAny>(&policy.key())?.is_none() {
                objects.push(policy);
            }
        }
        objects.into_iter().try_for_each(|object| protection.put(object))?;
        Ok(protection)
    }

    /// Reads an object, and requires that it does not change.
    fn read<T: DeserializeOwned>(&mut self, key: &ResourceKey) -> Result<Option<T>, JoinRefusal> {
        let key = Key::from(key.path());
        let stored = self.records.get_local::<T>(&key)?;
        self.compare.push(stored.as_ref().map_or(Compare::Absent { key }, |stored| stored.unchanged()));
        Ok(stored.map(|stored| stored.value))
    }

    fn put(&mut self, mut object: AnyResource) -> Result<(), JoinRefusal> {
        let (key, metadata) = (Key::from(object.key().path()), object.meta_mut());
        if metadata.uid.is_none() {
            let new = new_metadata(&metadata.name);
            (metadata.uid, metadata.creation_timestamp) = (new.uid, new.creation_timestamp);
        }
        metadata.generation = Some(metadata.generation.unwrap_or(0).saturating_add(1));
        object.validate().map_err(|errors| {
            JoinRefusal::Malformed(format!("its {} would be invalid: {errors}", object.kind()))
        })?;
        self.then.push(record_store::put(key, &object)?);
        Ok(())
    }
}

/// The Node that the member would create itself.
fn new_node(member: &MemberRecord) -> Node {
    let addresses: BTreeSet<_> = member
        .socket_addresses()
        .map(|address| address.ip())
        .filter(|address| !address.is_loopback())
        .collect();
    let addresses = addresses
        .iter()
        .map(|address| NodeAddress { address: address.to_string(), r#type: "InternalIP".to_owned() });
    Node {
        metadata: ObjectMeta::named(&member.name),
        spec: NodeSpec { addresses: addresses.collect(), ..NodeSpec::default() },
        ..Node::default()
    }
}
