//! Reads the resource in a request body and checks that it agrees with the URL.
//!
//! The body may omit what the URL contains (version, kind, namespace). Fields that only the server sets are dropped.

use appliance_resources::{
    AnyResource, DecodeError, FailureCause, FieldWarning, Kind, Message, Status, Unknown, UnknownFields,
    empty_conditions, kubectl,
};
use serde_json::{Map, Value};

use crate::error::ApiError;
use crate::options::FieldValidation;

/// A resource from a request, before its unknown fields are checked.
#[derive(Clone, Debug)]
pub struct Incoming {
    pub resource: AnyResource,
    duplicates: Vec<String>,
    /// The warnings about conditions that the body has left empty.
    empty_conditions: Vec<FieldWarning>,
    validation: FieldValidation,
}

/// Maximum number of unknown fields in an answer.
const UNKNOWN_MAX: usize = 100;

/// What the URL says about the object.
#[derive(Clone, Copy, Debug)]
pub struct Expected<'a> {
    pub kind: Kind,
    pub namespace: Option<&'a str>,
    /// Absent for a create: only the body has the name.
    pub name: Option<&'a str>,
}

/// Decodes the resource.
pub fn read(
    expected: Expected<'_>,
    body: Decoded,
    validation: FieldValidation,
) -> Result<Incoming, ApiError> {
    let Decoded { mut value, duplicates } = body;
    let Some(object) = value.as_object_mut() else {
        return Err(Status::bad_request("the body of the request is not an object").into());
    };
    set_or_check(object, "kind", expected.kind.name(), "kind")?;
    set_or_check(object, "apiVersion", expected.kind.api_version(), "API version")?;
    check_metadata(object, expected)?;

    kubectl::restore_on(expected.kind, &mut value);
    let empty_conditions = empty_conditions::find(expected.kind, &value);

    let resource =
        AnyResource::from_value(value, Unknown::Keep).map_err(|error| decode_error(expected, &error))?;
    Ok(Incoming { resource, duplicates, empty_conditions, validation })
}

impl From<AnyResource> for Incoming {
    fn from(resource: AnyResource) -> Incoming {
        Incoming {
            resource,
            duplicates: Vec::new(),
            empty_conditions: Vec::new(),
            validation: FieldValidation::Strict,
        }
    }
}

impl Incoming {
    /// Adds the warnings about empty conditions in the manifest or the merge patch from which the resource was made. The resource itself
    /// has lost the nulls of that source.
    pub fn check_source(&mut self, source: &Value) {
        for warning in empty_conditions::find(self.resource.kind(), source) {
            if !self.empty_conditions.contains(&warning) {
                self.empty_conditions.push(warning);
            }
        }
    }

    /// The resource as it may be written, and the warnings for its sender.
    ///
    /// A field that this version does not know is an error of the client, unless the `stored` object has it too: then a
    /// newer version wrote it, and the client sends it back.
    pub fn accept(mut self, stored: Option<&AnyResource>) -> Result<(AnyResource, Vec<Message>), ApiError> {
        let none = UnknownFields::default();
        let stored_fields = stored.map_or(&none, |stored| &stored.meta().unknown_fields);
        if let Some(field) = self.resource.meta().unknown_fields.misplaced_names(stored_fields) {
            let why = format!(
                "unknown field {field:?}: without it, the rule would match all addresses; write destination.domains"
            );
            return Err(malformed(self.resource.kind(), &why, Some(&field)));
        }

        let removed = self.resource.meta_mut().unknown_fields.retain_stored(stored_fields);
        let mut warnings = self.duplicates;
        warnings.extend(removed.iter().take(UNKNOWN_MAX).map(|field| format!("unknown field {field:?}")));
        match self.validation {
            FieldValidation::Ignore => warnings.clear(),
            FieldValidation::Strict if !warnings.is_empty() => {
                let why = format!("strict decoding error: {}", warnings.join(", "));
                return Err(malformed(self.resource.kind(), &why, removed.first().map(String::as_str)));
            }
            FieldValidation::Warn | FieldValidation::Strict => {}
        }

        let of_conditions =
            self.empty_conditions.iter().map(|warning| warning.in_object(&self.resource.key()));
        let warnings = warnings.iter().map(Message::from).chain(of_conditions).collect();
        Ok((self.resource, warnings))
    }
}

/// Sets a field that the URL implies, or refuses a different value.
fn set_or_check(
    object: &mut Map<String, Value>,
    field: &str,
    expected: &str,
    what: &str,
) -> Result<(), ApiError> {
    match object.get(field) {
        None | Some(Value::Null) => {
            object.insert(field.to_owned(), Value::from(expected));
            Ok(())
        }
        Some(Value::String(found)) if found.is_empty() || found == expected => {
            object.insert(field.to_owned(), Value::from(expected));
            Ok(())
        }
        Some(found) => {
            let found = found.as_str().map_or_else(|| found.to_string(), str::to_owned);
            let message =
                format!("the {what} in the data ({found}) does not match the expected {what} ({expected})");
            Err(Status::bad_request(message).into())
        }
    }
}

/// Metadata that only the server sets. Clients send it back, and a write ignores it.
const SERVER_OWNED: [&str; 4] =
    ["managedFields", "selfLink", "deletionTimestamp", "deletionGracePeriodSeconds"];

/// Maximum number of finalizers, and of owners. Each wrong one is an error in the answer.
const REFERENCES_MAX: usize = 256;

/// Drops the metadata that only the server sets, limits its lists, and checks the name and the namespace against the URL.
fn check_metadata(object: &mut Map<String, Value>, expected: Expected<'_>) -> Result<(), ApiError> {
    let metadata = object.entry("metadata").or_insert_with(|| Value::Object(Map::new()));
    if metadata.is_null() {
        *metadata = Value::Object(Map::new());
    }
    let Some(metadata) = metadata.as_object_mut() else {
        return Err(Status::bad_request("metadata is not an object").into());
    };

    for field in SERVER_OWNED {
        metadata.remove(field);
    }
    for field in ["finalizers", "ownerReferences"] {
        let count = metadata.get(field).and_then(Value::as_array).map_or(0, Vec::len);
        if count > REFERENCES_MAX {
            let message =
                format!("metadata.{field} has {count} items, the limit is {REFERENCES_MAX}; remove some");
            return Err(Status::bad_request(message).into());
        }
    }

    let text = |field: &str| metadata.get(field).and_then(Value::as_str).unwrap_or("");
    let namespace = text("namespace");
    if !namespace.is_empty() && Some(namespace) != expected.namespace {
        let message = "the namespace of the provided object does not match the namespace sent on the request";
        return Err(Status::bad_request(message).into());
    }
    if let Some(name) = expected.name.filter(|name| *name != text("name")) {
        let found = text("name");
        let message = format!("the name of the object ({found}) does not match the name on the URL ({name})");
        return Err(Status::bad_request(message).into());
    }

    match expected.namespace {
        Some(namespace) => metadata.insert("namespace".to_owned(), Value::from(namespace)),
        None => metadata.remove("namespace"),
    };
    Ok(())
}

fn decode_error(expected: Expected<'_>, error: &DecodeError) -> ApiError {
    match error {
        DecodeError::Invalid { kind, name, errors } => Status::invalid(*kind, name, errors).into(),
        other => malformed(expected.kind, &other.to_string(), None),
    }
}

fn malformed(kind: Kind, why: &str, unknown_field: Option<&str>) -> ApiError {
    let (name, version) = (kind.name(), kind.version());
    let mut status =
        Status::bad_request(format!("{name} in version {version:?} cannot be handled as a {name}: {why}"));

    if let Some(field) = unknown_field {
        status.failure_mut().cause = FailureCause::UnknownField;
        status.failure_mut().field = field.to_owned();
    }
    status.into()
}

/// A decoded body and its duplicate fields.
#[derive(Debug, PartialEq)]
pub struct Decoded {
    pub value: Value,
    /// One message for each: `duplicate field "spec.node"`.
    pub duplicates: Vec<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    type Accepted = (AnyResource, Vec<String>);

    fn check(expected: Expected<'_>, value: Value, validation: FieldValidation) -> Result<Accepted, String> {
        let body = Decoded { value, duplicates: Vec::new() };
        read(expected, body, validation)
            .and_then(|incoming| incoming.accept(None))
            .map(|(resource, warnings)| (resource, warnings.iter().map(Message::to_string).collect()))
            .map_err(|error| format!("{} {}", error.status().code, error.status().message))
    }

    const TIER: Expected<'_> = Expected { kind: Kind::Tier, namespace: None, name: None };
    const WEP: Expected<'_> = Expected { kind: Kind::WorkloadEndpoint, namespace: Some("ns"), name: None };

    #[test]
    fn body_may_omit_what_the_url_contains() {
        let (resource, _) = check(TIER, json!({"metadata": {"name": "t"}}), FieldValidation::Warn).unwrap();
        assert_eq!(resource.kind(), Kind::Tier);
        assert_eq!(resource.meta().name, "t");
        let (resource, _) = check(WEP, json!({"metadata": {"name": "w"}}), FieldValidation::Warn).unwrap();
        assert_eq!(resource.meta().namespace.as_deref(), Some("ns"));
    }

    #[test]
    fn body_that_contradicts_the_url_is_refused() {
        let named = Expected { name: Some("t"), ..TIER };
        for (expected, value, message) in [
            (TIER, json!([]), "400 the body of the request is not an object"),
            (
                TIER,
                json!({"kind": "Profile"}),
                "400 the kind in the data (Profile) does not match the expected kind (Tier)",
            ),
            (
                TIER,
                json!({"apiVersion": "v1"}),
                "400 the API version in the data (v1) does not match the expected API version (projectcalico.org/v3)",
            ),
            (TIER, json!({"metadata": 5}), "400 metadata is not an object"),
            (
                TIER,
                json!({"metadata": {"name": "t", "ownerReferences": vec![json!({}); 257]}}),
                "400 metadata.ownerReferences has 257 items, the limit is 256; remove some",
            ),
            (
                WEP,
                json!({"metadata": {"namespace": "other"}}),
                "400 the namespace of the provided object does not match the namespace sent on the request",
            ),
            (
                TIER,
                json!({"metadata": {"namespace": "any"}}),
                "400 the namespace of the provided object does not match the namespace sent on the request",
            ),
            (
                named,
                json!({"metadata": {"name": "u"}}),
                "400 the name of the object (u) does not match the name on the URL (t)",
            ),
        ] {
            let refused = check(expected, value, FieldValidation::Warn).expect_err(message);
            assert_eq!(refused, message);
        }
    }

    #[test]
    fn server_owned_fields_are_dropped() {
        let value = json!({"metadata": {"name": "t", "managedFields": [{}], "selfLink": "/x",
            "deletionTimestamp": "2026-01-01T00:00:00Z"}});
        let (resource, _) = check(TIER, value, FieldValidation::Strict).unwrap();
        assert_eq!(resource.meta().deletion_timestamp, None);
    }

    #[test]
    fn field_validation_decides_about_duplicate_fields() {
        let body = || Decoded {
            value: json!({"metadata": {"name": "t"}, "spec": {"order": 2}}),
            duplicates: vec![r#"duplicate field "spec.order""#.to_owned()],
        };
        let read = |validation| read(TIER, body(), validation)?.accept(None);
        assert_eq!(
            read(FieldValidation::Warn).unwrap().1,
            [Message::from(r#"duplicate field "spec.order""#)]
        );
        assert!(read(FieldValidation::Ignore).unwrap().1.is_empty());
        assert_eq!(
            read(FieldValidation::Strict).unwrap_err().status().message,
            "Tier in version \"v3\" cannot be handled as a Tier: strict decoding error: duplicate field \"spec.order\""
        );
    }

    /// The largest body has 1.5 million wrong values.
    #[test]
    fn many_errors_have_a_short_answer() {
        let set = Expected { kind: Kind::GlobalNetworkSet, ..TIER };
        let unknown: Map<String, Value> = (0..300_000).map(|number| (number.to_string(), json!(1))).collect();
        for value in [
            json!({"metadata": {"name": "t"}, "spec": {"nets": vec![1; 1_000_000]}}),
            json!({"metadata": {"name": "t"}, "spec": unknown}),
        ] {
            let refused = check(set, value, FieldValidation::Strict).unwrap_err();
            assert!(refused.len() < 20_000, "{} bytes", refused.len());
        }
    }

    #[test]
    fn unknown_field_is_named() {
        let value = json!({"metadata": {"name": "t"}, "spec": {"bogus": 1}});
        let (resource, warnings) = check(TIER, value.clone(), FieldValidation::Warn).unwrap();
        assert_eq!(warnings, [r#"unknown field "spec.bogus""#]);
        assert!(resource.meta().unknown_fields.is_empty());
        let refused = check(TIER, value, FieldValidation::Strict).unwrap_err();
        assert!(refused.ends_with(r#"strict decoding error: unknown field "spec.bogus""#), "{refused}");
    }
}
