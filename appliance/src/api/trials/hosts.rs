//! Asks all hosts whether they enforce a trial. Their reports can be some seconds old, so a decision does not use them.

use std::time::Duration;

use appliance_storage::Revision;

use super::first_of;
use crate::api::respond::ApiError;
use crate::members::ask_nodes::AskNodes;
use crate::members::cluster_handle::ClusterHandle;
use crate::members::questions::Question;

/// Time limit for the answers. A confirmation must still reach the hosts before they return.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The hosts that are not known to enforce a trial.
pub(super) struct Hosts {
    /// Each host that does not enforce the whole change, with its reason.
    not_tried: Vec<String>,
    silent: Vec<String>,
}

impl Hosts {
    /// Asks about the trial that a revision created.
    pub(super) async fn ask(cluster: &ClusterHandle, created: Revision) -> Result<Hosts, ApiError> {
        let mut silent: Vec<String> =
            cluster.records.members_local()?.into_iter().map(|member| member.name).collect();
        let (question, nodes) = (Question::Trial(created.0), silent.iter().cloned().collect());
        let answers =
            AskNodes { question, nodes, time_limit: ANSWER_TIMEOUT }.send::<Option<String>>(cluster).await?;
        silent.retain(|node| !answers.contains_key(node));
        let not_tried =
            answers.into_iter().filter_map(|(node, why)| Some(format!("{node} {}", why?))).collect();
        Ok(Hosts { not_tried, silent })
    }

    /// The operator may have checked the access to a host that does not enforce the change.
    pub(super) fn refusal(&self) -> Option<String> {
        Some(format!(
            "not all hosts have tried the change: {}; abort the trial and start it again, or keep the change with \"appliance ctl \
             trial confirm --force\" (spec.force)",
            first_of(&self.not_tried)?
        ))
    }

    /// The warning about hosts without an answer. They must not block a decision: in a large cluster, some are always off.
    pub(super) fn warning(&self, consequence: &str) -> Option<String> {
        Some(format!("no answer from {}; such a host {consequence}", first_of(&self.silent)?))
    }
}
