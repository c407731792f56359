//! Selectors: Calico's language to select objects by their labels.
//!
//! ```text
//! selector   := <blank>                       the same as all()
//!             | or
//! or         := and ( "||" and )*
//! and        := operation ( "&&" operation )*
//! operation  := "!"* primary                  "!" binds to the whole primary
//! primary    := "has(" LABEL ")" | "all()" | "global()" | "(" or ")"
//!             | LABEL ( "==" | "!=" | "contains" | "starts with" | "ends with" ) STRING
//!             | LABEL ( "in" | "not in" ) "{" [ STRING ( "," STRING )* [ "," ] ] "}"
//! ```
//!
//! Selectors with the same canonical text are equal, have the same id, and share one set of addresses in the kernel.
//!
//! The lexer and the parser build an expression, in linear time and with limited recursion. An index
//! uses its [`Restriction`]s to find candidates quickly.

mod expr;
mod lexer;
mod parser;
mod restriction;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use sha2::{Digest as _, Sha224};

pub use self::{
    expr::{Condition, Expr},
    restriction::Restriction,
};
use crate::labels::Labels;

/// A parsed selector.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Selector {
    expr: Expr,
}

/// A syntax error in a selector.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid selector at byte {at}: {reason}")]
pub struct SelectorError {
    /// The position in bytes.
    pub at: usize,
    /// The error.
    pub reason: String,
}

impl FromStr for Selector {
    type Err = SelectorError;

    fn from_str(text: &str) -> Result<Selector, SelectorError> {
        parser::parse(text).map(|expr| Selector { expr })
    }
}

impl Selector {
    /// Matches everything.
    pub fn all() -> Selector {
        Selector { expr: Expr::All }
    }

    /// Matches objects with this label, whatever its value.
    pub fn has(label: impl Into<String>) -> Selector {
        Selector { expr: Expr::Label(label.into(), Condition::Exists) }
    }

    /// Matches objects whose label has one of these values.
    pub fn label_in(label: impl Into<String>, values: impl IntoIterator<Item = String>) -> Selector {
        let values: BTreeSet<String> = values.into_iter().collect();
        let values = values.into_iter().collect();
        Selector { expr: Expr::Label(label.into(), Condition::In(values)) }
    }

    /// Whether the selector matches these labels.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.matches_with(&|label| labels.get(label).map(String::as_str))
    }

    /// Whether the selector matches the labels that `lookup` returns.
    pub fn matches_with<'a>(&self, lookup: &dyn Fn(&str) -> Option<&'a str>) -> bool {
        self.expr.matches(lookup)
    }

    /// The expression.
    pub fn expr(&self) -> &Expr {
        &self.expr
    }

    /// The canonical text. It parses to the same selector.
    pub fn canonical(&self) -> String {
        self.expr.to_string()
    }

    /// The id of the selector in Calico: `s:` and a hash of the canonical text.
    pub fn unique_id(&self) -> String {
        hashed_id("s", &self.canonical())
    }

    /// The restrictions of single labels. An object that violates one of them cannot match.
    pub fn restrictions(&self) -> BTreeMap<String, Restriction> {
        restriction::restrictions(&self.expr)
    }

    /// Matches what both selectors match.
    pub fn and(self, other: Selector) -> Selector {
        let expr = match (self.expr, other.expr) {
            (Expr::All, only) | (only, Expr::All) => only,
            (left, right) => Expr::And(vec![left, right]),
        };
        Selector { expr }
    }

    /// Matches what this selector does not match.
    pub fn negated(self) -> Selector {
        Selector { expr: self.expr.negated() }
    }

    /// Adds a prefix to all label names. A selector of namespaces or service accounts needs that, because their labels have a prefix.
    pub fn with_label_prefix(&self, prefix: &str) -> Selector {
        let rename = |leaf: &Expr| match leaf {
            Expr::Label(label, condition) => Expr::Label(format!("{prefix}{label}"), condition.clone()),
            other => other.clone(),
        };
        Selector { expr: self.expr.map_leaves(&rename) }
    }

    /// Replaces `all()` by a selector for all objects with this label.
    pub fn with_all_as(&self, label: &str) -> Selector {
        let replace = |leaf: &Expr| match leaf {
            Expr::All => Selector::has(label).expr,
            other => other.clone(),
        };
        Selector { expr: self.expr.map_leaves(&replace) }
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.expr.fmt(formatter)
    }
}

/// The id of a text in Calico: `PREFIX:` and base64url(SHA-224("PREFIX:" + text)) without padding.
pub fn hashed_id(prefix: &str, text: &str) -> String {
    let digest = Sha224::digest(format!("{prefix}:{text}"));
    format!("{prefix}:{}", URL_SAFE_NO_PAD.encode(digest))
}

#[cfg(test)]
mod tests;
