//! ClusterAccess: who may reach the cluster's own ports. There is one object, `default`. This kind is not from Calico.

use ipnet::IpNet;

use super::{
    Definition,
    definition::{AGE, APPLIANCE, Cell, KindInfo, NAME, always},
    kind,
    safety_settings::only_default,
};
use crate::{
    rule::cidr::parse_net,
    schema::object,
    validate::{Checker, is_exact_net},
};

/// The name of the only object.
pub const CLUSTER_ACCESS: &str = "default";

/// Upper limit for the networks, because each connection to the API is compared with all of them.
const NETS_MAX: usize = 1_000;

kind! {
    /// Limits who can connect to the API port and the peer port of each host. Without this object, everyone can. The only object has
    /// the name default.
    ClusterAccess {
        /// The networks.
        spec: ClusterAccessSpec,
    }
}

impl Definition for ClusterAccess {
    const INFO: KindInfo = KindInfo {
        name: "ClusterAccess",
        plural: "clusteraccesses",
        group: &APPLIANCE,
        name_rule: only_default,
        kubectl_columns: &[always("Nets", Cell::Value("/spec/nets")), AGE],
        ctl_columns: &[NAME, always("NETS", Cell::Truncated("/spec/nets"))],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        checker.unique_texts("spec.nets", &self.spec.nets, is_exact_net);
        if self.spec.nets.len() > NETS_MAX {
            checker.invalid(
                "spec.nets",
                self.spec.nets.len(),
                format!("must have at most {NETS_MAX} entries"),
            );
        }
    }
}

object! {
    /// The networks.
    pub struct ClusterAccessSpec {
        /// The addresses and ranges of administrators, of programs, and of hosts that will join, for example 10.0.0.0/8. Members
        /// need no entry.
        "nets" => nets: Vec<String>,
    }
}

impl ClusterAccessSpec {
    /// The networks without their host bits. An invalid entry admits nobody.
    pub fn parsed_nets(&self) -> Vec<IpNet> {
        self.nets.iter().filter_map(|net| parse_net(net)).map(|net| net.trunc()).collect()
    }
}
