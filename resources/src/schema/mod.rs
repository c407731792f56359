//! The fields of each kind with their descriptions, and the check of a JSON object against them.
//!
//! The types in `kinds` declare their fields with the macro [`object`]. The check, the OpenAPI documents and the reference
//! documentation use these declarations.
//!
//! serde stops at the first error. This check collects all errors with their paths, and all unknown fields. It also changes
//! the object so that serde accepts it: it removes unknown fields and nulls, corrects the case of field names if the caller
//! allows it, and replaces wrong values by placeholders.

pub(crate) mod empty_lists;
pub(crate) mod field_path;
mod field_type;
pub(crate) mod shared_list;
mod text_check;
pub(crate) mod unknown_fields;

use serde_json::{Map, Value};

use self::unknown_fields::UnknownField;
pub(crate) use self::{
    field_type::{FieldType, IfEmpty, Missing, is_omitted, object, string_enum},
    text_check::is_correct_text,
};
use crate::field_error::{Cause, FieldErrors, ValueError, quoted_list};

/// The type of a value.
pub(crate) enum Shape {
    /// A string.
    String,
    /// `true` or `false`.
    Bool,
    /// A whole number from the minimum to the maximum.
    Integer(i64, i64),
    /// Any number.
    Number,
    /// One of these strings.
    Enum(&'static [&'static str]),
    /// A number or a string with its own check, and a valid example as JSON.
    NumberOrString(fn(&Value) -> Result<(), ValueError>, &'static str),
    /// An object whose values are strings.
    StringMap,
    /// An array.
    List(&'static Shape),
    /// An object with known fields.
    Object(Fields),
    /// An object with any fields. It is stored without a check.
    AnyObject,
    /// Any value. It is stored without a check.
    Any,
}

impl Shape {
    /// An object without some of its fields.
    pub(crate) const fn without(self, absent: &'static [&'static str]) -> Shape {
        match self {
            Shape::Object(fields) => Shape::Object(Fields { absent, ..fields }),
            other => other,
        }
    }

    /// Whether a list of such values is a set, to which several programs can contribute. Other lists are replaced as a whole.
    pub(crate) fn is_set_item(&self) -> bool {
        matches!(self, Shape::String | Shape::Enum(_))
    }

    /// Whether the value contains other values to check.
    pub(crate) fn is_nested(&self) -> bool {
        matches!(self, Shape::StringMap | Shape::List(_) | Shape::Object(_))
    }
}

/// The fields of an object.
#[derive(Clone, Copy)]
pub(crate) struct Fields {
    /// The fields of the type.
    pub(crate) declared: &'static [Field],
    /// The names of declared fields that this kind does not have.
    pub(crate) absent: &'static [&'static str],
    /// Lists of names that are accepted with any value.
    pub(crate) others: &'static [&'static [&'static str]],
}

/// A field of an object.
pub(crate) struct Field {
    pub(crate) name: &'static str,
    /// What the field means. The lines begin with a space, because they are a doc comment.
    pub(crate) description: &'static str,
    pub(crate) shape: Shape,
    pub(crate) is_required: bool,
    pub(crate) if_empty: IfEmpty,
}

impl Field {
    /// A field with a value of type `T`.
    pub(crate) const fn new<T: FieldType>(name: &'static str, description: &'static str) -> Field {
        let is_required = matches!(T::MISSING, Missing::Error);
        Field { name, description, shape: T::SHAPE, is_required, if_empty: T::IF_EMPTY }
    }

    /// Replaces the values that the field accepts.
    pub(crate) const fn accepting(self, shape: Shape) -> Field {
        Field { shape, ..self }
    }

    /// Replaces what an empty or null list causes.
    pub(crate) const fn with_if_empty(self, if_empty: IfEmpty) -> Field {
        Field { if_empty, ..self }
    }
}

impl Fields {
    /// The fields with a schema.
    pub(crate) fn known(self) -> impl Iterator<Item = &'static Field> {
        self.declared.iter().filter(move |field| !self.absent.contains(&field.name))
    }

    /// Whether there is a field at this path, such as `spec.order` or `metadata.labels.role`.
    pub(crate) fn contain(self, path: &str) -> bool {
        let object = Shape::Object(self);
        let mut shape = &object;
        for name in path.split('.') {
            shape = match shape {
                Shape::Object(fields) => match fields.shape(name) {
                    Some(shape) => shape,
                    None => return false,
                },
                Shape::StringMap => &Shape::String,
                Shape::AnyObject | Shape::Any => &Shape::Any,
                _ => return false,
            };
        }
        true
    }

    /// The values that a field accepts. `None` if there is no such field.
    pub(crate) fn shape(&self, name: &str) -> Option<&'static Shape> {
        let known = self.known().find(|field| field.name == name).map(|field| &field.shape);
        known.or_else(|| self.names().any(|other| other == name).then_some(&Shape::Any))
    }

    /// The correct name and the shape of the field that a client calls `given`.
    pub(crate) fn find(&self, given: &str, spelling: Spelling) -> Option<(&'static str, &'static Shape)> {
        let exact = self.names().find(|name| *name == given);
        let name = exact.or_else(|| match spelling {
            Spelling::Exact => None,
            Spelling::AnyCase => self.names().find(|name| name.eq_ignore_ascii_case(given)),
        })?;
        Some((name, self.shape(name)?))
    }

    fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        let others = self.others.iter().flat_map(|names| names.iter().copied());
        self.known().map(|field| field.name).chain(others)
    }
}

/// How field names are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spelling {
    /// The case must be correct, as in the API.
    Exact,
    /// Any case is accepted, as in calicoctl.
    AnyCase,
}

/// The result of a check.
#[derive(Default)]
pub(crate) struct Findings {
    /// Values with a wrong type or format.
    pub(crate) errors: FieldErrors,
    /// Unknown fields, which were removed from the object.
    pub(crate) unknown: Vec<UnknownField>,
}

/// Checks an object, and changes it so that serde accepts it.
pub(crate) fn check(object: &mut Map<String, Value>, fields: Fields, spelling: Spelling) -> Findings {
    let mut checker = Checker { spelling, findings: Findings::default() };
    if !is_correct_object(object, fields) {
        checker.check_object(object, fields, "");
    }
    checker.findings
}

/// Whether this is a field `domains` without names, as a template produces from an empty variable. It is an error, because if it counted as
/// omitted, its rule would match all addresses.
fn lacks_names(name: &str, value: &Value) -> bool {
    name == "domains" && (value.is_null() || value.as_array().is_some_and(Vec::is_empty))
}

/// Whether the [`Checker`] would find and change nothing. This is true for most objects, and needs no paths and no copies.
fn is_correct_object(object: &Map<String, Value>, fields: Fields) -> bool {
    let is_correct_field = |(name, value): (&String, &Value)| {
        !value.is_null()
            && !lacks_names(name, value)
            && fields.shape(name).is_some_and(|shape| is_correct(value, shape))
    };
    object.iter().all(is_correct_field)
        && fields.known().all(|field| !field.is_required || object.contains_key(field.name))
}

fn is_correct(value: &Value, shape: &Shape) -> bool {
    match (shape, value) {
        (Shape::Object(fields), Value::Object(object)) => is_correct_object(object, *fields),
        (Shape::List(shape), Value::Array(items)) => items.iter().all(|item| is_correct(item, shape)),
        (Shape::StringMap, Value::Object(object)) => object.values().all(Value::is_string),
        _ => check_value(value, shape).is_ok(),
    }
}

struct Checker {
    spelling: Spelling,
    findings: Findings,
}

impl Checker {
    fn check_object(&mut self, object: &mut Map<String, Value>, fields: Fields, path: &str) {
        // Empty the object, and put each known field back under its correct name.
        for (given, mut value) in std::mem::replace(object, Map::with_capacity(object.len())) {
            let Some((name, shape)) = fields.find(&given, self.spelling) else {
                self.findings.unknown.push(UnknownField::new(path, given, value));
                continue;
            };
            let at = join(path, name);
            if object.contains_key(name) {
                let reason = format!("given twice, also as {given:?}");
                self.findings.errors.add(&at, None, ValueError::new(Cause::Duplicate, reason));
                continue;
            }
            if lacks_names(name, &value) {
                let reason = "has no name; add one, or remove the field if the rule is for all addresses";
                self.findings.errors.add(&at, None, ValueError::new(Cause::Required, reason));
                continue;
            }
            // Kubernetes clients send null for empty fields.
            if value.is_null() {
                continue;
            }
            self.check_or_replace(&mut value, shape, &at);
            object.insert(name.to_owned(), value);
        }

        // A required field that is missing gets an error and a placeholder.
        for field in fields.known().filter(|field| field.is_required) {
            if object.contains_key(field.name) {
                continue;
            }
            let reason = match field.shape {
                Shape::Enum(words) => format!("one of {} is needed", quoted_list(words.iter().copied())),
                _ => format!("{} must be specified", field.name),
            };
            self.findings.errors.add(join(path, field.name), None, ValueError::new(Cause::Required, reason));
            object.insert(field.name.to_owned(), placeholder(&field.shape));
        }
    }

    /// Checks a value. If it is wrong, adds an error and replaces it by a placeholder.
    fn check_or_replace(&mut self, value: &mut Value, shape: &'static Shape, path: &str) {
        match (shape, &mut *value) {
            (Shape::Object(fields), Value::Object(object)) => self.check_object(object, *fields, path),
            (Shape::List(item), Value::Array(items)) => {
                for (index, element) in items.iter_mut().enumerate() {
                    // A network set may have 100,000 items, so do not build a path for each valid one.
                    if item.is_nested() || check_value(element, item).is_err() {
                        self.check_or_replace(element, item, &format!("{path}[{index}]"));
                    }
                }
            }
            (Shape::StringMap, Value::Object(object)) => self.check_string_map(object, path),
            _ => {
                if let Err(error) = check_value(value, shape) {
                    let found = std::mem::replace(value, placeholder(shape));
                    self.findings.errors.add(path, Some(found), error);
                }
            }
        }
    }

    /// A null is an empty string, as in Go. `key:` in YAML is such a null.
    fn check_string_map(&mut self, object: &mut Map<String, Value>, path: &str) {
        for (key, value) in object {
            if value.is_null() {
                *value = Value::String(String::new());
            }
            self.check_or_replace(value, &Shape::String, &format!("{path}[{key}]"));
        }
    }
}

/// Checks a value that contains no other values.
fn check_value(value: &Value, shape: &Shape) -> Result<(), ValueError> {
    let wrong = |wanted: &str| {
        Err(ValueError::new(Cause::TypeInvalid, format!("must be {wanted}, not {}", type_of(value))))
    };
    match (shape, value) {
        (Shape::Any, _)
        | (Shape::AnyObject, Value::Object(_))
        | (Shape::String, Value::String(_))
        | (Shape::Bool, Value::Bool(_))
        | (Shape::Number, Value::Number(_)) => Ok(()),
        (Shape::NumberOrString(read, _), _) => read(value),
        (Shape::Integer(min, max), Value::Number(number)) => match number.as_i64() {
            Some(number) if (*min..=*max).contains(&number) => Ok(()),
            _ => Err(ValueError::new(
                Cause::Invalid,
                format!("must be a whole number between {min} and {max}"),
            )),
        },
        (Shape::Enum(words), Value::String(word)) if words.contains(&word.as_str()) => Ok(()),
        (Shape::Enum(words), Value::String(_)) => {
            let reason = format!("supported values: {}", quoted_list(words.iter().copied()));
            Err(ValueError::new(Cause::NotSupported, reason))
        }
        (Shape::String | Shape::Enum(_), _) => wrong("a string"),
        (Shape::Bool, _) => wrong("true or false"),
        (Shape::Integer(..) | Shape::Number, _) => wrong("a number"),
        (Shape::List(_), _) => wrong("a list"),
        (Shape::Object(_) | Shape::AnyObject | Shape::StringMap, _) => wrong("an object"),
    }
}

/// A valid value, which replaces a wrong one so that the rest of the object can be validated.
fn placeholder(shape: &Shape) -> Value {
    match shape {
        Shape::Any => Value::Null,
        Shape::String => Value::String(String::new()),
        Shape::Bool => Value::Bool(false),
        Shape::Integer(min, _) => Value::from((*min).max(1)),
        Shape::Number => Value::from(1),
        Shape::Enum(words) => Value::from(words.first().copied().unwrap_or_default()),
        // A test parses all examples.
        Shape::NumberOrString(_, example) => serde_json::from_str(example).unwrap_or_default(),
        Shape::List(_) => Value::Array(Vec::new()),
        Shape::Object(fields) => {
            let required = fields.known().filter(|field| field.is_required);
            required.map(|field| (field.name.to_owned(), placeholder(&field.shape))).collect()
        }
        Shape::AnyObject | Shape::StringMap => Value::Object(Map::new()),
    }
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}

/// The path of a field of the object at `path`.
pub(crate) fn join(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { [path, ".", name].concat() }
}

#[cfg(test)]
pub(crate) mod tests;
