//! Reads the stored objects that the commands build on.

use appliance_resources::{AnyResource, Kind, ResourceKey, Unknown};
use serde_json::{Value, json};

use crate::api_path::{collection_path, object_path, with_query};
use crate::client::Client;
use crate::error::ClientError;
use crate::exit::CommandError;

/// `None` if the object does not exist.
pub(super) async fn find(client: &Client, key: &ResourceKey) -> Result<Option<AnyResource>, CommandError> {
    match client.get(&object_path(key)).await {
        Err(error) if error.is_not_found(key) => Ok(None),
        found => decode(key.kind, found?).map(Some),
    }
}

/// The objects of a kind, with these labels if there are any.
pub(super) async fn list(
    client: &Client,
    kind: Kind,
    labels: Option<&str>,
) -> Result<Vec<AnyResource>, CommandError> {
    let mut list =
        client.get(&with_query(&collection_path(kind, None), &[("labelSelector", labels)])).await?;
    let items = list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default();
    items.into_iter().map(|item| decode(kind, item)).collect()
}

/// Creates an object of a kind that is not stored, and returns its status.
pub(super) async fn query(client: &Client, plural: &str, spec: Value) -> Result<Value, CommandError> {
    match client.create(&format!("/apis/appliance/v1/{plural}"), &json!({"spec": spec})).await {
        Err(ClientError::Api(error)) if error.code == 404 => {
            Err("the node is too old for this command; upgrade it".into())
        }
        answer => Ok(answer?.get_mut("status").map(Value::take).unwrap_or_default()),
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
    Ok(AnyResource::from_value(object, Unknown::Keep)
        .map_err(|error| format!("cannot read a stored {kind}: {error}"))?)
}
