//! The first line of a trace has the verdict of the packet, and a reason that fits it.

use super::coverage::Coverage;
use super::reason;
use crate::agreement::findings::{Disagreement, disagreement};
use crate::agreement::round::{Packet, Round};
use crate::agreement::trace;

pub(super) fn check(round: &Round<'_>, packet: &Packet<'_>, coverage: &mut Coverage) -> Option<Disagreement> {
    let probe = packet.probe;
    let view = trace::view(round.site, probe, round.is_on_trial);
    let fault = |kind| Some(disagreement(kind, format!("{probe}\n{view}")));

    // A trace names no host if no rule is on the way.
    if packet.passes() && view.lines().any(|line| line.ends_with(" Allowed")) {
        return None;
    }

    let verdict = if packet.passes() { " Allowed at " } else { " Denied at " };
    let Some((_, headline)) = view.lines().find_map(|line| line.split_once(verdict)) else {
        return fault("the view of a trace has another verdict than the packet");
    };
    let Some(hop) = headline.split([' ', ':']).next().and_then(|host| probe.at(host)) else {
        return fault("the view of a trace names a host that is not on the way");
    };

    coverage.add("trace", headline);
    let (_, text) = headline.split_once(": ").or(headline.split_once(" by ")).expect("a reason");
    match reason::fits(round.site, text, probe, hop, packet.passes()) {
        Ok(true) => None,
        Ok(false) => fault("the reason in a trace does not fit the packet"),
        Err(_) => fault("a trace has unknown words"),
    }
}
