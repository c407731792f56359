//! Chooses the value of each setting of the node. A flag wins over an environment variable, which wins over the configuration file, which
//! wins over the default.
//!
//! The flag (`--data-dir`), the environment variable (`APPLIANCE_DATA_DIR`) and the key in the configuration file
//! (`data-dir`) are derived from the name of the setting.

use std::collections::BTreeMap;

use appliance_resources::compact::CollectMap;

use crate::config::file::{self, Entry, ValueType};
use crate::config::setting::{Setting, Source, SourcedValue};
use crate::config::table::SETTINGS;

/// Prefix of our environment variables.
pub(crate) const ENVIRONMENT_PREFIX: &str = "APPLIANCE_";

/// The default configuration file.
pub(crate) const CONFIG_FILE: &str = "/etc/appliance/config.yaml";

/// Variables with our prefix that are not settings of the node: the path of the configuration file, and the variables
/// of `appliance ctl`.
const OTHER_VARIABLES: &[&str] =
    &["APPLIANCE_CONFIG", "APPLIANCE_SOCKET", "APPLIANCE_KUBECONFIG", "APPLIANCE_SERVER"];

/// The sources of settings, highest priority first.
#[derive(Debug, Default)]
pub(crate) struct Layers {
    /// Values from the command line, by setting.
    pub(crate) flags: BTreeMap<&'static str, String>,
    /// Values of the environment variables with our prefix.
    pub(crate) environment: BTreeMap<String, String>,
    /// The configuration file's path and content, if there is one.
    pub(crate) file: Option<(String, Vec<u8>)>,
}

/// Returns each setting with the value of the source that has the highest priority.
pub(crate) fn merge(layers: &Layers) -> Result<BTreeMap<&'static str, SourcedValue>, String> {
    let file = match &layers.file {
        Some((path, bytes)) => {
            file::read(bytes, type_of).map_err(|error| format!("{path}:{}: {}", error.line, error.message))?
        }
        None => BTreeMap::new(),
    };
    Ok(SETTINGS.iter().map(|setting| (setting.name, choose(setting, layers, &file))).collect_map())
}

/// Returns variables with our prefix that are not settings. They are probably misspelled.
pub(crate) fn unknown_variables(environment: &BTreeMap<String, String>) -> Vec<String> {
    let is_known = |name: &str| {
        OTHER_VARIABLES.contains(&name) || SETTINGS.iter().any(|setting| variable(setting.name) == name)
    };
    environment.keys().filter(|name| !is_known(name)).cloned().collect()
}

/// The environment variable of a setting.
pub(crate) fn variable(name: &str) -> String {
    format!("{ENVIRONMENT_PREFIX}{}", name.to_ascii_uppercase().replace('-', "_"))
}

fn choose(setting: &Setting, layers: &Layers, file: &BTreeMap<String, Entry>) -> SourcedValue {
    let variable = variable(setting.name);
    let given = |value: &String, source| SourcedValue { value: Some(value.clone()), source, line: None };
    if let Some(value) = layers.flags.get(setting.name) {
        return given(value, Source::Flag);
    }
    // Unit files and shells often set a variable to an empty text instead of removing it.
    if let Some(value) = layers.environment.get(&variable).filter(|value| !value.is_empty()) {
        return given(value, Source::Environment(variable));
    }
    if let (Some(entry), Some((path, _))) = (file.get(setting.name), &layers.file) {
        return SourcedValue { line: Some(entry.line), ..given(&entry.text, Source::File(path.clone())) };
    }
    SourcedValue { value: setting.default.map(str::to_owned), source: Source::Default, line: None }
}

/// The type of a key in the configuration file, which follows from the placeholder of its flag. An unknown key is an error.
fn type_of(key: &str) -> Result<ValueType, String> {
    match SETTINGS.iter().find(|setting| setting.name == key).map(|setting| setting.placeholder) {
        None => Err(format!("unknown key \"{key}\"; known keys are {}", known_keys())),
        Some(Some("NAME")) => Ok(ValueType::Name),
        Some(Some("COUNT")) => Ok(ValueType::Count),
        Some(_) => Ok(ValueType::Other),
    }
}

fn known_keys() -> String {
    let shown = SETTINGS.iter().filter(|setting| !setting.hidden);
    shown.map(|setting| setting.name).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layers(flag: Option<&str>, variable: Option<&str>, file: Option<&str>) -> Layers {
        Layers {
            flags: flag.map(|value| ("data-dir", value.to_owned())).into_iter().collect(),
            environment: variable
                .map(|value| ("APPLIANCE_DATA_DIR".to_owned(), value.to_owned()))
                .into_iter()
                .collect(),
            file: file.map(|text| ("c.yaml".to_owned(), text.into())),
        }
    }

    fn data_dir(layers: &Layers) -> (Option<String>, String) {
        let mut values = merge(layers).expect("layers");
        let chosen = values.remove("data-dir").expect("every setting is there");
        (chosen.value, chosen.source.to_string())
    }

    #[test]
    fn flag_over_environment_over_file_over_default() {
        let file = Some("data-dir: /file");
        let some = |value: &str, source: &str| (Some(value.to_owned()), source.to_owned());

        assert_eq!(data_dir(&layers(Some("/flag"), Some("/env"), file)), some("/flag", "the command line"));
        assert_eq!(
            data_dir(&layers(None, Some("/env"), file)),
            some("/env", "the environment variable APPLIANCE_DATA_DIR")
        );
        assert_eq!(data_dir(&layers(None, None, file)), some("/file", "c.yaml"));
        assert_eq!(data_dir(&layers(None, None, None)), some("/var/lib/appliance", "the default"));
    }

    #[test]
    fn empty_variable_is_ignored() {
        assert_eq!(data_dir(&layers(None, Some(""), None)).1, "the default");
    }

    #[test]
    fn file_may_be_empty_or_contain_only_comments() {
        assert_eq!(data_dir(&layers(None, None, Some(""))).1, "the default");
        assert_eq!(data_dir(&layers(None, None, Some("# nothing yet\n"))).1, "the default");
    }

    #[test]
    fn lists_numbers_and_switches_are_converted_to_flag_values() {
        let text = "advertise-address: [10.0.0.1, 'fd00::1']\nworker-threads: 4\nno-enforce: true\n";
        let values = merge(&layers(None, None, Some(text))).expect("layers");

        assert_eq!(values["advertise-address"].value.as_deref(), Some("10.0.0.1,fd00::1"));
        assert_eq!(values["worker-threads"].value.as_deref(), Some("4"));
        assert_eq!(values["no-enforce"].value.as_deref(), Some("true"));
    }

    #[test]
    fn text_is_kept_as_it_was_typed() {
        for typed in [
            "007",
            "1.10",
            "1e3",
            "0x1f",
            "1_000",
            "no",
            "off",
            "y",
            "true",
            "null",
            ".inf",
            "1:30",
            "2026-01-02",
        ] {
            let values = merge(&layers(None, None, Some(&format!("node-name: {typed}\nsite: [{typed}]"))))
                .expect("layers");
            assert_eq!(
                [&values["node-name"], &values["site"]].map(|value| value.value.as_deref()),
                [Some(typed); 2]
            );
        }
        let values = merge(&layers(None, None, Some("token: 1e3\nsnapshot-keep: 1_000"))).expect("layers");
        assert_eq!(
            [&values["token"], &values["snapshot-keep"]].map(|value| value.value.as_deref()),
            [Some("1e3"), Some("1000")]
        );
    }

    #[test]
    fn value_that_would_be_misread_is_refused_with_its_line() {
        for (line, cause) in [
            ("token: !abc", "put the value in quotes"),
            ("api-listen: [::]:6443", "in quotes"),
            ("data-dir: \u{201c}/x\u{201d}", "typographic quote"),
            ("data-dir: /x\u{a0}", "no-break space"),
            ("data-dir: null", "must be a text"),
            ("site: b", "duplicate key site"),
        ] {
            let error =
                merge(&layers(None, None, Some(&format!("site: a\n{line}\n")))).expect_err(line).to_string();
            assert!(error.starts_with("c.yaml:2: ") && error.contains(cause), "{error}");
        }
    }

    #[test]
    fn error_names_the_file_and_the_key() {
        let refused = |text: &str| merge(&layers(None, None, Some(text))).expect_err("refused").to_string();

        assert!(
            refused("dta-dir: /x").starts_with("c.yaml:1: unknown key \"dta-dir\"; known keys are data-dir,")
        );
        assert!(!refused("dta-dir: /x").contains("checkpoint-entries"), "hidden settings are not listed");
        assert!(refused("data-dir: {a: b}").starts_with("c.yaml:1: key \"data-dir\" must be a text"));
        assert!(refused("data-dir:").starts_with("c.yaml:1: key \"data-dir\" must be a text"));
        let syntax = refused("- a\n- b\n");
        assert!(syntax.starts_with("c.yaml:1: not a YAML mapping of settings"), "{syntax}");
        assert_eq!(syntax.lines().count(), 1, "{syntax}");
    }

    #[test]
    fn page_documents_every_setting() {
        let page = include_str!("../../../docs/cluster/settings.md");
        for setting in SETTINGS.iter().filter(|setting| !setting.hidden) {
            let (flag, variable) = (format!("| `--{}", setting.name), variable(setting.name));
            let row = page
                .lines()
                .find(|line| line.strip_prefix(&flag).is_some_and(|rest| rest.starts_with([' ', '`'])));
            let row = row.unwrap_or_else(|| panic!("no row for --{}", setting.name));
            assert!(row.contains(&format!("`{variable}` | `{}` |", setting.name)), "{row}");
            let default = setting.default.unwrap_or_default();
            assert!(row.contains(default), "the default is {default}: {row}");
        }
    }

    #[test]
    fn misspelled_variable_is_reported_and_variables_of_ctl_are_not() {
        let environment = ["APPLIANCE_DATADIR", "APPLIANCE_DATA_DIR", "APPLIANCE_SOCKET"]
            .map(|name| (name.to_owned(), "x".to_owned()))
            .into_iter()
            .collect();
        assert_eq!(unknown_variables(&environment), ["APPLIANCE_DATADIR"]);
    }
}
