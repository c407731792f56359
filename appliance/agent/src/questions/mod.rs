//! Questions about a host that only its own node can answer, such as what listens on it.
//!
//! A member that needs the answer for a request sends a [`Question`] to all nodes with [`ask_nodes`]. On each node, [`run`] passes the
//! question to the module that answers it. Most questions name the nodes that are meant, and the others stay silent.

pub mod ask_nodes;
pub mod host_facts;
pub mod port_rules;
pub mod trace_session;

use appliance_analysis::diagnosis::Inquiry;
use appliance_consensus::transport::{Delivery, NodeQuestion};
use appliance_resources::packet::live_trace::TraceCommand;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use self::port_rules::PortRulesQuestion;
use crate::connections::local::LocalConnections;
use crate::connections::messages::{Purpose, Search};
use crate::dns_names::NamesQuestion;
use crate::enforce::guard_files::GuardFiles;
use crate::enforce::last_rules::LastRulesQuestion;
use crate::live_trace::local::{LocalTracer, TraceRequest};
use crate::services::{ServicesQuestion, ServicesReply};
use crate::traffic::{Traffic, TrafficQuestion};
use crate::trials::in_force;

/// A question to every node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Question {
    /// Does the node answer? The answer is empty.
    Ping,
    /// Which open connections does the policy deny?
    Connections(Search),
    /// A command for a live trace. Only the nodes that it names answer.
    LiveTrace(TraceRequest),
    /// Does the node enforce the trial that this revision created? If not, the answer is the reason.
    Trial(u64),
    /// What listens on the host?
    Services(ServicesQuestion),
    /// What has the host recorded?
    Traffic(TrafficQuestion),
    /// What does the host know about DNS names?
    Names(NamesQuestion),
    /// How do the rules that the host keeps differ from its store?
    LastRules(LastRulesQuestion),
    /// Which DNAT rules of other programs does the host have for a port?
    PortRules(PortRulesQuestion),
    /// What listens on some ports, and what has stopped some clients?
    HostFacts(Inquiry),
}

impl Question {
    pub fn encode(&self) -> Vec<u8> {
        // Only a map with other keys than strings could fail.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Whether the question may be sent again. One with an effect must arrive at most once.
    fn delivery(&self) -> Delivery {
        let has_effect = match self {
            Question::Connections(search) => matches!(search.purpose, Purpose::Sever),
            Question::LiveTrace(request) => request.command != TraceCommand::Read,
            Question::Ping
            | Question::Trial(_)
            | Question::Services(_)
            | Question::Traffic(_)
            | Question::Names(_)
            | Question::LastRules(_)
            | Question::PortRules(_)
            | Question::HostFacts(_) => false,
        };

        if has_effect { Delivery::Once } else { Delivery::Repeatable }
    }
}

/// Answers questions until the node stops. A question of a newer version gets no answer.
pub async fn run(
    mut questions: mpsc::Receiver<NodeQuestion>,
    connections: LocalConnections,
    tracer: LocalTracer,
    traffic: Traffic,
    files: GuardFiles,
) {
    let report = &connections.report;
    while let Some(NodeQuestion { content, answer }) = questions.recv().await {
        match serde_json::from_slice(&content) {
            Ok(Question::Ping) => answer(Vec::new()),
            Ok(Question::Connections(search)) => connections.answer(search, answer),
            Ok(Question::LiveTrace(request)) => tracer.answer(request, answer),
            Ok(Question::Trial(created)) => {
                let why = in_force::why_not_tried(&report.borrow(), created);
                answer(serde_json::to_vec(&why).unwrap_or_default());
            }
            Ok(Question::Services(request)) if request.nodes.contains(&connections.node_name) => {
                let reply = ServicesReply::new(connections.clone(), traffic.drop_problems.clone(), request);
                tokio::spawn(async move {
                    reply.await.map(|reply| answer(serde_json::to_vec(&reply).unwrap_or_default()))
                });
            }
            Ok(Question::Traffic(request)) if request.nodes.contains(&connections.node_name) => {
                let traffic = traffic.clone();
                tokio::spawn(async move {
                    answer(serde_json::to_vec(&traffic.answer(request.subject).await).unwrap_or_default())
                });
            }
            Ok(Question::Names(request)) if request.node == connections.node_name => {
                let names = connections.dns.clone();
                tokio::spawn(async move {
                    answer(serde_json::to_vec(&request.subject.answer(&names).await).unwrap_or_default())
                });
            }
            Ok(Question::LastRules(request)) if request.nodes.contains(&connections.node_name) => {
                let reply = request.answer(
                    files.clone(),
                    connections.registry.clone(),
                    connections.node_name.clone(),
                );
                tokio::spawn(async move { answer(reply.await) });
            }
            Ok(Question::PortRules(request)) if request.nodes.contains(&connections.node_name) => {
                tokio::spawn(async move {
                    let rules = port_rules::read(request.port).await;
                    rules.map(|rules| answer(serde_json::to_vec(&rules).unwrap_or_default()))
                });
            }
            Ok(Question::HostFacts(inquiry)) if inquiry.hosts.contains(&connections.node_name) => {
                let traffic = traffic.clone();
                tokio::spawn(async move {
                    let facts = host_facts::read(inquiry, &traffic).await;
                    facts.map(|facts| answer(serde_json::to_vec(&facts).unwrap_or_default()))
                });
            }
            Ok(
                Question::Services(_)
                | Question::Traffic(_)
                | Question::Names(_)
                | Question::LastRules(_)
                | Question::PortRules(_)
                | Question::HostFacts(_),
            ) => {}
            Err(error) => tracing::debug!("this version does not know a question: {error}"),
        }
    }
}
