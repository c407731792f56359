//! Decodes resources from JSON, and reports all errors together.
//!
//! A manifest may have field names in any case, and no unknown fields. The API and the readers of the store keep unknown
//! fields, because a newer version may have written them. Missing fields are empty.
//!
//! The caller validates the values later. But if a field has the wrong type, `validate` runs here, so that all errors are
//! reported together.

use serde_json::{Map, Value};

use crate::field_error::{Cause, FieldError, FieldErrors, ValueError};
use crate::meta::kind::Kind;
use crate::meta::resource::AnyResource;
use crate::schema::unknown_fields::{UnknownField, UnknownFields};
use crate::schema::{self, Spelling};

/// What to do with fields that the kind does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unknown {
    /// Return an error.
    Refuse,
    /// Keep them in [`crate::ObjectMeta::unknown_fields`].
    Keep,
}

/// Why a JSON value is not a resource.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum DecodeError {
    /// The value is not an object.
    #[error("expected an object with apiVersion and kind")]
    NotAnObject,
    /// The field `kind` is missing.
    #[error("kind is missing")]
    KindMissing,
    /// There is no such kind in this API version.
    #[error("unknown resource type ({kind}) and/or version ({api_version})")]
    UnknownKind {
        /// The API version of the object.
        api_version: String,
        /// The kind of the object.
        kind: String,
    },
    /// The object has unknown fields, and the caller does not allow them.
    #[error("strict decoding error: {}", list_unknown(fields))]
    UnknownFields {
        /// The kind of the object.
        kind: Kind,
        /// The name of the object.
        name: String,
        /// The paths of the fields.
        fields: Vec<String>,
    },
    /// Some values have the wrong type or format.
    #[error("{errors}")]
    Invalid {
        /// The kind of the object.
        kind: Kind,
        /// The name of the object.
        name: String,
        /// All errors.
        errors: FieldErrors,
    },
}

impl AnyResource {
    /// Decodes a resource from JSON.
    pub fn from_value(value: Value, unknown: Unknown) -> Result<AnyResource, DecodeError> {
        decode(value, unknown, Spelling::Exact)
    }

    /// A fast path for reading the store: decodes JSON text directly, with the same result as [`AnyResource::from_value`].
    ///
    /// It covers only the kinds that have many objects, and only valid text as this version writes it. Otherwise it returns `None`.
    pub fn from_stored(kind: Kind, json: &[u8]) -> Option<AnyResource> {
        let parse: fn(&str) -> serde_json::Result<AnyResource> = match kind {
            Kind::GlobalNetworkPolicy => {
                |text| serde_json::from_str(text).map(AnyResource::GlobalNetworkPolicy)
            }
            Kind::NetworkPolicy => |text| serde_json::from_str(text).map(AnyResource::NetworkPolicy),
            Kind::GlobalNetworkSet => |text| serde_json::from_str(text).map(AnyResource::GlobalNetworkSet),
            Kind::HostEndpoint => |text| serde_json::from_str(text).map(AnyResource::HostEndpoint),
            _ => return None,
        };

        let text = str::from_utf8(json).ok()?;

        // This version writes the kind and the API version first.
        let head = [r#"{"kind":""#, kind.name(), r#"","apiVersion":""#, kind.api_version(), "\""];
        head.into_iter().try_fold(text, |rest, part| rest.strip_prefix(part))?;
        if schema::is_correct_text(text, AnyResource::fields(kind)) { parse(text).ok() } else { None }
    }
}

/// Decodes a resource from JSON.
pub(crate) fn decode(value: Value, unknown: Unknown, spelling: Spelling) -> Result<AnyResource, DecodeError> {
    let Value::Object(mut object) = value else { return Err(DecodeError::NotAnObject) };
    let kind = kind_of(&object, spelling)?;
    let findings = schema::check(&mut object, AnyResource::fields(kind), spelling);
    let name = object.get("metadata").and_then(|metadata| metadata.get("name")).and_then(Value::as_str);
    let name = name.unwrap_or_default().to_owned();

    if unknown == Unknown::Refuse && !findings.unknown.is_empty() {
        let fields = findings.unknown.iter().map(UnknownField::path).collect();
        return Err(DecodeError::UnknownFields { kind, name, fields });
    }
    if !findings.errors.is_empty() {
        let errors = add_validation_errors(kind, object, findings.errors);
        return Err(DecodeError::Invalid { kind, name, errors });
    }

    let mut resource = AnyResource::deserialize(kind, Value::Object(object)).map_err(|error| {
        // This happens only if the schema and the type of the kind differ.
        let mut errors = FieldErrors::default();
        errors.add("", None, ValueError::new(Cause::TypeInvalid, error.to_string()));
        DecodeError::Invalid { kind, name, errors }
    })?;
    resource.meta_mut().unknown_fields = UnknownFields::new(findings.unknown);
    Ok(resource)
}

/// Validates the object and adds the errors. Errors in values that were replaced by a placeholder are left out.
fn add_validation_errors(kind: Kind, object: Map<String, Value>, mut errors: FieldErrors) -> FieldErrors {
    if errors.is_full() {
        return errors;
    }
    let Ok(mut resource) = AnyResource::deserialize(kind, Value::Object(object)) else { return errors };
    resource.set_defaults();
    let Err(others) = resource.validate_write(None) else { return errors };

    let unreliable: Vec<String> =
        errors.0.iter().map(|error| unreliable_part(&error.path).to_owned()).collect();
    let is_unreliable = |path: &str| {
        unreliable.iter().any(|unreliable| contains(unreliable, path) || contains(path, unreliable))
    };
    // The caller can set these fields later, from the URL or the command line.
    let may_be_set_later = |error: &FieldError| {
        error.cause == Cause::Required
            && matches!(error.path.as_str(), "metadata.name" | "metadata.namespace")
    };

    let is_certain = |error: &FieldError| !is_unreliable(&error.path) && !may_be_set_later(error);
    errors.0.extend(others.0.into_iter().filter(is_certain));
    errors
}

/// The part of the object that cannot be validated if there is an error at this path. In a list it is the whole item,
/// because the fields of a rule depend on each other.
fn unreliable_part(path: &str) -> &str {
    path.rfind("].").map_or(path, |end| &path[..=end])
}

/// Whether `inner` is the path `outer` or a path below it.
fn contains(outer: &str, inner: &str) -> bool {
    inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// The kind of an object.
fn kind_of(object: &Map<String, Value>, spelling: Spelling) -> Result<Kind, DecodeError> {
    let text =
        |field: &str| member(object, field, spelling).and_then(Value::as_str).unwrap_or_default().to_owned();
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    if kind.is_empty() {
        return Err(DecodeError::KindMissing);
    }
    let known = Kind::from_name(&kind).filter(|kind| kind.api_version() == api_version);
    known.ok_or(DecodeError::UnknownKind { api_version, kind })
}

/// The value of a field.
fn member<'a>(object: &'a Map<String, Value>, name: &str, spelling: Spelling) -> Option<&'a Value> {
    object.get(name).or_else(|| match spelling {
        Spelling::Exact => None,
        Spelling::AnyCase => {
            object.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
        }
    })
}

fn list_unknown(fields: &[String]) -> String {
    fields.iter().map(|field| format!("unknown field {field:?}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn host_endpoint(spec: Value) -> Value {
        json!({"apiVersion": "projectcalico.org/v3", "kind": "HostEndpoint", "metadata": {"name": "a"}, "spec": spec})
    }

    #[test]
    fn fast_decoding_accepts_nothing_that_the_check_would_change() {
        let rule = json!({"action": "Allow", "ipVersion": 4, "protocol": "TCP", "icmp": {"type": 8}, "destination": {"ports": [80, "1:2"]}});
        let policy = json!({"order": 1.5, "selector": "a == \"b\"", "types": ["Ingress"], "preDNAT": true, "ingress": [rule]});
        check_fast_decoding(Kind::GlobalNetworkPolicy, &policy);
        check_fast_decoding(Kind::GlobalNetworkSet, &json!({"nets": ["10.0.0.0/8", "fd00::1"]}));
        let port = json!({"name": "web", "protocol": "TCP", "port": 80});
        let endpoint = json!({"node": "n1", "interfaceName": "eth0", "expectedIPs": ["10.0.0.1"], "profiles": ["p"], "ports": [port]});
        check_fast_decoding(Kind::HostEndpoint, &endpoint);
    }

    /// Each value of the object is replaced by wrong ones, and each field is renamed.
    fn check_fast_decoding(kind: Kind, spec: &Value) {
        let metadata = json!({"name": "a", "labels": {"a": "b"}});
        let object = json!({"kind": kind.name(), "apiVersion": kind.api_version(), "metadata": metadata, "spec": spec});
        let is_fast = |text: &str| {
            let fast = AnyResource::from_stored(kind, text.as_bytes());
            let usual = serde_json::from_str(text).map(|value| AnyResource::from_value(value, Unknown::Keep));
            assert!(fast.is_none() || fast == usual.ok().and_then(Result::ok), "{text}");
            fast.is_some()
        };
        assert!(is_fast(&object.to_string()));
        for pointer in pointers(&object, "") {
            for wrong in [
                json!(null),
                json!("x"),
                json!(70_000),
                json!(-1),
                json!(true),
                json!([]),
                json!({}),
                json!({"x": 1}),
            ] {
                let mut changed = object.clone();
                *changed.pointer_mut(&pointer).unwrap() = wrong;
                is_fast(&changed.to_string());
            }
        }
        for (end, _) in object.to_string().match_indices("\":") {
            let mut renamed = object.to_string();
            renamed.insert(end, 'x');
            is_fast(&renamed);
        }
    }

    /// The JSON pointers of a value and of all values in it.
    fn pointers(value: &Value, own: &str) -> Vec<String> {
        let fields = value.as_object().into_iter().flatten().map(|(name, inner)| (name.clone(), inner));
        let items =
            value.as_array().into_iter().flatten().enumerate().map(|(at, item)| (at.to_string(), item));
        let inner = fields.chain(items).flat_map(|(name, inner)| pointers(inner, &format!("{own}/{name}")));
        inner.chain([own.to_owned()]).collect()
    }

    #[test]
    fn missing_fields_are_empty() {
        let value = json!({"apiVersion": "projectcalico.org/v3", "kind": "HostEndpoint"});
        let resource = AnyResource::from_value(value, Unknown::Refuse).unwrap();
        assert_eq!(resource, AnyResource::HostEndpoint(Default::default()));
    }

    #[test]
    fn unknown_fields_are_refused_or_kept() {
        let value = host_endpoint(json!({"bogus": 1}));
        let error = AnyResource::from_value(value.clone(), Unknown::Refuse).unwrap_err();
        assert_eq!(error.to_string(), "strict decoding error: unknown field \"spec.bogus\"");
        let resource = AnyResource::from_value(value.clone(), Unknown::Keep).unwrap();
        assert_eq!(resource.to_value(), value);
    }

    #[test]
    fn unknown_kinds_are_refused() {
        for (value, message) in [
            (json!([]), "expected an object with apiVersion and kind"),
            (json!({"apiVersion": "projectcalico.org/v3"}), "kind is missing"),
            (
                json!({"apiVersion": "v7", "kind": "HostEndpoint"}),
                "unknown resource type (HostEndpoint) and/or version (v7)",
            ),
            (json!({"kind": "Pod"}), "unknown resource type (Pod) and/or version ()"),
        ] {
            assert_eq!(AnyResource::from_value(value, Unknown::Keep).unwrap_err().to_string(), message);
        }
    }

    #[test]
    fn wrong_types_have_a_path() {
        let value =
            host_endpoint(json!({"ports": [{"name": "a", "protocol": "TCP", "port": "x"}], "node": 1}));
        assert_eq!(
            AnyResource::from_value(value, Unknown::Keep).unwrap_err().to_string(),
            "[spec.ports[0].port: Invalid value: \"x\": must be a number, not a string, \
             spec.node: Invalid value: 1: must be a string, not a number]"
        );
    }

    #[test]
    fn type_errors_and_validation_errors_are_reported_together() {
        let value = json!({"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkPolicy", "metadata": {"name": "A"},
            "spec": {"selector": "%", "order": "x", "ingress": [
                {"action": "Allow", "protocol": "icmp", "icmp": {"type": 8}},
                {"action": "Allow", "source": {"nets": ["foo"]}},
                {"action": "Allow", "destination": {"ports": [80]}}]}});
        let DecodeError::Invalid { errors, .. } = AnyResource::from_value(value, Unknown::Keep).unwrap_err()
        else {
            panic!("invalid");
        };
        let paths: Vec<&str> = errors.0.iter().map(|error| error.path.as_str()).collect();
        assert_eq!(
            paths,
            [
                "spec.order",
                "spec.ingress[0].protocol",
                "metadata.name",
                "spec.ingress[1].source.nets[0]",
                "spec.ingress[2].destination.ports[0]",
                "spec.selector"
            ]
        );
    }

    #[test]
    fn unused_felix_settings_are_stored() {
        let value = json!({"kind": "FelixConfiguration", "apiVersion": "projectcalico.org/v3", "metadata": {"name": "default"},
            "spec": {"ipv6Support": false, "bpfEnabled": true, "healthTimeoutOverrides": [{"name": "a", "timeout": "1s"}]}});
        let resource = AnyResource::from_value(value.clone(), Unknown::Refuse).unwrap();
        assert_eq!(resource.to_value(), value);
        let AnyResource::FelixConfiguration(configuration) = resource else { panic!("a FelixConfiguration") };
        assert_eq!(configuration.spec.ipv6_support, Some(false));
        assert_eq!(configuration.spec.other.len(), 2);
    }
}
