//! StagedGlobalNetworkPolicy: a GlobalNetworkPolicy that is not enforced yet. Hosts only count the packets that it would deny.

use super::{
    Definition,
    definition::{KindInfo, Writers},
    kind,
    policy_spec::{POLICY_COLUMNS, POLICY_CTL_COLUMNS, PolicySpec},
};
use crate::validate::{Checker, name};

kind! {
    /// A GlobalNetworkPolicy that is prepared but not enforced.
    StagedGlobalNetworkPolicy {
        /// The endpoints to which the policy applies, and the rules.
        spec: PolicySpec,
    }
}

impl Definition for StagedGlobalNetworkPolicy {
    const INFO: KindInfo = KindInfo {
        name: "StagedGlobalNetworkPolicy",
        plural: "stagedglobalnetworkpolicies",
        short_names: &["sgnp"],
        ctl_names: &["sgnp", "sgnps"],
        name_rule: name::policy,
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
