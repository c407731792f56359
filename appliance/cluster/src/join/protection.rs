//! The protection of a host that joins with labels or options of `protect` in its token. It is in the transaction that makes the host a member, so that the
//! host is never a member without policy.

use std::collections::BTreeSet;

use appliance_resources::command::ProtectSpec;
use appliance_resources::{Node, NodeAddress, NodeSpec, ObjectMeta};
use appliance_storage::{Compare, Op};

use crate::join::refusal::JoinRefusal;
use crate::records::MemberRecord;

/// Plans a protection, and runs the guards of a write. The registry does this, and is in a crate above this one.
pub trait Protector: Sync {
    fn protect(&self, host: &JoiningHost) -> impl Future<Output = Result<Protection, JoinRefusal>> + Send;
}

pub struct JoiningHost {
    /// Its record, with the address of its request in `seen`.
    pub member: MemberRecord,
    /// The labels and the options of its token.
    pub protect: ProtectSpec,
    pub ssh_ports: BTreeSet<u16>,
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
