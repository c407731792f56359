//! The types behind the table of settings: the definition of a [`Setting`], and its value as text together with the [`Source`] of that
//! text. An error about a value names its source, so that the operator knows where to correct it.

use std::collections::BTreeMap;
use std::fmt;

use appliance_resources::text::lookalike;

/// A setting.
#[derive(Debug)]
pub(crate) struct Setting {
    /// The flag without its dashes. This is also the key in the configuration file.
    pub(crate) name: &'static str,
    /// The name of the value in the help text. A setting without a placeholder is a switch.
    pub(crate) placeholder: Option<&'static str>,
    /// The default value. `None` if the node chooses the value, or needs none.
    pub(crate) default: Option<&'static str>,
    /// The help text.
    pub(crate) help: &'static str,
    /// Whether the value must not be logged.
    pub(crate) secret: bool,
    /// Whether the help text omits the setting, because it is only for tests and support.
    pub(crate) hidden: bool,
}

/// A setting without a value on the command line.
pub(super) const SWITCH: Setting =
    Setting { name: "", placeholder: None, default: Some("false"), help: "", secret: false, hidden: false };

/// The form of a setting with a value and a default. The table adds its name and its help text.
pub(super) const fn value(placeholder: &'static str, default: &'static str) -> Setting {
    Setting { placeholder: Some(placeholder), default: Some(default), ..SWITCH }
}

/// The form of a setting with a value, but without a default.
pub(super) const fn unset(placeholder: &'static str) -> Setting {
    Setting { default: None, ..value(placeholder, "") }
}

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Flag,
    /// The name of the environment variable.
    Environment(String),
    /// The path of the configuration file.
    File(String),
    Default,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Flag => f.write_str("the command line"),
            Source::Environment(variable) => write!(f, "the environment variable {variable}"),
            Source::File(path) => f.write_str(path),
            Source::Default => f.write_str("the default"),
        }
    }
}

/// A value with its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SourcedValue {
    /// The text. `None` if the setting is not set and has no default.
    pub(crate) value: Option<String>,
    pub(crate) source: Source,
    /// The line in the configuration file.
    pub(crate) line: Option<usize>,
}

/// The chosen value of each setting.
#[derive(Clone, Debug)]
pub(crate) struct Values(pub(crate) BTreeMap<&'static str, SourcedValue>);

impl Values {
    /// Parses the value of a setting. `None` if it is not set.
    pub(super) fn optional<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        let SourcedValue { value: Some(value), source, line } = &self.0[name] else { return Ok(None) };
        parse(value).map(Some).map_err(|reason| {
            let origin = line.map_or_else(|| source.to_string(), |line| format!("{source}:{line}"));
            if name == "proxy" {
                // The value can have a password.
                return format!("--{name} (from {origin}): {reason}");
            }
            format!("--{name}: \"{value}\" (from {origin}): {}", lookalike(value).unwrap_or(reason))
        })
    }

    /// Parses the value of a setting that has a default.
    pub(super) fn required<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, String> {
        self.optional(name, parse)?.ok_or_else(|| format!("--{name} must be set"))
    }
}
