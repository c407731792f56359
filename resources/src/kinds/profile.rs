//! Profile: rules and labels for the endpoints that name it. Its rules apply if no policy decides.

use super::definition::{Cell, KindInfo, NAME, Writers, wide};
use super::{Definition, kind};
use crate::kinds::policy_domains::{NOT_FOR_HOSTS, check_domains};
use crate::labels::Labels;
use crate::rule::Rule;
use crate::schema::object;
use crate::validate::metadata::check_labels;
use crate::validate::rule::{check_rules, refuse_hyphen_ranges, refuse_unenforced};
use crate::validate::{Checker, name};

/// The profile that allows everything. It always exists, and cannot be changed.
pub const DEFAULT_ALLOW_PROFILE: &str = "projectcalico-default-allow";

kind! {
    /// Rules and labels for the endpoints that name the profile. The rules apply to packets for which no policy decides.
    Profile {
        /// The rules and labels.
        spec: ProfileSpec,
    }
}

impl Definition for Profile {
    const INFO: KindInfo = KindInfo {
        name: "Profile",
        plural: "profiles",
        ctl_names: &["pro", "pros"],
        name_rule: name::endpoint,
        writers: Writers::Operators,
        ctl_columns: &[NAME, wide("LABELS", Cell::Labels("/spec/labelsToApply"))],
        ..KindInfo::DEFAULT
    };

    fn check_write(&self, _old: Option<&Profile>, checker: &mut Checker) {
        refuse_hyphen_ranges(checker, "spec.ingress", &self.spec.ingress);
        refuse_hyphen_ranges(checker, "spec.egress", &self.spec.egress);
    }

    fn check(&self, checker: &mut Checker) {
        for (path, rules) in [("spec.ingress", &self.spec.ingress), ("spec.egress", &self.spec.egress)] {
            check_rules(checker, path, rules);
            refuse_unenforced(checker, path, rules);
        }
        check_domains(checker, &self.spec.ingress, &self.spec.egress, Some(NOT_FOR_HOSTS));
        check_labels(checker, "spec.labelsToApply", &self.spec.labels_to_apply);
    }
}

object! {
    /// The rules and labels of a profile.
    pub struct ProfileSpec {
        /// Rules for packets to the endpoint, in the order of their evaluation.
        "ingress" => ingress: Vec<Rule>,
        /// Rules for packets from the endpoint, in the order of their evaluation.
        "egress" => egress: Vec<Rule>,
        /// Labels for the endpoints that name the profile. A label of the endpoint itself has priority.
        "labelsToApply" => labels_to_apply: Labels,
    }
}
