//! Finds the NAT rules that a person has written, each with the packets that it really translates. These can be fewer than the rule matches,
//! because a jump limits them or an earlier rule takes some. The rules of programs such as Docker are left out.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use appliance_resources::address::{Family, Ranges};

use appliance_resources::network::is_public;

use crate::model::firewall::{Firewall, Hook, Origin, Translation};
use crate::model::interfaces;
use crate::model::packets::{Field, Packets};
use crate::translate::decision::{Decisions, Direction, Verdict};
use crate::translate::hooks;
use crate::translate::host::{Findings, Host};
use crate::translate::published::remainder;
use crate::translate::route::Route;
use crate::translate::walk;

/// One rule of the other firewall with DNAT, a redirect, SNAT or masquerading.
pub(super) struct NatRule {
    pub(super) origin: Rc<Origin>,
    pub(super) comment: Option<Rc<str>>,
    /// The packets that it translates. There are several pieces if the rule is for both IP versions, or if several jumps lead to it.
    pub(super) pieces: Vec<Piece>,
    /// Whether an unknown match in it or before it hides which packets it translates.
    pub(super) is_doubtful: bool,
    /// For SNAT: the address that it gives to its clients.
    pub(super) source: Option<IpAddr>,
    /// Whether a later rule that we cannot read has some of its packets. That rule is kept, and would come before our command.
    pub(super) precedes_unknown: bool,
}

/// A set of packets that a NAT rule translates, and that no earlier NAT rule takes.
pub(super) struct Piece {
    pub(super) family: Family,
    pub(super) packets: Packets,
    /// The target of DNAT. `None` for masquerading.
    pub(super) to: Option<Translation>,
}

impl NatRule {
    pub(super) fn overlaps(&self, family: Family, packets: &Packets) -> bool {
        self.pieces.iter().any(|piece| piece.family == family && piece.packets.and(packets).is_some())
    }
}

impl Piece {
    /// The packets after DNAT, as they leave for another machine. `None` if the target is the host itself.
    pub(super) fn translated(&self, host: &Host) -> Option<Piece> {
        let Translation { address, ports } = self.to?;
        let target = self.family.address(address?);
        if host.network.is_own(target) {
            return None;
        }

        // A file can come from a host with other routes. Then only the rules for all interfaces apply.
        let leaving = interface_to(target, host).map(interfaces::matching);
        let mut packets = self.packets.with(Field::Destination, Ranges::of(address));
        packets[Field::Leaving] = leaving.unwrap_or_else(|| Ranges::of([0_u8]));
        if ports.is_some() {
            packets[Field::Port] = Ranges::new(ports);
        }
        Some(Piece { family: self.family, packets, to: None })
    }
}

/// The interface that leads to the target of a forward. A link that is down has no routes, so the default route would claim its
/// machines. Therefore the networks of the interfaces count too, and a default route counts only for a public target.
fn interface_to(target: IpAddr, host: &Host) -> Option<&str> {
    let network = &host.network;
    let links = network.links().filter(|(_, net)| net.contains(&target));

    match links.max_by_key(|(_, net)| net.prefix_len()) {
        Some((name, _)) => Some(name),
        None => network.interface_to(target).filter(|_| network.has_own_route(target) || is_public(target)),
    }
}

/// The rules with DNAT or a redirect for arriving packets.
pub(super) fn forwards(firewall: &Firewall, host: &Host) -> Result<Vec<NatRule>, String> {
    find(firewall, host, Direction::Incoming, Hook::Prerouting)
}

/// The rules that masquerade forwarded packets, or give them a fixed source.
pub(super) fn masquerading(firewall: &Firewall, host: &Host) -> Result<Vec<NatRule>, String> {
    find(firewall, host, Direction::Forwarded, Hook::Postrouting)
}

/// The rules in the NAT chains of one hook, in their order.
fn find(firewall: &Firewall, host: &Host, direction: Direction, hook: Hook) -> Result<Vec<NatRule>, String> {
    // The translation of the filter has reported all that is worth a note.
    let findings = &mut Findings::default();
    let mut rules: Vec<NatRule> = Vec::new();

    // The position of each rule in `rules`, by its origin. One rule can give several decisions.
    let mut positions = BTreeMap::new();

    for family in Family::ALL {
        let route = Route::of_all(host, family, direction);
        let mut earlier = Decisions::default();

        for (table, chain, base) in
            hooks::base_chains(firewall, &route, hook).into_iter().filter(|(.., base)| base.is_nat)
        {
            // Leave out the masquerading of programs such as Docker. Its order relative to the user's rules does not matter.
            let mut decisions = walk::flatten(&route, table, chain, base, findings)?;
            decisions.retain(|decision| {
                decision.owner().is_none() || !matches!(decision.verdict, Verdict::Masquerade(_))
            });

            for decision in decisions {
                let to = if let Verdict::Translate(to) = decision.verdict { Some(to) } else { None };
                let masquerades = matches!(decision.verdict, Verdict::Masquerade(_));
                let translates = if hook == Hook::Prerouting { to.is_some() } else { masquerades };

                if translates && decision.owner().is_none() {
                    let position = *positions.entry(decision.origin.clone()).or_insert(rules.len());
                    if position == rules.len() {
                        let origin = decision.origin.clone();
                        rules.push(NatRule {
                            origin,
                            comment: decision.comment.clone(),
                            pieces: Vec::new(),
                            is_doubtful: false,
                            source: None,
                            precedes_unknown: false,
                        });
                    }

                    let rule = &mut rules[position];
                    let parts = remainder(&decision.packets, &earlier, findings)?;
                    rule.pieces.extend(parts.into_iter().map(|packets| Piece { family, packets, to }));
                    if let Verdict::Masquerade(Some(source)) = decision.verdict {
                        rule.source = Some(family.address(source));
                    }
                    rule.is_doubtful |= decision.doubt.is_some()
                        || earlier.overlapping(&decision.packets).any(|one| one.doubt.is_some());
                }

                // An unknown rule stays in a file, and would then apply before the commands for earlier rules.
                if hook == Hook::Postrouting
                    && decision.verdict == Verdict::Unknown
                    && decision.owner().is_none()
                {
                    for rule in &mut rules {
                        rule.precedes_unknown |= rule.overlaps(family, &decision.packets);
                    }
                }

                // A masquerading rule takes no packets from the later ones. `commands::keeps_order` checks the order of such rules.
                if !masquerades {
                    earlier.push(decision);
                }
            }
        }
    }
    Ok(rules)
}
