//! IPAMHandle: the addresses of one workload. Calico's IP address management (IPAM) writes it.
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
    /// The addresses of one workload. Calico's address management writes it.
    IPAMHandle {
        /// The owner, and the blocks of its addresses.
        spec: IPAMHandleSpec,
    }
}

object! {
    /// The owner of addresses, and their blocks.
    pub struct IPAMHandleSpec {
        /// The id of the owner.
        "handleID" => handle_id: String,
        /// For each block, the number of addresses of the owner.
        "block" => block: Map<String, Value>,
        /// The handle is being deleted.
        "deleted" => deleted: bool,
    }
}

impl Definition for IPAMHandle {
    const INFO: KindInfo = KindInfo {
        name: "IPAMHandle",
        plural: "ipamhandles",
        no_effect: Some(NO_ADDRESS_MANAGEMENT),
        kubectl_columns: &[always("ID", Cell::Value("/spec/handleID"))],
        ctl_columns: &[NAME, always("ID", Cell::Value("/spec/handleID"))],
        ..KindInfo::DEFAULT
    };
}
