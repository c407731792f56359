//! The checks that several kinds share: names, metadata, rules, lists and selectors.
//!
//! Each kind checks its own fields with a `Checker`, which collects all errors. The API validates an object before it is
//! stored, `ctl validate` before it is sent, and each enforcer before it is used.

pub(crate) mod metadata;
pub mod name;
pub(crate) mod rule;

use std::{collections::BTreeSet, net::IpAddr, str::FromStr};

use serde_json::Value;

pub use self::metadata::ANNOTATIONS_BYTES_MAX;
use crate::{
    field_error::{Cause, FieldErrors, ValueError},
    rule::{cidr::parse_net, protocol::Protocol},
    selector::{Expr, Selector},
};

/// Maximum length of a selector.
const SELECTOR_CHARACTERS_MAX: usize = 1_024;

/// Why a policy cannot use `global()` elsewhere.
pub(crate) const ONLY_IN_RULES: &str = "global() can only be used in an EntityRule namespaceSelector, which is that of a rule's source or destination";

/// A check of a text. The error is the reason.
pub type NameRule = fn(&str) -> Result<(), String>;

/// Collects errors. No check stops the others.
#[derive(Default)]
pub(crate) struct Checker {
    errors: FieldErrors,
    /// Whether the object is a policy that is derived from a NatPolicy. Its selector is exempt from the limit for the length, because it
    /// extends a selector that may have the maximum length already.
    is_derived: bool,
}

impl Checker {
    /// A checker for a stored object, or for one that the hosts derive from another.
    pub(crate) fn new(is_derived: bool) -> Checker {
        Checker { is_derived, ..Checker::default() }
    }

    /// All errors.
    pub(crate) fn into_result(self) -> Result<(), FieldErrors> {
        self.errors.into_result()
    }

    pub(crate) fn add_error(
        &mut self,
        path: &str,
        value: Option<Value>,
        cause: Cause,
        reason: impl Into<String>,
    ) {
        self.errors.add(path, value, ValueError::new(cause, reason));
    }

    pub(crate) fn invalid(&mut self, path: &str, value: impl Into<Value>, reason: impl Into<String>) {
        self.add_error(path, Some(value.into()), Cause::Invalid, reason);
    }

    pub(crate) fn required(&mut self, path: &str, reason: impl Into<String>) {
        self.add_error(path, None, Cause::Required, reason);
    }

    pub(crate) fn forbidden(&mut self, path: &str, reason: impl Into<String>) {
        self.add_error(path, None, Cause::Forbidden, reason);
    }

    /// Checks a text with a rule that returns the reason of an error.
    pub(crate) fn text(&mut self, path: &str, text: &str, rule: impl Fn(&str) -> Result<(), String>) {
        if let Err(reason) = rule(text) {
            self.invalid(path, text, reason);
        }
    }

    /// Checks a text unless it is empty. An empty text is an omitted field.
    pub(crate) fn optional_text(
        &mut self,
        path: &str,
        text: &str,
        rule: impl Fn(&str) -> Result<(), String>,
    ) {
        if !text.is_empty() {
            self.text(path, text, rule);
        }
    }

    /// Checks each text of a list, and that the list has no duplicates.
    pub(crate) fn unique_texts(
        &mut self,
        path: &str,
        texts: &[String],
        rule: impl Fn(&str) -> Result<(), String>,
    ) {
        self.duplicates(path, texts.iter().map(String::as_str));
        for (index, text) in texts.iter().enumerate() {
            // Build the path only for an error. A set may have 100,000 members.
            if let Err(reason) = rule(text) {
                self.invalid(&format!("{path}[{index}]"), text.as_str(), reason);
            }
        }
    }

    /// Reports duplicates in a list.
    pub(crate) fn duplicates<'a>(&mut self, path: &str, texts: impl Iterator<Item = &'a str> + Clone) {
        // Most lists have no duplicates. Sorting shows this faster than building a set.
        let mut sorted: Vec<&str> = texts.clone().collect();
        sorted.sort_unstable();
        if sorted.windows(2).all(|pair| pair[0] != pair[1]) {
            return;
        }
        let mut seen = BTreeSet::new();
        for (index, text) in texts.enumerate() {
            if !seen.insert(text) {
                let at = format!("{path}[{index}]");
                self.add_error(&at, Some(text.into()), Cause::Duplicate, "");
            }
        }
    }

    /// Checks the length of a list. `advice` says what to do with a longer one.
    pub(crate) fn at_most(&mut self, path: &str, count: usize, limit: usize, advice: &str) {
        if count > limit {
            let reason = format!("must have at most {limit} items, has {count}; {advice}");
            self.add_error(path, None, Cause::TooLong, reason);
        }
    }

    /// Checks the length and the syntax of a selector, and returns its expression.
    pub(crate) fn selector(&mut self, path: &str, text: &str) -> Option<Expr> {
        let length = text.chars().count();
        if length > SELECTOR_CHARACTERS_MAX && !self.is_derived {
            let reason = format!(
                "must have at most {SELECTOR_CHARACTERS_MAX} characters, has {length}; give the objects a common label"
            );
            self.add_error(path, Some(text.into()), Cause::TooLong, reason);
            return None;
        }
        match Selector::from_str(text) {
            Ok(selector) => Some(selector.expr().clone()),
            Err(error) => {
                self.invalid(path, text, error.to_string());
                None
            }
        }
    }

    /// Checks a selector that must not use `global()`. Like Calico, this searches the text, so it also refuses a quoted
    /// value that contains the function.
    pub(crate) fn selector_without_global(&mut self, path: &str, text: &str, reason: &str) {
        if self.selector(path, text).is_some() && text.contains("global(") {
            self.add_error(path, Some(text.into()), Cause::Forbidden, reason);
        }
    }
}

/// An address without prefix length.
pub(crate) fn is_address(text: &str) -> Result<(), String> {
    let address = IpAddr::from_str(text).map(drop);
    address.map_err(|_| "must be an IPv4 or IPv6 address without prefix length".to_owned())
}

/// An address or an address range.
pub(crate) fn is_net(text: &str) -> Result<(), String> {
    parse_net(text).map(drop).ok_or_else(|| "must be an IPv4 or IPv6 address or CIDR".to_owned())
}

/// Also refuses host bits: `10.0.0.9/2` is a typing error that would name a quarter of the internet.
pub(crate) fn is_exact_net(text: &str) -> Result<(), String> {
    match parse_net(text) {
        Some(net) if net.trunc() != net => Err(format!("host bits are set, the CIDR is {}", net.trunc())),
        _ => is_net(text),
    }
}

/// A single address, with or without a prefix length.
pub(crate) fn is_host_net(text: &str) -> Result<(), String> {
    match parse_net(text) {
        Some(net) if net.prefix_len() == net.max_prefix_len() => Ok(()),
        Some(_) => Err("must be a single address: a prefix length of /32 or /128, or none".to_owned()),
        None => is_net(text),
    }
}

/// Checks the protocol and the number of a port with a name.
pub(crate) fn check_port(checker: &mut Checker, path: &str, protocol: Protocol, port: u16) {
    if !protocol.supports_ports() {
        let value = serde_json::json!(protocol);
        checker.invalid(
            &format!("{path}.protocol"),
            value,
            "must be a protocol with ports: TCP, UDP or SCTP",
        );
    }
    if port == 0 {
        checker.invalid(
            &format!("{path}.port"),
            port,
            "port range invalid, port number must be between 1 and 65535",
        );
    }
}

#[cfg(test)]
mod tests;
