//! Parses the values that several commands share, and limits their number.

use std::collections::BTreeMap;

use appliance_resources::command::ApplicationProfile;
use appliance_resources::protection::{COMMENT_MAX, comment_text};

use crate::peers::Peers;
use crate::ports::Ports;
use crate::rule::profiles::{Profile, Profiles};
use crate::{list, nets};

/// Upper limit for the ports, hosts, labels or single blocks that one command names.
const ITEMS_MAX: usize = 10_000;

/// Parses a flag such as `--from`. An empty list is refused, because an empty variable in a script must not mean everybody.
pub(super) fn peers(flag: &str, values: Option<&[String]>) -> Result<Option<Peers>, String> {
    let Some(values) = values else { return Ok(None) };
    if values.is_empty() {
        return Err(format!("{flag} is empty; for everybody, write `any`"));
    }
    check_count(flag, items(values))?;
    Peers::parse(flag, values).map(Some)
}

pub(super) fn ports(values: &[String]) -> Result<Vec<Ports>, String> {
    check_count("ports", items(values))?;
    Ports::parse(values, "").map_err(|why| why.to_string())
}

pub(super) fn check_comment(comment: Option<&str>) -> Result<(), String> {
    if comment.is_some_and(|comment| comment_text(comment) != comment) {
        return Err(format!(
            "--comment must be one line of at most {COMMENT_MAX} characters, without control characters"
        ));
    }
    Ok(())
}

pub(super) fn port_comments(comments: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, String> {
    check_count("portComments", comments.len())?;
    if comments.values().any(|comment| comment_text(comment) != *comment) {
        return Err(format!(
            "each of portComments must be one line of at most {COMMENT_MAX} characters, without control characters"
        ));
    }
    Ok(comments.clone())
}

pub(super) fn profiles(specs: &[ApplicationProfile]) -> Result<Profiles, String> {
    check_count("profiles", specs.iter().map(|spec| items(&spec.ports).max(1)).sum())?;

    let mut profiles = Profiles::default();
    for spec in specs {
        if spec.name.is_empty() || comment_text(&spec.name) != spec.name {
            return Err(format!(
                "the name of a profile must be one line of 1 to {COMMENT_MAX} characters, without control characters"
            ));
        }
        let group = if spec.is_other { &mut profiles.others } else { &mut profiles.named };
        group.push(Profile { name: spec.name.clone(), ports: ports(&spec.ports)? });
    }
    Ok(profiles)
}

pub(super) fn single_blocks(addresses: &[String]) -> Result<Vec<ipnet::IpNet>, String> {
    let nets = nets::parse_all(addresses)?;
    check_count("addresses", nets.len())?;
    Ok(nets)
}

pub(super) fn list_name(name: Option<&str>) -> Result<Option<String>, String> {
    name.map(list::parse_name).transpose().map_err(|why| format!("list {why}"))
}

/// The number of items in values that can have commas.
pub(super) fn items(values: &[String]) -> usize {
    values.iter().map(|value| value.split(',').count()).sum()
}

pub(super) fn check_count(what: &str, count: usize) -> Result<(), String> {
    if count > ITEMS_MAX {
        return Err(format!(
            "{what} has {count} entries, and the limit is {ITEMS_MAX}; use several commands, or a list"
        ));
    }
    Ok(())
}
