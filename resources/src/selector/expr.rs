//! The expression of a selector, and its evaluation.
//!
//! The functions here are recursive, which is safe because the parser limits the depth of an expression.

use std::fmt;

/// A node of a selector.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Expr {
    /// `all()`.
    All,
    /// `global()`. It matches everything; only the `namespaceSelector` of a rule gives it another meaning.
    Global,
    /// A condition for the label with this name.
    Label(String, Condition),
    /// `!operand`.
    Not(Box<Expr>),
    /// Two or more operands that must all match.
    And(Vec<Expr>),
    /// Two or more operands of which one must match.
    Or(Vec<Expr>),
}

/// A condition for a label. Sets are sorted and have no duplicates.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Condition {
    /// `has(label)`.
    Exists,
    /// `label == "value"`.
    Equal(String),
    /// `label != "value"`.
    NotEqual(String),
    /// `label contains "value"`.
    Contains(String),
    /// `label starts with "value"`.
    StartsWith(String),
    /// `label ends with "value"`.
    EndsWith(String),
    /// `label in {"a", "b"}`.
    In(Vec<String>),
    /// `label not in {"a", "b"}`.
    NotIn(Vec<String>),
}

impl Expr {
    /// Whether the selector matches the labels. `lookup` returns the value of a label.
    pub fn matches<'a>(&self, lookup: &dyn Fn(&str) -> Option<&'a str>) -> bool {
        match self {
            Expr::All | Expr::Global => true,
            Expr::Label(label, condition) => condition.matches(lookup(label)),
            Expr::Not(operand) => !operand.matches(lookup),
            Expr::And(operands) => operands.iter().all(|operand| operand.matches(lookup)),
            Expr::Or(operands) => operands.iter().any(|operand| operand.matches(lookup)),
        }
    }

    /// The negation. A double negation is removed, so that the text reads back as the same expression.
    pub(super) fn negated(self) -> Expr {
        match self {
            Expr::Not(operand) => *operand,
            operand => Expr::Not(Box::new(operand)),
        }
    }

    /// Replaces each leaf of the expression.
    pub(super) fn map_leaves(&self, change: &dyn Fn(&Expr) -> Expr) -> Expr {
        let all = |operands: &[Expr]| operands.iter().map(|operand| operand.map_leaves(change)).collect();
        match self {
            Expr::Not(operand) => operand.map_leaves(change).negated(),
            Expr::And(operands) => Expr::And(all(operands)),
            Expr::Or(operands) => Expr::Or(all(operands)),
            leaf => change(leaf),
        }
    }
}

impl Condition {
    /// Whether the condition is true for this value. A missing label is different from every value.
    fn matches(&self, found: Option<&str>) -> bool {
        let is_member = |values: &[String]| {
            found.is_some_and(|found| values.binary_search_by(|value| value.as_str().cmp(found)).is_ok())
        };
        match self {
            Condition::Exists => found.is_some(),
            Condition::Equal(value) => found == Some(value.as_str()),
            Condition::NotEqual(value) => found != Some(value.as_str()),
            Condition::Contains(value) => found.is_some_and(|found| found.contains(value)),
            Condition::StartsWith(value) => found.is_some_and(|found| found.starts_with(value)),
            Condition::EndsWith(value) => found.is_some_and(|found| found.ends_with(value)),
            Condition::In(values) => is_member(values),
            Condition::NotIn(values) => !is_member(values),
        }
    }
}

/// The canonical text: groups in parentheses, values in double quotes if possible, and sorted sets.
impl fmt::Display for Expr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Expr::All => f.write_str("all()"),
            Expr::Global => f.write_str("global()"),
            Expr::Label(label, Condition::Exists) => write!(f, "has({label})"),
            Expr::Label(label, condition) => write!(f, "{label} {condition}"),
            Expr::Not(operand) => write!(f, "!{operand}"),
            Expr::And(operands) => write!(f, "({})", join(operands, " && ")),
            Expr::Or(operands) => write!(f, "({})", join(operands, " || ")),
        }
    }
}

/// The text after the label.
impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Condition::Exists => f.write_str("exists"),
            Condition::Equal(value) => write!(f, "== {}", quoted(value)),
            Condition::NotEqual(value) => write!(f, "!= {}", quoted(value)),
            Condition::Contains(value) => write!(f, "contains {}", quoted(value)),
            Condition::StartsWith(value) => write!(f, "starts with {}", quoted(value)),
            Condition::EndsWith(value) => write!(f, "ends with {}", quoted(value)),
            Condition::In(values) => write!(f, "in {{{}}}", quoted_list(values)),
            Condition::NotIn(values) => write!(f, "not in {{{}}}", quoted_list(values)),
        }
    }
}

/// A string in quotes that it does not contain. The language cannot express a string with both kinds of quotes.
fn quoted(text: &str) -> String {
    let quote = if text.contains('"') { '\'' } else { '"' };
    format!("{quote}{text}{quote}")
}

fn quoted_list(values: &[String]) -> String {
    values.iter().map(|value| quoted(value)).collect::<Vec<_>>().join(", ")
}

fn join(operands: &[Expr], operator: &str) -> String {
    operands.iter().map(Expr::to_string).collect::<Vec<_>>().join(operator)
}
