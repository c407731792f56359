//! GlobalNetworkSet: addresses that selectors find by the labels of the set.

use super::definition::{Cell, KindInfo, NAME, Writers, wide};
use super::{Definition, kind};
use crate::blocks;
use crate::kinds::metadata::refuse_namespace_label;
use crate::schema::object;
use crate::validate::{Checker, is_net};

kind! {
    /// A set of addresses with labels. A selector in a rule stands for the addresses of all sets and endpoints that it selects.
    /// A set with the label appliance/block: "true" is a block instead: all hosts drop the connections from its addresses, until
    /// the time in its annotation appliance/expires if it has one.
    GlobalNetworkSet {
        /// The addresses.
        spec: GlobalNetworkSetSpec,
    }
}

impl Definition for GlobalNetworkSet {
    const INFO: KindInfo = KindInfo {
        name: "GlobalNetworkSet",
        plural: "globalnetworksets",
        short_names: &["gns"],
        ctl_names: &["gnetsets", "gns"],
        writers: Writers::Operators,
        ctl_columns: &[NAME, wide("NETS", Cell::Truncated("/spec/nets"))],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        refuse_namespace_label(checker, &Self::INFO, &self.metadata);
        blocks::check(checker, &self.metadata);
        // Host bits are allowed; the enforcer removes them.
        checker.unique_texts("spec.nets", &self.spec.nets, is_net);
    }
}

object! {
    /// The addresses of a set, as the operator wrote them. [`crate::parse_net`] parses them.
    pub struct GlobalNetworkSetSpec {
        /// IPv4 and IPv6 addresses and ranges, for example 192.0.2.0/24.
        "nets" => nets: Vec<String>,
    }
}
