//! Sends a question to the nodes, and collects their answers.
//!
//! Only the members of the Raft group have connections to all nodes. So a replica asks one of them at `/cluster/questions`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::peers::member_client::RequestError;
use appliance_resources::compact::CollectMap;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::questions::Question;

const PATH: &str = "/cluster/questions";

/// Maximum size of a question. The members copy it for each node.
pub const QUESTION_BYTES_MAX: usize = 1024 * 1024;

/// A question with the nodes whose answers are needed.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AskNodes {
    pub question: Question,
    pub nodes: BTreeSet<String>,
    pub time_limit: Duration,
}

impl AskNodes {
    /// The answers by node. Nodes that do not answer in time are missing.
    pub async fn send<Reply: DeserializeOwned>(
        self,
        cluster: &ClusterHandle,
    ) -> Result<BTreeMap<String, Reply>, RequestError> {
        if cluster.records.raft().status().is_replica {
            let body = serde_json::to_vec(&self).unwrap_or_default();
            return cluster.ask_group(&cluster.client_tls(), PATH, &body, self.time_limit * 2).await;
        }
        let answers = self.send_directly(cluster).await?.into_iter();
        Ok(answers
            .filter_map(|(node, answer)| Some((node, serde_json::from_slice(&answer).ok()?)))
            .collect_map())
    }

    /// Sends the question over this member's own connections, so the member must be in the Raft group. The answers are not decoded.
    pub async fn send_directly(
        &self,
        cluster: &ClusterHandle,
    ) -> Result<BTreeMap<String, Vec<u8>>, RequestError> {
        let mut members = cluster.records.members_local()?;
        members.retain(|member| self.nodes.contains(&member.name));
        let ids = members.iter().map(|member| member.id.0).collect();

        let delivery = self.question.delivery();
        let mut answers =
            cluster.transport.ask_all(self.question.encode(), delivery, &ids, self.time_limit).await;
        Ok(members
            .into_iter()
            .filter_map(|member| Some((member.name, answers.remove(&member.id.0)?)))
            .collect_map())
    }
}
