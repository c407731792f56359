//! Questions that a member asks every node, and their answers.

use appliance_consensus::transport::NodeQuestion;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::live_trace::local::{LocalTracer, TraceRequest};

/// Questions that may wait.
pub(crate) const WAITING_MAX: usize = 64;

/// A question to every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Question {
    /// Does the node answer? The answer is empty.
    Ping,
    /// A command for a live trace. Only the nodes that it names answer.
    LiveTrace(TraceRequest),
}

impl Question {
    pub(crate) fn encode(self) -> Vec<u8> {
        // Only a map with other keys than strings could fail.
        serde_json::to_vec(&self).unwrap_or_default()
    }
}

/// Answers questions until the node stops. A question of a newer version gets no answer.
pub(crate) async fn run(mut questions: mpsc::Receiver<NodeQuestion>, tracer: LocalTracer) {
    while let Some(NodeQuestion { content, answer }) = questions.recv().await {
        match serde_json::from_slice(&content) {
            Ok(Question::Ping) => answer(Vec::new()),
            Ok(Question::LiveTrace(request)) => tracer.answer(request, answer),
            Err(error) => tracing::debug!("this version does not know a question: {error}"),
        }
    }
}
