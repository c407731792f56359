//! Reads the bodies of responses, with limits on their time and size.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;

use super::retry::Attempt;
use crate::error::{ApiError, ClientError};

/// Time limit for the head and for the body of a response. Nodes give up earlier.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Upper limit for one response, to protect the memory. Lists are much smaller.
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The error for a lost connection: a write may have taken effect.
pub(super) fn connection_error(method: &Method, reason: String) -> ClientError {
    if *method == Method::GET {
        ClientError::ConnectionLost(reason)
    } else {
        ClientError::OutcomeUnknown(reason)
    }
}

pub(super) async fn read_response_in_time(response: Response<Incoming>, method: &Method) -> Attempt {
    let outcome = tokio::time::timeout(RESPONSE_TIMEOUT, read_response(response)).await;
    match outcome.unwrap_or(Err(ClientError::ConnectionLost("the response did not end in time".to_string())))
    {
        Ok((retry_after, result)) => Attempt::answered(retry_after, result, *method != Method::GET),
        Err(ClientError::ConnectionLost(reason)) => Attempt::failed(connection_error(method, reason)),
        Err(other) => Attempt::failed(other),
    }
}

/// Reads the body of a response. Returns the pause that the node asks for in `Retry-After`, and the body or the node's error. The outer
/// error means that the body could not be read.
pub(super) async fn read_response(
    response: Response<Incoming>,
) -> Result<(Option<Duration>, Result<Bytes, ClientError>), ClientError> {
    let status = response.status();
    let retry_after = retry_after(&response);
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX);
    let bytes =
        body.collect().await.map_err(|error| ClientError::ConnectionLost(error.to_string()))?.to_bytes();

    if status.is_success() {
        return Ok((None, Ok(bytes)));
    }
    let api = ApiError::from_status(status.as_u16(), &serde_json::from_slice(&bytes).unwrap_or_default());
    Ok((retry_after, Err(ClientError::Api(Box::new(api)))))
}

/// Reads the next piece of a long response. Returns `None` at its end, and an error if nothing arrives for
/// `idle_timeout`.
pub(super) async fn next_data(
    body: &mut Incoming,
    idle_timeout: Duration,
) -> Result<Option<Bytes>, ClientError> {
    match tokio::time::timeout(idle_timeout, body.frame()).await {
        Err(_) => Err(ClientError::ConnectionLost(format!("no data for {} s", idle_timeout.as_secs()))),
        Ok(None) => Ok(None),
        Ok(Some(Err(error))) => Err(ClientError::ConnectionLost(error.to_string())),
        Ok(Some(Ok(frame))) => Ok(Some(frame.into_data().unwrap_or_default())),
    }
}

/// The `Retry-After` of a 503 or 429 response.
fn retry_after(response: &Response<Incoming>) -> Option<Duration> {
    let is_unavailable =
        [StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS].contains(&response.status());
    let seconds = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?.parse::<u64>().ok()?;
    is_unavailable.then(|| Duration::from_secs(seconds))
}
