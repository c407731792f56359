//! Recognises port scans among the dropped packets, so that a scan is not taken for a client that another program locks out. A scanner
//! repeats its packets like a client, but tries many ports of a server at once.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_analysis::traffic::{Key, SCAN_PORTS};

/// For how long a port counts after its last packet.
const PORT_SECONDS: u32 = 5;

/// Upper limit for the pairs of a client and a server. Further clients count as no scanners.
const PAIRS_MAX: usize = 256;

/// For each client and server, the last ports at which a packet was dropped, with the time. The oldest is first.
#[derive(Default)]
pub(super) struct Scanners(BTreeMap<(IpAddr, IpAddr), Vec<(u16, u32)>>);

impl Scanners {
    /// Notes a dropped packet, and returns whether it belongs to a scan.
    pub(super) fn add(&mut self, now: u32, flow: Key) -> bool {
        let is_recent = |(_, seen): &(u16, u32)| now < seen + PORT_SECONDS;
        let pair = (flow.source, flow.destination);
        if !self.0.contains_key(&pair) {
            self.0.retain(|_, ports| ports.last().is_some_and(is_recent));
            if self.0.len() >= PAIRS_MAX {
                return false;
            }
        }

        let ports = self.0.entry(pair).or_default();
        ports.retain(|tried| tried.0 != flow.port && is_recent(tried));
        if ports.len() == SCAN_PORTS {
            ports.remove(0);
        }
        ports.push((flow.port, now));
        ports.len() == SCAN_PORTS
    }
}
