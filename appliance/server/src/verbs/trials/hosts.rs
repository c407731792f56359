//! Asks all hosts directly whether they enforce a trial, when it is confirmed or aborted. Their regular reports can be some seconds old,
//! which is too old for that decision.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_agent::questions::Question;
use appliance_agent::questions::ask_nodes::AskNodes;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::record_store::Versioned;
use appliance_registry::error::ApiError;
use appliance_registry::open_trial::OpenTrial;
use appliance_storage::Revision;
use tokio::time::timeout;

use super::first_of;
use crate::enforcement::silent_hosts;

/// Time limit for the answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for the whole request, which a replica sends through another member. It is short, because a late confirmation must reach the
/// hosts before their trial ends.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The hosts that are not known to enforce a trial.
pub(crate) struct Hosts {
    /// Each host that does not enforce the whole change, with its reason.
    not_tried: Vec<String>,
    silent: Vec<String>,
    /// The silent hosts that were not absent before the trial. `None` if the question has failed.
    lost: Option<Vec<String>>,
}

impl Hosts {
    pub(crate) async fn ask(
        cluster: &ClusterHandle,
        trial: &Versioned<OpenTrial>,
    ) -> Result<Hosts, ApiError> {
        let still_down = &silent_hosts(cluster)? & &trial.value.absent;
        let (answers, silent) = ask(cluster, trial.revision, &still_down).await?;
        let lost = answers.is_some().then(|| silent.difference(&trial.value.absent).cloned().collect());
        let not_tried = answers
            .unwrap_or_default()
            .into_iter()
            .filter_map(|(node, why)| Some(format!("{node} {}", why?)))
            .collect();
        Ok(Hosts { not_tried, silent: silent.into_iter().collect(), lost })
    }

    /// All reasons against a confirmation. A login proves nothing at a host that does not enforce the whole change. A host that
    /// the change has cut off, for example from its VPN, would be cut off again by the confirmed policy, without a time limit.
    pub(crate) fn objections(&self) -> Vec<String> {
        let not_tried =
            first_of(&self.not_tried).map(|hosts| format!("not all hosts have tried the change: {hosts}"));
        let lost = match &self.lost {
            Some(lost) => first_of(lost)
                .map(|hosts| format!("the change may have cut off {hosts}: no answer during the trial")),
            None => Some("this node cannot ask the other hosts; another node may be able to".to_owned()),
        };
        not_tried.into_iter().chain(lost).collect()
    }

    /// The warning about hosts without an answer. In a large cluster, some are always off.
    pub(crate) fn warning(&self, consequence: &str) -> Option<String> {
        Some(format!("no answer from {}; such a host {consequence}", first_of(&self.silent)?))
    }
}

/// The hosts that do not answer before a trial begins. Empty if the question fails, because then nothing is known.
pub(crate) async fn absent(cluster: &ClusterHandle) -> Result<BTreeSet<String>, ApiError> {
    let (answers, silent) = ask(cluster, Revision::ZERO, &silent_hosts(cluster)?).await?;
    Ok(if answers.is_some() { silent } else { BTreeSet::new() })
}

/// For each host that answers, why it does not enforce the trial.
type Answers = BTreeMap<String, Option<String>>;

/// Asks about the trial that a revision created. Returns the answers unless the question fails, and the hosts without an answer.
/// It does not wait for the hosts that are `down`.
async fn ask(
    cluster: &ClusterHandle,
    created: Revision,
    down: &BTreeSet<String>,
) -> Result<(Option<Answers>, BTreeSet<String>), ApiError> {
    let mut nodes: BTreeSet<String> =
        cluster.records.members_local()?.into_iter().map(|member| member.name).collect();
    let ask =
        AskNodes { question: Question::Trial(created.0), nodes: &nodes - down, time_limit: ANSWER_TIMEOUT };
    let answers: Option<Answers> = timeout(TOTAL_TIMEOUT, ask.send(cluster)).await.ok().and_then(Result::ok);
    nodes.retain(|node| answers.as_ref().is_none_or(|answers| !answers.contains_key(node)));
    Ok((answers, nodes))
}
