//! Reads a request from the web page, and refuses one that is too large or too deeply nested, with a message that names the limit.

use std::io;

use http::{StatusCode, Uri};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::Value;

use crate::error::{ApiError, ClientError};

/// Upper limit for a body. The node accepts this size from every user.
const BODY_BYTES_MAX: usize = 8 * 1_024 * 1_024;

/// Upper limit for the nesting of arrays and objects in a body. The node and the JSON parser accept more.
const DEPTH_MAX: usize = 64;

/// Upper limit for the path with its query. The node closes a connection whose request has a much longer head.
const ADDRESS_BYTES_MAX: usize = 8 * 1_024;

/// An error that the page gets with this status.
pub(super) fn refusal(status: StatusCode, message: &str) -> ClientError {
    let error = ApiError { code: status.as_u16(), message: message.into(), ..ApiError::default() };
    ClientError::Api(Box::new(error))
}

/// The path of a request with its query.
pub(super) fn address(uri: &Uri) -> Result<&str, ClientError> {
    let address = uri.path_and_query().map_or("", |address| address.as_str());

    if address.len() > ADDRESS_BYTES_MAX {
        let message = format!(
            "the request is too large: its address has {} bytes, and the limit is {ADDRESS_BYTES_MAX}",
            address.len()
        );
        return Err(refusal(StatusCode::URI_TOO_LONG, &message));
    }
    Ok(address)
}

/// Reads a JSON body. It reads to the end even if the body is too large, because a browser reads no response before it has sent everything.
pub(super) async fn json(mut body: Incoming) -> Result<Value, ClientError> {
    let mut bytes = Vec::new();
    let mut size = 0_usize;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| refusal(StatusCode::BAD_REQUEST, "the request is incomplete"))?;
        let data = frame.into_data().unwrap_or_default();

        size = size.saturating_add(data.len());
        if size <= BODY_BYTES_MAX {
            bytes.extend_from_slice(&data);
        }
    }

    if size > BODY_BYTES_MAX {
        let message =
            format!("the request is too large: it has {size} bytes, and the limit is {BODY_BYTES_MAX}");
        return Err(refusal(StatusCode::PAYLOAD_TOO_LARGE, &message));
    }
    if is_too_deep(&bytes) {
        let message =
            format!("the request is too deep: it has more than {DEPTH_MAX} levels of arrays and objects");
        return Err(refusal(StatusCode::BAD_REQUEST, &message));
    }
    serde_json::from_slice(&bytes)
        .map_err(|error| refusal(StatusCode::BAD_REQUEST, &format!("the request is not valid JSON: {error}")))
}

/// Why a `ctl` process has not run. The kernel limits the size of its arguments, and these cannot contain a null character.
pub(super) fn of_process(error: &io::Error) -> ClientError {
    match error.kind() {
        io::ErrorKind::ArgumentListTooLong => refusal(
            StatusCode::PAYLOAD_TOO_LARGE,
            "the request is too large for one command; put many addresses into a list, with `--list` in a terminal",
        ),
        io::ErrorKind::InvalidInput => refusal(StatusCode::BAD_REQUEST, "a field contains a null character"),
        _ => refusal(StatusCode::INTERNAL_SERVER_ERROR, &format!("cannot run the command: {error}")),
    }
}

fn is_too_deep(json: &[u8]) -> bool {
    let mut depth = 0_usize;
    let mut is_in_string = false;

    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match (byte, is_in_string) {
            (b'"', _) => is_in_string = !is_in_string,
            (b'\\', true) => _ = bytes.next(),
            (b'[' | b'{', false) if depth == DEPTH_MAX => return true,
            (b'[' | b'{', false) => depth += 1,
            (b']' | b'}', false) => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    false
}

#[test]
fn only_brackets_outside_of_strings_count_as_levels() {
    let nested = |levels| "[".repeat(levels) + &"]".repeat(levels);

    assert!(!is_too_deep(nested(DEPTH_MAX).repeat(2).as_bytes()));
    assert!(is_too_deep(nested(DEPTH_MAX + 1).as_bytes()));
    assert!(!is_too_deep(format!(r#"["\"{}"]"#, nested(DEPTH_MAX + 1)).as_bytes()));
}
