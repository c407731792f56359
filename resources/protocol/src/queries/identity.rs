//! A SelfSubjectReview of Kubernetes: which user the credentials of the client stand for.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::request::{Encoded, Query, Request, status_of};

/// The path for the request.
pub const PATH: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

/// The request.
pub struct IdentityRequest;

impl Request for IdentityRequest {
    type Class = Query;
    type Response = Identity;

    fn encode(&self) -> Encoded {
        Encoded::post(PATH, json!({}))
    }

    fn decode<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
        status_of(body)
    }
}

/// The part of the status that `ctl` reads.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Identity {
    /// The user.
    pub user_info: UserInfo,
}

/// A user.
#[derive(Deserialize)]
pub struct UserInfo {
    /// The name that the history and a trial record.
    pub username: String,
}
