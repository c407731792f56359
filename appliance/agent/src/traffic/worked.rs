//! Remembers which flows have worked in the last hour. A denied flow that is found here has stopped working, which matters more to the
//! operator than a scan. Denied packets take no room here, so a flood of them cannot displace a client.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use appliance_analysis::traffic::Key;
use appliance_dataplane::connections::Connection;

use super::recent::SECONDS_KEPT;
use crate::connections::messages::flow_key;

/// The memory of one flow, with its share of the tree.
const FLOW_BYTES: usize = 130;

/// The flows that have worked. Times are seconds on the recorder's clock.
pub(super) struct Worked {
    /// A flow with NAT has two entries, before and after its translation, because the rules for forwarded packets see the latter.
    flows: BTreeMap<Key, Success>,
    flows_max: usize,
    /// When a flow was last omitted.
    lost: Option<u32>,
}

#[derive(Clone, Copy)]
pub(super) struct Success {
    /// When the flow has last worked.
    pub(super) last: u32,
    /// The flow as its client sends it.
    before_nat: Key,
}

impl Worked {
    pub(super) fn new(bytes: usize) -> Worked {
        Worked { flows: BTreeMap::new(), flows_max: bytes / FLOW_BYTES, lost: None }
    }

    /// Notes that a connection works. Strangers, which are public addresses of no member, get only half of the room, so that they cannot
    /// displace the others.
    pub(super) fn add(&mut self, now: u32, connection: &Connection, is_stranger: bool) {
        let room = if is_stranger { self.flows_max / 2 } else { self.flows_max };
        let before_nat = flow_key(connection);
        let mut after_nat = Key { destination: connection.final_server.ip(), ..before_nat };
        if connection.final_server.port() != connection.server.port() {
            after_nat.port = connection.final_server.port();
        }

        for key in [before_nat, after_nat] {
            if self.flows.len() < room || self.flows.contains_key(&key) {
                self.flows.insert(key, Success { last: now, before_nat });
            } else {
                self.omit(now);
            }
        }
    }

    /// Notes that there was no room for a flow.
    pub(super) fn omit(&mut self, now: u32) {
        self.lost = Some(now);
    }

    pub(super) fn expire(&mut self, now: u32) {
        let is_kept = |time: u32| now.saturating_sub(time) < SECONDS_KEPT;

        self.flows.retain(|_, success| is_kept(success.last));
        if self.lost.is_some_and(|lost| !is_kept(lost)) {
            self.lost = None;
        }
    }

    pub(super) fn get(&self, key: &Key) -> Option<Success> {
        self.flows.get(key).copied()
    }

    /// The flow before NAT, if this key is the translation of a flow that has worked. A client that tries the target of a forward directly
    /// has the same key.
    pub(super) fn translated_from(&self, key: &Key) -> Option<Key> {
        self.get(key).map(|success| success.before_nat).filter(|dialled| dialled != key)
    }

    /// Whether this port has worked for this client, whatever the destination was.
    pub(super) fn at_any_address(&self, key: &Key) -> bool {
        let first = Key { destination: Ipv4Addr::UNSPECIFIED.into(), ..*key };
        let of_client = self.flows.range(first..).map(|(other, _)| other);

        of_client
            .take_while(|other| other.source == key.source)
            .any(|other| (other.protocol, other.port) == (key.protocol, key.port))
    }

    /// The flows as their clients send them.
    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        self.flows.values().map(|success| success.before_nat)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.lost.is_none()
    }
}
