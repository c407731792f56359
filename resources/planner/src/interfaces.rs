//! Parses the interfaces in flags such as `--on eth1,wg*`, and explains what is wrong with a value.

use std::collections::BTreeSet;

use appliance_resources::packet::LOOPBACK;
use appliance_resources::rule::interface::{self, PATTERNS_MAX};
use appliance_resources::validate::name::interface_pattern;

use crate::text::missing_commas;

/// The word for all interfaces.
pub(crate) const ANY: &str = "any";
/// The word for no guest bridges.
pub(crate) const NONE: &str = "none";

/// Parses the values of a flag into sorted patterns. `None` means that the flag was omitted.
///
/// `reset` is the word with which the user asks for the empty list: [`ANY`] for a flag such as `--on`, and [`NONE`] for `--guests`.
pub(crate) fn parse(
    flag: &str,
    values: Option<&[String]>,
    reset: &str,
) -> Result<Option<Vec<String>>, String> {
    let Some(values) = values else { return Ok(None) };
    let patterns: BTreeSet<&str> = values.iter().flat_map(|value| value.split(',')).map(str::trim).collect();
    // An empty variable in a script must not open a port at all interfaces.
    if patterns.is_empty() || patterns.contains("") {
        return Err(format!("{flag} is empty; name an interface, or write `{reset}`"));
    }
    if patterns.len() > PATTERNS_MAX {
        return Err(format!("{flag} has more than {PATTERNS_MAX} interfaces; use a prefix such as 'wg*'"));
    }

    for pattern in &patterns {
        let is_all = [ANY, "all", interface::ANY].contains(&pattern.to_lowercase().as_str());
        if patterns.len() == 1 && (pattern.eq_ignore_ascii_case(reset) || (is_all && reset == ANY)) {
            return Ok(Some(Vec::new()));
        }
        if is_all || pattern.eq_ignore_ascii_case(NONE) {
            return Err(format!("{flag} {pattern:?}: name interfaces, or write only `{reset}`"));
        }
        if *pattern == LOOPBACK {
            return Err(format!(
                "{flag} {LOOPBACK}: a protected host does not filter its connections to itself"
            ));
        }
        if pattern.contains(char::is_whitespace) {
            return Err(format!("{flag} {pattern:?}: {}", missing_commas(pattern)));
        }
        interface_pattern(pattern).map_err(|why| format!("{flag} {pattern:?}: {why}"))?;
    }
    Ok(Some(patterns.into_iter().map(str::to_owned).collect()))
}

#[test]
fn interfaces_have_one_canonical_form() {
    let read = |value: &str, reset| {
        parse("--on", Some(&[value.to_owned()]), reset).map(|found| found.unwrap().join(" "))
    };
    assert_eq!(read("wg*, eth1,eth1,enP1s0", ANY).unwrap(), "enP1s0 eth1 wg*");
    for (value, reset) in [("any", ANY), ("*", ANY), ("ALL", ANY), ("none", NONE)] {
        assert_eq!(read(value, reset).unwrap(), "");
    }
    for (value, reset) in
        [("", ANY), ("eth0,", ANY), ("eth0,any", ANY), ("none", ANY), ("*", NONE), ("lo", ANY), ("a b", ANY)]
    {
        assert!(read(value, reset).is_err(), "{value}");
    }
}
