//! StagedNetworkPolicy: a NetworkPolicy that is not enforced yet. Hosts only count the packets that it would deny.

use super::{
    Definition,
    definition::{KindInfo, Writers},
    kind,
    policy_spec::{POLICY_COLUMNS, POLICY_CTL_COLUMNS, PolicySpec},
};
use crate::{schema::FieldType as _, validate::Checker};

kind! {
    /// A NetworkPolicy that is prepared but not enforced.
    StagedNetworkPolicy {
        /// The endpoints to which the policy applies, and the rules.
        spec: PolicySpec as PolicySpec::SHAPE.without(&[
            "doNotTrack", "preDNAT", "applyOnForward", "namespaceSelector",
        ]),
    }
}

impl Definition for StagedNetworkPolicy {
    const INFO: KindInfo = KindInfo {
        name: "StagedNetworkPolicy",
        plural: "stagednetworkpolicies",
        short_names: &["scnp", "snp"],
        ctl_names: &["stagedpolicy", "snp", "stagedpolicies", "spol", "spols"],
        is_namespaced: true,
        writers: Writers::Operators,
        no_effect: Some("hosts only count what they would deny"),
        kubectl_columns: POLICY_COLUMNS,
        ctl_columns: POLICY_CTL_COLUMNS,
        ..KindInfo::DEFAULT
    };

    fn set_defaults(&mut self) {
        self.spec.set_defaults(&mut self.metadata);
        self.spec.set_staged_action();
    }

    fn check(&self, checker: &mut Checker) {
        self.spec.check(checker, Self::INFO.is_namespaced);
    }

    fn tier(&self) -> Option<&str> {
        Some(&self.spec.tier)
    }
}
