//! Connects the Rust types of fields to the schema. [`FieldType`] says which JSON values a type accepts, and the macros `object!` and
//! `string_enum!` declare a type together with its schema.
//!
//! A field in `object!` looks like this:
//!
//! ```text
//! /// The port of the BGP daemon. 179 if omitted.
//! "listenPort" => listen_port: Option<u16> as Shape::Integer(1, 65_535),
//! ```

use serde_json::{Map, Value};

use super::Shape;
use super::shared_list::SharedList;
use crate::labels::Labels;

/// A type that a field of an object can have.
pub(crate) trait FieldType {
    /// The JSON values that the type accepts.
    const SHAPE: Shape;
    /// What a missing field means.
    const MISSING: Missing = Missing::Empty;
    /// What an empty or null list causes, unless the field declares something else.
    const IF_EMPTY: IfEmpty = IfEmpty::Accept;
}

/// What a missing field means.
pub(crate) enum Missing {
    /// The field is empty. Empty fields are not written.
    Empty,
    /// The field has the default of its type, which is always written.
    Default,
    /// The object is invalid.
    Error,
}

/// What an empty or null list causes in a Command. Stored objects accept both, as in Calico.
#[derive(Clone, Copy)]
pub(crate) enum IfEmpty {
    /// Nothing happens, because the field stands for no items.
    Accept,
    /// Null gets a warning, because it counts as an omitted field, which has another meaning than an empty list.
    WarnOfNull,
    /// Both get a warning, because a condition without items matches everything.
    Warn,
    /// The request is refused.
    Refuse,
}

/// Whether a field is not written.
pub(crate) fn is_omitted<T: FieldType + Default + PartialEq>(value: &T) -> bool {
    matches!(T::MISSING, Missing::Empty) && *value == T::default()
}

impl<T: FieldType> FieldType for Option<T> {
    const SHAPE: Shape = T::SHAPE;
    const IF_EMPTY: IfEmpty = match T::SHAPE {
        Shape::List(_) => IfEmpty::WarnOfNull,
        _ => IfEmpty::Accept,
    };
}

/// For a large field that is rarely set.
impl<T: FieldType> FieldType for Box<T> {
    const SHAPE: Shape = T::SHAPE;
}

impl<T: FieldType> FieldType for Vec<T> {
    const SHAPE: Shape = Shape::List(&T::SHAPE);
}

macro_rules! shapes {
    ($($type:ty => $shape:expr),+ $(,)?) => {
        $(impl FieldType for $type {
            const SHAPE: Shape = $shape;
        })+
    };
}

shapes! {
    String => Shape::String,
    SharedList => Shape::List(&Shape::String),
    bool => Shape::Bool,
    Labels => Shape::StringMap,
    Map<String, Value> => Shape::AnyObject,
    Value => Shape::Any,
}

/// Numbers have no empty value, so an optional number is an `Option`.
macro_rules! numbers {
    ($($type:ty => $shape:expr),+ $(,)?) => {
        $(impl FieldType for $type {
            const SHAPE: Shape = $shape;
            const MISSING: Missing = Missing::Error;
        })+
    };
}

numbers! {
    u8 => Shape::Integer(0, u8::MAX as i64),
    u16 => Shape::Integer(0, u16::MAX as i64),
    u32 => Shape::Integer(0, u32::MAX as i64),
    u64 => Shape::Integer(0, i64::MAX),
    i64 => Shape::Integer(i64::MIN, i64::MAX),
    f64 => Shape::Number,
}

/// Declares structs for objects in JSON, with their schema.
///
/// Each field has its name in JSON, and a doc comment that `kubectl explain` prints. `as` restricts the values, and `if_empty` names the
/// [`IfEmpty`] of a list. A struct can be followed by `and NAMES => { FIELDS }`: the JSON fields in the constant `NAMES` are accepted with
/// any value, and `FIELDS` are further Rust fields without a schema.
macro_rules! object {
    ($(
        $(#[doc = $about:literal])+
        $(#[derive($($derive:ident),+)])?
        pub struct $name:ident {
            $(
                $(#[doc = $doc:literal])+
                $(#[serde($($serde:tt)+)])?
                $(#[if_empty($if_empty:ident)])?
                $json:literal => $field:ident: $type:ty $(as $shape:expr)?
            ),* $(,)?
        }
        $(and $others:path => { $($inner:tt)+ })?
    )+) => {$(
        $(#[doc = $about])+
        #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        $(#[derive($($derive),+)])?
        #[serde(default)]
        pub struct $name {
            $(
                $(#[doc = $doc])+
                $(#[serde($($serde)+)])?
                #[serde(rename = $json, skip_serializing_if = "crate::schema::is_omitted")]
                pub $field: $type,
            )*
            $($($inner)+)?
        }

        impl crate::schema::FieldType for $name {
            const SHAPE: crate::schema::Shape = crate::schema::Shape::Object(crate::schema::Fields {
                declared: &[$(
                    crate::schema::Field::new::<$type>($json, concat!($($doc),+))
                        $(.accepting($shape))?
                        $(.with_if_empty(crate::schema::IfEmpty::$if_empty))?
                ),*],
                absent: &[],
                others: &[$($others)?],
            });
        }
    )+};
}

pub(crate) use object;

/// Declares enums whose variants are strings in JSON, with their schema. `or` names the [`Missing`] of a field, if it is not `Empty`.
macro_rules! string_enum {
    ($(
        $(#[$($about:tt)+])+
        pub enum $name:ident { $($(#[$($attribute:tt)+])+ $variant:ident),+ $(,)? } $(or $missing:ident)?
    )+) => {$(
        $(#[$($about)+])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub enum $name { $($(#[$($attribute)+])+ $variant),+ }

        impl $name {
            /// The name in manifests.
            pub fn as_str(self) -> &'static str {
                match self { $($name::$variant => stringify!($variant)),+ }
            }
        }

        impl crate::schema::FieldType for $name {
            const SHAPE: crate::schema::Shape = crate::schema::Shape::Enum(&[$(stringify!($variant)),+]);
            $(const MISSING: crate::schema::Missing = crate::schema::Missing::$missing;)?
        }
    )+};
}

pub(crate) use string_enum;
