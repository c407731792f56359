//! The first line of a trace has the verdict of the packet, and a reason that fits it.

use appliance_tests::typical_hosts::probes::Probe;

use super::coverage::Coverage;
use super::reason;
use crate::agreement::findings::{Disagreement, disagreement};
use crate::agreement::round::{Packet, Round};
use crate::agreement::trace::question;

pub(super) fn check(round: &Round<'_>, packet: &Packet<'_>, coverage: &mut Coverage) -> Option<Disagreement> {
    let probe = packet.probe;
    let view = view(round, probe);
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

pub(super) fn view(round: &Round<'_>, probe: &Probe) -> String {
    let spec = question(round.site, probe, &probe.hops[0]);

    let mut line = String::from(if round.is_on_trial { "trace --trial" } else { "trace" });
    for (flag, field) in [("", "from"), ("", "to"), ("--via", "via"), ("--interface", "interface")] {
        if let Some(value) = spec[field].as_str() {
            line += &format!(" {flag} {value}");
        }
    }

    let output = round.site.nodes[0].view(&line);
    output.out + &output.err
}
