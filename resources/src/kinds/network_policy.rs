//! NetworkPolicy: rules for the workload endpoints of a namespace.

use super::{
    Definition,
    definition::{KindInfo, Writers},
    kind,
    policy_spec::{POLICY_COLUMNS, POLICY_CTL_COLUMNS, PolicySpec},
};
use crate::{schema::FieldType as _, validate::Checker};

kind! {
    /// Rules for the workload endpoints of its namespace that its selector matches. Host endpoints have no namespace, so a
    /// GlobalNetworkPolicy is needed for them.
    NetworkPolicy {
        /// The endpoints to which the policy applies, and the rules.
        spec: PolicySpec as PolicySpec::SHAPE.without(&[
            "stagedAction", "doNotTrack", "preDNAT", "applyOnForward", "namespaceSelector",
        ]),
    }
}

impl Definition for NetworkPolicy {
    const INFO: KindInfo = KindInfo {
        name: "NetworkPolicy",
        plural: "networkpolicies",
        short_names: &["cnp", "caliconetworkpolicy"],
        ctl_names: &["policy", "np", "policies", "pol", "pols"],
        is_namespaced: true,
        writers: Writers::Operators,
        kubectl_columns: POLICY_COLUMNS,
        ctl_columns: POLICY_CTL_COLUMNS,
        ..KindInfo::DEFAULT
    };

    fn set_defaults(&mut self) {
        self.spec.set_defaults(&mut self.metadata);
    }

    fn check(&self, checker: &mut Checker) {
        self.spec.check(checker, Self::INFO.is_namespaced);
        self.spec.refuse_unenforced(checker);
    }

    fn tier(&self) -> Option<&str> {
        Some(&self.spec.tier)
    }
}
