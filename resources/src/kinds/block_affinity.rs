//! BlockAffinity: the host that has claimed a block of addresses. Calico's IP address management (IPAM) writes it.
//!
//! The kind exists so that Calico's data can be applied. Its objects are stored but have no effect, because no node assigns addresses.

use super::{
    Definition,
    definition::{Cell, KindInfo, NAME, always},
    ip_pool::NO_ADDRESS_MANAGEMENT,
    kind,
};
use crate::schema::{Shape, object};

kind! {
    /// The host that has claimed a block of addresses. Calico's address management writes it.
    BlockAffinity {
        /// The block and the host.
        spec: BlockAffinitySpec,
    }
}

object! {
    /// A block of addresses, and the host that has claimed it.
    pub struct BlockAffinitySpec {
        /// The state of the claim: confirmed, pending or pendingDeletion.
        "state" => state: String as Shape::Enum(&["", "confirmed", "pending", "pendingDeletion"]),
        /// The name of the host.
        "node" => node: String,
        /// The type of the owner: host or virtual.
        "type" => r#type: String,
        /// The range of the block.
        "cidr" => cidr: String,
        /// The claim is being deleted.
        "deleted" => deleted: bool,
    }
}

impl Definition for BlockAffinity {
    const INFO: KindInfo = KindInfo {
        name: "BlockAffinity",
        plural: "blockaffinities",
        short_names: &["affinity", "affinities"],
        no_effect: Some(NO_ADDRESS_MANAGEMENT),
        kubectl_columns: &[
            always("CIDR", Cell::Value("/spec/cidr")),
            always("Node", Cell::Value("/spec/node")),
            always("Type", Cell::Value("/spec/type")),
        ],
        ctl_columns: &[
            NAME,
            always("CIDR", Cell::Value("/spec/cidr")),
            always("NODE", Cell::Value("/spec/node")),
        ],
        ..KindInfo::DEFAULT
    };
}
