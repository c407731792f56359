//! The label of a kernel rule, which says what the rule stands for. It follows the fingerprint in the comment of the rule.
//!
//! The text is stored data and must not change: saved rulesets contain it, and hosts exchange its hash (`samples::id`).
//! The kernel has room for [`LABEL_BYTES`] only, so the last field of a parsed label can lack its end. Names of objects contain
//! no blank and no colon, so a name cannot imitate another form of label.

mod purpose;
#[cfg(test)]
mod tests;
pub(crate) mod words;

use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;

use appliance_resources::{Kind, PolicyType, ResourceKey};

pub use self::purpose::Purpose;
use crate::nft::expr::quotable;

/// The kernel stores 128 bytes of comment. 17 of them are the fingerprint and a blank, one is the final zero.
pub(crate) const LABEL_BYTES: usize = 110;

/// What a kernel rule stands for. Every text is a label: an unknown one is `Plain` with [`Purpose::Other`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the example of each variant shows its fields")]
pub enum RuleLabel {
    /// `ingress 0 gnp/web`: a rule of a policy or profile. The name is last, because it may be cut.
    Policy { direction: PolicyType, index: usize, policy: ResourceKey },
    /// `hep/h1-eth0 ingress: invalid`: a built-in rule of an endpoint. The rule that leads to the endpoint `*` has no direction.
    Endpoint { endpoint: ResourceKey, direction: Option<PolicyType>, purpose: Purpose },
    /// `hep/a-long-name ingr`: the label of an endpoint that was cut before its purpose. `rest` follows the name.
    CutEndpoint { endpoint: ResourceKey, rest: String },
    /// `staged sgnp/web: ingress 0`: a rule in the chains that count for staged policies. `policy` is a `names::staged_label`.
    Staged { policy: String, detail: String },
    /// `full limit of gnp/web`: records that a rate limit of this policy has no room for another source.
    FullLimit { policy: ResourceKey },
    /// `lookup ingress 0 gnp/web`: computes an intermediate result for that rule. A chain that rules share has only `lookup`.
    Lookup(Option<Box<RuleLabel>>),
    /// `blocked`: any other built-in rule.
    Plain(Purpose),
}

impl RuleLabel {
    /// The text that a rule has: cut to [`LABEL_BYTES`], and without the characters that nft cannot print between quotes.
    pub fn stored(&self) -> String {
        quotable(&self.to_string(), LABEL_BYTES)
    }

    /// The endpoint that a built-in rule belongs to.
    pub(crate) fn endpoint(&self) -> Option<&ResourceKey> {
        match self {
            RuleLabel::Endpoint { endpoint, .. } | RuleLabel::CutEndpoint { endpoint, .. } => Some(endpoint),
            _ => None,
        }
    }

    /// The purpose without the endpoint or the topic before it: `other networks` for `cluster access: other networks`.
    pub(crate) fn purpose(&self) -> Purpose {
        let text = self.to_string();
        Purpose::parse(text.split_once(": ").map_or(&text, |(_topic, purpose)| purpose))
    }
}

impl<T: Into<Purpose>> From<T> for RuleLabel {
    fn from(purpose: T) -> RuleLabel {
        RuleLabel::Plain(purpose.into())
    }
}

impl fmt::Display for RuleLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RuleLabel::Policy { direction, index, policy } => {
                write!(f, "{} {index} {}", words::direction(*direction), words::object(policy))
            }
            RuleLabel::Endpoint { endpoint, direction: Some(direction), purpose } => {
                write!(f, "{} {}: {purpose}", words::object(endpoint), words::direction(*direction))
            }
            RuleLabel::Endpoint { endpoint, purpose, .. } => {
                write!(f, "{}: {purpose}", words::object(endpoint))
            }
            RuleLabel::CutEndpoint { endpoint, rest } => write!(f, "{}{rest}", words::object(endpoint)),
            RuleLabel::Staged { policy, detail } => write!(f, "staged {policy}: {detail}"),
            RuleLabel::FullLimit { policy } => write!(f, "full limit of {}", words::object(policy)),
            RuleLabel::Lookup(Some(rule)) => write!(f, "lookup {rule}"),
            RuleLabel::Lookup(None) => f.write_str("lookup"),
            RuleLabel::Plain(purpose) => purpose.fmt(f),
        }
    }
}

impl FromStr for RuleLabel {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<RuleLabel, Infallible> {
        let known = parse_endpoint(text).or_else(|| parse_by_first_word(text));
        Ok(known.unwrap_or_else(|| Purpose::parse(text).into()))
    }
}

/// Parses a label that begins with an endpoint.
fn parse_endpoint(text: &str) -> Option<RuleLabel> {
    let (name, rest) = text.split_at(text.find([' ', ':']).unwrap_or(text.len()));
    let endpoint = words::parse_object(name)?;
    if !matches!(endpoint.kind, Kind::HostEndpoint | Kind::WorkloadEndpoint) {
        return None;
    }

    if let Some((between, purpose)) = rest.split_once(": ") {
        let direction = between.strip_prefix(' ').and_then(words::parse_direction);
        if direction.is_some() || between.is_empty() {
            return Some(RuleLabel::Endpoint { endpoint, direction, purpose: Purpose::parse(purpose) });
        }
    }
    Some(RuleLabel::CutEndpoint { endpoint, rest: rest.to_owned() })
}

/// Parses a label that begins with a keyword or a direction.
fn parse_by_first_word(text: &str) -> Option<RuleLabel> {
    let Some((first, rest)) = text.split_once(' ') else {
        return (text == "lookup").then_some(RuleLabel::Lookup(None));
    };

    Some(match first {
        "lookup" => RuleLabel::Lookup(rest.parse().ok().map(Box::new)),
        "full" => RuleLabel::FullLimit { policy: words::parse_object(rest.strip_prefix("limit of ")?)? },
        "staged" => {
            let (policy, detail) = rest.split_once(": ")?;
            RuleLabel::Staged { policy: policy.to_owned(), detail: detail.to_owned() }
        }
        _ => {
            let direction = words::parse_direction(first)?;
            let (index, policy) = rest.split_once(' ')?;
            RuleLabel::Policy { direction, index: index.parse().ok()?, policy: words::parse_object(policy)? }
        }
    })
}
