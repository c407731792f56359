//! Reads the stored objects that the commands build on.

use appliance_resources::nat::NatPolicies;
use appliance_resources::protection::endpoint_key;
use appliance_resources::{AnyResource, Kind, ResourceKey, Unknown};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::client::Client;
use crate::client::api_path::{collection_path, object_path};
use crate::client::route::Query;
use crate::error::ClientError;
use crate::exit::CommandError;

/// `None` if the object does not exist.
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

/// Creates an object of a kind that is not stored, and returns its status.
pub(super) async fn query(
    client: &Client,
    query: Query,
    parameters: &str,
    spec: Value,
) -> Result<Value, CommandError> {
    query_as(client, query, parameters, spec).await
}

/// The same with the type of the status.
pub(super) async fn query_as<T: DeserializeOwned>(
    client: &Client,
    query: Query,
    parameters: &str,
    spec: Value,
) -> Result<T, CommandError> {
    #[derive(Deserialize)]
    struct Created<T> {
        status: T,
    }

    let _activity = client.progress().begin("asking the hosts");

    match client.query_as::<Created<T>>(query, parameters, &json!({"spec": spec})).await {
        Err(ClientError::Api(error)) if error.code == 404 => {
            Err("the node is too old for this command; upgrade it".into())
        }
        answer => Ok(answer?.status),
    }
}

/// The name of the local node, after any request. With a kubeconfig, the user does not choose which node answers.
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
