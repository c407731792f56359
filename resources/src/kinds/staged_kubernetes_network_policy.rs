//! StagedKubernetesNetworkPolicy: a draft of a NetworkPolicy of Kubernetes.
//!
//! The kind exists so that Calico's manifests can be applied. Its objects are stored but have no effect on packets.

use serde_json::{Map, Value};

use super::{
    Definition,
    definition::{Cell, KindInfo, NAME, Writers, wide},
    kind,
    policy_spec::STAGED_ACTIONS,
};
use crate::schema::{Shape, object};

kind! {
    /// A NetworkPolicy of Kubernetes that is prepared but not enforced.
    StagedKubernetesNetworkPolicy {
        /// The pods to which the policy applies, and the rules.
        spec: StagedKubernetesNetworkPolicySpec,
    }
}

object! {
    /// The pods to which a policy applies, and the rules, with the fields of Kubernetes.
    pub struct StagedKubernetesNetworkPolicySpec {
        /// What happens if the staged policy is enforced: Set creates or replaces the policy with its name, Delete deletes it, and
        /// Learn and Ignore change nothing. Set if omitted.
        "stagedAction" => staged_action: String as Shape::Enum(STAGED_ACTIONS),
        /// Selects pods by their labels, with matchLabels and matchExpressions.
        "podSelector" => pod_selector: Map<String, Value>,
        /// Rules for packets to the pods.
        "ingress" => ingress: Vec<Map<String, Value>>,
        /// Rules for packets from the pods.
        "egress" => egress: Vec<Map<String, Value>>,
        /// The directions to which the policy applies. If omitted, these are Ingress, and Egress if there are egress rules.
        "policyTypes" => policy_types: Vec<String> as Shape::List(&Shape::Enum(&["Ingress", "Egress"])),
    }
}

impl Definition for StagedKubernetesNetworkPolicy {
    const INFO: KindInfo = KindInfo {
        name: "StagedKubernetesNetworkPolicy",
        plural: "stagedkubernetesnetworkpolicies",
        short_names: &["sknp"],
        ctl_names: &["stagedkubernetespolicy", "sknp", "stagedkubernetespolicies", "skpol", "skpols"],
        is_namespaced: true,
        writers: Writers::Operators,
        no_effect: Some("staged policies are not enforced"),
        ctl_columns: &[NAME, wide("PODSELECTOR", Cell::Labels("/spec/podSelector/matchLabels"))],
        ..KindInfo::DEFAULT
    };

    fn set_defaults(&mut self) {
        if self.spec.staged_action.is_empty() {
            self.spec.staged_action = STAGED_ACTIONS[0].to_owned();
        }
        // Unlike in Calico's policies, egress rules do not remove Ingress.
        if self.spec.policy_types.is_empty() {
            self.spec.policy_types.push("Ingress".to_owned());
            if !self.spec.egress.is_empty() {
                self.spec.policy_types.push("Egress".to_owned());
            }
        }
    }
}
