//! Turns the packet counters of our kernel rules into three results: the last match of each rule, the totals of denied packets, and the
//! metrics of each policy.
//!
//! It also remembers what each denying rule stands for, because a sampled packet has only the id of the rule that denied it. A *listing* is
//! one read of all counters, and a `Step` names the policy and the rule behind a counter.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_analysis::traffic::{Decision, Outcome};
use appliance_dataplane::traffic::{Count, RuleNames};
use appliance_resources::Action;
use appliance_resources::packet::check::Check;
use appliance_resources::packet::live_trace::Step;
use tokio::sync::watch;

use super::PolicyPackets;
use super::decisions::SharedDecisions;
use super::records::Records;

/// Upper limit for the policies with metrics of their own. Further ones count as `other`.
const POLICIES_MAX: usize = 200;

#[derive(Default)]
pub(super) struct RuleCounters {
    /// The names at the last listing, for the rules that were deleted since.
    earlier_names: Option<RuleNames>,
    /// The rules that have denied packets under this policy, by id.
    denying: BTreeMap<u32, Arc<Decision>>,
    /// The denying rules of the previous policy. They are kept, because a sample can arrive after a change.
    earlier_denying: BTreeMap<u32, Arc<Decision>>,
    decisions: SharedDecisions,
    pub(super) packets: watch::Sender<PolicyPackets>,
}

impl RuleCounters {
    /// Adds a listing. Returns whether a rule has let packets pass, so that there may be new connections.
    pub(super) fn add(
        &mut self,
        now: u32,
        counts: &[Count],
        names: &RuleNames,
        records: &mut Records,
    ) -> bool {
        let contents = contents(counts);
        // The table is missing for a moment after another program has flushed it.
        if !contents.is_empty() {
            records.archive.set_rules(now, &contents);
        }

        let earlier = self.earlier_names.replace(names.clone());
        let mut has_passed = false;
        for count in counts.iter().filter(|count| count.packets > 0) {
            // The values in the first listing were counted before this process started.
            let packets = if earlier.is_some() { count.packets } else { 0 };
            if count.is_total() {
                // Without a rule, the packets go to the total of all denied ones.
                records.recent.count(now, None, packets);
            } else if let Some(step) = step_of(count, names, earlier.as_ref()) {
                has_passed |= !is_denied(count, &step);
                self.add_rule(now, count, step, packets, records);
            }
        }
        self.decisions.release_unused();
        has_passed
    }

    /// Adds the packets of one rule's counter.
    fn add_rule(&mut self, now: u32, count: &Count, step: Step, packets: u64, records: &mut Records) {
        let id = count.id();
        let action = step.action;
        let is_denied = is_denied(count, &step);
        let mut decision = Decision::of_step(Outcome::Deny, step);

        if packets > 0 {
            records.archive.matched(now, id, packets);
        }
        if is_denied || action == Some(Action::Allow) {
            self.count_for_policy(&decision, is_denied, packets);
        }

        // The step of a deleted policy lacks the tier, so it must not replace a complete decision.
        let is_policy_deleted = action.is_none() && decision.policy.is_some();
        if !is_denied || (is_policy_deleted && self.knows(id)) {
            return;
        }

        // An Allow rule denies only the packets beyond its limit.
        if action == Some(Action::Allow) {
            decision.check = Some(Check::Limit);
        }
        let decision = self.decisions.share(decision);
        records.recent.count(now, Some(&decision), packets);
        self.denying.insert(id, decision);
    }

    /// Adds packets to the metric of a policy.
    fn count_for_policy(&self, decision: &Decision, is_denied: bool, packets: u64) {
        let name = Decision { rule: None, ..decision.clone() }.to_string();
        self.packets.send_modify(|all| {
            let has_own_metric = all.len() < POLICIES_MAX || all.contains_key(&(name.clone(), is_denied));
            let metric = if has_own_metric { name } else { "other".to_owned() };
            *all.entry((metric, is_denied)).or_default() += packets;
        });
    }

    /// Whether a listing under this policy has shown that the rule denies packets.
    pub(super) fn knows(&self, id: u32) -> bool {
        self.denying.contains_key(&id)
    }

    /// The decision for a packet that this rule has denied.
    pub(super) fn denial(&mut self, id: u32) -> Arc<Decision> {
        match self.denying.get(&id).or(self.earlier_denying.get(&id)) {
            Some(known) => known.clone(),
            None => self.decisions.share(Decision::by(Outcome::Deny, Check::DeletedRule)),
        }
    }

    /// Begins a new set of denying rules. After a change, the same id can stand for a rule in another tier or with another action.
    pub(super) fn policy_changed(&mut self) {
        if !self.denying.is_empty() {
            self.earlier_denying = std::mem::take(&mut self.denying);
        }
    }
}

/// A hash of the kernel rules of each stored rule, by id.
fn contents(counts: &[Count]) -> BTreeMap<u32, u32> {
    let mut contents = BTreeMap::<u32, u32>::new();
    for count in counts.iter().filter(|count| !count.is_deleted && !count.is_of_trial()) {
        let content = contents.entry(count.id()).or_default();
        *content = content.wrapping_add(count.fingerprint as u32);
    }
    contents
}

/// The policy and the rule behind a counter. A deleted rule is looked up in the earlier names first.
fn step_of(count: &Count, names: &RuleNames, earlier: Option<&RuleNames>) -> Option<Step> {
    if count.is_deleted
        && let Some(step) = earlier.and_then(|earlier| earlier.step(count))
        && step.action.is_some()
    {
        return Some(step);
    }
    names.step(count)
}

fn is_denied(count: &Count, step: &Step) -> bool {
    count.is_sampled() || step.action == Some(Action::Deny)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::testing::{NOW, denying, empty_records, traffic};

    fn after(listings: &[&[Count]]) -> (RuleCounters, Records) {
        let (mut counters, mut records) = (RuleCounters::default(), empty_records());
        for counts in listings {
            counters.add(NOW, counts, &RuleNames::default(), &mut records);
        }
        (counters, records)
    }

    #[test]
    fn packets_from_before_the_start_are_not_counted() {
        let listing = |packets| [denying("blocked", packets), denying("all denied packets", packets)];
        let (counters, records) = after(&[&listing(500), &listing(3), &listing(4)]);
        assert_eq!(traffic(&records).denied, 7);
        assert_eq!(*counters.packets.borrow(), [(("blocked".to_owned(), true), 7)].into());
    }

    #[test]
    fn flushed_table_keeps_the_matches_of_rules() {
        let (_, records) = after(&[&[], &[denying("blocked", 3)], &[]]);
        assert_eq!(records.archive.usage(NOW, None)[0].packets, 3);
    }

    #[test]
    fn only_packets_that_pass_announce_connections() {
        let (mut counters, mut records) = after(&[]);
        let passing = |packets| Count { target: None, ..denying("ingress 0 gnp/web", packets) };
        let add = |count| counters.add(NOW, &[count], &RuleNames::default(), &mut records);
        assert_eq!([denying("blocked", 1), passing(0), passing(1)].map(add), [false, false, true]);
    }

    #[test]
    fn allow_rule_denies_by_its_limit() {
        let (mut counters, mut records) = after(&[]);
        let count = denying("ingress 0 gnp/ssh", 1);
        let step = Step { action: Some(Action::Allow), ..Step::default() };
        counters.add_rule(NOW, &count, step, 1, &mut records);
        assert_eq!(counters.denial(count.id()).check, Some(Check::Limit));
    }

    #[test]
    fn rule_of_the_previous_policy_keeps_its_name() {
        let counts = [denying("blocked", 1)];
        let (mut counters, _) = after(&[&counts]);
        counters.policy_changed();
        assert!(!counters.knows(counts[0].id()));
        assert_eq!(counters.denial(counts[0].id()).check, Some(Check::Blocked));
    }

    #[test]
    fn policies_beyond_the_limit_share_one_metric() {
        let counts: Vec<Count> =
            (0..POLICIES_MAX + 5).map(|number| denying(&format!("ingress 0 gnp/p{number}"), 1)).collect();
        let (counters, _) = after(&[&[], &counts]);
        assert_eq!(counters.packets.borrow()[&("other".to_owned(), true)], 5);
    }
}
