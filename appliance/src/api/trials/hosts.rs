//! Asks all hosts whether they enforce a trial. Their reports can be some seconds old, so a decision does not use them.

use std::time::Duration;

use appliance_storage::Revision;
use tokio::time::timeout;

use super::first_of;
use crate::api::respond::ApiError;
use crate::members::ask_nodes::AskNodes;
use crate::members::cluster_handle::ClusterHandle;
use crate::members::questions::Question;

/// Time limit for the answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The same for a replica, which asks through another member. A late confirmation must reach the hosts before their trial ends.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(3);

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
        let ask = AskNodes { question, nodes, time_limit: ANSWER_TIMEOUT }.send::<Option<String>>(cluster);
        let answers = timeout(TOTAL_TIMEOUT, ask).await.ok().and_then(Result::ok).unwrap_or_default();
        silent.retain(|node| !answers.contains_key(node));
        let not_tried =
            answers.into_iter().filter_map(|(node, why)| Some(format!("{node} {}", why?))).collect();
        Ok(Hosts { not_tried, silent })
    }

    /// Names the hosts that do not enforce the whole change. A login at one of them proves nothing.
    pub(super) fn not_tried(&self) -> Option<String> {
        Some(format!("not all hosts have tried the change: {}", first_of(&self.not_tried)?))
    }

    /// The warning about hosts without an answer. They must not block a decision: in a large cluster, some are always off.
    pub(super) fn warning(&self, consequence: &str) -> Option<String> {
        Some(format!("no answer from {}; such a host {consequence}", first_of(&self.silent)?))
    }
}
