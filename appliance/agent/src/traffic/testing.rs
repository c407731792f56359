//! Helpers for the tests of `traffic`. They build a host's traffic records without a kernel, and list the flows in them.

use std::sync::Arc;

use appliance_analysis::traffic::{Decision, Direction, Filter, HostTraffic, Outcome};
use appliance_dataplane::traffic::Count;
use appliance_resources::expiry::Time;
use tokio::sync::watch;

use super::archive::Archive;
use super::decisions::Decided;
use super::recent::Recent;
use super::records::Records;
use super::worked::Worked;

/// The time of the tests' queries, in seconds.
pub(super) const NOW: u32 = 100;

pub(super) fn empty_records() -> Records {
    let folder = tempfile::tempdir().unwrap();
    let (archive, _) = Archive::load(&folder.path().join("missing"), 100_000, Time(0));
    Records::new(
        Recent::new(1_000_000, 0),
        archive,
        Worked::new(100_000),
        watch::Sender::default().subscribe(),
        Default::default(),
        0,
    )
}

/// The result of a query for all flows up to `NOW`, including scans.
pub(super) fn traffic(records: &Records) -> HostTraffic {
    records.select(
        NOW,
        &Filter { seconds: NOW, limit: 100, scans: true, ..Filter::default() },
        &super::scans::Known::default(),
    )
}

/// One line for each flow, sorted by port.
pub(super) fn flows(records: &Records) -> Vec<String> {
    let mut flows = traffic(records).flows;
    flows.sort_by_key(|flow| flow.key.port);
    let mut lines = Vec::new();
    for flow in flows {
        let (port, verdict) = (flow.key.port, flow.decision.verdict);
        lines.push(format!("{port} {:?} {verdict:?} by {}: {}", flow.direction, flow.decision, flow.count));
    }
    lines
}

/// The decision about an incoming packet, attributed to `name`.
pub(super) fn decided(verdict: Outcome, name: &str) -> Option<Decided> {
    let decision = Arc::new(Decision::by(verdict, name.into()));
    Some(Decided { direction: Direction::Incoming, decision, rule: None })
}

/// The counter of a rule that denies and samples its packets.
pub(super) fn denying(label: &str, packets: u64) -> Count {
    Count {
        chain: "input".to_owned(),
        label: label.to_owned(),
        fingerprint: 1,
        packets,
        target: Some("denied".to_owned()),
        is_deleted: false,
        handle: 1,
    }
}
