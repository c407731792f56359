//! Records the packets that the kernel has sampled with nflog. They become flows that are denied, or that an observed or staged policy
//! would deny.

use appliance_analysis::traffic::{Direction, Outcome};
use appliance_dataplane::connections::Connection;
use appliance_dataplane::traffic::Sample;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::check::Check;
use appliance_resources::packet::stage::HookPoint;

use super::counters::RuleCounters;
use super::decisions::Decided;
use super::recent::Counts;
use super::records::Records;
use crate::connections::messages::flow_key;

/// Adds samples to the records. A denied packet has the id of its rule, which `rules` looks up. `see` is called for every sample, and
/// returns the decision for a packet that the kernel has not denied.
pub(super) fn add(
    now: u32,
    samples: &[Sample],
    network: &HostNetwork,
    rules: &mut RuleCounters,
    mut see: impl FnMut(&Sample) -> Option<Decided>,
    records: &mut Records,
) {
    for sample in samples {
        let key = flow_key(&Connection::of_flow(&sample.flow));
        let decided = see(sample);
        let row = if let Some(id) = sample.denied_by {
            records.row(key, direction(sample, network), rules.denial(id))
        } else if let Some(decided) = decided
            && decided.decision.verdict == Outcome::WouldDeny
        {
            records.row(key, decided.direction, decided.decision)
        } else {
            // The next listing of the connections counts an allowed one.
            continue;
        };

        let is_late = sample.is_late || row.decision.is(Check::ConnectionTracking);
        records.add(now, &row, Counts { samples: 1, late: is_late.into(), ..Counts::default() });
    }
}

fn direction(sample: &Sample, network: &HostNetwork) -> Direction {
    let to = sample.flow.destination.ip();
    match sample.hook {
        HookPoint::Prerouting if network.forwards(to) && !network.is_own(to) && !network.is_group(to) => {
            Direction::Forwarded
        }
        HookPoint::Prerouting | HookPoint::Input => Direction::Incoming,
        HookPoint::Forward => Direction::Forwarded,
        HookPoint::Output | HookPoint::Postrouting => Direction::Outgoing,
    }
}

#[cfg(test)]
mod tests {
    use appliance_dataplane::traffic::RuleNames;
    use appliance_resources::packet::TCP;
    use appliance_resources::packet::live_trace::Flow;

    use super::*;
    use crate::traffic::testing::{NOW, decided, denying, empty_records, flows, traffic};
    use crate::traffic::trial_drops::TrialDrops;

    fn sample(port: u16, hook: HookPoint, denied_by: Option<u32>) -> Sample {
        let (source, destination) = (([10, 0, 0, 9], 40_000).into(), ([10, 0, 0, 1], port).into());
        Sample {
            flow: Flow { source, destination, protocol: TCP, icmp_type: None },
            hook,
            arriving: None,
            denied_by,
            is_translated: false,
            is_late: false,
        }
    }

    #[test]
    fn denied_packet_has_the_rule_that_it_names() {
        let (mut rules, mut records) = (RuleCounters::default(), empty_records());
        let counts = [denying("hep/a ingress: end of tier ops", 1)];
        rules.add(NOW, &counts, &RuleNames::default(), &mut records);
        let known = sample(80, HookPoint::Input, Some(counts[0].id()));
        let samples = [known.clone(), known, sample(81, HookPoint::Output, Some(7))];
        add(NOW, &samples, &HostNetwork::default(), &mut rules, |_| None, &mut records);
        assert_eq!(
            flows(&records),
            ["80 Incoming Deny by end of tier ops: 2", "81 Outgoing Deny by a deleted rule: 1"]
        );
    }

    #[test]
    fn late_packet_of_a_flow_that_worked_is_no_outage() {
        for is_late in [true, false] {
            let denied = Sample { is_late, ..sample(80, HookPoint::Input, Some(7)) };
            let mut records = empty_records();
            records.worked.add(NOW, &Connection::of_flow(&denied.flow), false);
            records.trial = Some(TrialDrops::new(1));

            add(
                NOW,
                &[denied],
                &HostNetwork::default(),
                &mut RuleCounters::default(),
                |_| None,
                &mut records,
            );

            assert_eq!(traffic(&records).flows[0].answered_seconds_ago.is_none(), is_late);
            assert_eq!(records.trial.unwrap().attempts.is_empty(), is_late);
        }
    }

    #[test]
    fn new_connection_is_recorded_only_if_it_would_be_denied() {
        let mut records = empty_records();
        let samples = [80, 81, 82].map(|port| sample(port, HookPoint::Input, None));
        let decide = |sample: &Sample| match sample.flow.destination.port() {
            80 => decided(Outcome::WouldDeny, "staged"),
            81 => decided(Outcome::Allow, "web"),
            _ => None,
        };
        add(NOW, &samples, &HostNetwork::default(), &mut RuleCounters::default(), decide, &mut records);
        assert_eq!(flows(&records), ["80 Incoming WouldDeny by staged: 1"]);
    }
}
