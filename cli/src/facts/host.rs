//! The state, the problems and the network of one host, as `status` and the preview of `protect` show them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_analysis::default_forwarding::Origin;
use appliance_analysis::exposure::{Forwarding, HostExposure, ListedNat};
use appliance_protocol::queries::exposure::ExposureStatus;
use appliance_resources::Message;
use appliance_resources::host::state::{Gap, GapKind, Protection, expired_trial_message};
use appliance_resources::name_list::first_names;
use appliance_resources::network::{IPV6_FORWARDING, TAG_SETTINGS};
use appliance_resources::protection::{FORWARD, GUESTS, HOST, OBSERVE, PROTECTED};

use super::fact::Fact;
use super::reason::dropped;
use super::service_lines::INTERFACES_MAX;

/// Upper limits for the NAT rules that are listed, and for the hosts in one line, so that the output fits on one screen.
const NAT_RULES_MAX: usize = 15;
const HOSTS_MAX: usize = 5;

/// The names of the hosts that do not enforce a trial.
pub(crate) fn hosts_without_trial(status: &ExposureStatus) -> String {
    let hosts = status.hosts.iter().filter(|host| host.answered && host.state().trial.is_none());
    first_names(hosts.map(|host| host.name.as_str()), HOSTS_MAX)
}

pub(crate) fn summary(host: &HostExposure) -> &'static str {
    match host.state().protection {
        Protection::Protected => "protected",
        Protection::Partial => "NOT fully protected",
        Protection::OnTrial => "protected only on trial",
        Protection::Observed => "NOT protected, only observed",
        Protection::Disarmed => "NOT protected, disarmed",
        Protection::Open => "NOT protected",
        Protection::Unknown if host.answered => "in an unknown state",
        Protection::Unknown => "not answering",
    }
}

/// The `problems` of a host, and a message if its trial has expired. The preview of the next `protect` must not have that message.
pub(crate) fn all_problems(host: &HostExposure) -> Vec<Message> {
    let mut problems = problems(host);
    if let Some(trial) = &host.expired_trial {
        problems.push(expired_trial_message(&host.name, trial));
    }
    problems
}

/// What is wrong with a host: its alarms, its *gaps* (the ways in which its protection is incomplete), and the reasons why its rules
/// may be out of date.
pub(crate) fn problems(host: &HostExposure) -> Vec<Message> {
    let state = host.state();

    // `host.problems` repeats the alarms and most gaps as plain text. Prefer the original message, which has its commands as separate parts.
    let with_parts = |text: &String| {
        let gap = state.gaps.iter().find(|gap| gap.message == *text).map(Gap::text);
        let alarm = || host.alarms.iter().find(|alarm| alarm.to_string() == *text).cloned();
        gap.or_else(alarm).unwrap_or_else(|| text.into())
    };
    let mut problems = Vec::from_iter(host.problems.iter().map(with_parts));
    for gap in state.gaps.iter().map(Gap::text) {
        if !problems.contains(&gap) {
            problems.push(gap);
        }
    }

    if state.has_gap(GapKind::LostChanges) {
        // The following message replaces that of the gap `Outdated`.
        let outdated = state.gaps.iter().find(|gap| gap.kind == GapKind::Outdated);
        problems.retain(|problem| outdated.is_none_or(|gap| gap.text() != *problem));
        problems.push(Message::from("its last rules cannot be listed, so this view has the rules that it would get with `cluster resume`"));
    }

    if !host.answered {
        problems.push(
            "it does not answer, so it may have older rules; `appliance cluster status` shows why".into(),
        );
    } else if state.policy_may_be_old && !state.has_gap(GapKind::Outdated) {
        problems.push(Message::from(
            "it is cut off from the cluster or still catching up, so its rules may be old",
        ));
    }
    problems
}

/// The labels that users have chosen, without the `omitted` keys.
pub(crate) fn labels(host: &HostExposure, omitted: &[&str]) -> Vec<String> {
    let labels = host.exposure.endpoints.iter().flat_map(|endpoint| &endpoint.labels);
    let mut labels: Vec<String> = labels
        .filter(|(key, _)| ![PROTECTED, HOST, OBSERVE, GUESTS, FORWARD].contains(&key.as_str()))
        .filter(|(key, _)| !omitted.contains(&key.as_str()))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    labels.sort_unstable();
    labels.dedup();
    labels
}

/// The facts about what the host forwards, and about anything else in its network that decides whether a rule works.
///
/// `nat` has the NAT rules to list. `limit` turns the length of a list on one screen into the length to print.
pub(crate) fn network_facts(
    host: &HostExposure,
    nat: &[ListedNat],
    limit: impl Fn(usize) -> usize,
) -> Vec<Fact> {
    let HostExposure { name, exposure, .. } = host;

    let mut facts = Vec::new();
    if let Some(forwarding) = &exposure.forwarding {
        if !forwarding.guest_bridges.is_empty() {
            let bridges = first_names(&forwarding.guest_bridges, limit(INTERFACES_MAX));
            facts.push(Fact::new("Guest bridges", bridges));
        }

        for interface in forwarding.closed_interfaces.iter().take(limit(INTERFACES_MAX)) {
            let rule = Origin::Interface(interface.clone()).rule(name);
            let text =
                Message::from(format!("connections from {interface}; to allow them: ")).ctl(rule.command);
            facts.push(Fact::warning("Not forwarded", text));
        }
        facts.extend(tagged_frames(forwarding));
    }
    facts.extend(nat_lines(nat, limit(NAT_RULES_MAX)));
    if exposure.nat.iter().any(|nat| nat.lacks_ipv6_forwarding) {
        let text = format!("IPv6, so NAT has no effect for it until you set {IPV6_FORWARDING}");
        facts.push(Fact::warning("Not forwarded", text));
    }

    if !host.followed_names.is_empty() {
        let describe = |(name, addresses): (&String, &BTreeSet<IpAddr>)| match addresses.len() {
            0 => format!("{name} (no address)"),
            _ => {
                format!("{name} ({})", first_names(addresses.iter().map(IpAddr::to_string), limit(HOSTS_MAX)))
            }
        };
        facts.push(Fact::new(
            "Clients by name",
            first_names(host.followed_names.iter().map(describe), limit(HOSTS_MAX)),
        ));
    }
    if !exposure.other_firewalls.is_empty() {
        let names = first_names(&exposure.other_firewalls, usize::MAX);
        let text = Message::from(format!("{names} can drop what is open here; see "));
        facts.push(Fact::warning("Other firewall", text.mention("import --help")));
    }

    if !host.nat_addresses.is_empty() {
        let addresses = first_names(host.nat_addresses.iter().map(ToString::to_string), usize::MAX);
        let text = format!(
            "other hosts see it as {addresses}; rules for its connections need that address, or site-of:{name}"
        );
        facts.push(Fact::new("Behind NAT", text));
    }
    if let Some(relay) = host.relay {
        let text = format!(
            "it connects through {relay}, which can be a proxy or a load balancer; the address of its site is unknown"
        );
        facts.push(Fact::new("Behind a relay", text));
    }
    if !exposure.named_behind_nat.is_empty() {
        let hosts = first_names(&exposure.named_behind_nat, limit(HOSTS_MAX));
        let text = format!(
            "rules name {hosts}, but match at most their private addresses, which strangers can have too; use site-of:, and behind a relay the address of the site"
        );
        facts.push(Fact::new("Peers behind NAT", text));
    }
    facts
}

/// The default for forwarded connections as a note. If the view has shown that default already (`is_named`), there is a note
/// only if the default has exceptions.
pub(crate) fn forwarding_note(
    host: &HostExposure,
    is_named: bool,
    limit: impl Fn(usize) -> usize,
) -> Option<Fact> {
    let forwarding = host.exposure.forwarding.as_ref()?;
    let has_state = forwarding.is_closed_for_guests() || !forwarding.paths.is_empty();
    let would_repeat = is_named && exceptions(forwarding).is_empty();
    if !has_state || would_repeat {
        return None;
    }

    let state = forwarding_state(forwarding, limit(INTERFACES_MAX));

    Some(Fact::new("Note", format!("forwarded connections are {state}")))
}

fn forwarding_state(forwarding: &Forwarding, limit: usize) -> String {
    let state = if forwarding.is_closed { "closed" } else { "open" };

    match exceptions(forwarding) {
        paths if paths.is_empty() => state.to_owned(),
        paths => format!("{state}, except {}", first_names(paths, limit)),
    }
}

/// The paths between interfaces that differ from the default, at least in part.
fn exceptions(forwarding: &Forwarding) -> BTreeSet<String> {
    let differs_from_default = |path_is_open: bool| path_is_open == forwarding.is_closed;
    let paths = forwarding.paths.iter().filter(|path| path.partly || differs_from_default(path.is_open));
    paths.map(ToString::to_string).collect()
}

/// The frames that pass although forwarding is closed.
pub(super) fn tagged_frames(forwarding: &Forwarding) -> Option<Fact> {
    if forwarding.tagged_bridges.is_empty() {
        return None;
    }

    let names = first_names(&forwarding.tagged_bridges, INTERFACES_MAX);
    let text = Message::from(format!("frames with a VLAN tag or PPPoE within {names}. To filter them: "));
    Some(Fact::new("Not filtered", text.shell(format!("sysctl {TAG_SETTINGS}"))))
}

fn nat_lines(rules: &[ListedNat], limit: usize) -> Vec<Fact> {
    let describe = |nat: &ListedNat| {
        let remarks = nat.expires.iter().map(|end| format!("until {end}")).chain(dropped(&nat.drops));
        Fact::new("NAT", remarks.fold(nat.rule.clone(), |text, remark| format!("{text} ({remark})")))
    };

    let mut lines = Vec::from_iter(rules.iter().take(limit).map(describe));
    if rules.len() > limit {
        lines.push(Fact::new("NAT", format!("and {} more; -o wide lists all", rules.len() - limit)));
    }
    lines
}
