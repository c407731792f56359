//! Reads a response into a type. Commands keep the JSON for `-o json`, which also shows the fields of newer nodes.

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::ClientError;

pub(crate) fn decode<T: DeserializeOwned>(response: &Value) -> Result<T, ClientError> {
    T::deserialize(response).map_err(|error| ClientError::InvalidResponse(error.to_string()))
}
