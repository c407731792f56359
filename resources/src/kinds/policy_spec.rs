//! `PolicySpec`, the `spec` of GlobalNetworkPolicy, NetworkPolicy and their staged forms: the endpoints to which a policy applies, and its
//! rules. A kind can leave some of the fields out of its schema.

use super::definition::{AGE, Cell, Column, NAME, always, wide};
use crate::field_error::{Cause, quoted_list};
use crate::kinds::policy_domains::{self, check_domains};
use crate::object_meta::ObjectMeta;
use crate::rule::Rule;
use crate::rule::options::{LIMIT, REJECT};
use crate::schema::{Shape, object, string_enum};
use crate::validate::rule::{check_rules, refuse_unenforced};
use crate::validate::{Checker, ONLY_IN_RULES, name};
use crate::{labels, number};

/// The tier of a policy without `tier`.
pub const DEFAULT_TIER: &str = "default";
/// The only performance hint.
pub const ASSUME_NEEDED_ON_EVERY_NODE: &str = "AssumeNeededOnEveryNode";

/// The columns of `kubectl get`.
pub(crate) const POLICY_COLUMNS: &[Column] =
    &[always("Tier", Cell::Value("/spec/tier")), always("Order", Cell::Value("/spec/order")), AGE];
/// The columns of `ctl get`.
pub(crate) const POLICY_CTL_COLUMNS: &[Column] = &[
    NAME,
    always("TIER", Cell::Value("/spec/tier")),
    wide("ORDER", Cell::Order("/spec/order")),
    wide("SELECTOR", Cell::Value("/spec/selector")),
];

/// The values of `stagedAction`.
pub(crate) const STAGED_ACTIONS: &[&str] = &["Set", "Delete", "Learn", "Ignore"];

object! {
    /// The endpoints to which a policy applies, and the rules.
    pub struct PolicySpec {
        /// What happens if the staged policy is enforced: Set creates or replaces the policy with its name, Delete deletes it, and
        /// Learn and Ignore change nothing. Set if omitted.
        "stagedAction" => staged_action: String as Shape::Enum(STAGED_ACTIONS),
        /// The name of the tier; "default" if omitted. The tier must exist.
        "tier" => tier: String,
        /// The place of the policy in its tier: a policy with a lower order is evaluated earlier. Policies without an order are
        /// the last. Policies with the same order are sorted by name.
        #[serde(serialize_with = "number::serialize")]
        "order" => order: Option<f64>,
        /// Rules for packets to the endpoint, in the order of their evaluation.
        "ingress" => ingress: Vec<Rule>,
        /// Rules for packets from the endpoint, in the order of their evaluation.
        "egress" => egress: Vec<Rule>,
        /// Selects endpoints by their labels, for example: role == 'webserver' && environment != 'test'. If it is omitted, the
        /// policy applies to all endpoints.
        "selector" => selector: String,
        /// The directions to which the policy applies. If omitted, these are the directions with rules, or Ingress if there are
        /// no rules.
        "types" => types: Vec<PolicyType>,
        /// The policy applies to each packet before connection tracking. Needs applyOnForward. Replies need rules of their own.
        /// Failsafe ports stay open, also those of hosts behind this one.
        "doNotTrack" => do_not_track: bool,
        /// The policy applies before the destination address is translated, for example to node ports. Needs applyOnForward.
        /// Allow skips all later policies of the endpoint where the packet arrived. Failsafe ports stay open, also those of hosts
        /// behind this one.
        "preDNAT" => pre_dnat: bool,
        /// The policy also applies to packets that the host forwards. Without it, a host endpoint accepts them.
        "applyOnForward" => apply_on_forward: bool,
        /// Selects workload endpoints by the labels of their service account.
        "serviceAccountSelector" => service_account_selector: String,
        /// Selects workload endpoints by the labels of their namespace.
        "namespaceSelector" => namespace_selector: String,
        /// Hints for Calico's enforcer. They have no effect here.
        "performanceHints" => performance_hints: Vec<String>,
    }
}

impl PolicySpec {
    /// The rules for one direction. They apply only if `types` has the direction.
    pub fn rules(&self, direction: PolicyType) -> &[Rule] {
        match direction {
            PolicyType::Ingress => &self.ingress,
            PolicyType::Egress => &self.egress,
        }
    }

    /// Sets the tier, its label, and the directions to which the policy applies.
    pub(crate) fn set_defaults(&mut self, metadata: &mut ObjectMeta) {
        if self.tier.is_empty() {
            self.tier = DEFAULT_TIER.to_owned();
        }
        if self.types.is_empty() {
            self.types = self.default_types();
        }
        metadata.labels.insert(labels::TIER.to_owned(), self.tier.clone());

        // Free the spare capacity. Decoding reserves room for four rules, about 3 kB, and a node keeps thousands of policies.
        self.ingress.shrink_to_fit();
        self.egress.shrink_to_fit();
    }

    /// Gives a staged policy its default action, `Set`.
    pub(crate) fn set_staged_action(&mut self) {
        if self.staged_action.is_empty() {
            self.staged_action = STAGED_ACTIONS[0].to_owned();
        }
    }

    /// The directions of a policy without `types`: those with rules, or ingress if it has no rules. They are stored, so
    /// rules that are added later do not change them.
    fn default_types(&self) -> Vec<PolicyType> {
        if self.pre_dnat {
            return vec![PolicyType::Ingress];
        }
        if self.egress.is_empty() {
            vec![PolicyType::Ingress]
        } else if self.ingress.is_empty() {
            vec![PolicyType::Egress]
        } else {
            vec![PolicyType::Ingress, PolicyType::Egress]
        }
    }

    /// Checks the rules, the selectors, and the combination of the flags.
    pub(crate) fn check(&self, checker: &mut Checker, is_namespaced: bool) {
        checker.optional_text("spec.tier", &self.tier, name::dns_label);
        check_rules(checker, "spec.ingress", &self.ingress);
        check_rules(checker, "spec.egress", &self.egress);
        checker.selector_without_global("spec.selector", &self.selector, ONLY_IN_RULES);
        checker.duplicates("spec.types", self.types.iter().map(|direction| direction.as_str()));
        self.check_stages(checker);
        check_domains(checker, &self.ingress, &self.egress, self.why_no_domains(is_namespaced));
        let accounts = &self.service_account_selector;
        checker.selector_without_global("spec.serviceAccountSelector", accounts, ONLY_IN_RULES);
        checker.selector_without_global("spec.namespaceSelector", &self.namespace_selector, ONLY_IN_RULES);
        self.check_hints(checker);
    }

    /// Refuses rules with conditions that no node enforces, such as `http`. Such a rule would match more packets than its author wants.
    pub(crate) fn refuse_unenforced(&self, checker: &mut Checker) {
        refuse_unenforced(checker, "spec.ingress", &self.ingress);
        refuse_unenforced(checker, "spec.egress", &self.egress);
    }

    /// Checks the restrictions of `doNotTrack` and `preDNAT`. A policy applies before connection tracking, before destination NAT, or after
    /// both.
    fn check_stages(&self, checker: &mut Checker) {
        if self.pre_dnat && self.do_not_track {
            checker.forbidden("spec.preDNAT", "preDNAT and doNotTrack cannot both be true");
        }
        if self.pre_dnat && !self.egress.is_empty() {
            checker.forbidden("spec.egress", "preDNAT policy cannot have any egress rules");
        }
        if self.pre_dnat && self.types.contains(&PolicyType::Egress) {
            checker.forbidden("spec.types", "preDNAT policy cannot have 'Egress' type");
        }

        for direction in [PolicyType::Ingress, PolicyType::Egress] {
            for (index, rule) in self.rules(direction).iter().enumerate() {
                let at = |key| format!("{}[{index}].metadata.annotations[{key}]", direction.rules_path());
                if self.do_not_track && rule.options().limit.is_some() {
                    checker.forbidden(
                        &at(LIMIT),
                        "a limit counts connections, which a doNotTrack policy does not know",
                    );
                }
                if (self.pre_dnat || self.do_not_track) && rule.options().rejects {
                    checker.forbidden(&at(REJECT), "a preDNAT or doNotTrack policy can only drop packets");
                }
            }
        }

        if (self.pre_dnat || self.do_not_track) && !self.apply_on_forward {
            let reason = "applyOnForward must be true if either preDNAT or doNotTrack is true";
            checker.invalid("spec.applyOnForward", false, reason);
        }
    }

    /// The reason why the rules of this policy cannot have DNS names. `None` if they can.
    fn why_no_domains(&self, is_namespaced: bool) -> Option<&'static str> {
        if is_namespaced {
            Some(policy_domains::NOT_FOR_HOSTS)
        } else if self.do_not_track {
            Some(policy_domains::UNTRACKED)
        } else if self.apply_on_forward {
            Some(policy_domains::FORWARDED)
        } else {
            None
        }
    }

    fn check_hints(&self, checker: &mut Checker) {
        let hints = &self.performance_hints;
        checker.duplicates("spec.performanceHints", hints.iter().map(String::as_str));
        for (index, hint) in hints.iter().enumerate().filter(|(_, hint)| *hint != ASSUME_NEEDED_ON_EVERY_NODE)
        {
            let reason = format!("supported values: {}", quoted_list([ASSUME_NEEDED_ON_EVERY_NODE]));
            let at = format!("spec.performanceHints[{index}]");
            checker.add_error(&at, Some(hint.as_str().into()), Cause::NotSupported, reason);
        }
    }
}

string_enum! {
    /// A direction of a policy.
    #[derive(Default, PartialOrd, Ord, Hash)]
    pub enum PolicyType {
        /// Packets to the endpoint.
        #[default]
        Ingress,
        /// Packets from the endpoint.
        Egress,
    }
}

impl PolicyType {
    /// The path of the rules for this direction in a policy or a profile.
    pub fn rules_path(self) -> &'static str {
        match self {
            PolicyType::Ingress => "spec.ingress",
            PolicyType::Egress => "spec.egress",
        }
    }
}
