//! GlobalNetworkPolicy: rules for all endpoints that its selector matches.

use super::{
    Definition,
    definition::{KindInfo, Writers},
    kind,
    policy_spec::{POLICY_COLUMNS, POLICY_CTL_COLUMNS, PolicySpec},
};
use crate::{
    schema::FieldType as _,
    validate::{Checker, name, rule::refuse_hyphen_ranges},
};

kind! {
    /// Rules for all endpoints that its selector matches. For each packet, the tiers and their policies are evaluated in their
    /// order. The first rule that matches decides. If a policy of a tier applies to the endpoint but no rule matches, the
    /// default action of the tier decides.
    GlobalNetworkPolicy {
        /// The endpoints to which the policy applies, and the rules.
        spec: PolicySpec as PolicySpec::SHAPE.without(&["stagedAction"]),
    }
}

impl Definition for GlobalNetworkPolicy {
    const INFO: KindInfo = KindInfo {
        name: "GlobalNetworkPolicy",
        plural: "globalnetworkpolicies",
        short_names: &["gnp", "cgnp", "calicoglobalnetworkpolicies"],
        ctl_names: &["gnp", "gnps"],
        name_rule: name::policy,
        writers: Writers::Operators,
        kubectl_columns: POLICY_COLUMNS,
        ctl_columns: POLICY_CTL_COLUMNS,
        ..KindInfo::DEFAULT
    };

    fn set_defaults(&mut self) {
        self.spec.set_defaults(&mut self.metadata);
    }

    fn check_write(&self, _old: Option<&GlobalNetworkPolicy>, checker: &mut Checker) {
        refuse_hyphen_ranges(checker, "spec.ingress", &self.spec.ingress);
        refuse_hyphen_ranges(checker, "spec.egress", &self.spec.egress);
    }

    fn check(&self, checker: &mut Checker) {
        self.spec.check(checker, Self::INFO.is_namespaced);
        self.spec.refuse_unenforced(checker);
    }

    fn tier(&self) -> Option<&str> {
        Some(&self.spec.tier)
    }
}
