//! The packets that one pass of the translation is about, such as all new incoming IPv4 connections, or those of one published port.

use std::collections::BTreeMap;

use appliance_resources::address::Family;

use super::decision::Direction;
use super::host::Host;
use crate::model::firewall::Phase;
use crate::model::packets::{Field, Packets};

/// Packets that pass the same hooks of a host, in the same state of their connection.
#[derive(Clone)]
pub(super) struct Route<'a> {
    pub(super) host: &'a Host,
    pub(super) family: Family,
    pub(super) direction: Direction,
    pub(super) phase: Phase,
    /// The packets as they arrive.
    pub(super) packets: Packets,
    /// The fields that DNAT has given one value. The decisions are about the values before it.
    pub(super) translated: BTreeMap<Field, u128>,
    /// The program that has written that DNAT rule.
    pub(super) publisher: Option<&'static str>,
}

impl Route<'_> {
    /// All new connections of one IP version in one direction.
    pub(super) fn of_all(host: &Host, family: Family, direction: Direction) -> Route<'_> {
        let packets = Packets::all(family);

        Route {
            host,
            family,
            direction,
            phase: Phase::New,
            packets,
            translated: BTreeMap::new(),
            publisher: None,
        }
    }
}
