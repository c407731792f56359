//! Passes the commands of a live trace (start, read and stop) from another member to the dataplane of this host. A live trace follows real
//! packets through the rules in the kernel.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use appliance_dataplane::Input;
use appliance_resources::packet::live_trace::{Reply, TraceCommand};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

/// A command for some hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceRequest {
    /// The same for all commands of a trace.
    pub(crate) id: u64,
    pub(crate) nodes: BTreeSet<String>,
    pub(crate) command: TraceCommand,
}

/// Runs the commands of live traces on this host. It is created before the dataplane starts, and connected to it later. Clones share the
/// connection.
#[derive(Clone)]
pub struct LocalTracer {
    node_name: String,
    dataplane: Arc<OnceLock<mpsc::WeakSender<Input>>>,
}

impl LocalTracer {
    pub fn new(node_name: &str) -> LocalTracer {
        LocalTracer { node_name: node_name.to_owned(), dataplane: Arc::default() }
    }

    pub fn connect(&self, dataplane: &mpsc::Sender<Input>) {
        self.dataplane.get_or_init(|| dataplane.downgrade());
    }

    /// Answers in the background, if the request names this host. The queue of the dataplane limits the number of tasks.
    pub fn answer(&self, request: TraceRequest, answer: impl FnOnce(Vec<u8>) + Send + 'static) {
        let TraceRequest { id, nodes, command } = request;
        if !nodes.contains(&self.node_name) {
            return;
        }

        let answer = |reply: Reply| answer(serde_json::to_vec(&reply).unwrap_or_default());
        let Some(dataplane) = self.dataplane.get().and_then(mpsc::WeakSender::upgrade) else {
            return answer(Err("the node does not enforce policy".to_owned()));
        };

        let (reply, mut replied) = mpsc::channel(1);
        if dataplane.try_send(Input::LiveTrace { id, command, reply }).is_err() {
            return answer(Err("the node is busy with changes of policy".to_owned()));
        }
        tokio::spawn(async move {
            if let Some(reply) = replied.recv().await {
                answer(reply);
            }
        });
    }
}
