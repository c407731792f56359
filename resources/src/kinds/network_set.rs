//! NetworkSet: addresses with labels in a namespace.

use super::definition::{Cell, KindInfo, NAME, Writers, wide};
use super::global_network_set::GlobalNetworkSetSpec;
use super::{Definition, kind};
use crate::kinds::metadata::refuse_namespace_label;
use crate::validate::{Checker, is_net};

kind! {
    /// A set of addresses with labels in a namespace. A selector in a rule stands for the addresses of all sets and endpoints that
    /// it selects.
    NetworkSet {
        /// The addresses.
        spec: GlobalNetworkSetSpec,
    }
}

impl Definition for NetworkSet {
    const INFO: KindInfo = KindInfo {
        name: "NetworkSet",
        plural: "networksets",
        short_names: &["netset", "netsets"],
        ctl_names: &["netsets"],
        is_namespaced: true,
        writers: Writers::Operators,
        ctl_columns: &[NAME, wide("NETS", Cell::Truncated("/spec/nets"))],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        refuse_namespace_label(checker, &Self::INFO, &self.metadata);
        checker.unique_texts("spec.nets", &self.spec.nets, is_net);
    }
}
