//! IPAMConfiguration: how Calico assigns addresses.
//!
//! The kind exists so that Calico's data can be applied. Its objects are stored but have no effect, because no node assigns addresses.

use super::{
    Definition,
    definition::{Cell, KindInfo, NAME, always, wide},
    ip_pool::NO_ADDRESS_MANAGEMENT,
    kind,
};
use crate::{
    schema::{Shape, object},
    validate::Checker,
};

/// Maximum of `ipCooldownSeconds`, as in Calico.
const COOLDOWN_SECONDS_MAX: i64 = 1_200;

kind! {
    /// Settings for the assignment of addresses to workloads.
    IPAMConfiguration {
        /// The settings.
        spec: IPAMConfigurationSpec,
    }
}

object! {
    /// Settings for the assignment of addresses.
    pub struct IPAMConfigurationSpec {
        /// Whether a host uses only addresses of its own blocks.
        "strictAffinity" => strict_affinity: Option<bool>,
        /// The maximum number of blocks that a host can claim; 0 for no limit.
        "maxBlocksPerHost" => max_blocks_per_host: Option<u32> as Shape::Integer(0, 1_000_000),
        /// Whether hosts claim blocks by themselves. True if omitted.
        "autoAllocateBlocks" => auto_allocate_blocks: Option<bool>,
        /// Whether a virtual machine of KubeVirt keeps its addresses: Enabled or Disabled.
        "kubeVirtVMAddressPersistence" => kube_virt_vm_address_persistence: String
            as Shape::Enum(&["Enabled", "Disabled"]),
        /// How long a released address is not assigned again, in seconds.
        "ipCooldownSeconds" => ip_cooldown_seconds: Option<i64>,
    }
}

impl Definition for IPAMConfiguration {
    const INFO: KindInfo = KindInfo {
        name: "IPAMConfiguration",
        plural: "ipamconfigurations",
        short_names: &["ipamconfig", "ipamconfigs"],
        ctl_names: &["ipamconfig", "ipamconfigs"],
        no_effect: Some(NO_ADDRESS_MANAGEMENT),
        kubectl_columns: &[
            always("StrictAffinity", Cell::Value("/spec/strictAffinity")),
            always("MaxBlocksPerHost", Cell::Value("/spec/maxBlocksPerHost")),
            always("AutoAllocateBlocks", Cell::Value("/spec/autoAllocateBlocks")),
        ],
        ctl_columns: &[
            NAME,
            always("STRICTAFFINITY", Cell::FirstOf(&["/spec/strictAffinity"], "false")),
            always("AUTOALLOCATEBLOCKS", Cell::FirstOf(&["/spec/autoAllocateBlocks"], "false")),
            wide("MAXBLOCKSPERHOST", Cell::FirstOf(&["/spec/maxBlocksPerHost"], "0")),
        ],
        ..KindInfo::DEFAULT
    };

    fn set_defaults(&mut self) {
        self.spec.strict_affinity.get_or_insert(false);
        self.spec.auto_allocate_blocks.get_or_insert(true);
        self.spec.max_blocks_per_host.get_or_insert(0);
    }

    fn check(&self, checker: &mut Checker) {
        const PATH: &str = "spec.ipCooldownSeconds";
        let Some(seconds) = self.spec.ip_cooldown_seconds else { return };
        if seconds < 0 {
            checker.invalid(PATH, seconds, format!("{PATH} in body should be greater than or equal to 0"));
        }
        if seconds > COOLDOWN_SECONDS_MAX {
            let reason = format!("{PATH} in body should be less than or equal to {COOLDOWN_SECONDS_MAX}");
            checker.invalid(PATH, seconds, reason);
        }
    }
}
