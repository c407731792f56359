//! Passes a request to join from a replica to a voter or learner. A replica cannot issue certificates.

use appliance_cluster::access::token::{JoinToken, TokenRefusal};
use appliance_cluster::join::client::REQUEST_TIMEOUT;
use appliance_cluster::join::protocol::JoinRequest;
use appliance_cluster::join::refusal::JoinRefusal;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::pki::authority::IssueError;
use appliance_cluster::pki::member_verifier;
use appliance_registry::error::{ApiError, unavailable};
use appliance_resources::Status;
use serde_json::Value;

/// Returns the response of the first voter or learner that answers.
///
/// Only a request with a token can be forwarded. For the others, the certificate of the client is the proof. This replica shows no
/// certificate of its own, so the sender of the request gets no rights that its token does not have.
pub(crate) async fn forward(cluster: &ClusterHandle, path: &str, body: &[u8]) -> Result<Value, ApiError> {
    let request: JoinRequest = serde_json::from_slice(body)
        .map_err(|error| Status::bad_request(format!("invalid request to join: {error}")))?;
    let Some(token) = request.token.filter(|_| request.replaces.is_none()) else {
        return Err(unavailable(IssueError::NoKey).into());
    };
    let token: JoinToken = token.parse().map_err(|_| JoinRefusal::Token(TokenRefusal::Wrong))?;
    let tls = member_verifier::pinned_config(&token.pin).map_err(Status::internal)?;
    Ok(cluster.ask_group(&tls, path, body, REQUEST_TIMEOUT).await?)
}
