//! Builds HTTP responses: documents, errors and warnings.

pub(crate) mod accept;
pub mod body;
pub(crate) mod columns;
pub(crate) mod compression;
pub(crate) mod representation;

use appliance_protocol::header::{STATE_WARNINGS_HEADER, WARNING_PARTS_HEADER};
use appliance_registry::error::ApiError;
use appliance_registry::warnings::WARNINGS_MAX;
use appliance_resources::{Message, Status};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, WARNING};
use http::{Response, StatusCode};

use self::accept::Format;
use self::body::ApiBody;

pub(crate) fn answer(code: StatusCode, format: Format, body: Vec<u8>) -> Response<ApiBody> {
    typed(code, format.content_type(), body)
}

pub(crate) fn typed(code: StatusCode, content_type: &'static str, body: Vec<u8>) -> Response<ApiBody> {
    let mut response = Response::new(ApiBody::Whole(Bytes::from(body)));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(crate) fn json(code: StatusCode, value: &impl serde::Serialize) -> Response<ApiBody> {
    match serde_json::to_vec(value) {
        Ok(body) => answer(code, Format::Json, body),
        Err(error) => error_response(&Status::internal(error).into()),
    }
}

pub(crate) fn error_response(error: &ApiError) -> Response<ApiBody> {
    let status = error.status();
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    // A status has only strings and numbers, which JSON can always represent.
    let body = serde_json::to_vec(status).unwrap_or_default();
    let mut response = answer(code, Format::Json, body);
    // kubectl reads the header only, not the field in the details.
    if let Some(seconds) = status.details.as_ref().and_then(|details| details.retry_after_seconds) {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// Many clients accept only short headers.
const WARNING_CHARS_MAX: usize = 256;

/// The length limit for a warning in its typed form, which only `ctl` gets.
const PARTS_CHARS_MAX: usize = 1_024;

/// An extension of a response that keeps its warnings as typed messages, for `add_warning_parts`.
#[derive(Clone, Default)]
struct SentWarnings(Vec<Message>);

/// Adds warnings to a successful response.
pub(crate) fn warn(
    mut response: Response<ApiBody>,
    warnings: impl IntoIterator<Item = impl Into<Message>>,
) -> Response<ApiBody> {
    for warning in warnings.into_iter().take(WARNINGS_MAX) {
        let warning = for_header(warning.into());
        let short: String = warning.to_string().chars().take(WARNING_CHARS_MAX).collect();
        let quoted = short.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            response.headers_mut().append(WARNING, value);
            response.extensions_mut().get_or_insert_default::<SentWarnings>().0.push(warning);
        }
    }
    response
}

/// Shortens a huge warning, and removes its control characters. If that changes the text, the warning becomes plain text, and keeps only
/// its references to objects.
fn for_header(warning: Message) -> Message {
    let whole = warning.to_string();
    let text: String = whole.chars().filter(|c| !c.is_control()).take(PARTS_CHARS_MAX).collect();
    if text == whole {
        return warning;
    }

    let marks = warning.parts().iter().filter(|part| !part.object.is_empty());
    marks.fold(Message::from(text), |short, mark| short.about(&mark.object, &mark.field))
}

/// Adds a header that repeats the warnings as typed messages, in which commands are separate from the text. Only `ctl` gets it, because
/// other clients limit the size of all headers.
pub(crate) fn add_warning_parts(response: &mut Response<ApiBody>) {
    if let Some(SentWarnings(warnings)) = response.extensions_mut().remove()
        && let Ok(json) = serde_json::to_vec(&warnings)
        && let Ok(value) = HeaderValue::from_bytes(&json)
    {
        response.headers_mut().insert(WARNING_PARTS_HEADER, value);
    }
}

/// Adds warnings about the state after a write, and marks them: a later write can remove their cause.
pub(crate) fn warn_of_state(response: Response<ApiBody>, warnings: &[Message]) -> Response<ApiBody> {
    let count = |response: &Response<ApiBody>| response.headers().get_all(WARNING).iter().count();
    let first = count(&response);
    let mut response = warn(response, &warnings[..warnings.len().min(WARNINGS_MAX.saturating_sub(first))]);
    let positions: Vec<String> = (first..count(&response)).map(|position| position.to_string()).collect();
    if !positions.is_empty()
        && let Ok(value) = HeaderValue::try_from(positions.join(","))
    {
        response.headers_mut().insert(STATE_WARNINGS_HEADER, value);
    }
    response
}

#[cfg(test)]
mod tests {
    use appliance_consensus::{ProposeError, ReadError};
    use appliance_registry::error::too_new;

    use super::*;

    #[test]
    fn only_errors_without_effect_may_be_retried() {
        for (error, code, retry) in [
            (ProposeError::NoLeader, 503, true),
            (ProposeError::Busy, 503, true),
            (ProposeError::Removed, 503, true),
            (ProposeError::Stopped, 503, true),
            (ProposeError::Uncertain, 504, false),
            (ProposeError::TooLarge { size: 2, limit: 1 }, 413, false),
        ] {
            let response = error_response(&error.clone().into());
            assert_eq!(response.status().as_u16(), code, "{error}");
            assert_eq!(response.headers().contains_key(RETRY_AFTER), retry, "{error}");
        }
    }

    #[test]
    fn read_without_quorum_names_the_local_read() {
        let response = error_response(&ReadError::NoLeader.into());
        assert_eq!((response.status().as_u16(), response.headers().contains_key(RETRY_AFTER)), (503, true));
        let message = ApiError::from(ReadError::NoLeader).to_string();
        assert!(message.contains("get --stale") && message.contains("resourceVersion=0"), "{message}");
    }

    #[test]
    fn future_revision_is_a_timeout() {
        let error = ApiError::from(too_new(9, 5));
        assert_eq!(error.status().message, "Timeout: Too large resource version: 9, current: 5");
        assert_eq!(error_response(&error).headers()[RETRY_AFTER], "1");
        assert_eq!(error_response(&error).status(), StatusCode::GATEWAY_TIMEOUT);
    }

    #[test]
    fn parts_of_warnings_keep_commands_and_objects() {
        let command = Message::from("x".repeat(WARNING_CHARS_MAX)).ctl("allow 80 --comment 'é \"x\"'");
        let about_tier = |length| Message::from("x".repeat(length)).about("Tier(a)", "spec.order");
        let mut response =
            warn(answer(StatusCode::OK, Format::Json, Vec::new()), [&command, &about_tier(10_000)]);

        add_warning_parts(&mut response);

        let sent: Vec<Message> =
            serde_json::from_slice(response.headers()[WARNING_PARTS_HEADER].as_bytes()).unwrap();
        assert_eq!(sent, [command, about_tier(PARTS_CHARS_MAX)]);
        assert_eq!(response.headers()[WARNING], format!("299 - \"{}\"", "x".repeat(WARNING_CHARS_MAX)));
    }

    #[test]
    fn warnings_are_quoted_strings() {
        let response = answer(StatusCode::OK, Format::Json, Vec::new());
        let response = warn(response, &[r#"unknown field "spec.\x""#.to_owned(), "two\nlines".to_owned()]);
        let warnings: Vec<_> = response.headers().get_all(WARNING).iter().collect();
        assert_eq!(warnings, [r#"299 - "unknown field \"spec.\\x\"""#, r#"299 - "twolines""#]);
    }
}
