//! Adds the obstacles of a connection, such as a ban of fail2ban or a missing listener, to the answer of a trace.
//!
//! An answer has *notes*, which are plain sentences, and *remarks*, which have a kind. The obstacles that hosts report
//! by themselves are both. Those for which the hosts must be asked are only remarks. A *way* has the first packet of the connection at each
//! host that it passes, and a connection can have several ways.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use appliance_resources::Message;
use appliance_resources::address::Family;
use appliance_resources::network::TAG_SETTINGS;
use appliance_resources::packet::Path;
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::text::printable;

use super::needs::{UnmetNeeds, translates};
use super::obstacle::{Diagnosis, Obstacle, ObstacleCause};
use super::sockets::{has_sockets, server_of};
use crate::evaluator::{Reason, Steps};
use crate::tracer::{Answer, NoteKind, PacketAt, Question, Remark};
use crate::words::{self, Author};

impl<'a> Diagnosis<'a> {
    /// Adds what the hosts have reported by themselves. `ways` are those of the question.
    pub fn add_reported(&self, ways: &'a [Vec<PacketAt>], answer: &mut Answer) {
        if answer.verdict == Some(Verdict::Allow) {
            self.add_obstacles(ways, answer, is_note);
        }
    }

    /// Adds the obstacles for which the hosts have answered an inquiry. These are only remarks.
    pub fn add_inquired(&self, question: &Question, ways: &'a [Vec<PacketAt>], answer: &mut Answer) {
        // The packet can end elsewhere if a NAT rule is not known.
        let ways = if answer.is_uncertain { &[] } else { ways };

        match answer.verdict {
            Some(Verdict::Allow) => {
                self.add_obstacles(ways, answer, |cause| !is_note(cause));
                for text in ways.iter().flatten().filter_map(|at| self.limit(at)) {
                    remark(answer, NoteKind::Other, text);
                }
                for text in ways.iter().flatten().flat_map(|at| self.missing_modules(at)) {
                    remark(answer, NoteKind::FurtherObstacle, text);
                }
                for text in ways.iter().flatten().filter_map(|at| self.hairpin(at)) {
                    remark(answer, NoteKind::FurtherObstacle, text);
                }
                self.add_unknown_ends(ways, answer);
            }
            Some(Verdict::Deny) => {
                // This is `None` unless each way has an obstacle.
                let of_all_ways: Option<Vec<_>> = ways.iter().map(|way| self.beside_rules(way)).collect();
                if let Some(first) = of_all_ways.unwrap_or_default().first() {
                    remark(answer, NoteKind::FurtherObstacle, format!("A rule alone will not help: {first}"));
                }
                ways.iter().flatten().for_each(|at| self.add_tagged_frames(at, answer));
            }
            None => {}
        }

        let is_allowed = answer.verdict == Some(Verdict::Allow);
        for text in UnmetNeeds::find(self.policy).of_connection(question, ways, is_allowed) {
            remark(answer, NoteKind::FurtherObstacle, text);
        }
    }

    /// The remarks for a live trace, which sees the filters by itself, but not the socket.
    pub fn of_sockets(&self, ways: &'a [Vec<PacketAt>]) -> Vec<Remark> {
        let mut answer = Answer::default();
        self.add_obstacles(ways, &mut answer, |cause| matches!(cause, ObstacleCause::Unserved(_)));
        answer.remarks
    }

    fn add_obstacles(
        &self,
        ways: &'a [Vec<PacketAt>],
        answer: &mut Answer,
        is_wanted: fn(&ObstacleCause<'_>) -> bool,
    ) {
        let by_way = Vec::from_iter(ways.iter().map(|way| self.obstacles(way)));
        let has_alike = |obstacles: &[Obstacle<'_>], other: &Obstacle<'_>| {
            obstacles.iter().any(|one| is_at_socket(one) == is_at_socket(other))
        };

        for obstacle in by_way.iter().flatten().filter(|obstacle| is_wanted(&obstacle.cause)) {
            let ends_all_ways = by_way.iter().all(|obstacles| has_alike(obstacles, obstacle));

            for (kind, note) in self.notes_of(obstacle, ends_all_ways) {
                let note = note.printable();
                if kind != NoteKind::Other {
                    answer.remarks.retain(|remark| remark.kind != NoteKind::OnlyOwnRules);
                }

                if !is_note(&obstacle.cause) {
                    remark(answer, kind, note.to_string());
                } else if !answer.notes.contains(&note.to_string()) {
                    answer.note(kind, note);
                }
            }
        }
    }

    /// The notes for one obstacle. `ends_all_ways` says whether each other way has such an obstacle too.
    fn notes_of(&self, obstacle: &Obstacle<'_>, ends_all_ways: bool) -> Vec<(NoteKind, Message)> {
        let Obstacle { at: PacketAt { host, packet }, cause } = obstacle;

        // Many programs listen only in one IP version, and their clients then use that one.
        if is_at_socket(obstacle) && !ends_all_ways {
            return vec![(NoteKind::Other, format!("on {host}, {cause}").into())];
        }

        let way = if ends_all_ways {
            String::new()
        } else {
            format!(" from {} to {}", packet.source.ip(), packet.destination.ip())
        };
        let kind = if is_note(cause) { NoteKind::ForeignDrop } else { NoteKind::Obstacle };
        let mut notes = vec![(kind, format!("{host} allows the connection{way}, but {cause}").into())];

        if matches!(cause, ObstacleCause::SameRule { .. }) {
            let note = format!(
                "{host} has seen this for the recent connections of the rule; check this one with --live"
            );
            notes.push((NoteKind::Other, note.into()));
        }
        notes.extend(self.advice(obstacle).map(|advice| (NoteKind::Other, advice)));
        notes
    }

    /// Names a rate limit, unless the answer shows it anyway as a part of the command that allows the connection.
    fn limit(&self, PacketAt { host, packet }: &PacketAt) -> Option<String> {
        let request = self.policy.evaluator(host).connection(packet, Steps::OnlyMatches).request;

        request.stages.iter().find_map(|stage| {
            let step = stage.steps.last()?;
            let limit = step.rule?.options.limit?;
            let policy = step.policy.into();
            if stage.reason != Reason::Failsafe && Author::of(&policy) == Author::Command {
                return None;
            }

            let title = self.policy.object(step.policy).and_then(words::title);
            let rule = words::rule(&policy, title.as_deref());
            Some(format!("{host} accepts at most {limit} new connections from each client, because of the limit in `{rule}`"))
        })
    }

    /// Names the rules on the way of a packet that do not work as written, because the kernel lacks a module.
    fn missing_modules(&self, PacketAt { host, packet }: &PacketAt) -> Vec<String> {
        let gaps = self.facts.get(host).map(|facts| &facts.missing_modules[..]).unwrap_or_default();
        if gaps.is_empty() {
            return Vec::new();
        }

        let request = self.policy.evaluator(host).connection(packet, Steps::OnlyMatches).request;
        let steps = request.stages.iter().flat_map(|stage| &stage.steps);
        let nat = self.policy.network(host).into_iter().flat_map(|network| &network.own_nat);
        let applied_nat = nat.filter(|nat| translates(nat, packet)).map(|nat| nat.name.clone());
        let names = BTreeSet::from_iter(steps.map(|step| step.policy.full_name()).chain(applied_nat));

        let on_the_way = gaps.iter().filter(|gap| names.contains(&gap.name));
        on_the_way.map(|gap| printable(&format!("on {host}, {}", gap.message))).collect()
    }

    /// Warns a client that NAT sends back to itself. With br_netfilter, a bridge forwards a translated packet by itself, and never back to
    /// the port at which it has arrived.
    fn hairpin(&self, PacketAt { host, packet }: &PacketAt) -> Option<String> {
        let client = packet.source.ip();
        let bridge = packet.path.interface(InterfaceSide::Arriving)?;
        let is_filtered = self.policy.network(host)?.filters_bridge(bridge, Family::of_address(client))?;

        (is_filtered && packet.translated_to?.ip() == client).then(|| {
            printable(&format!(
                "{client} reaches itself through {host} only if its port of the bridge {bridge} has the hairpin mode: bridge link set dev PORT hairpin on"
            ))
        })
    }

    /// Names the tagged frames in which a denied connection can still cross a filtered bridge. If neither end has an address in a network
    /// of that bridge, the connection is probably in a VLAN, and the answer has no verdict.
    fn add_tagged_frames(&self, PacketAt { host, packet }: &PacketAt, answer: &mut Answer) {
        let (Path::Through { from: bridge, to }, Some(network)) = (&packet.path, self.policy.network(host))
        else {
            return;
        };
        let family = Family::of_address(packet.source.ip());
        let is_denied_here =
            answer.halves.iter().any(|half| half.node == *host && half.verdict == Verdict::Deny);
        let is_bridged = bridge == to && packet.translated_to.is_none() && !network.has_containers(bridge);
        if !is_denied_here || !is_bridged || network.filters_bridge(bridge, family) != Some(true) {
            return;
        }

        let place = printable(&format!("the bridge {bridge} of {host}"));
        if !network.passes_tagged_frames(bridge, family) {
            let text =
                format!("frames with two VLAN tags (QinQ) pass within {place}, because no rule sees them");
            return remark(answer, NoteKind::Other, text);
        }

        let text = format!(
            "in a frame with a VLAN tag or PPPoE, the packet passes within {place}, unless you set {TAG_SETTINGS}"
        );
        let nets = network.bridged_networks(bridge, family).nets;
        let is_untagged = |end: &SocketAddr| nets.iter().any(|net| net.contains(&end.ip()));
        let is_denied_elsewhere =
            answer.halves.iter().any(|half| half.node != *host && half.verdict == Verdict::Deny);

        if is_untagged(&packet.source) || is_untagged(&packet.destination) || is_denied_elsewhere {
            remark(answer, NoteKind::FurtherObstacle, text);
        } else if !answer.notes.contains(&text) {
            answer.verdict = None;
            answer.is_uncertain = true;
            answer.note(NoteKind::UnknownTag, text);
        }
    }

    /// Adds a remark if it is not known whether a program listens at the end of a way.
    fn add_unknown_ends(&self, ways: &[Vec<PacketAt>], answer: &mut Answer) {
        let ends = ways.iter().filter_map(|way| way.last()).filter(|at| has_sockets(at.packet.protocol));

        let mut silent = BTreeSet::new();
        let mut is_beyond_hosts = false;
        for PacketAt { host, packet } in ends {
            if server_of(packet).is_some()
                && self.facts.get(host).is_none_or(|facts| facts.listeners.is_none())
            {
                silent.insert(host);
            }
            is_beyond_hosts |= matches!(packet.path, Path::Out { .. } | Path::Through { .. });
        }

        for host in silent {
            remark(
                answer,
                NoteKind::Other,
                format!("{host} has not told whether a program listens on this port"),
            );
        }

        if is_beyond_hosts {
            for scope in answer.remarks.iter_mut().filter(|remark| remark.kind == NoteKind::OnlyOwnRules) {
                "not evaluated: other nftables tables, firewalls between the hosts, and whether the server listens"
                    .clone_into(&mut scope.text);
            }
        }
    }
}

/// Whether this cause is among the notes. The other causes are only remarks.
fn is_note(cause: &ObstacleCause<'_>) -> bool {
    matches!(cause, ObstacleCause::ChainPolicy(_) | ObstacleCause::SameRule { .. })
}

fn is_at_socket(obstacle: &Obstacle<'_>) -> bool {
    matches!(obstacle.cause, ObstacleCause::Unserved(_))
}

fn remark(answer: &mut Answer, kind: NoteKind, text: String) {
    let remark = Remark { kind, text };
    if !answer.remarks.contains(&remark) {
        answer.remarks.push(remark);
    }
}
