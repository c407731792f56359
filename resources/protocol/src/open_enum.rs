//! `OpenEnum` wraps an enum in a response, so that a variant from a newer node is kept as a string and is not a decoding error.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A value of the enum `T`, whose variants are strings in JSON. It is displayed as that string.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum OpenEnum<T> {
    /// A variant that this version knows.
    Known(T),
    /// The name of another variant; empty if the field is missing.
    Unknown(String),
}

impl<T> Default for OpenEnum<T> {
    fn default() -> Self {
        OpenEnum::Unknown(String::new())
    }
}

impl<T: PartialEq> PartialEq<T> for OpenEnum<T> {
    fn eq(&self, other: &T) -> bool {
        matches!(self, OpenEnum::Known(value) if value == other)
    }
}

impl<T: Serialize> fmt::Display for OpenEnum<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}
