//! Lists the hosts of the cluster with their labels, for commands that take `role=web` in place of names, and for shell completion.
//!
//! The copy of one node is enough for this, so it also works without a quorum.

use std::collections::BTreeMap;

use appliance_planner::peers::label;
use appliance_protocol::path;
use appliance_protocol::status::{MemberRole, MemberStatus};
use appliance_resources::compact::CollectMap;
use appliance_resources::protection::is_own_endpoint;
use appliance_resources::{HostEndpoint, Kind, Labels, Message};
use serde_json::Value;

use crate::client::Client;
use crate::client::api_path::{collection_path, with_query};
use crate::error::ClientError;
use crate::exit::CommandError;
use crate::response::decode;
use crate::{cluster_status, object};

/// The labels of each host.
pub(crate) async fn hosts(client: &Client) -> Result<BTreeMap<String, Labels>, ClientError> {
    let mut hosts = BTreeMap::new();
    for node in list(client, Kind::Node).await? {
        hosts.insert(object::name(&node).to_owned(), decode(&node["metadata"]["labels"]).unwrap_or_default());
    }

    // For a protected host, rules match the labels of its HostEndpoint. An operator can change those without changing the Node.
    hosts.extend(protected(client).await?);
    Ok(hosts)
}

/// The labels of each protected host.
pub(crate) async fn protected(client: &Client) -> Result<BTreeMap<String, Labels>, ClientError> {
    let endpoints = list(client, Kind::HostEndpoint).await?;
    let endpoints = endpoints.iter().filter_map(|endpoint| decode::<HostEndpoint>(endpoint).ok());

    Ok(endpoints
        .filter(is_own_endpoint)
        .map(|endpoint| (endpoint.spec.node, endpoint.metadata.labels))
        .collect_map())
}

/// The members of the cluster. The list is empty if the node does not tell them.
pub(crate) async fn members(client: &Client) -> Vec<MemberStatus> {
    let status = client
        .get_without_retry(path::STATUS)
        .await
        .ok()
        .and_then(|status| cluster_status::read(&status).ok());

    let mut members = status.map(|status| status.members).unwrap_or_default();
    members.retain(|member| member.role != MemberRole::Removed);
    members
}

/// The names of the hosts that some words mean. As in a rule, the labels in one word must all match.
pub(crate) async fn resolve(client: &Client, words: &[String]) -> Result<Vec<String>, CommandError> {
    let mut known = BTreeMap::new();
    if words.iter().any(|word| word.contains('=')) {
        known = hosts(client).await?;

        // A removed host keeps its labels until somebody deletes it.
        let members = members(client).await;
        known.retain(|name, _| members.is_empty() || members.iter().any(|member| member.name == *name));
    }

    let mut names = Vec::new();
    for word in words {
        let (labels, plain): (Vec<&str>, Vec<&str>) = word.split(',').partition(|part| part.contains('='));
        names.extend(plain.into_iter().map(str::to_lowercase));
        if labels.is_empty() {
            continue;
        }

        let wanted = labels.iter().copied().map(label).collect::<Result<Vec<_>, _>>()?;
        let matching =
            known.iter().filter(|(_, has)| wanted.iter().all(|(key, value)| has.get(key) == Some(value)));
        let matching = Vec::from_iter(matching.map(|(name, _)| name.clone()));
        if matching.is_empty() {
            let labels = labels.join(",");
            let message = Message::from(format!("no host has {labels}; "))
                .mention("status --all")
                .then(" lists the hosts and their labels");
            return Err(message.into());
        }
        names.extend(matching);
    }

    names.sort_unstable();
    names.dedup();
    Ok(names)
}

/// The objects of a kind.
pub(crate) async fn list(client: &Client, kind: Kind) -> Result<Vec<Value>, ClientError> {
    let path = with_query(&collection_path(kind, None), &[("resourceVersion", Some("0"))]);
    Ok(object::items(&client.without_warnings(client.get(&path)).await?).to_vec())
}
