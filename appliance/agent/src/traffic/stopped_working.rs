//! Decides which flows have stopped working during the open trial. `--keep-if-quiet` decides from them whether to keep the trial.
//!
//! A flow has stopped if it has worked before, and the kernel has dropped a new attempt since the trial began. The evaluator only leaves
//! out what is denied without the trial too, and names the cause. So a drop that it does not expect is listed as well.

use std::collections::{BTreeMap, BTreeSet};

use appliance_analysis::traffic::{Decision, Direction, Flow, Key, StopCause, StoppedFlow};
use appliance_resources::packet::check::Check;

use super::decisions::TrialEffect;
use super::records::Records;
use super::trial_drops::{Attempts, FLOWS_MAX, TrialDrops};

/// The reasons why a result can be incomplete. Each follows the name of the host.
const FLOODED: &str = "has dropped too many packets to look at all of them";
const INCOMPLETE: &str = "has had too many connections to remember which of them worked";

/// The flows that have stopped on this host.
pub(super) struct Finding {
    pub(super) flows: Vec<StoppedFlow>,
    /// Why the list may be incomplete.
    pub(super) doubt: Option<String>,
}

impl Finding {
    /// Adds the clients that are connected and could not connect again, unless they are listed already. The error says why they are
    /// unknown.
    pub(super) fn add_connected(&mut self, connected: Result<Vec<StoppedFlow>, String>, records: &Records) {
        let dropped =
            BTreeSet::from_iter(self.flows.iter().map(|stopped| before_nat(&stopped.flow, records).key));

        match connected {
            Ok(flows) => {
                self.flows.extend(flows.into_iter().filter(|open| !dropped.contains(&open.flow.key)))
            }
            Err(why) => self.doubt = Some(why),
        }
    }
}

/// Remembers the results of the evaluator for one policy, because a waiting command repeats its question each second.
#[derive(Default)]
pub(super) struct TrialJudge {
    effects: BTreeMap<Key, TrialEffect>,
}

impl TrialJudge {
    /// Finds the stopped flows among the `drops`. `evaluate` returns the effect of the trial on each flow. The records must have a listing
    /// of the connections from the time of the trial.
    pub(super) fn find(
        &mut self,
        now: u32,
        drops: &mut TrialDrops,
        records: &Records,
        evaluate: impl FnOnce(&[Flow]) -> Result<Vec<TrialEffect>, String>,
    ) -> Result<Finding, String> {
        // Forget the attempts that have never worked, because scans would fill the memory during a long trial.
        if records.worked.is_complete() {
            drops.attempts.retain(|_, attempts| records.last_worked(now, &attempts.row).is_some());
        }

        // The evaluator needs each flow as its client has sent it, before NAT.
        let dropped =
            Vec::from_iter(drops.attempts.values().map(|attempts| dropped_flow(now, attempts, records)));
        let sent = Vec::from_iter(dropped.iter().map(|flow| before_nat(flow, records)));
        let unsampled = of_busy_sources(drops, records, &sent);
        self.evaluate_new(sent.iter().chain(&unsampled), evaluate)?;

        let mut finding = Finding { flows: Vec::new(), doubt: None };
        for (flow, sent) in dropped.into_iter().zip(&sent) {
            // If the way through the forward still passes, the client has tried its target directly, which has never worked.
            let is_target_of_forward = sent.key != flow.key;
            if is_target_of_forward && self.effects.get(&sent.key) == Some(&TrialEffect::Passes) {
                continue;
            }

            match self.cause(&sent.key, &flow.decision) {
                Some(cause) if flow.answered_seconds_ago.is_some() => {
                    finding.flows.push(StoppedFlow { flow, cause });
                }

                // This flow is not known to have worked, but the record of such flows may lack it.
                Some(StopCause::SideEffect | StopCause::RemovedRule) => {
                    finding.doubt = Some(INCOMPLETE.to_owned())
                }
                Some(StopCause::AddedDenial) | None => {}
            }
        }

        if drops.is_flooded || unsampled.iter().any(|flow| self.may_surprise(&flow.key)) {
            finding.doubt = Some(FLOODED.to_owned());
        }
        Ok(finding)
    }

    /// Evaluates those of the flows whose effect is not known yet.
    fn evaluate_new<'a>(
        &mut self,
        flows: impl Iterator<Item = &'a Flow>,
        evaluate: impl FnOnce(&[Flow]) -> Result<Vec<TrialEffect>, String>,
    ) -> Result<(), String> {
        if self.effects.len() > 2 * FLOWS_MAX {
            self.effects.clear();
        }

        let new = Vec::from_iter(flows.filter(|flow| !self.effects.contains_key(&flow.key)).cloned());
        if !new.is_empty() {
            self.effects.extend(new.iter().map(|flow| flow.key).zip(evaluate(&new)?));
        }
        Ok(())
    }

    /// How the trial has caused the drop of a flow. `None` if the trial has nothing to do with it.
    fn cause(&self, key: &Key, dropped_by: &Decision) -> Option<StopCause> {
        match self.effects.get(key)? {
            TrialEffect::DeniedAnyway => None,
            TrialEffect::Stops(cause) => Some(*cause),
            TrialEffect::Passes if dropped_by.foreign.is_some() => None,
            // The evaluated policy lacks the bans of programs such as fail2ban.
            TrialEffect::Passes | TrialEffect::PassesOwnTable if dropped_by.is(Check::Blocked) => None,
            TrialEffect::Passes | TrialEffect::PassesOwnTable => Some(StopCause::SideEffect),
        }
    }

    /// Whether the trial stops a flow in another way than with a denial that the operator has added on purpose.
    fn may_surprise(&self, key: &Key) -> bool {
        matches!(self.effects.get(key), Some(TrialEffect::Stops(cause)) if *cause != StopCause::AddedDenial)
    }
}

fn dropped_flow(now: u32, Attempts { row, count, first, last }: &Attempts, records: &Records) -> Flow {
    Flow {
        domain: row.domain.as_deref().map(str::to_owned),
        count: *count,
        first_seconds_ago: now.saturating_sub(*first),
        last_seconds_ago: now.saturating_sub(*last),
        answered_seconds_ago: records.last_worked(now, row),
        ..Flow::new(row.direction, row.key, Decision::clone(&row.decision))
    }
}

/// The flow as its client has sent it.
fn before_nat(flow: &Flow, records: &Records) -> Flow {
    let key = records.worked.translated_from(&flow.key).unwrap_or(flow.key);
    Flow::new(flow.direction, key, Decision::default())
}

/// The flows that have worked, and whose dropped packets may be missing from the samples, because their source has sent more than the
/// kernel samples.
fn of_busy_sources(drops: &TrialDrops, records: &Records, sampled: &[Flow]) -> Vec<Flow> {
    let sampled = BTreeSet::from_iter(sampled.iter().map(|flow| flow.key));
    let keys = records.worked.keys().filter(|key| drops.is_busy(key.source) && !sampled.contains(key));

    let flow = |key: Key| {
        let direction =
            if records.network.is_own(key.source) { Direction::Outgoing } else { Direction::Incoming };
        Flow::new(direction, key, Decision::default())
    };
    keys.map(flow).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use appliance_analysis::traffic::Outcome;
    use appliance_dataplane::connections::Connection;
    use appliance_resources::packet::TCP;

    use super::*;
    use crate::connections::messages::flow_key;
    use crate::traffic::recent::Counts;
    use crate::traffic::testing::{NOW, empty_records};

    const CLIENT: u8 = 9;
    const OTHER: u8 = 7;
    const STOPS: TrialEffect = TrialEffect::Stops(StopCause::SideEffect);

    fn connection(source: u8, port: u16) -> Connection {
        Connection::to_port([10, 0, 0, source].into(), [10, 0, 0, 1].into(), TCP, port)
    }

    /// The records of a host on trial, at which the client has used the port 80. That port is translated to 8080.
    fn on_trial() -> Records {
        let mut translated = connection(CLIENT, 80);
        translated.final_server.set_port(8080);

        let mut records = empty_records();
        records.worked.add(NOW, &translated, false);
        records.trial = Some(TrialDrops::new(1));
        records
    }

    fn deny(records: &mut Records, source: u8, port: u16, check: Check, samples: u32) {
        let decision = Arc::new(Decision::by(Outcome::Deny, check));
        let row = records.row(flow_key(&connection(source, port)), Direction::Incoming, decision);
        records.add(NOW, &row, Counts { samples, ..Counts::default() });
    }

    fn find(mut records: Records, effect: TrialEffect) -> Finding {
        let mut drops = records.trial.take().unwrap();
        TrialJudge::default().find(NOW, &mut drops, &records, |flows| Ok(vec![effect; flows.len()])).unwrap()
    }

    #[test]
    fn flow_has_stopped_if_it_worked_and_only_the_trial_drops_it() {
        for (source, port, check, effect, count) in [
            (CLIENT, 80, Check::End, STOPS, 1),
            (CLIENT, 8080, Check::End, STOPS, 1),
            (CLIENT, 80, Check::End, TrialEffect::Passes, 1),
            (CLIENT, 8080, Check::End, TrialEffect::Passes, 0),
            (CLIENT, 80, Check::End, TrialEffect::DeniedAnyway, 0),
            (CLIENT, 80, Check::Blocked, TrialEffect::Passes, 0),
            (CLIENT, 80, Check::Limit, TrialEffect::Passes, 0),
            (CLIENT, 81, Check::End, STOPS, 0),
            (OTHER, 80, Check::End, STOPS, 0),
        ] {
            let mut records = on_trial();
            deny(&mut records, source, port, check.clone(), 1);

            let finding = find(records, effect);
            assert_eq!(finding.flows.len(), count, "{source} {port} {check} {effect:?}");
            assert_eq!(finding.doubt, None);
        }
    }

    #[test]
    fn result_is_unknown_if_other_packets_can_have_displaced_the_sample_of_a_client() {
        for (source, samples, effect, doubt) in [
            (OTHER, 200, STOPS, None),
            (CLIENT, 200, TrialEffect::Passes, None),
            (CLIENT, 200, STOPS, Some(FLOODED)),
            (OTHER, 1_000, TrialEffect::Passes, Some(FLOODED)),
        ] {
            let mut records = on_trial();
            deny(&mut records, source, 23, Check::End, samples);

            assert_eq!(find(records, effect).doubt.as_deref(), doubt, "{source} {samples} {effect:?}");
        }
    }

    #[test]
    fn result_is_unknown_if_a_dropped_client_can_have_been_forgotten() {
        for (effect, doubt) in [(STOPS, Some(INCOMPLETE)), (TrialEffect::DeniedAnyway, None)] {
            let mut records = on_trial();
            records.worked.omit(NOW);
            deny(&mut records, OTHER, 80, Check::End, 1);

            assert_eq!(find(records, effect).doubt.as_deref(), doubt);
        }
    }

    #[test]
    fn connected_client_is_listed_once_and_a_failed_search_is_unknown() {
        let connected = |source| {
            let flow = Flow::new(Direction::Incoming, flow_key(&connection(source, 80)), Decision::default());
            StoppedFlow { flow, cause: StopCause::SideEffect }
        };
        let mut records = on_trial();
        deny(&mut records, CLIENT, 8080, Check::End, 1);
        let mut finding = find(records, STOPS);

        finding.add_connected(Ok(vec![connected(CLIENT), connected(OTHER)]), &on_trial());
        assert_eq!(Vec::from_iter(finding.flows.iter().map(|stopped| stopped.flow.count)), [1, 0]);
        assert_eq!(finding.doubt, None);

        finding.add_connected(Err("cannot list".to_owned()), &on_trial());
        assert_eq!(finding.flows.len(), 2);
        assert_eq!(finding.doubt.as_deref(), Some("cannot list"));
    }
}
