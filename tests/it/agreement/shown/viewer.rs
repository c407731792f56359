//! Chooses which views are read after a command. Each view costs a process, so only a few packets are traced.

use appliance_tests::rng::Rng;

use super::advice::Follower;
use super::coverage::Coverage;
use super::plan::Plan;
use super::{headline, status};
use crate::agreement::findings::Findings;
use crate::agreement::round::{Packet, Round};
use crate::agreement::trace::has_two_sources;

pub(in crate::agreement) struct Viewer {
    rng: Rng,
    pub(super) coverage: Coverage,
}

impl Viewer {
    pub(in crate::agreement) fn new(rng: Rng) -> Viewer {
        Viewer { rng, coverage: Coverage::default() }
    }

    /// Compares the plan of the last command, the status of each host and some traces with the packets.
    pub(in crate::agreement) fn check(
        &mut self,
        round: &Round<'_>,
        plan: Option<&Plan>,
        findings: &mut Findings,
    ) {
        if let Some(plan) = plan {
            findings.add(plan.check(round, &mut self.coverage));
        }
        for host in &round.site.layouts {
            findings.add_lasting(|| status::check(round, host.name, &mut self.coverage));
        }

        let kinds: [fn(&Packet<'_>) -> bool; 3] =
            [|packet| packet.before != packet.now, |packet| packet.passes(), |packet| !packet.passes()];
        for is_of_kind in kinds {
            if let Some(packet) = self.choose(round, is_of_kind) {
                self.check_trace(round, &packet, findings);
            }
        }
    }

    pub(super) fn check_trace(&mut self, round: &Round<'_>, packet: &Packet<'_>, findings: &mut Findings) {
        findings.add_lasting(|| Vec::from_iter(headline::check(round, packet, &mut self.coverage)));
    }

    /// Follows the advice of the preview, or that of `trace` or `drops` for one lost packet.
    pub(in crate::agreement) fn follow_advice(
        &mut self,
        round: &Round<'_>,
        plan: Option<&Plan>,
        findings: &mut Findings,
    ) {
        let Some(Packet { probe, .. }) = self.choose(round, |packet| !packet.passes()) else { return };

        let mut follower = Follower { round, findings, coverage: &mut self.coverage };
        match (self.rng.below(4), plan) {
            (0, _) => follower.follow_trace(probe),
            (1, _) if probe.hops.len() == 1 => follower.follow_drops(probe),
            (_, Some(plan)) => follower.follow_preview(plan),
            (_, None) => {}
        }
    }

    /// A random packet whose whole way one trace can follow.
    fn choose<'a>(&mut self, round: &Round<'a>, is_wanted: fn(&Packet<'_>) -> bool) -> Option<Packet<'a>> {
        let needs_one_trace = |Packet { probe, .. }: &Packet<'_>| {
            probe.hops.len() == 1 || !(has_two_sources(probe) || probe.destination.is_multicast())
        };
        let packets = Vec::from_iter(round.packets.iter().copied().filter(is_wanted).filter(needs_one_trace));

        (!packets.is_empty()).then(|| *self.rng.choose(&packets))
    }
}
