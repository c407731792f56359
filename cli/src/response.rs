//! Reads a response into a type. Commands keep the JSON for `-o json`, which also shows the fields of newer nodes.

use appliance_resources::Status;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::ClientError;
use crate::object;

pub(crate) fn decode<T: DeserializeOwned>(response: &Value) -> Result<T, ClientError> {
    T::deserialize(response).map_err(|error| ClientError::InvalidResponse(error.to_string()))
}

/// Reads the body of an error. Of another format, such as that of a proxy, only the message is kept.
pub(crate) fn status(body: &Value) -> Status {
    decode(body).unwrap_or_else(|_| Status { message: object::text(body, "/message"), ..Status::default() })
}
