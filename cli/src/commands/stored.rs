//! Request helpers that several commands share: they read stored objects as typed resources, and send queries that involve other hosts.

use appliance_protocol::request::{Query, Request};
use appliance_resources::nat::NatPolicies;
use appliance_resources::protection::endpoint_key;
use appliance_resources::{AnyResource, Kind, ResourceKey, Unknown};
use serde_json::Value;

use crate::client::Client;
use crate::client::api_path::{collection_path, object_path};
use crate::exit::CommandError;

/// Reads one object. `None` if it does not exist.
pub(super) async fn find(client: &Client, key: &ResourceKey) -> Result<Option<AnyResource>, CommandError> {
    match client.get(&object_path(key)).await {
        Err(error) if error.is_not_found(key) => Ok(None),
        found => decode(key.kind, found?).map(Some),
    }
}

/// All objects of a kind.
pub(super) async fn list(client: &Client, kind: Kind) -> Result<Vec<AnyResource>, CommandError> {
    items(kind, client.get(&collection_path(kind, None)).await?)
}

/// The objects in the response to a list.
pub(super) fn items(kind: Kind, mut list: Value) -> Result<Vec<AnyResource>, CommandError> {
    let items = list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default();
    items.into_iter().map(|item| decode(kind, item)).collect()
}

/// Sends a query for which the node asks other hosts, and shows a progress indicator meanwhile.
pub(super) async fn query<R: Request<Class = Query>>(
    client: &Client,
    request: &R,
) -> Result<R::Response, CommandError> {
    let _activity = client.progress().begin("asking the hosts");

    Ok(client.query(request).await?)
}

/// The name of the local node, which the client knows after any request. With a kubeconfig this fails with `remedy`, because the user does
/// not choose which node answers.
pub(super) fn this_host(client: &Client, remedy: &str) -> Result<String, CommandError> {
    let name = client.node().filter(|_| client.is_local());
    Ok(name.ok_or_else(|| format!("this command does not use the socket of a host, so {remedy}"))?.to_owned())
}

fn decode(kind: Kind, mut object: Value) -> Result<AnyResource, CommandError> {
    if let Some(fields) = object.as_object_mut() {
        fields.insert("kind".to_owned(), kind.name().into());
        fields.insert("apiVersion".to_owned(), kind.api_version().into());
    }
    let mut object = AnyResource::from_value(object, Unknown::Keep)
        .map_err(|error| format!("cannot read a stored {kind}: {error}"))?;
    object.set_defaults();
    Ok(object)
}

/// Whether the cluster has a port forward or a masquerading for this host.
pub(super) async fn has_nat(client: &Client, host: &str) -> Result<bool, CommandError> {
    let all = NatPolicies::new(&list(client, Kind::NatPolicy).await?);
    if all.is_empty() {
        return Ok(false);
    }

    let mut labelled = Vec::new();
    for key in [endpoint_key(host), ResourceKey::global(Kind::Node, host)] {
        labelled.extend(find(client, &key).await?);
    }
    Ok(!all.of_host(host, |key| labelled.iter().find(|object| object.key() == *key)).is_empty())
}
