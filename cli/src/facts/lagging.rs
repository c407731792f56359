//! Describes the hosts that do not enforce a stored change, and what that means for their traffic.
//!
//! An example is "db2 has not answered for 3 h. What is open there stays open until it returns." A terminal, a script and the web page get
//! the same sentences.

use std::collections::BTreeMap;

use appliance_protocol::enforcement::{Enforcement, LagCause, LaggingHost};
use appliance_resources::Message;
use appliance_resources::command::CommandSpec;
use appliance_resources::name_list::{NAMED_MAX, first_names};

use super::words::duration;

/// Why a change is not known to be in force on all hosts. The result of its command then gets no tick (✓).
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum NotInForce {
    /// These hosts lack the change of the command.
    Change(Enforcement),
    /// The command has no change of its own, for example because it is repeated. These hosts lack some earlier change.
    Earlier(Vec<LaggingHost>),
    /// A connected host has refused or skipped a trial. The state of the trial names it.
    Untried,
    /// The kernel lacks the change of a command with `--local`. A warning of the node says why.
    Local,
    /// The node has not responded in time.
    Unknown,
}

/// Whether a command opens or closes traffic. `Both` also stands for a command whose effect is not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Intent {
    Opens,
    Closes,
    #[default]
    Both,
}

impl Intent {
    pub(crate) fn of(spec: &CommandSpec) -> Intent {
        // A list, a limit and a replacement can take the place of a wider or a narrower rule.
        let rule = spec.allow.as_ref().or(spec.deny.as_ref());
        let replaces = rule
            .is_some_and(|rule| rule.addresses.is_some() || rule.download.is_some() || rule.limit.is_some());

        match rule {
            _ if replaces || spec.instead_of.is_some() => Intent::Both,
            Some(rule) => {
                // Removing an `allow` closes traffic, and so does adding a `deny`.
                let closes = if spec.allow.is_some() { rule.remove } else { !rule.remove };
                if closes { Intent::Closes } else { Intent::Opens }
            }
            None if spec.block.is_some() => Intent::Closes,
            None if spec.unblock.is_some() || spec.unprotect.is_some() => Intent::Opens,
            None => Intent::Both,
        }
    }
}

impl NotInForce {
    /// The suffix for the result of the command, which says how many hosts enforce it: `, on 1 of 2 hosts`.
    pub(crate) fn share(&self) -> String {
        match self {
            NotInForce::Change(Enforcement { enforcing: 0, .. }) | NotInForce::Local => {
                ", but not in force".to_owned()
            }
            NotInForce::Change(Enforcement { enforcing, lagging, .. }) => {
                format!(", on {enforcing} of {} hosts", enforcing.saturating_add(lagging.len()))
            }
            NotInForce::Earlier(_) | NotInForce::Untried | NotInForce::Unknown => String::new(),
        }
    }

    /// One paragraph for each cause of the lag, with its hosts and the consequence for their traffic.
    pub(crate) fn lines(&self, intent: Intent) -> Vec<String> {
        let (hosts, start, stays) = match self {
            NotInForce::Change(enforcement) => (&enforcement.lagging, "What", "stays"),
            NotInForce::Earlier(hosts) => (hosts, "Changes are missing, so what", "may stay"),
            NotInForce::Local => return Vec::new(),
            NotInForce::Untried => return vec!["Not all hosts enforce the whole trial.".to_owned()],
            NotInForce::Unknown => {
                return vec!["The node has not said in time whether the hosts enforce this.".to_owned()];
            }
        };

        let line = |(cause, hosts): (LagCause, Vec<&LaggingHost>)| {
            let stays =
                if matches!(cause, LagCause::Contested | LagCause::Unknown) { "may stay" } else { stays };
            let end = end(cause, hosts.len());
            let consequence = match intent {
                _ if cause == LagCause::Disarmed => "All ports stay open there until that ends".to_owned(),
                _ if cause == LagCause::Disabled => "No command opens or closes anything there".to_owned(),
                _ if cause == LagCause::Refuses => "`appliance cluster status` says why".to_owned(),
                Intent::Closes => format!("{start} is open there {stays} open {end}"),
                Intent::Opens => format!("{start} is closed there {stays} closed {end}"),
                Intent::Both => {
                    format!("{start} is open there {stays} open, and what is closed {stays} closed, {end}")
                }
            };
            format!("{}. {consequence}.", sentence(cause, &hosts))
        };
        let mut causes = by_cause(hosts);
        let modules = self.missing_modules(&mut causes);

        causes.into_iter().map(line).chain(modules).collect()
    }

    /// One paragraph for each rule that needs a missing module. Removes the hosts of these rules from `causes`.
    fn missing_modules(&self, causes: &mut BTreeMap<LagCause, Vec<&LaggingHost>>) -> Vec<String> {
        let NotInForce::Change(Enforcement { missing_modules, .. }) = self else { return Vec::new() };
        if let Some(refusing) = causes.get_mut(&LagCause::Refuses) {
            refusing.retain(|host| !missing_modules.contains_key(&host.name));
        }
        causes.retain(|_, hosts| !hosts.is_empty());

        let mut hosts_by_problem = BTreeMap::<_, Vec<_>>::new();
        for (host, gaps) in missing_modules {
            for gap in gaps {
                hosts_by_problem.entry(&gap.message).or_default().push(host);
            }
        }

        let line = |(problem, hosts)| format!("On {}, {problem}.", first_names(hosts, NAMED_MAX));
        hosts_by_problem.into_iter().map(line).collect()
    }
}

/// One sentence without a full stop for each cause, such as `db2 has not answered for 3 h`.
pub(crate) fn causes(hosts: &[LaggingHost]) -> Vec<String> {
    by_cause(hosts).into_iter().map(|(cause, hosts)| sentence(cause, &hosts)).collect()
}

/// The warning about the hosts that enforce a change, but cannot save it.
pub(crate) fn unsaved(hosts: &[String]) -> Option<Message> {
    let first = hosts.first()?;
    let names = first_names(hosts, NAMED_MAX);
    let problem =
        format!("the rules of {names} cannot be saved, so they would not survive a reboot. For the reason: ");

    Some(Message::from(problem).ctl(format!("status {first}")))
}

fn by_cause(hosts: &[LaggingHost]) -> BTreeMap<LagCause, Vec<&LaggingHost>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for host in hosts {
        groups.entry(host.cause).or_default().push(host);
    }
    groups
}

fn sentence(cause: LagCause, hosts: &[&LaggingHost]) -> String {
    let names = first_names(hosts.iter().map(|host| &host.name), NAMED_MAX);
    let form = |one, several| if hosts.len() == 1 { one } else { several };
    let has = form("has", "have");
    let shortest_silence = hosts.iter().map(|host| host.silent_seconds).min().flatten();

    match (cause, shortest_silence) {
        (LagCause::Silent, Some(seconds @ 1..)) => {
            format!("{names} {has} not answered for {}{}", form("", "at least "), duration(seconds))
        }
        (LagCause::Silent, _) => format!("{names} {} not answer", form("does", "do")),
        (LagCause::Behind, _) => format!("{names} {has} not yet loaded the current rules"),
        (LagCause::Failing, _) => format!("{names} cannot load the current rules"),
        (LagCause::Refuses, _) => format!("{names} cannot enforce an object of this change"),
        (LagCause::Disarmed, _) => format!("{names} {} disarmed", form("is", "are")),
        (LagCause::Disabled, _) => format!("{names} {} with --no-enforce", form("runs", "run")),
        (LagCause::KeepsRules, _) => format!("{names} {} older rules", form("keeps its", "keep their")),
        (LagCause::TooOld, _) => {
            format!(
                "{names} {has} a version that is too old for the cluster, and {} an upgrade",
                form("needs", "need")
            )
        }
        (LagCause::Contested, _) => format!("{names} {} claimed by two machines", form("is", "are each")),
        (LagCause::Unknown, _) => {
            format!("{names} {has} not yet reported which rules {}", form("it enforces", "they enforce"))
        }
    }
}

/// The end of a sentence, which says until when the hosts lack the change.
fn end(cause: LagCause, hosts: usize) -> &'static str {
    match cause {
        LagCause::Silent if hosts == 1 => "until it returns",
        LagCause::Silent => "until they return",
        LagCause::Behind | LagCause::TooOld | LagCause::Unknown => "until then",
        _ => "until that is resolved; see `appliance cluster check`",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hosts_with_the_same_cause_share_a_line() {
        let hosts = json!([
            {"name": "a", "cause": "Silent", "silentSeconds": 10_800},
            {"name": "b", "cause": "Disarmed"},
            {"name": "c", "cause": "Silent", "silentSeconds": 300},
            {"name": "d", "cause": "OfALaterVersion"},
        ]);
        let enforcement =
            Enforcement { lagging: serde_json::from_value(hosts).unwrap(), ..Enforcement::default() };

        assert_eq!(
            NotInForce::Change(enforcement).lines(Intent::Opens),
            [
                "a, c have not answered for at least 5 min. What is closed there stays closed until they return.",
                "b is disarmed. All ports stay open there until that ends.",
                "d has not yet reported which rules it enforces. What is closed there may stay closed until then.",
            ]
        );
    }

    #[test]
    fn removal_of_a_rule_has_the_opposite_intent() {
        for (spec, expected) in [
            (json!({"allow": {}}), Intent::Opens),
            (json!({"allow": {"remove": true}}), Intent::Closes),
            (json!({"deny": {}}), Intent::Closes),
            (json!({"deny": {"remove": true}}), Intent::Opens),
            (json!({"allow": {"limit": "6/30s"}}), Intent::Both),
        ] {
            assert_eq!(Intent::of(&serde_json::from_value(spec.clone()).unwrap()), expected, "{spec}");
        }
    }
}
