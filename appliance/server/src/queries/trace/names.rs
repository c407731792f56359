//! Adds to a trace what its hosts know about DNS names. Each host resolves names by itself, so the addresses are not in the store.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_agent::dns_names::{NamesQuestion, NamesReply, NamesSubject, TIME_LIMIT};
use appliance_agent::questions::Question as NodeQuestion;
use appliance_agent::questions::ask_nodes::AskNodes;
use appliance_analysis::tracer::{Peer, PreparedPolicy, Question};
use appliance_registry::error::ApiError;
use appliance_resources::Status;
use appliance_resources::address::Family;
use appliance_resources::rule::domain;
use appliance_resources::text::printable;
use futures_util::future::join_all;

use crate::api::Api;

/// Upper limit for the addresses of a name that a trace follows, in each family.
const ADDRESSES_MAX: usize = 4;

/// Resolves the client and the server of a trace if they are DNS names. The host at the other end does the lookup, because its rules use
/// the addresses that it gets. Returns the notes for the response.
pub(super) async fn resolve(
    api: &Api,
    policy: &PreparedPolicy,
    question: &mut Question,
) -> Result<Vec<String>, ApiError> {
    let mut notes = Vec::new();
    if let Some(name) = policy.domain_of(&question.to) {
        question.to =
            look_up(api, "spec.to", name, policy.member_at(&question.from, question), &mut notes).await?;
    }
    if let Some(name) = policy.domain_of(&question.from) {
        question.from =
            look_up(api, "spec.from", name, policy.member_at(&question.to, question), &mut notes).await?;
    }
    Ok(notes)
}

/// Asks the hosts of the question by which names they know its addresses. Returns the notes for the answer.
pub(super) async fn add_known(api: &Api, policy: &PreparedPolicy, question: &mut Question) -> Vec<String> {
    let places = policy.places(question).unwrap_or_default();
    let pairs: Vec<(IpAddr, IpAddr)> =
        places.pairs.iter().map(|(client, server)| (client.ip(), server.ip())).collect();
    let replies =
        join_all(places.nodes.iter().map(|node| ask(api, node, NamesSubject::Pairs(pairs.clone())))).await;
    let mut notes = Vec::new();
    for (node, reply) in places.nodes.into_iter().zip(replies) {
        let Some(NamesReply::Names(all)) = reply else {
            notes.push(format!(
                "not evaluated: the addresses that {node} has for DNS names, because it does not answer"
            ));
            continue;
        };

        // A rule for a DNS name admits an address only after a program has looked the name up. The trace's own lookup does not count, so
        // assume that of a program.
        let is_client = policy.member_at(&question.from, question) == Some(node.as_str());
        let looked_up = match &question.to {
            Peer::Domain { name, .. } if is_client => Some(name.clone()),
            _ => None,
        };
        let mut unknown = BTreeSet::new();
        for ((client, server), mut names) in pairs.iter().zip(all) {
            if let Some(name) = &looked_up
                && !domain::matches_any(&names.destination, std::slice::from_ref(name))
            {
                names.destination.push(name.clone());
                unknown.insert(server.to_string());
            }
            question.names.insert((node.clone(), *client, *server), names);
        }

        if !unknown.is_empty()
            && let Some(name) = looked_up
        {
            notes.push(format!(
                "assumed: a program on {node} looks up {name} before it connects. No program has done that lately, so a rule for \
                 this name does not admit {} at the moment",
                Vec::from_iter(unknown).join(", ")
            ));
        }
    }
    notes
}

async fn look_up(
    api: &Api,
    field: &str,
    name: String,
    host: Option<&str>,
    notes: &mut Vec<String>,
) -> Result<Peer, ApiError> {
    let host = host.unwrap_or(&api.options.node_name);
    let why = match ask(api, host, NamesSubject::Lookup(name.clone())).await {
        Some(NamesReply::Addresses(all)) => {
            let of_family = |family| {
                all.iter().copied().filter(move |one| Family::of_address(*one) == family).take(ADDRESSES_MAX)
            };
            let addresses: Vec<IpAddr> = Family::ALL.into_iter().flat_map(of_family).collect();
            let texts: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
            notes.push(format!("{host} has looked up {name}: {}", texts.join(", ")));
            return Ok(Peer::Domain { name, addresses });
        }
        Some(NamesReply::Problem(why)) => printable(&why),
        Some(NamesReply::Names(_)) | None => "it does not answer".to_owned(),
    };
    let message = format!("there is no host {name:?}, and {host} cannot look it up: {why}; write an address");
    Err(Status::bad_field(field, message).into())
}

/// `None` if the host does not answer. A restricted host can ask only itself.
async fn ask(api: &Api, node: &str, subject: NamesSubject) -> Option<NamesReply> {
    if node == api.options.node_name {
        return Some(subject.answer(&api.options.dns).await);
    }
    if api.cluster().restricted {
        return None;
    }
    let question = NodeQuestion::Names(NamesQuestion { node: node.to_owned(), subject });
    let ask = AskNodes { question, nodes: [node.to_owned()].into(), time_limit: TIME_LIMIT };
    ask.send(api.cluster()).await.ok()?.remove(node)
}
