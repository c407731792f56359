//! `--local` adds a rule or a block on one host without its cluster, for example while the cluster has no quorum. The planner writes the
//! usual objects, which only that host gets.
//!
//! A host without its cluster may have no correct clock either. So the objects have no end time, and the node gives each a timer.

use std::time::Duration;

use appliance_resources::AnyResource;
use appliance_resources::command::CommandSpec;
use appliance_resources::rule::cidr::net_text;

use crate::block::single_net;
use crate::peers::Peers;
use crate::rule::id::RuleId;
use crate::sites;

/// Upper limit for the time of a local rule, because the other administrators cannot remove it.
pub const LOCAL_SECONDS_MAX: u64 = 24 * 60 * 60;

/// The owner of local blocks, which keeps their names apart from the stored ones.
const OWNER: &str = "--local";

/// How long the objects of a command last. `None` if it removes them, or is not local.
pub fn duration(spec: &CommandSpec) -> Option<Duration> {
    if !spec.local {
        return None;
    }

    let of_rule = spec.allow.as_ref().or(spec.deny.as_ref()).and_then(|rule| rule.for_seconds);
    of_rule.or_else(|| spec.block.as_ref()?.for_seconds).map(Duration::from_secs)
}

/// The command that has written an object, without its options. `None` for the tier.
pub fn command_of(object: &AnyResource) -> Option<String> {
    match single_net(object) {
        Some(net) => Some(format!("block {} --local", net_text(&net))),
        None => Some(RuleId::of_policy(object)?.command()),
    }
}

/// Checks a local command, and returns it without its `--for`, so that the planner writes objects without an end.
pub(crate) fn without_time(spec: &CommandSpec) -> Result<CommandSpec, String> {
    let mut plain = spec.clone();
    let (removes, has_other_option) = if let Some(rule) = plain.allow.as_mut().or(plain.deny.as_mut()) {
        rule.for_seconds = None;
        (rule.remove, rule.addresses.is_some() || rule.download.is_some())
    } else if let Some(block) = &mut plain.block {
        block.for_seconds = None;
        let named_owner = block.by.replace(OWNER.to_owned());
        (false, named_owner.is_some() || block.list.is_some())
    } else if let Some(unblock) = &mut plain.unblock {
        let named_owner = unblock.by.replace(OWNER.to_owned());
        (true, named_owner.is_some() || unblock.list.is_some())
    } else {
        return Err("--local is only for allow, deny, block and unblock".to_owned());
    };
    if has_other_option || spec.trial.is_some() {
        return Err("--local excludes --by, --confirm, and changes of lists".to_owned());
    }
    let has_valid_time = duration(spec).is_some_and(|time| (1..=LOCAL_SECONDS_MAX).contains(&time.as_secs()));
    if !removes && !has_valid_time {
        return Err("--local needs --for with at most 24h, for example --for 2h".to_owned());
    }
    Ok(plain)
}

/// Makes a rule a local one of `host`.
pub(crate) fn restrict(rule: &mut RuleId, host: Option<&str>) -> Result<(), String> {
    let names_this_host = host.is_some_and(|host| rule.own == Peers::host(host.to_owned()));
    if !rule.own.has_only_addresses() && !names_this_host {
        return Err(format!("--local changes only this host, so the rule cannot be for {}", rule.own));
    }
    if rule.has_sites() {
        return Err(format!("{} needs the cluster; with --local, write the address", sites::PREFIX));
    }
    rule.is_local = true;
    Ok(())
}
