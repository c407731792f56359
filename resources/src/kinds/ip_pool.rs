//! IPPool: addresses that Calico assigns to workloads.
//!
//! The kind exists so that Calico's data can be applied. Its objects are stored but have no effect, because no node assigns addresses.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde_json::{Map, Value};

use super::{
    Definition,
    definition::{AGE, Cell, KindInfo, NAME, always, wide},
    kind,
};
use crate::address::Family;
use crate::{
    rule::cidr::parse_cidr,
    schema::{Shape, object},
    validate::Checker,
};

/// Why the kinds for address management have no effect.
pub(crate) const NO_ADDRESS_MANAGEMENT: &str = "the appliance does not assign addresses";

/// When packets between hosts are encapsulated.
const TUNNEL_MODES: &[&str] = &["Never", "Always", "CrossSubnet"];

kind! {
    /// A range of addresses that Calico assigns to workloads.
    IPPool {
        /// The range, and how its addresses are used.
        spec: IPPoolSpec,
        /// Conditions that other programs write. They are only stored.
        status: Map<String, Value>,
    }
}

object! {
    /// A range of addresses, and how they are used.
    pub struct IPPoolSpec {
        /// The range, for example 10.65.0.0/16. It cannot be changed.
        "cidr" => cidr: String,
        /// When packets between hosts are encapsulated with VXLAN: Never, Always or CrossSubnet.
        "vxlanMode" => vxlan_mode: String as Shape::Enum(TUNNEL_MODES),
        /// When packets between hosts are encapsulated with IPIP: Never, Always or CrossSubnet.
        "ipipMode" => ipip_mode: String as Shape::Enum(TUNNEL_MODES),
        /// Whether the source address of packets that leave the pool is translated.
        "natOutgoing" => nat_outgoing: bool,
        /// No new addresses are assigned from the pool.
        "disabled" => disabled: bool,
        /// The pool is not announced with BGP.
        "disableBGPExport" => disable_bgp_export: bool,
        /// The prefix length of the blocks that hosts claim. It cannot be changed.
        "blockSize" => block_size: Option<u32> as Shape::Integer(0, 128),
        /// Selects the hosts that assign addresses from the pool. All hosts if omitted.
        "nodeSelector" => node_selector: String,
        /// Selects the namespaces that get addresses from the pool.
        "namespaceSelector" => namespace_selector: String,
        /// What the addresses are used for: Workload, Tunnel or LoadBalancer.
        "allowedUses" => allowed_uses: Vec<String>
            as Shape::List(&Shape::Enum(&["Workload", "Tunnel", "LoadBalancer"])),
        /// Whether addresses are assigned to every workload, or only to workloads that request them. Automatic if omitted.
        "assignmentMode" => assignment_mode: String as Shape::Enum(&["Automatic", "Manual"]),
    }
}

impl Definition for IPPool {
    const INFO: KindInfo = KindInfo {
        name: "IPPool",
        plural: "ippools",
        short_names: &["ipp", "ipps", "pool", "pools"],
        ctl_names: &["ipp", "ipps", "pool", "pools"],
        has_status_path: true,
        no_effect: Some(NO_ADDRESS_MANAGEMENT),
        kubectl_columns: &[
            always("CIDR", Cell::Value("/spec/cidr")),
            always("VXLAN", Cell::Value("/spec/vxlanMode")),
            always("IPIP", Cell::Value("/spec/ipipMode")),
            always("NAT", Cell::Value("/spec/natOutgoing")),
            always("Allocatable", Cell::Condition("Allocatable", "status")),
            AGE,
        ],
        ctl_columns: &[
            NAME,
            always("CIDR", Cell::Value("/spec/cidr")),
            wide("NAT", Cell::FirstOf(&["/spec/natOutgoing"], "false")),
            wide("IPIPMODE", Cell::FirstOf(&["/spec/ipipMode"], "Never")),
            wide("VXLANMODE", Cell::FirstOf(&["/spec/vxlanMode"], "Never")),
            wide("DISABLED", Cell::FirstOf(&["/spec/disabled"], "false")),
            wide("DISABLEBGPEXPORT", Cell::FirstOf(&["/spec/disableBGPExport"], "false")),
            always("SELECTOR", Cell::Value("/spec/nodeSelector")),
            wide("ASSIGNMENTMODE", Cell::Value("/spec/assignmentMode")),
        ],
        ..KindInfo::DEFAULT
    };

    fn set_defaults(&mut self) {
        for (value, default) in
            [(&mut self.spec.node_selector, "all()"), (&mut self.spec.assignment_mode, "Automatic")]
        {
            if value.is_empty() {
                *value = default.to_owned();
            }
        }
    }

    fn check(&self, checker: &mut Checker) {
        let spec = &self.spec;
        match parse_cidr(&spec.cidr) {
            None => checker.invalid("spec.cidr", spec.cidr.as_str(), "must be a range such as 10.65.0.0/16"),
            Some(net) => spec.check_range(checker, net),
        }
        if is_on(&spec.ipip_mode) && is_on(&spec.vxlan_mode) {
            checker.forbidden("spec.vxlanMode", "ipipMode and vxlanMode cannot both be enabled");
        }
        spec.check_uses(checker);
        for (field, selector) in
            [("nodeSelector", &spec.node_selector), ("namespaceSelector", &spec.namespace_selector)]
        {
            let reason = format!("global() selector is not valid for IPPool {field}");
            checker.selector_without_global(&format!("spec.{field}"), selector, &reason);
        }
    }

    fn check_write(&self, old: Option<&IPPool>, checker: &mut Checker) {
        let Some(IPPool { spec: old, .. }) = old else { return };
        let new = &self.spec;
        const GUIDE: &str = "follow IP pool migration guide to avoid corruption.";
        if new.cidr != old.cidr {
            checker.invalid("spec.cidr", new.cidr.as_str(), format!("CIDR cannot be changed; {GUIDE}"));
        }
        if let (Some(size), Some(old_size)) = (new.block_size, old.block_size)
            && size != old_size
        {
            checker.invalid("spec.blockSize", size, format!("Block size cannot be changed; {GUIDE}"));
        }
    }
}

fn is_on(tunnel_mode: &str) -> bool {
    !tunnel_mode.is_empty() && tunnel_mode != "Never"
}

/// Ranges from which no pool can assign addresses, and their names.
const LINK_LOCAL: [(IpNet, &str); 2] = [
    (
        IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16)),
        "IPv4 link local range 169.254.0.0/16",
    ),
    (
        IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10)),
        "IPv6 link local range fe80::/10",
    ),
];

impl IPPoolSpec {
    /// Checks what depends on the range and its IP version.
    fn check_range(&self, checker: &mut Checker, net: IpNet) {
        let mut invalid = |reason: String| checker.invalid("spec.cidr", self.cidr.as_str(), reason);
        if net.trunc() != net {
            invalid(format!("IPPool CIDR must be strictly masked: use {}", net.trunc()));
        }
        for (range, name) in LINK_LOCAL {
            if range.contains(&net.addr()) || net.contains(&range.addr()) {
                invalid(format!("IPPool CIDR overlaps with {name}"));
            }
        }

        let family = Family::of(&net);
        // The allowed prefix lengths of a block, and the default one.
        let (sizes, default_size) = family.select((20..=32, 26), (116..=128, 122));
        // A block size of 0 counts as omitted.
        let size = self.block_size.filter(|size| *size != 0);
        if !self.disabled && u32::from(net.prefix_len()) > size.unwrap_or(default_size) {
            invalid(
                "IP pool size is too small for use with Calico IPAM. It must be equal to or greater than the block size."
                    .to_owned(),
            );
        }
        if let Some(size) = size.filter(|size| !sizes.contains(size)) {
            let reason =
                "blockSize must be between 20 and 32 for IPv4 pools, and between 116 and 128 for IPv6 pools";
            checker.invalid("spec.blockSize", size, reason);
        }
        if family == Family::V6 && is_on(&self.ipip_mode) {
            checker.forbidden("spec.ipipMode", "IPIP is not supported on IPv6 pools");
        }
    }

    /// Checks the settings that are valid only for some uses.
    fn check_uses(&self, checker: &mut Checker) {
        let has = |wanted: &str| self.allowed_uses.iter().any(|given| given == wanted);
        let (for_load_balancers, for_tunnels) = (has("LoadBalancer"), has("Tunnel"));
        for (is_wrong, field, reason) in [
            (
                for_load_balancers && (is_on(&self.ipip_mode) || is_on(&self.vxlan_mode)),
                "allowedUses",
                "LoadBalancer IP pool cannot have IPIP or VXLAN enabled",
            ),
            (
                for_load_balancers && (has("Workload") || for_tunnels),
                "allowedUses",
                "LoadBalancer cannot be combined with Workload or Tunnel allowed uses",
            ),
            (
                for_load_balancers && self.disable_bgp_export,
                "disableBGPExport",
                "LoadBalancer IP pools cannot disable BGP export",
            ),
            (
                for_load_balancers && self.node_selector != "all()",
                "nodeSelector",
                "IP Pool with AllowedUse LoadBalancer must have nodeSelector set to all()",
            ),
            (
                for_tunnels && !self.namespace_selector.is_empty(),
                "namespaceSelector",
                "IP Pool with AllowedUse Tunnel cannot have namespaceSelector",
            ),
        ] {
            if is_wrong {
                checker.forbidden(&format!("spec.{field}"), reason);
            }
        }
    }
}
