//! The `Status` object of Kubernetes: the response to a refused request, and to some successful ones.
//!
//! Kubernetes clients parse the texts and reasons, so these are exactly those of Kubernetes. Our own client, `ctl`, reads the typed facts
//! in the additional [`Failure`].

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::field_error::{Cause, FieldError, FieldErrors};
use crate::message::Message;
use crate::meta::failure::{Failure, FailureCause, InvalidField};
use crate::{meta::kind::Kind, schema::object};

/// The response that a client receives instead of an object.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// Always `Status`.
    pub kind: String,
    /// Always `v1`.
    pub api_version: String,
    /// Always empty.
    pub metadata: Map<String, Value>,
    /// `Success` or `Failure`.
    pub status: String,
    /// The message as one text. Change it only through the methods, which keep `failure` in step.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The reason for programs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// The object, its invalid fields, and the time of the next attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<StatusDetails>,
    /// The HTTP status.
    pub code: u16,
    /// The typed facts about an error, for `ctl`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<Failure>>,
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// 400.
    BadRequest,
    /// 401.
    Unauthorized,
    /// 403.
    Forbidden,
    /// 404.
    NotFound,
    /// 405.
    MethodNotAllowed,
    /// 406.
    NotAcceptable,
    /// 409, an object with this name exists.
    AlreadyExists,
    /// 409, the object has changed.
    Conflict,
    /// 410, the revision was compacted.
    Expired,
    /// 413.
    RequestEntityTooLarge,
    /// 415.
    UnsupportedMediaType,
    /// 422.
    Invalid,
    /// 429.
    TooManyRequests,
    /// 500.
    InternalError,
    /// 503.
    ServiceUnavailable,
    /// 504, there was no answer in time, and the request may have been executed.
    Timeout,
    /// A reason that this version does not know, from another server.
    #[serde(other)]
    Unknown,
}

object! {
    /// Details of a status.
    pub struct StatusDetails {
        /// The name of the object.
        "name" => name: String,
        /// The API group of its kind.
        "group" => group: String,
        /// The plural of its kind. For `Invalid`, the kind itself.
        "kind" => kind: String,
        /// The uid of the object.
        "uid" => uid: String,
        /// The invalid fields.
        "causes" => causes: Vec<StatusCause>,
        /// The time until the next attempt.
        "retryAfterSeconds" => retry_after_seconds: Option<u32>,
    }

    /// An invalid field.
    #[derive(Eq)]
    pub struct StatusCause {
        /// The type of the error, for example `FieldValueInvalid`.
        "reason" => reason: String,
        /// The error.
        "message" => message: String,
        /// The path of the field, for example `spec.ingress[0].protocol`.
        "field" => field: String,
    }
}

impl StatusCause {
    /// The reason of a cause that is a case of a PolicyTest, which the write would break.
    pub const TEST_FAILED: &str = "PolicyTestFailed";
}

impl Default for Status {
    fn default() -> Status {
        Status {
            kind: "Status".to_owned(),
            api_version: "v1".to_owned(),
            metadata: Map::new(),
            status: String::new(),
            message: String::new(),
            reason: None,
            details: None,
            code: 0,
            failure: None,
        }
    }
}

impl Status {
    /// An error for which there is no special constructor.
    pub fn failure(code: u16, reason: Reason, message: impl Into<Message>) -> Status {
        Status { status: "Failure".to_owned(), reason: Some(reason), code, ..Status::default() }
            .with_message(message)
    }

    /// The typed cause, by which a client recognises this error.
    pub fn cause(&self) -> FailureCause {
        self.failure.as_ref().map(|failure| failure.cause).unwrap_or_default()
    }

    /// The whole message.
    pub fn text(&self) -> Message {
        match &self.failure {
            Some(failure) if !failure.parts.is_empty() => failure.parts.clone(),
            _ => Message::from(&self.message),
        }
    }

    /// The message without the object, the field or the line at its beginning.
    pub fn why(&self) -> Message {
        match &self.failure {
            Some(failure) if !failure.why.is_empty() => failure.why.clone(),
            _ => self.text(),
        }
    }

    /// The typed facts about this error, to change them. They are created if they are missing.
    pub fn failure_mut(&mut self) -> &mut Failure {
        self.failure.get_or_insert_default()
    }

    /// Sets the cause by which clients recognise this error.
    pub fn with_cause(mut self, cause: FailureCause) -> Status {
        self.failure_mut().cause = cause;
        self
    }

    /// Replaces the whole message. If `why` is stored separately, it stays as it is.
    pub fn with_message(mut self, message: impl Into<Message>) -> Status {
        let parts = message.into();
        self.message = parts.to_string();

        let is_plain = parts == Message::from(&self.message);
        self.failure_mut().parts = if is_plain { Message::default() } else { parts };
        self
    }

    /// Puts a text before the message.
    pub fn context(self, start: impl Into<Message>) -> Status {
        let message = start.into().then(self.text());
        self.with_message(message)
    }

    /// Appends a text to the message, and also to `why` if that is stored separately.
    pub fn then(mut self, end: impl Into<Message>) -> Status {
        let end = end.into();
        if !self.failure_mut().why.is_empty() {
            self.failure_mut().why += &end;
        }

        let message = self.text().then(end);
        self.with_message(message)
    }

    /// Names the line of a rules file that has caused the error.
    pub fn on_line(mut self, line: u64) -> Status {
        self.failure_mut().line = Some(line);
        self.with_subject(format!("line {line}: "))
    }

    /// Puts the object, the field or the line that the error concerns before the message. `why` keeps the text without it.
    fn with_subject(mut self, subject: String) -> Status {
        self.failure_mut().why = self.why();
        self.context(subject)
    }

    /// Names the object in `details`.
    fn about(mut self, kind: Kind, name: &str) -> Status {
        let (name, group, kind) = (name.to_owned(), kind.group().to_owned(), kind.plural().to_owned());
        self.details = Some(StatusDetails { name, group, kind, ..StatusDetails::default() });
        self
    }

    fn retry_after(mut self, seconds: u32) -> Status {
        self.details.get_or_insert_default().retry_after_seconds = Some(seconds);
        self
    }

    /// The request succeeded. The uid identifies a deleted object.
    pub fn success(kind: Kind, name: &str, uid: Option<&str>) -> Status {
        let mut status =
            Status { status: "Success".to_owned(), code: 200, ..Status::default() }.about(kind, name);
        status.details.get_or_insert_default().uid = uid.unwrap_or_default().to_owned();
        status
    }

    /// The request is malformed.
    pub fn bad_request(message: impl Into<Message>) -> Status {
        Status::failure(400, Reason::BadRequest, message)
    }

    /// One field of the request is wrong.
    pub fn bad_field(field: &str, why: impl Into<Message>) -> Status {
        let mut status = Status::bad_request(why).with_subject(format!("{field}: "));
        status.failure_mut().field = field.to_owned();
        status
    }

    /// The client is not authenticated.
    pub fn unauthorized() -> Status {
        Status::failure(401, Reason::Unauthorized, "Unauthorized")
    }

    /// The client has no permission, or the request is forbidden for all clients. `name` is empty for a collection.
    pub fn forbidden(kind: Kind, name: &str, why: impl Into<Message>) -> Status {
        let quoted = if name.is_empty() { String::new() } else { format!(" {name:?}") };
        let subject = format!("{}{quoted} is forbidden: ", kind.qualified_plural());
        Status::failure(403, Reason::Forbidden, why).with_subject(subject).about(kind, name)
    }

    /// The client has no permission for this path.
    pub fn forbidden_path(why: impl Into<Message>) -> Status {
        Status::failure(403, Reason::Forbidden, why)
    }

    /// The object does not exist.
    pub fn not_found(kind: Kind, name: &str) -> Status {
        let message = format!("{} {name:?} not found", kind.qualified_plural());
        Status::failure(404, Reason::NotFound, message).about(kind, name)
    }

    /// The path does not exist.
    pub fn no_such_path() -> Status {
        let mut status =
            Status::failure(404, Reason::NotFound, "the server could not find the requested resource");
        status.details = Some(StatusDetails::default());
        status
    }

    /// The path does not support this method.
    pub fn method_not_allowed() -> Status {
        Status::failure(
            405,
            Reason::MethodNotAllowed,
            "the server does not allow this method on the requested resource",
        )
    }

    /// The server supports none of the accepted media types.
    pub fn not_acceptable(offered: &str) -> Status {
        let message = format!("only the following media types are accepted: {offered}");
        Status::failure(406, Reason::NotAcceptable, message)
    }

    /// An object with this name exists.
    pub fn already_exists(kind: Kind, name: &str) -> Status {
        let message = format!("{} {name:?} already exists", kind.qualified_plural());
        Status::failure(409, Reason::AlreadyExists, message).about(kind, name)
    }

    /// The object has changed since the client read it.
    pub fn conflict(kind: Kind, name: &str) -> Status {
        let why =
            "the object has been modified; please apply your changes to the latest version and try again";
        Status::conflict_because(kind, name, why).with_cause(FailureCause::StaleVersion)
    }

    /// A precondition of the request is false.
    pub fn conflict_because(kind: Kind, name: &str, why: impl Into<Message>) -> Status {
        let subject = format!("Operation cannot be fulfilled on {} {name:?}: ", kind.qualified_plural());
        Status::failure(409, Reason::Conflict, why).with_subject(subject).about(kind, name)
    }

    /// A server-side apply changes fields of other programs. Each conflict has the program and the field.
    pub fn apply_conflict(kind: Kind, name: &str, conflicts: &[(String, String)]) -> Status {
        let message = match conflicts {
            [(manager, field)] => {
                format!("Apply failed with 1 conflict: conflict with {manager:?}: {field}")
            }
            _ => {
                let lines =
                    conflicts.iter().map(|(manager, field)| format!("\n- {field} (owned by {manager:?})"));
                format!("Apply failed with {} conflicts:{}", conflicts.len(), lines.collect::<String>())
            }
        };
        let mut status = Status::failure(409, Reason::Conflict, message).about(kind, name);
        let causes = conflicts.iter().map(|(manager, field)| StatusCause {
            reason: "FieldManagerConflict".to_owned(),
            message: format!("conflict with {manager:?}"),
            field: field.clone(),
        });
        status.details.get_or_insert_default().causes = causes.collect();
        status
    }

    /// Nothing was done, because the cluster has no quorum. Clients can show their own message for this cause.
    pub fn no_quorum(message: impl Into<Message>, retry_after_seconds: u32) -> Status {
        Status::unavailable(message, retry_after_seconds).with_cause(FailureCause::NoQuorum)
    }

    /// The requested history was compacted.
    pub fn expired(message: impl Into<Message>) -> Status {
        Status::failure(410, Reason::Expired, message)
    }

    /// The body is too large.
    pub fn too_large(why: impl Into<Message>) -> Status {
        Status::failure(
            413,
            Reason::RequestEntityTooLarge,
            Message::from("Request entity too large: ").then(why),
        )
    }

    /// The server does not support the media type of the body.
    pub fn unsupported_media_type(accepted: &str) -> Status {
        let message = format!(
            "the body of the request was in an unknown format - accepted media types include: {accepted}"
        );
        Status::failure(415, Reason::UnsupportedMediaType, message)
    }

    /// The object is invalid. The status has all invalid fields.
    pub fn invalid(kind: Kind, name: &str, errors: &FieldErrors) -> Status {
        let message = format!("{}.{} {name:?} is invalid: {errors}", kind.name(), kind.group());
        let causes = errors.0.iter().map(|error| StatusCause {
            reason: error.cause.as_str().to_owned(),
            message: error.message(),
            field: error.path.clone(),
        });
        let mut status = Status::failure(422, Reason::Invalid, message).about(kind, name);
        let details = status.details.get_or_insert_default();
        details.kind = kind.name().to_owned();
        details.causes = causes.collect();
        status.failure_mut().invalid_fields = errors.0.iter().map(invalid_field).collect();

        let exceeds_limit = |error: &FieldError| {
            error.path == "spec.put" && matches!(error.cause, Cause::TooLong | Cause::Forbidden)
        };
        if kind == Kind::Trial && errors.0.iter().any(exceeds_limit) {
            status.failure_mut().cause = FailureCause::TooLargeForTrial;
        }
        status
    }

    /// The server has a defect.
    pub fn internal(what: impl std::fmt::Display) -> Status {
        Status::failure(500, Reason::InternalError, format!("Internal error occurred: {what}"))
    }

    /// The server is not available. The request was not executed, and can be repeated.
    pub fn unavailable(message: impl Into<Message>, seconds: u32) -> Status {
        Status::failure(503, Reason::ServiceUnavailable, message).retry_after(seconds)
    }

    /// The object cannot be written now. The request was not executed, and can be repeated.
    pub fn too_many_requests(kind: Kind, name: &str, why: impl Into<Message>, seconds: u32) -> Status {
        let subject = format!("{} {name:?} cannot be written now: ", kind.qualified_plural());
        Status::failure(429, Reason::TooManyRequests, why)
            .with_subject(subject)
            .about(kind, name)
            .retry_after(seconds)
    }

    /// There was no answer in time. The request may have been executed.
    pub fn timeout(what: impl std::fmt::Display) -> Status {
        Status::failure(504, Reason::Timeout, format!("Timeout: {what}"))
    }
}

fn invalid_field(error: &FieldError) -> InvalidField {
    let (value, reason) = error.value_and_reason();
    InvalidField { path: error.path.clone(), value, reason: reason.into(), cause: FailureCause::Other }
}

impl std::fmt::Display for Status {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.message)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::field_error::ValueError;

    #[test]
    fn not_found_has_the_plural() {
        let status = serde_json::to_value(Status::not_found(Kind::GlobalNetworkPolicy, "x")).unwrap();
        assert_eq!(
            status,
            json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
                "message": "globalnetworkpolicies.projectcalico.org \"x\" not found", "reason": "NotFound",
                "details": {"name": "x", "group": "projectcalico.org", "kind": "globalnetworkpolicies"}, "code": 404,
                "failure": {}})
        );
    }

    #[test]
    fn invalid_has_the_kind_and_all_fields() {
        let mut errors = FieldErrors::default();
        errors.add("spec.node", None, ValueError::new(Cause::Required, "node must be specified"));
        let status = serde_json::to_value(Status::invalid(Kind::HostEndpoint, "x", &errors)).unwrap();
        assert_eq!(
            status["message"],
            "HostEndpoint.projectcalico.org \"x\" is invalid: spec.node: Required value: node must be specified"
        );
        assert_eq!(status["details"]["kind"], "HostEndpoint");
        assert_eq!(
            status["details"]["causes"],
            json!([{"reason": "FieldValueRequired", "message": "Required value: node must be specified", "field": "spec.node"}])
        );
    }

    #[test]
    fn unavailable_has_the_time_of_the_next_attempt() {
        let status = Status::unavailable("no leader: quorum 1/3", 1);
        assert_eq!(status.details.unwrap().retry_after_seconds, Some(1));
        assert_eq!(status.code, 503);
    }

    #[test]
    fn success_has_the_uid_of_the_deleted_object() {
        let status = serde_json::to_value(Status::success(Kind::Tier, "a", Some("u"))).unwrap();
        assert_eq!(status["status"], "Success");
        assert_eq!(
            status["details"],
            json!({"name": "a", "group": "projectcalico.org", "kind": "tiers", "uid": "u"})
        );
    }

    #[test]
    fn unknown_reason_of_another_server_is_read() {
        let status: Status = serde_json::from_value(json!({"reason": "Gone", "code": 410})).unwrap();
        assert_eq!(status.reason, Some(Reason::Unknown));
    }
}
