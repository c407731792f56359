//! Asks the nodes for their open connections that the policy denies: to list them in the preview of a change, or to end them (`sever`).

use std::collections::{BTreeMap, BTreeSet};

use appliance_agent::connections::messages::{Found, Operator, Purpose, Search, SearchReply};
use appliance_agent::questions::Question;
use appliance_agent::questions::ask_nodes::{AskNodes, QUESTION_BYTES_MAX};
use appliance_protocol::queries::impact::{Connections, NodeConnections, UnknownNode};
use appliance_registry::error::ApiError;
use appliance_resources::compact::{CollectMap, CompactSort};

use crate::api::Api;
use crate::call::Call;

/// Returns an entry for each of `nodes`. If a node was not asked or did not respond, its entry has only the reason.
pub(crate) async fn ask(
    api: &Api,
    call: &Call<'_>,
    nodes: BTreeSet<String>,
    revision: u64,
    purpose: Purpose,
) -> Result<BTreeMap<String, Found>, ApiError> {
    if nodes.is_empty() {
        return Ok(BTreeMap::new());
    }

    let cluster = api.cluster();
    let time_limit = purpose.time_limit();
    let question = Question::Connections(Search {
        revision,
        purpose,
        operator: operator(call),
        nodes: Some(nodes.clone()),
    });
    let answers = if cluster.restricted {
        Err("was not asked, because this host is restricted".to_owned())
    } else if question.encode().len() > QUESTION_BYTES_MAX {
        Err(format!("was not asked, because the change has more than {QUESTION_BYTES_MAX} bytes"))
    } else {
        Ok(AskNodes { question, nodes: nodes.clone(), time_limit }.send::<SearchReply>(cluster).await?)
    };

    let reply = |node: &String| -> SearchReply {
        let answer = answers.as_ref()?.get(node).cloned();
        answer.unwrap_or_else(|| Err(format!("did not answer within {}s", time_limit.as_secs())))
    };
    Ok(nodes.iter().map(|node| (node.clone(), reply(node).unwrap_or_else(unanswered))).collect_map())
}

pub(super) fn unanswered(reason: String) -> Found {
    Found { problem: Some(reason), ..Found::default() }
}

/// Combines the replies of the nodes for the response. Nodes with a connection of the caller come first.
pub(super) fn summary(answers: &BTreeMap<String, Found>) -> Connections {
    let mut all = Connections::default();
    for (node, Found { count, examples, problem, .. }) in answers {
        match problem {
            Some(reason) => all.unknown.push(UnknownNode { node: node.clone(), reason: reason.clone() }),
            None => all.answered += 1,
        }
        if !examples.is_empty() {
            all.nodes.push(NodeConnections { node: node.clone(), count: *count, examples: examples.clone() });
        }
    }

    all.nodes.compact_sort_by_key(|node| !node.examples.iter().any(|example| example.yours));
    all
}

/// Describes the caller, so that the nodes can recognise the caller's own connections.
fn operator(call: &Call<'_>) -> Operator {
    let mut sessions = call.ssh_connections().into_iter().map(|session| (session.remote, session.local));
    Operator {
        name: call.caller.name().to_owned(),
        session: sessions.next(),
        other_sessions: sessions.collect(),
        address: if call.caller.is_local { None } else { call.caller.address.parse().ok() },
    }
}
