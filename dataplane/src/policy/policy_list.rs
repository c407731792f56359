//! Policies in the order of their evaluation, which a change edits in place.

use std::ops::Deref;
use std::sync::Arc;

use appliance_resources::PolicyType;

use crate::policy::rules::Rules;

/// What happens to a policy. A changed one is removed and added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    Add,
    Remove,
}

impl Edit {
    pub(crate) fn count(self, count: &mut usize) {
        match self {
            Edit::Add => *count += 1,
            Edit::Remove => *count -= 1,
        }
    }
}

/// Policies by rank. It counts those with certain rules, so that no change searches for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyList {
    /// The first field, so that a comparison of two lists rarely has to read their common beginning.
    digest: u32,
    policies: Vec<Arc<Rules>>,
    passing_ingress: usize,
    passing_egress: usize,
    limiting: usize,
    rejecting: usize,
    staged: usize,
}

impl PolicyList {
    pub(crate) fn edit(&mut self, edit: Edit, policy: &Arc<Rules>) {
        match (edit, self.policies.binary_search_by(|other| other.by_rank(policy))) {
            (Edit::Add, Err(place)) => self.policies.insert(place, Arc::clone(policy)),
            (Edit::Remove, Ok(place)) => drop(self.policies.remove(place)),
            _ => return,
        }
        self.digest ^= policy.name_hash;
        let counts = [
            (policy.has_pass(PolicyType::Ingress), &mut self.passing_ingress),
            (policy.has_pass(PolicyType::Egress), &mut self.passing_egress),
            (policy.has_limit(), &mut self.limiting),
            (policy.has_reject(), &mut self.rejecting),
            (policy.is_staged(), &mut self.staged),
        ];
        counts.into_iter().filter(|(applies, _)| *applies).for_each(|(_, count)| edit.count(count));
    }

    /// The exclusive or of the hashes of all names.
    pub(crate) fn digest(&self) -> u32 {
        self.digest
    }

    pub(crate) fn has_pass(&self, direction: PolicyType) -> bool {
        match direction {
            PolicyType::Ingress => self.passing_ingress > 0,
            PolicyType::Egress => self.passing_egress > 0,
        }
    }

    pub(crate) fn has_limit(&self) -> bool {
        self.limiting > 0
    }

    pub(crate) fn has_reject(&self) -> bool {
        self.rejecting > 0
    }

    pub(crate) fn has_staged(&self) -> bool {
        self.staged > 0
    }
}

impl Deref for PolicyList {
    type Target = [Arc<Rules>];

    fn deref(&self) -> &[Arc<Rules>] {
        &self.policies
    }
}
