//! Turns DNAT, redirects, SNAT and masquerading into `port-forward` and `masquerade`, where these mean the same.
//!
//! [`rules`] finds the packets that each NAT rule translates. Our commands also allow their connections, so they get only the packets
//! that the imported filter allows anyway, and [`commands`] writes them. A rule is converted as a whole or not at all, because the
//! other rules are saved to a file.
//!
//! A *piece* is a set of packets that one NAT rule of the other firewall translates. A *part* is the subset of a piece that one of our
//! commands can name.

mod commands;
mod rules;

use std::collections::BTreeSet;

use appliance_resources::address::Family;
use appliance_resources::command::NatSpec;

use self::commands::{Action, Part};
use self::rules::{NatRule, Piece};
use super::decision::{Decision, Decisions, Direction, Verdict};
use super::host::{Findings, Host};
use crate::model::firewall::{Firewall, Origin};
use crate::model::packets::Packets;

/// Upper limit for the NAT rules of an import, because each command is an object and one revision has at most 10,000. With more rules, none
/// is converted, and all are saved to a file.
const RULES_MAX: usize = 2_000;

/// A NAT rule of the other firewall, and the commands that replace it.
#[derive(Clone, Debug)]
pub struct ConvertedNat {
    pub(crate) origin: Origin,
    /// Its port forwards.
    pub port_forwards: Vec<NatSpec>,
    /// Its masquerading.
    pub masquerades: Vec<NatSpec>,
}

/// The imported filter for one direction and IP version.
#[derive(Default)]
pub(super) struct Filter {
    /// The decisions that differ from the default.
    pub(super) decisions: Vec<Decision>,
    /// Whether the default is to deny.
    pub(super) is_closed: bool,
}

/// The result for all NAT rules.
#[derive(Default)]
pub(super) struct Conversion {
    pub(super) converted: Vec<ConvertedNat>,
    /// For each direction and IP version: the packets that the commands allow.
    admitted: [[Decisions; 2]; 3],
}

impl Conversion {
    /// Converts the NAT rules of a firewall. `filters` is indexed by direction, and then by IP version.
    pub(super) fn new(
        firewall: &Firewall,
        host: &Host,
        filters: &[[Filter; 2]; 3],
        findings: &mut Findings,
    ) -> Result<Conversion, String> {
        let mut conversion = Conversion::default();
        let masquerading = rules::masquerading(firewall, host)?;
        let forwards = rules::forwards(firewall, host)?;
        if masquerading.len() + forwards.len() > RULES_MAX {
            return Ok(conversion);
        }

        // The forwarded connections whose masquerading no port forward takes over.
        let mut left_to_masquerading = Vec::new();
        let incoming = filters[Direction::Incoming as usize].each_ref().map(Allowed::new);
        for rule in &forwards {
            let mut notes = BTreeSet::new();
            let parts = commands::of_forward(rule, &masquerading, host, &incoming, &mut notes);

            let hides_clients =
                |part: &Part| matches!(part.action, Action::Forward { masquerades: true, .. });
            let masquerades_itself = parts.as_ref().is_some_and(|parts| parts.iter().all(hides_clients));
            if !masquerades_itself {
                left_to_masquerading.extend(rule.pieces.iter().filter_map(|piece| piece.translated(host)));
            }
            conversion.add(rule, parts, Direction::Incoming, host, notes, findings);
        }

        let forwarded = filters[Direction::Forwarded as usize].each_ref().map(Allowed::new);

        // Whether a masquerading rule can be converted depends on the later ones, so they are read from the end.
        let mut converted = Vec::from_iter(masquerading.iter().map(|_| None));
        let mut all_notes = vec![BTreeSet::new(); masquerading.len()];
        for (index, rule) in masquerading.iter().enumerate().rev() {
            let notes = &mut all_notes[index];
            let parts =
                commands::of_masquerading(rule, firewall, host, &forwarded, &left_to_masquerading, notes);
            converted[index] =
                parts.filter(|parts| commands::keeps_order(&masquerading, index, parts, &converted));
        }

        for ((rule, parts), notes) in masquerading.iter().zip(converted).zip(all_notes) {
            conversion.add(rule, parts, Direction::Forwarded, host, notes, findings);
        }
        Ok(conversion)
    }

    /// Whether a NAT command allows these packets, so that they need no `allow`.
    pub(super) fn admits(&self, direction: Direction, family: Family, packets: &Packets) -> bool {
        self.admitted[direction as usize][family as usize].covers(packets)
    }

    /// Records the commands of a rule and their notes. Without `parts`, the rule is not converted.
    fn add(
        &mut self,
        rule: &NatRule,
        parts: Option<Vec<Part>>,
        direction: Direction,
        host: &Host,
        notes: BTreeSet<String>,
        findings: &mut Findings,
    ) {
        let Some(parts) = parts.filter(|parts| !parts.is_empty()) else { return };

        let specs = commands::specs(&parts, rule, host);
        let origin = Origin::clone(&rule.origin);
        self.converted.push(match direction {
            Direction::Incoming => ConvertedNat { origin, port_forwards: specs, masquerades: Vec::new() },
            _ => ConvertedNat { origin, port_forwards: Vec::new(), masquerades: specs },
        });

        for Part { family, packets, .. } in parts {
            self.admitted[direction as usize][family as usize].push(Decision::new(packets, Verdict::ALLOW));
        }
        notes.into_iter().for_each(|note| findings.note(note));
    }
}

/// A [`Filter`] with an index, which finds the packets that it allows.
struct Allowed {
    decisions: Decisions,
    is_closed: bool,
}

impl Allowed {
    fn new(filter: &Filter) -> Allowed {
        Allowed { decisions: Decisions::from_iter(filter.decisions.clone()), is_closed: filter.is_closed }
    }

    /// The packets of a piece that a NAT command can allow without changing a verdict. Denials need no subtraction, because our denials,
    /// ordered rules and limits all apply before that command.
    fn parts_of(&self, piece: &Piece) -> Vec<Packets> {
        let allowing = || self.decisions.overlapping(&piece.packets).filter(|decision| decision.allows());
        if !self.is_closed || Decisions::from_iter(allowing().cloned()).covers(&piece.packets) {
            return vec![piece.packets.clone()];
        }

        allowing().filter_map(|decision| decision.packets.and(&piece.packets)).collect()
    }
}
