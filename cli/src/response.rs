//! Decodes the JSON response of a node into a Rust type. A command keeps the JSON itself for `-o json`, which then also shows the fields of
//! newer nodes.

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::ClientError;

pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ClientError> {
    serde_json::from_slice(body).map_err(invalid)
}

/// Decodes JSON that is parsed already. It goes through text to keep the binary small: serde would compile the code of each type a second
/// time for `Value`.
pub(crate) fn decode<T: DeserializeOwned>(response: &Value) -> Result<T, ClientError> {
    parse(&text(response)?)
}

fn text(response: &Value) -> Result<Vec<u8>, ClientError> {
    serde_json::to_vec(response).map_err(invalid)
}

pub(crate) fn invalid(error: serde_json::Error) -> ClientError {
    ClientError::InvalidResponse(error.to_string())
}
