//! IPAMBlock: a block of addresses, and the workloads that have them. Calico's IP address management (IPAM) writes it.
//!
//! The kind exists so that Calico's data can be applied. Its objects are stored but have no effect, because no node assigns addresses.

use serde_json::{Map, Value};

use super::{
    Definition,
    definition::{Cell, KindInfo, NAME, always},
    ip_pool::NO_ADDRESS_MANAGEMENT,
    kind,
};
use crate::schema::object;

kind! {
    /// A block of addresses, and the workloads that have them. Calico's address management writes it.
    IPAMBlock {
        /// The range, and the state of each address.
        spec: IPAMBlockSpec,
    }
}

object! {
    /// A block of addresses, and the state of each address.
    pub struct IPAMBlockSpec {
        /// The range.
        "cidr" => cidr: String,
        /// The host that has claimed the block, as host:NAME or virtual:NAME.
        "affinity" => affinity: String,
        /// When the host has claimed the block.
        "affinityClaimTime" => affinity_claim_time: Option<String>,
        /// For each address, the index of its attributes; null for a free address.
        "allocations" => allocations: Vec<Value>,
        /// The positions of free addresses, in the order in which they are assigned.
        "unallocated" => unallocated: Vec<u32>,
        /// The owners of assigned addresses.
        "attributes" => attributes: Vec<Map<String, Value>>,
        /// A number that increases with each change of the block.
        "sequenceNumber" => sequence_number: Option<u64>,
        /// The sequence number at which each address was assigned.
        "sequenceNumberForAllocation" => sequence_number_for_allocation: Map<String, Value>,
        /// The block is being deleted.
        "deleted" => deleted: bool,
        /// Whether only the host of the block uses its addresses. No longer used.
        "strictAffinity" => strict_affinity: bool,
    }
}

impl Definition for IPAMBlock {
    const INFO: KindInfo = KindInfo {
        name: "IPAMBlock",
        plural: "ipamblocks",
        no_effect: Some(NO_ADDRESS_MANAGEMENT),
        kubectl_columns: &[
            always("CIDR", Cell::Value("/spec/cidr")),
            always("Affinity", Cell::Value("/spec/affinity")),
            always("ClaimTime", Cell::Since("/spec/affinityClaimTime")),
        ],
        ctl_columns: &[
            NAME,
            always("CIDR", Cell::Value("/spec/cidr")),
            always("AFFINITY", Cell::Value("/spec/affinity")),
        ],
        ..KindInfo::DEFAULT
    };
}
