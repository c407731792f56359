//! The errors of requests to a node, and their translation into calicoctl's wording, which scripts match.
//!
//! `refusal` says why a node has refused an object, `invalid_field` words the error of one field, and `origin` adds the place in the user's
//! file. `plain_refusal` words the errors of commands that need no manifest, such as `block`.

pub(crate) mod invalid_field;
pub(crate) mod origin;
pub(crate) mod plain_refusal;
pub(crate) mod refusal;

use std::path::{Path, PathBuf};
use std::{fs, io};

use appliance_protocol::path::START_ERROR_FILE;
use appliance_resources::text::printable;
use appliance_resources::{
    Failure, FailureCause, InvalidField, Kind, Message, Reason, ResourceKey, Status, StatusDetails,
};
use serde::Deserialize;
use serde_json::Value;

use crate::error::refusal::Refusal;
use crate::object;

/// The end of the error about a missing socket. A node whose start has failed leaves the reason in a file beside its socket.
fn why_missing(socket: &Path) -> String {
    match fs::read_to_string(socket.with_file_name(START_ERROR_FILE)) {
        Ok(reason) => format!(", because the last start of the node has failed: {}", printable(&reason)),
        Err(_) => ": is the node running? Start it with `appliance run` or `systemctl start appliance`, or choose another node with \
                   --socket, --kubeconfig or --server"
            .to_owned(),
    }
}

/// Why a request has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    #[error("no appliance listens on {}{}", .0.display(), why_missing(.0))]
    SocketMissing(PathBuf),
    #[error("permission denied on {}: only root can use the socket; use sudo, or a kubeconfig with --kubeconfig", .0.display())]
    SocketDenied(PathBuf),
    #[error("cannot connect to {address}: {source}; is the node running there?")]
    Connect { address: String, source: io::Error },
    #[error("TLS with {address} failed: {reason}")]
    Tls { address: String, reason: String },
    #[error("cannot use the credentials: {0}")]
    Credentials(String),
    #[error("{}", .0.message)]
    Api(Box<ApiError>),
    #[error(
        "the connection was lost after the request was sent ({0}): the change may or may not have been made; check \
         with `get` before you try again"
    )]
    OutcomeUnknown(String),
    #[error("the connection was lost: {0}")]
    ConnectionLost(String),
    #[error("cannot write the output: {0}")]
    Output(io::Error),
    #[error("unexpected answer from the node: {0}")]
    InvalidResponse(String),
    /// `ctl` itself has refused the request, or has given up.
    #[error("{0}")]
    Local(Message),
}

/// An error that the node returned: the parts of its `Status` that are used here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ApiError {
    pub(crate) code: u16,
    pub(crate) reason: Option<Reason>,
    pub(crate) cause: FailureCause,
    pub(crate) message: Message,
    /// The reason alone, if the message begins with an object, a field or a line.
    pub(crate) why: Message,
    /// The field of the request that is wrong or unknown.
    pub(crate) field: String,
    /// The line of a rules file.
    pub(crate) line: Option<u64>,
    /// The kind for `Invalid` errors, otherwise its plural (`hostendpoints`).
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) invalid_fields: Vec<InvalidField>,
}

impl ApiError {
    /// Reads a `Status`. Any other body gives an error with the HTTP code alone.
    pub(crate) fn from_status(code: u16, status: &Value) -> ApiError {
        let mut status = read_status(status);
        if status.message.is_empty() {
            status.message = format!("the node answered {code} without a reason");
        }

        let message = status.text();
        let Failure { cause, why, field, line, invalid_fields, .. } = *status.failure.unwrap_or_default();
        let StatusDetails { kind, name, .. } = status.details.unwrap_or_default();
        ApiError { code, reason: status.reason, cause, message, why, field, line, kind, name, invalid_fields }
    }

    /// The message without the object, the field or the line at its beginning.
    pub(crate) fn why(&self) -> Message {
        if self.why.is_empty() { self.message.clone() } else { self.why.clone() }
    }
}

impl ClientError {
    /// The text with its commands and hints, which `Display` would lose.
    pub(crate) fn message(&self) -> Message {
        match self {
            ClientError::Api(api) => api.message.clone(),
            ClientError::Local(message) => message.clone(),
            other => other.to_string().into(),
        }
    }

    pub(crate) fn cause(&self) -> FailureCause {
        if let ClientError::Api(api) = self { api.cause } else { FailureCause::Other }
    }

    /// Whether the target itself does not exist. Another missing object, such as its tier, does not count.
    pub(crate) fn is_not_found(&self, target: &ResourceKey) -> bool {
        matches!(self, ClientError::Api(api) if api.code == 404 && missing_object(api, target) == target.to_string())
    }

    pub(crate) fn is_already_exists(&self) -> bool {
        matches!(self, ClientError::Api(api) if api.code == 409 && api.reason == Some(Reason::AlreadyExists))
    }

    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, ClientError::Api(api) if api.code == 409 && api.reason != Some(Reason::AlreadyExists))
    }

    pub(crate) fn is_expired(&self) -> bool {
        matches!(self, ClientError::Api(api) if api.code == 410)
    }

    /// Whether further requests would fail in the same way, so that a batch can stop.
    pub(crate) fn is_connection(&self) -> bool {
        match self {
            ClientError::SocketMissing(_)
            | ClientError::SocketDenied(_)
            | ClientError::Connect { .. }
            | ClientError::Tls { .. }
            | ClientError::Credentials(_) => true,
            _ => self.cause() == FailureCause::NoQuorum,
        }
    }
}

/// Reads the body of an error response. If it is no `Status`, for example because a proxy has sent it, only its message is kept.
pub(crate) fn read_status(body: &Value) -> Status {
    Status::deserialize(body)
        .unwrap_or_else(|_| Status { message: object::text(body, "/message"), ..Status::default() })
}

/// The cause of an error about `target`, in calicoctl's wording if it has one.
pub(crate) fn cause(operation: &str, target: &ResourceKey, error: &ClientError) -> Message {
    refusal(operation, target, error).calicoctl_wording()
}

/// Describes an error about `target`. Unlike `cause`, the result keeps the paths of invalid fields.
pub(crate) fn refusal(operation: &str, target: &ResourceKey, error: &ClientError) -> Refusal {
    let ClientError::Api(api) = error else { return error.message().into() };
    let after = |start: &str| Message::from(start).then(&api.message);

    let text = match (api.code, api.cause) {
        (404, _) => return Refusal::not_found(&missing_object(api, target)),
        (409, _) if api.reason == Some(Reason::AlreadyExists) => return already_exists(target),
        (409, _) => return Refusal::conflict(target, ""),
        (422, cause) if !api.invalid_fields.is_empty() => {
            return Refusal::of_fields(cause, api.invalid_fields.clone());
        }
        (_, FailureCause::UnknownField) => return Refusal::unknown_field(&api.field),
        (_, FailureCause::Unsupported) => api.why(),
        (_, FailureCause::NoQuorum | FailureCause::PolicyTestsRunning) => api.message.clone(),
        (_, FailureCause::ResourceVersionTooLarge) => {
            after("this node does not have the revision (").then("); ").mention("history").then(" lists them")
        }
        (401, _) => {
            after("connection is unauthorized: ").then("; the node does not accept these credentials")
        }
        (403, cause) if cause == FailureCause::RoleLacksRight || api.why.is_empty() => {
            after("connection is unauthorized: ")
        }
        (403, _) => Message::from(format!("operation {operation} is not supported on {}: ", target.name))
            .then(&api.why),
        (503, _) => {
            after("the node cannot serve this now: ").then("; ").mention("cluster status").then(" shows why")
        }
        (504, _) => after("the outcome is unknown: ")
            .then("; the change may or may not have been made, check with `get` before you try again"),
        _ => api.message.clone(),
    };
    Refusal { cause: api.cause, why: api.why.clone(), ..text.into() }
}

/// The error for an object that exists already. calicoctl has a longer message for the profile that every cluster has.
fn already_exists(target: &ResourceKey) -> Refusal {
    match (target.kind, target.name.as_str()) {
        (Kind::Profile, name @ "projectcalico-default-allow") => format!(
            "resource already exists: {name} with error: {name} already exists. The profile \"{name}\" is default provided \
             by Calico"
        ).into(),
        _ => Refusal { ends_with_nil: true, ..format!("resource already exists: {target}").into() },
    }
}

/// Like `cause`, for the commands that calicoctl does not have. It omits the `<nil>` that ends some messages of calicoctl.
pub(crate) fn own_cause(operation: &str, target: &ResourceKey, error: &ClientError) -> Message {
    refusal(operation, target, error).text
}

/// The missing object: usually the target itself, otherwise one that it refers to, such as its tier.
fn missing_object(api: &ApiError, target: &ResourceKey) -> String {
    let other = Kind::ALL.iter().find(|kind| kind.plural() == api.kind || kind.name() == api.kind);
    match other {
        Some(kind) if *kind != target.kind && !api.name.is_empty() => {
            format!("{}({})", kind.name(), api.name)
        }
        _ => target.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use appliance_resources::message::Flag;
    use appliance_resources::{Cause, FieldError, FieldErrors};
    use serde_json::json;

    use super::*;

    fn check(code: u16, status: Value, expected: &str) {
        let target = ResourceKey { kind: Kind::HostEndpoint, namespace: None, name: "endpoint1".to_string() };
        let error = ClientError::Api(Box::new(ApiError::from_status(code, &status)));
        assert_eq!(cause("delete", &target, &error).to_string(), expected);
    }

    fn received(status: &Status) -> ClientError {
        ClientError::Api(Box::new(ApiError::from_status(status.code, &json!(status))))
    }

    fn wording(status: &Status) -> Message {
        cause("apply", &ResourceKey::global(Kind::Tier, "t"), &received(status))
    }

    fn invalid(cause: Cause, value: Option<Value>, reason: &str) -> Status {
        let error = FieldError { path: "spec.a".to_owned(), value, reason: reason.to_owned(), cause };
        Status::invalid(Kind::Tier, "t", &FieldErrors(vec![error]))
    }

    #[test]
    fn text_of_a_user_arrives_unchanged() {
        let text = "operation a is forbidden: unknown field \"b\" with error: <nil>; appliance ctl c.";
        let forbidden = Status::forbidden(Kind::Tier, text, text);
        let of_command = plain_refusal::of_command("Cannot block", received(&forbidden));

        assert_eq!(wording(&Status::bad_request(text)).to_string(), text);
        assert_eq!(wording(&forbidden).to_string(), format!("operation apply is not supported on t: {text}"));
        assert_eq!(of_command.message().to_string(), format!("Cannot block: {text}"));
    }

    #[test]
    fn hint_of_the_node_stays_a_hint() {
        let hint = Message::default().hint(Flag::Local, "; add --local", "");
        let message = wording(&Status::forbidden(Kind::Tier, "t", "no").then(hint));

        assert!(message.to_string().ends_with(": no; add --local"));
        assert!(message.without_flags(&[Flag::Local]).to_string().ends_with(": no"));
    }

    #[test]
    fn errors_have_calicoctl_wording() {
        let details = |kind: &str, name: &str| json!({"kind": kind, "name": name});
        check(
            404,
            json!({"reason": "NotFound", "message": "x", "details": details("hostendpoints", "endpoint1")}),
            "resource does not exist: HostEndpoint(endpoint1) with error: <nil>",
        );
        check(
            404,
            json!({"reason": "NotFound", "message": "x", "details": details("tiers", "nosuch")}),
            "resource does not exist: Tier(nosuch) with error: <nil>",
        );
        check(
            409,
            json!({"reason": "AlreadyExists", "message": "x"}),
            "resource already exists: HostEndpoint(endpoint1) with error: <nil>",
        );
        check(409, json!({"reason": "Conflict", "message": "x"}), "update conflict: HostEndpoint(endpoint1)");
        let profile = ResourceKey::global(Kind::Profile, "projectcalico-default-allow");
        assert!(already_exists(&profile).text.to_string().ends_with("is default provided by Calico"));
        check(
            403,
            json!({"message": "hostendpoints.projectcalico.org \"endpoint1\" is forbidden: User \"u\" cannot delete"}),
            "connection is unauthorized: hostendpoints.projectcalico.org \"endpoint1\" is forbidden: User \"u\" cannot delete",
        );
        check(
            403,
            json!(Status::forbidden(Kind::Tier, "a", "Cannot delete a non-empty tier")),
            "operation delete is not supported on endpoint1: Cannot delete a non-empty tier",
        );
        check(
            403,
            json!(
                Status::forbidden(
                    Kind::Tier,
                    "default",
                    "operation Delete is not supported on default: Cannot delete default tier"
                )
                .with_cause(FailureCause::Unsupported)
            ),
            "operation Delete is not supported on default: Cannot delete default tier",
        );
        check(
            400,
            json!({"message": "HostEndpoint in version \"v3\" cannot be handled as a HostEndpoint: strict decoding error: unknown field \"spec.unknown\"",
                "failure": {"cause": "UnknownField", "field": "spec.unknown"}}),
            "field in document is not recognized or is in the wrong location: unknown",
        );
        check(
            504,
            json!({"message": "Timeout: leader moved"}),
            "the outcome is unknown: Timeout: leader moved; the change may or may not have been made, check with `get` before you try again",
        );
        check(502, json!({"status": 502, "message": "no upstream"}), "no upstream");
        check(409, json!({"reason": "Newer", "message": "x"}), "update conflict: HostEndpoint(endpoint1)");
        check(500, json!(null), "the node answered 500 without a reason");
    }

    #[test]
    fn missing_tier_is_named() {
        let status = invalid(Cause::Invalid, Some(json!("nosuch")), "resource does not exist: Tier(nosuch)");
        check(
            422,
            json!(status.with_cause(FailureCause::MissingTier)),
            "resource does not exist: Tier(nosuch) with error: <nil>",
        );
    }

    #[test]
    fn invalid_field_is_named_with_its_value() {
        let status = invalid(Cause::Invalid, Some(json!("a\": b")), "too odd");
        assert_eq!(wording(&status).to_string(), "error with field spec.a = 'a\": b' (too odd)");
    }
}
