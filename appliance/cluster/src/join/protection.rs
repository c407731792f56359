//! Decides what a join token with labels, or with options of `protect`, does for the host that joins. The resulting objects are written in
//! the transaction that makes the host a member, so that the host is never a member without policy.
//!
//! A token can stay in a disk image for years. So it does not overwrite the protection or the labels that a person has given to that node
//! name since the token was created.

use std::collections::BTreeSet;

use appliance_resources::command::ProtectSpec;
use appliance_resources::{Kind, Node, NodeAddress, NodeSpec, ObjectMeta, ResourceKey, protection};
use appliance_storage::{Compare, Key, Op, Revision};

use crate::faults;
use crate::join::refusal::JoinRefusal;
use crate::records::record_store::{RecordStore, RecordStoreError};
use crate::records::{self, MemberRecord, TokenRecord};

/// Plans the objects of a protection, and runs the guards of a write on them. The registry implements this, in a crate above this one.
pub trait Protector: Sync {
    fn protect(&self, host: &JoiningHost) -> impl Future<Output = Result<Protection, JoinRefusal>> + Send;
}

/// A host whose protection is to be planned.
pub struct JoiningHost {
    /// Its record, with the address of its request in `seen`.
    pub member: MemberRecord,
    pub effect: TokenEffect,
    pub ssh_ports: BTreeSet<u16>,
}

/// What a token with labels or options does for a host.
pub enum TokenEffect {
    /// The host gets these labels and options.
    Protects(Box<ProtectSpec>),
    /// The protection of its name stays. Only the SSH ports that the host has found are added.
    KeepsProtection,
}

impl TokenEffect {
    /// Compares the token with what the cluster has for this name. `None` for a token without labels and options. `is_approved` says that
    /// `member replace` has promised the host its name.
    pub(crate) fn of(
        records: &RecordStore,
        token: &TokenRecord,
        name: &str,
        is_approved: bool,
    ) -> Result<Option<TokenEffect>, RecordStoreError> {
        let Some(mut protect) = token.protection() else { return Ok(None) };
        if faults::loses_ssh_on() {
            protect.ssh_on = None;
        }

        let read = |key: ResourceKey| records.reader().get(&Key::from(key.path()));
        let endpoint = read(protection::endpoint_key(name))?;
        let settings = read(protection::configuration_key(name))?;
        let node_key = ResourceKey::global(Kind::Node, name);
        let node = records.get_local::<Node>(&Key::from(node_key.path()))?;

        // The token applies in full if it is newer than all objects of the name. The exception is a host that takes over the name by an
        // approval: its token must also have been created for this name.
        let changes = endpoint.iter().chain(&settings).map(|record| record.mod_revision);
        let last_change =
            changes.chain(node.as_ref().map(|node| node.revision)).max().unwrap_or(Revision::ZERO);
        let is_meant_for_name = !is_approved || token.node_name.is_some();
        if is_meant_for_name && is_newer(records, token, last_change)? {
            return Ok(Some(TokenEffect::Protects(Box::new(protect))));
        }
        if endpoint.is_some() {
            return Ok(Some(TokenEffect::KeepsProtection));
        }

        // The token promises a closed host, but the labels of the name stay.
        if let Some(node) = node {
            protect.labels.retain(|key, _| !node.value.metadata.labels.contains_key(key));
        }
        Ok(Some(TokenEffect::Protects(Box::new(protect))))
    }
}

/// Whether a person has created the token after this revision. A retired token counts as older.
pub(crate) fn is_newer(
    records: &RecordStore,
    token: &TokenRecord,
    revision: Revision,
) -> Result<bool, RecordStoreError> {
    let stored = records.reader().get(&records::token_key(&token.id))?;

    Ok(stored.is_some_and(|stored| stored.create_revision > revision))
}

/// The conditions and writes of a protection.
pub struct Protection {
    pub compare: Vec<Compare>,
    pub then: Vec<Op>,
}

/// The Node that a member would create itself.
pub fn node_of(member: &MemberRecord) -> Node {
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
