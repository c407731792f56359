//! HTTP responses, and the errors of lower layers as a Kubernetes `Status`.
//!
//! 503 with `Retry-After` means that nothing was done, and clients repeat such a request automatically. A write that may
//! still take effect gets 504, never 503.

use std::sync::{Arc, Mutex, PoisonError};

use appliance_consensus::{ProposeError, ReadError};
use appliance_resources::{OBJECT_BYTES_MAX, Reason, Status, StatusCause, StatusDetails};
use appliance_storage::{Compacted, Fatal};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, WARNING};
use http::{Response, StatusCode};

use super::accept::{Format, NotAcceptable};
use super::body::{ApiBody, ReadBodyError};
use super::decode::DecodeError;
use super::options::{OptionsError, Rule};
use super::path::RouteError;
use super::representation::Unreadable;
use super::warnings::WARNINGS_MAX;

/// Seconds until a client should retry: about the length of an election.
const RETRY_SECONDS: u32 = 1;

/// For reads that need the latest state.
const NO_QUORUM: &str = "this member reaches no quorum, so it cannot confirm that its data is up to date. To read its own copy: \
                         appliance ctl get --stale, or resourceVersion=0 in a request";

/// An error response.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ApiError(Box<Status>);

impl ApiError {
    pub(crate) fn new(code: u16, reason: Option<Reason>, message: impl Into<String>) -> ApiError {
        let message = message.into();
        Status { status: "Failure".to_owned(), code, reason, message, ..Status::default() }.into()
    }

    pub(crate) fn status(&self) -> &Status {
        &self.0
    }

    pub(crate) fn is_not_found(&self) -> bool {
        self.0.reason == Some(Reason::NotFound)
    }

    /// Whether nothing was done, and a retry may succeed.
    pub(crate) fn is_temporary(&self) -> bool {
        [429, 503].contains(&self.0.code)
    }

    pub(crate) fn is_already_exists(&self) -> bool {
        self.0.reason == Some(Reason::AlreadyExists)
    }
}

impl std::fmt::Display for ApiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.message)
    }
}

impl std::error::Error for ApiError {}

impl From<Status> for ApiError {
    fn from(status: Status) -> ApiError {
        ApiError(Box::new(status))
    }
}

impl From<RouteError> for ApiError {
    fn from(error: RouteError) -> ApiError {
        match error {
            RouteError::NotFound => Status::no_such_path().into(),
            RouteError::MethodNotAllowed => Status::method_not_allowed().into(),
        }
    }
}

impl From<NotAcceptable> for ApiError {
    fn from(_: NotAcceptable) -> ApiError {
        Status::not_acceptable(NotAcceptable::OFFERED).into()
    }
}

impl From<ReadBodyError> for ApiError {
    fn from(error: ReadBodyError) -> ApiError {
        match error {
            ReadBodyError::TooLarge { size, limit } => {
                let size = size.map_or_else(|| "more".to_owned(), |size| size.to_string());
                let advice =
                    format!("send fewer or smaller objects, each of at most {OBJECT_BYTES_MAX} bytes");
                Status::too_large(format!("limit is {limit} bytes, the request has {size}; {advice}")).into()
            }
            ReadBodyError::Broken(_) | ReadBodyError::TooSlow => {
                Status::bad_request(error.to_string()).into()
            }
        }
    }
}

impl From<DecodeError> for ApiError {
    fn from(error: DecodeError) -> ApiError {
        match error {
            DecodeError::MediaType(accepted) => Status::unsupported_media_type(accepted).into(),
            DecodeError::Malformed(_) => Status::bad_request(error.to_string()).into(),
        }
    }
}

impl From<OptionsError> for ApiError {
    fn from(error: OptionsError) -> ApiError {
        match error {
            OptionsError::Unreadable(message) => Status::bad_request(message).into(),
            OptionsError::Invalid { options, field, rule, detail } => {
                invalid_options(options, field, rule, &detail).into()
            }
        }
    }
}

/// Options are not a resource, but their errors have the same form.
fn invalid_options(options: &str, field: &str, rule: Rule, detail: &str) -> Status {
    let (cause, message) = match rule {
        Rule::Forbidden => ("FieldValueForbidden", format!("Forbidden: {detail}")),
        Rule::NotSupported => ("FieldValueNotSupported", format!("Unsupported value: {detail}")),
        Rule::Invalid => ("FieldValueInvalid", format!("Invalid value: {detail}")),
        Rule::Required => ("FieldValueRequired", format!("Required value: {detail}")),
    };
    Status {
        status: "Failure".to_owned(),
        message: format!("{options}.meta.k8s.io \"\" is invalid: {field}: {message}"),
        reason: Some(Reason::Invalid),
        code: 422,
        details: Some(StatusDetails {
            group: "meta.k8s.io".to_owned(),
            kind: options.to_owned(),
            causes: vec![StatusCause { reason: cause.to_owned(), message, field: field.to_owned() }],
            ..StatusDetails::default()
        }),
        ..Status::default()
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> ApiError {
        match error {
            ProposeError::NoLeader => Status::no_quorum(error.to_string(), RETRY_SECONDS).into(),
            ProposeError::Busy | ProposeError::Removed | ProposeError::Stopped => unavailable(error).into(),
            ProposeError::Uncertain => Status::timeout(error).into(),
            ProposeError::TooLarge { size, limit } => Status::too_large(format!(
                "limit is {limit} bytes after compression, the write has {size}; write fewer objects at once"
            ))
            .into(),
            ProposeError::Invalid { reason } => Status::bad_request(reason).into(),
        }
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> ApiError {
        match error {
            ReadError::NoLeader => Status::no_quorum(NO_QUORUM, RETRY_SECONDS).into(),
            error => unavailable(error).into(),
        }
    }
}

impl From<Fatal> for ApiError {
    fn from(error: Fatal) -> ApiError {
        Status::internal(error).into()
    }
}

impl From<Unreadable> for ApiError {
    fn from(error: Unreadable) -> ApiError {
        Status::internal(error).into()
    }
}

impl From<Compacted> for ApiError {
    fn from(error: Compacted) -> ApiError {
        expired(error.after.0, error.compacted.0).into()
    }
}

/// Nothing was done. After an election, or at another member, the request may succeed.
pub(crate) fn unavailable(why: impl std::fmt::Display) -> Status {
    Status::unavailable(why.to_string(), RETRY_SECONDS)
}

/// The requested revision is older than the stored history, which begins at `oldest`.
pub(crate) fn expired(asked: u64, oldest: u64) -> Status {
    Status::expired(format!("too old resource version: {asked} ({oldest})"))
}

/// A watch has waited too long for the revision after which it starts.
pub(crate) fn expired_future(asked: u64, current: u64) -> Status {
    Status::expired(format!("too large resource version: {asked}, current: {current}"))
}

/// The requested revision has not happened yet, or has not reached this node.
pub(crate) fn too_new(asked: u64, current: u64) -> Status {
    let message = format!("Too large resource version: {asked}, current: {current}");
    let mut status = Status::timeout(&message);
    let details = status.details.get_or_insert_default();
    details.retry_after_seconds = Some(RETRY_SECONDS);
    details.causes =
        vec![StatusCause { reason: "ResourceVersionTooLarge".to_owned(), message, field: String::new() }];
    status
}

/// The warnings for the response to one request. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    pub(super) fn add(&self, warnings: impl IntoIterator<Item = String>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(warnings);
    }

    pub(super) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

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

/// Adds warnings to a successful response.
pub(crate) fn warn(mut response: Response<ApiBody>, warnings: &[String]) -> Response<ApiBody> {
    for warning in warnings.iter().take(WARNINGS_MAX) {
        let text: String = warning.chars().filter(|c| !c.is_control()).take(WARNING_CHARS_MAX).collect();
        let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            response.headers_mut().append(WARNING, value);
        }
    }
    response
}

#[cfg(test)]
mod tests {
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
    fn option_errors_have_the_form_of_resource_errors() {
        let status = invalid_options("ListOptions", "sendInitialEvents", Rule::Forbidden, "not here");
        assert_eq!(
            status.message,
            "ListOptions.meta.k8s.io \"\" is invalid: sendInitialEvents: Forbidden: not here"
        );
        assert_eq!(status.code, 422);
        assert_eq!(status.details.unwrap().causes[0].reason, "FieldValueForbidden");
    }

    #[test]
    fn future_revision_is_a_timeout() {
        let error = ApiError::from(too_new(9, 5));
        assert_eq!(error.status().message, "Timeout: Too large resource version: 9, current: 5");
        assert_eq!(error_response(&error).headers()[RETRY_AFTER], "1");
        assert_eq!(error_response(&error).status(), StatusCode::GATEWAY_TIMEOUT);
    }

    #[test]
    fn warnings_are_quoted_strings() {
        let response = answer(StatusCode::OK, Format::Json, Vec::new());
        let response = warn(response, &[r#"unknown field "spec.\x""#.to_owned(), "two\nlines".to_owned()]);
        let warnings: Vec<_> = response.headers().get_all(WARNING).iter().collect();
        assert_eq!(warnings, [r#"299 - "unknown field \"spec.\\x\"""#, r#"299 - "twolines""#]);
    }
}
