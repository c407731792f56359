//! The types that tell the dataplane about *trials*. A trial is a change of policy that reverts unless a user confirms it in time. The node
//! enforces its objects on top of the stored policy, and the store gets them only on confirmation.

use std::time::Duration;

use appliance_resources::{AnyResource, ResourceKey};

/// A change of policy that is enforced for a limited time.
#[derive(Clone, Debug, PartialEq)]
pub struct Trial {
    /// The name of the trial, for the report.
    pub name: String,
    /// The revision that created the trial, for the report. A later trial can have the same name.
    pub revision: u64,
    /// The objects that the trial creates or replaces.
    pub put: Vec<AnyResource>,
    /// The objects that the trial deletes.
    pub delete: Vec<ResourceKey>,
    /// How long the trial waits for a decision.
    pub duration: Duration,
}

/// What happened to a trial.
#[derive(Clone, Debug, PartialEq)]
pub enum TrialChange {
    /// The trial begins.
    Started(Box<Trial>),
    /// The objects of the trial are in the store now, in the same [`Updates`](crate::Input::Updates) or an earlier one.
    Confirmed {
        /// The name of the trial.
        name: String,
    },
    /// The trial ends without a change of the store.
    Ended {
        /// The name of the trial.
        name: String,
    },
}
