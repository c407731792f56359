//! A rule of another program that drops the connections of one client because of its address, as a ban of fail2ban does.
//!
//! Bans change too often for the store, so a host reads those of one client when it is asked.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::host::HostNetwork;
use super::translation::Arrival;
use crate::host::nat::NatCondition;
use crate::host::other_firewalls::ForeignDrop;
use crate::packet::{Packet, Path};

/// A rule that bans the client in question. The host has already checked the conditions on the client's address, so only the others remain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignBan {
    /// Where the rule is.
    pub by: ForeignDrop,
    /// Which packets its chain sees.
    pub hook: BanHook,
    /// The conditions of the rule, and those of the jumps that lead to it.
    pub conditions: Vec<NatCondition>,
    /// The conditions of each earlier rule that lets a packet pass.
    pub unless: Vec<Vec<NatCondition>>,
}

/// The place of a chain on the way of an arriving packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BanHook {
    /// All packets, with the destination that the client has dialled.
    BeforeNat,
    /// All packets, with their final destination.
    AfterNat,
    /// The packets for the host itself.
    Input,
    /// The packets that the host forwards.
    Forward,
}

impl ForeignBan {
    /// Whether the rule is certain to drop this first packet of its client.
    pub fn stops(&self, packet: &Packet, network: &HostNetwork) -> bool {
        let (interface, destination) = match (self.hook, &packet.path) {
            (BanHook::BeforeNat, Path::In { from } | Path::Through { from, .. }) => {
                (from, packet.destination)
            }
            (BanHook::AfterNat | BanHook::Input, Path::In { from })
            | (BanHook::AfterNat | BanHook::Forward, Path::Through { from, .. }) => {
                (from, packet.final_destination())
            }
            _ => return false,
        };
        let arrival = Arrival {
            interface: Some(interface),
            protocol: packet.protocol,
            source: packet.source.ip(),
            destination,
            is_local: network.is_own(destination.ip()),
        };

        let meets_all = |conditions: &[NatCondition]| arrival.meets_all(conditions) == Some(true);
        meets_all(&self.conditions) && !self.unless.iter().any(|conditions| meets_all(conditions))
    }

    /// Whether the rule can drop packets that arrive at this interface, whatever their destination is.
    pub fn applies_on(&self, interface: &str, client: IpAddr) -> bool {
        let arrival = Arrival {
            interface: Some(interface),
            protocol: 0,
            source: client,
            destination: SocketAddr::new(client, 0),
            is_local: false,
        };
        let result =
            |condition: &NatCondition| arrival.meets(condition).filter(|_| is_on_interface(condition));
        let always_passes = |conditions: &Vec<_>| conditions.iter().all(|one| result(one) == Some(true));

        self.conditions.iter().all(|one| result(one) != Some(false)) && !self.unless.iter().any(always_passes)
    }

    /// The ranges of ports to which the rule is limited. There are none if it names no port.
    pub fn ports(&self) -> &[(u16, u16)] {
        let named = self.conditions.iter().rev().find_map(|condition| match condition {
            NatCondition::Ports(ranges) => Some(&ranges[..]),
            _ => None,
        });
        named.unwrap_or_default()
    }
}

fn is_on_interface(condition: &NatCondition) -> bool {
    match condition {
        NatCondition::Not(other) => is_on_interface(other),
        _ => matches!(condition, NatCondition::Interface(_)),
    }
}
