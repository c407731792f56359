//! Builds the alarms after the cluster has lost changes that its hosts had enforced, for example through the restore of an old snapshot.
//!
//! Each host reacts in one of two ways. A *held* host keeps its last rules, because those of the cluster would open something or narrow
//! SSH, and reports `lost_changes`. Another host follows the cluster, and reports as `lost_rules` what its earlier rules allowed. `cluster
//! resume` gives the lost changes up, and ends both alarms.

use std::collections::BTreeMap;

use appliance_protocol::problem::{Problem, ProblemKind};
use appliance_resources::host::state::lost_changes_message;
use appliance_resources::name_list::first_names;
use appliance_resources::{LostRules, Message};

use crate::records::{MemberId, MemberRecord};
use crate::status::node_reports::HostStatus;

/// Hosts that an alarm names.
const NAMED_HOSTS_MAX: usize = 10;

/// Upper limit for the alarms about lost rules. Hosts that have lost the same share one.
const LOSSES_MAX: usize = 10;

/// Both kinds of alarms, for these members.
pub fn alarms(members: &[MemberRecord], hosts: &BTreeMap<MemberId, HostStatus>) -> Vec<Problem> {
    let mut held = Vec::new();
    let mut by_loss: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();

    for member in members {
        let Some(host) = hosts.get(&member.id) else { continue };
        if host.lost_changes.as_ref().is_some_and(|lost| member.resumed != Some(lost.last_change)) {
            held.push(member.name.as_str());
        } else if let Some(lost) = unaccepted_loss(member, host) {
            by_loss.entry((&lost.allowed, &lost.rules)).or_default().push(&member.name);
        }
    }

    let problem = |hosts: &[&str], text| Problem::new(ProblemKind::LostChanges, hosts, text);
    let of_held = (!held.is_empty()).then(|| problem(&held, lost_changes_message(&names(held.clone()))));
    let of_losses = by_loss.into_iter().map(|((allowed, rules), hosts)| {
        problem(&hosts, describe_loss(&names(hosts.clone()), allowed, rules))
    });
    of_held.into_iter().chain(of_losses.take(LOSSES_MAX)).collect()
}

/// The rules that a host has lost, unless an operator has given them up. `None` also for a held host, whose alarm is about a later
/// accident.
pub fn unaccepted_loss<'a>(member: &MemberRecord, host: &'a HostStatus) -> Option<&'a LostRules> {
    let lost = host.lost_rules.as_deref()?;

    (host.lost_changes.is_none() && member.resumed != Some(lost.last_change)).then_some(lost)
}

fn describe_loss(hosts: &str, allowed: &str, rules: &str) -> Message {
    let lacking = if rules.is_empty() { String::new() } else { format!(" The cluster lacks: {rules}.") };
    let problem = format!(
        "the cluster has lost changes, for example after a restore, so connections are closed on {hosts}. The earlier rules there \
         allowed {allowed}.{lacking} "
    );

    // A restricted host can report anything.
    Message::from(problem)
        .printable()
        .then("Repeat the changes that you need. To give up the others: ")
        .ctl("cluster resume")
}

fn names(mut all: Vec<&str>) -> String {
    all.sort_unstable();
    first_names(all, NAMED_HOSTS_MAX)
}
