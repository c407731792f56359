//! Derives a typed `Failure` from the error message of a node up to 0.5.0, which sends only the `Status` of Kubernetes.
//!
//! Retries and the wording of calicoctl depend on the typed cause. The texts of a release never change, so it is safe to parse them.

use appliance_resources::{
    Failure, FailureCause, FieldError, InvalidField, Message, Status, StatusCause, StatusDetails,
};
use serde_json::Value;

pub(super) fn failure(code: u16, status: &Status) -> Failure {
    let after = |words: &str| status.message.split_once(words).map(|(_, rest)| rest);
    let why = after("is forbidden: ");
    let line = status.message.strip_prefix("line ").and_then(|rest| rest.split_once(": ")?.0.parse().ok());
    let unknown_field = after("unknown field \"").and_then(|rest| rest.split('"').next());

    let causes = status.details.iter().flat_map(|details| &details.causes);
    let fields = causes.filter(|cause| cause.reason != StatusCause::TEST_FAILED);
    let invalid_fields: Vec<InvalidField> = fields.map(invalid_field).collect();

    let cause = match (code, why) {
        _ if status.message.contains("require a trial") => FailureCause::TrialRequired,
        _ if status.message.contains("try them one after the other") => FailureCause::TooLargeForTrial,
        _ if line.is_some() && status.message.contains("nothing was changed") => FailureCause::Unsafe,
        (400, _) if unknown_field.is_some() => FailureCause::UnknownField,
        (403, Some(why)) if why.starts_with("operation ") => FailureCause::Unsupported,
        (403, Some(why)) if why.starts_with("User \"") => FailureCause::RoleLacksRight,
        (404, _) if status.details == Some(StatusDetails::default()) => FailureCause::UnknownPath,
        _ => invalid_fields.first().map(|field| field.cause).unwrap_or_default(),
    };
    Failure {
        cause,
        parts: verbatim(&status.message),
        why: why.map(verbatim).unwrap_or_default(),
        field: unknown_field.unwrap_or_default().to_owned(),
        line,
        invalid_fields,
    }
}

fn invalid_field(sent: &StatusCause) -> InvalidField {
    let (value, reason) = split_message(&sent.message);
    let cause = if reason.starts_with("resource does not exist: ") {
        FailureCause::MissingTier
    } else {
        serde_json::from_value(sent.reason.as_str().into()).unwrap_or_default()
    };
    InvalidField { path: sent.field.clone(), value, reason: reason.into(), cause }
}

/// Splits `Invalid value: "a": must …` into the value and the reason. If the message has another form, all of it is the reason.
fn split_message(message: &str) -> (Option<String>, &str) {
    let rest = match message.split_once(": ") {
        Some(("Invalid value" | "Unsupported value" | "Duplicate value", rest)) => rest,
        Some(("Required value" | "Forbidden" | "Too long", reason)) => return (None, reason),
        _ => return (None, message),
    };

    let mut values = serde_json::Deserializer::from_str(rest).into_iter::<Value>();
    let Some(Ok(value)) = values.next() else { return (None, rest) };
    (Some(FieldError::value_text(&value)), rest[values.byte_offset()..].trim_start_matches(": "))
}

fn verbatim(text: &str) -> Message {
    Message::received(&Message::default(), text)
}
