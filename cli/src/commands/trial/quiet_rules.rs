//! The criteria by which `--keep-if-quiet` keeps or reverts a trial, as pure functions. `quiet` calls them.
//!
//! A change is kept only if the command *names* each connection that it stops. `deny 25/tcp` names the connections to port 25, so they may
//! stop. A connection that stops as a side effect, for example of a new label, reverts the change.

use appliance_analysis::traffic::{StopCause, StoppedWorking};
use appliance_protocol::queries::login_check::Risk;
use appliance_resources::Message;
use appliance_resources::command::CommandSpec;

use super::watch::Observation;
use crate::views::stopped_working::unknown_hosts;
use crate::write::gate::danger;

/// Which stopped connections the command names, so that they do not revert it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Named {
    /// None, because `undo` and `rollback` name only a revision.
    Nothing,
    /// Those that its blocks and Deny rules match. A rule that is merely missing from a file does not count, because it may have been
    /// forgotten.
    Denials,
    /// Also those of the rules that it removes, as `--remove` and `delete` do.
    DenialsAndRemovals,
}

/// What is known from the start of the trial.
#[derive(Clone, Copy)]
pub(super) struct Premises<'a> {
    pub(super) named: Named,
    pub(super) risk: &'a Risk,
    pub(super) has_probe_succeeded: bool,
}

/// When a check is made, with the latest observation of the stopped connections.
#[derive(Clone, Copy)]
pub(super) enum Moment<'a> {
    Start,
    Meanwhile(&'a Observation),
    ShortlyBeforeEnd(&'a Observation),
}

impl Named {
    pub(crate) fn of_command(spec: &CommandSpec) -> Named {
        let removes_rule = spec.allow.as_ref().is_some_and(|rule| rule.remove);
        let removes_nat = spec.port_forward.iter().chain(&spec.masquerade).any(|nat| nat.remove);

        if spec.rollback.is_some() {
            Named::Nothing
        } else if removes_rule || removes_nat {
            Named::DenialsAndRemovals
        } else {
            Named::Denials
        }
    }

    /// Whether the command names all stopped connections. The node lists the least expected causes first, so a truncated list is enough to
    /// decide.
    fn includes_all(self, stopped: &StoppedWorking) -> bool {
        match stopped.flows.iter().map(|flow| flow.cause).min() {
            None => stopped.more_flows == 0,
            Some(StopCause::SideEffect) => false,
            Some(StopCause::RemovedRule) => self == Named::DenialsAndRemovals,
            Some(StopCause::AddedDenial) => self != Named::Nothing,
        }
    }
}

impl Premises<'_> {
    /// Fails with the reason if the change must revert. The change is kept if the check shortly before the end passes.
    pub(super) fn check(self, moment: Moment<'_>) -> Result<(), Message> {
        if matches!(self.risk, Risk::CutsOffOperator { .. } | Risk::Unknown) && !self.has_probe_succeeded {
            return Err(format!("it {}, and no --probe has succeeded", danger(self.risk)).into());
        }

        let unknown = Message::from("its effect is unknown: ");
        match moment {
            Moment::Meanwhile(Ok(stopped)) | Moment::ShortlyBeforeEnd(Ok(stopped))
                if !self.named.includes_all(stopped) =>
            {
                Err("it stops a connection that the command does not name".into())
            }
            // A host reports all drops since the start, so a later response makes up for a missing one.
            Moment::Start | Moment::Meanwhile(_) => Ok(()),
            Moment::ShortlyBeforeEnd(Ok(stopped)) if stopped.unknown.is_empty() => Ok(()),
            Moment::ShortlyBeforeEnd(Ok(stopped)) => Err(unknown.then(unknown_hosts(&stopped.unknown))),
            Moment::ShortlyBeforeEnd(Err(why)) => Err(unknown.then(why)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use appliance_analysis::traffic::StopCause::{AddedDenial, RemovedRule, SideEffect};
    use appliance_analysis::traffic::{Decision, Direction, Flow, Key, StoppedFlow};
    use serde_json::json;

    use super::Named::{Denials, DenialsAndRemovals, Nothing};
    use super::*;

    fn stopped(causes: &[StopCause]) -> StoppedWorking {
        let key =
            Key { source: [10, 0, 0, 9].into(), destination: [10, 0, 0, 1].into(), protocol: 6, port: 80 };
        let flow = Flow::new(Direction::Incoming, key, Decision::default());

        let flows = causes.iter().map(|cause| StoppedFlow { flow: flow.clone(), cause: *cause }).collect();
        StoppedWorking { flows, includes_connected: true, ..StoppedWorking::default() }
    }

    fn result(premises: Premises<'_>, observation: &Observation) -> &'static str {
        let moments = [
            (Moment::Start, "reverts at the start"),
            (Moment::Meanwhile(observation), "reverts at once"),
            (Moment::ShortlyBeforeEnd(observation), "reverts at the end"),
        ];
        moments
            .into_iter()
            .find(|(moment, _)| premises.check(*moment).is_err())
            .map_or("kept", |(_, text)| text)
    }

    #[test]
    fn change_is_kept_only_if_all_hosts_report_nothing_but_named_connections() {
        let silent = || [("h2".to_owned(), "does not answer".to_owned())].into();

        for (named, observation, expected) in [
            (Nothing, Ok(stopped(&[])), "kept"),
            (Nothing, Ok(stopped(&[AddedDenial])), "reverts at once"),
            (Denials, Ok(stopped(&[AddedDenial])), "kept"),
            (Denials, Ok(stopped(&[RemovedRule, AddedDenial])), "reverts at once"),
            (DenialsAndRemovals, Ok(stopped(&[RemovedRule, AddedDenial])), "kept"),
            (DenialsAndRemovals, Ok(stopped(&[SideEffect, RemovedRule])), "reverts at once"),
            (Denials, Ok(StoppedWorking { more_flows: 9, ..stopped(&[AddedDenial]) }), "kept"),
            (Denials, Ok(StoppedWorking { more_flows: 9, ..stopped(&[]) }), "reverts at once"),
            (Denials, Ok(StoppedWorking { unknown: silent(), ..stopped(&[]) }), "reverts at the end"),
            (Denials, Ok(StoppedWorking { unknown: silent(), ..stopped(&[SideEffect]) }), "reverts at once"),
            (Denials, Ok(StoppedWorking { includes_connected: false, ..stopped(&[]) }), "kept"),
            (Denials, Err("no quorum".into()), "reverts at the end"),
        ] {
            for has_probe_succeeded in [false, true] {
                let premises = Premises { named, risk: &Risk::None, has_probe_succeeded };
                assert_eq!(result(premises, &observation), expected, "{named:?}, {observation:?}");
            }
        }
    }

    #[test]
    fn possible_lock_out_needs_a_probe() {
        let cut_off = Risk::CutsOffOperator { other_hosts: BTreeSet::new() };

        for (risk, has_probe_succeeded, expected) in [
            (&cut_off, false, "reverts at the start"),
            (&cut_off, true, "kept"),
            (&Risk::Unknown, false, "reverts at the start"),
            (&Risk::Unknown, true, "kept"),
            (&Risk::NarrowsSsh, false, "kept"),
        ] {
            let premises = Premises { named: Denials, risk, has_probe_succeeded };
            assert_eq!(result(premises, &Ok(stopped(&[]))), expected, "{risk:?}");
        }
    }

    #[test]
    fn only_a_command_with_remove_names_the_rules_that_it_removes() {
        for (spec, expected) in [
            (json!({"allow": {"remove": true}}), DenialsAndRemovals),
            (json!({"portForward": {"remove": true}}), DenialsAndRemovals),
            (json!({"allow": {}}), Denials),
            (json!({"sync": {}}), Denials),
            (json!({"rollback": {}}), Nothing),
        ] {
            assert_eq!(Named::of_command(&serde_json::from_value(spec).unwrap()), expected);
        }
    }
}
