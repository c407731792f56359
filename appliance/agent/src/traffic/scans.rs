//! Tells the denied flows of a port scan from those of a real client. `ctl drops` lists the clients, and only counts the scans.
//!
//! A *stranger* is a public address that belongs to no member. It counts as a scanner as soon as it tries a port without a listener. A
//! client in a private network must try many such ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use appliance_analysis::traffic::{Direction, Outcome, SCAN_PORTS};
use appliance_resources::packet::check::Check;

use super::row::Row;

/// If more strangers than this try a port with a listener, those that try only this port count as bots.
const STRANGERS_OF_PORT_MAX: usize = 3;

/// What the host knows besides the flows.
#[derive(Default)]
pub(super) struct Known {
    /// The addresses of the hosts of the cluster.
    pub(super) members: Arc<BTreeSet<IpAddr>>,
    /// The protocols and ports that have a listener.
    pub(super) listening: BTreeSet<(u8, u16)>,
}

/// The clients whose denied flows are scans.
pub(super) struct Scans(BTreeSet<IpAddr>);

/// The denied flows of one client.
#[derive(Default)]
struct Attempts {
    is_stranger: bool,
    /// The ports with a listener.
    listening: BTreeSet<(u8, u16)>,
    has_other_port: bool,
    /// The number of flows to ports without a listener, except those that an ordinary client can have too.
    probes: usize,
}

impl Scans {
    /// Finds the scanners among the clients of these rows. A scanner does not know which ports have a listener, so its attempts at the
    /// other ports give it away.
    pub(super) fn find<'a>(rows: impl Iterator<Item = &'a Row>, known: &Known) -> Scans {
        // Sum up the attempts of each client.
        let mut clients: BTreeMap<IpAddr, Attempts> = BTreeMap::new();
        for row in rows.filter(|row| is_denied_client(row) && !known.members.contains(&row.key.source)) {
            let attempts = clients.entry(row.key.source).or_default();
            attempts.is_stranger = row.is_stranger;

            let port = (row.key.protocol, row.key.port);
            if row.direction == Direction::Incoming && known.listening.contains(&port) {
                attempts.listening.insert(port);
            } else {
                attempts.has_other_port = true;
                attempts.probes += usize::from(can_be_probe(row));
            }
        }

        // Count the strangers at each port with a listener.
        let mut strangers_of_port: BTreeMap<(u8, u16), usize> = BTreeMap::new();
        for port in
            clients.values().filter(|attempts| attempts.is_stranger).flat_map(|attempts| &attempts.listening)
        {
            *strangers_of_port.entry(*port).or_default() += 1;
        }

        // Keep the scanners.
        clients.retain(|_, attempts| {
            let is_crowded =
                |port| strangers_of_port.get(port).is_some_and(|count| *count > STRANGERS_OF_PORT_MAX);
            let is_bot = attempts.listening.len() == 1 && attempts.listening.iter().all(is_crowded);

            if attempts.is_stranger {
                attempts.has_other_port || is_bot
            } else {
                attempts.probes >= 2 * SCAN_PORTS
            }
        });
        Scans(clients.into_keys().collect())
    }

    /// Whether a row belongs to a scan.
    pub(super) fn has(&self, row: &Row) -> bool {
        is_denied_client(row) && self.0.contains(&row.key.source)
    }
}

fn is_denied_client(row: &Row) -> bool {
    row.direction != Direction::Outgoing && row.decision.verdict != Outcome::Allow && !row.is_broadcast
}

/// Whether a denied flow is evidence of a scan. Two kinds of flows are not, although they have many ports: the late packets of old
/// connections, and the forwarded packets that another program drops.
fn can_be_probe(row: &Row) -> bool {
    let is_cut_off = row.decision.foreign.is_some() && row.direction == Direction::Forwarded;

    !is_cut_off && !row.decision.is(Check::ConnectionTracking)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::Arc;

    use appliance_analysis::traffic::{Decision, Key, is_public};
    use appliance_resources::packet::TCP;

    use super::*;

    /// The ports from 6800 to 6829 have listeners, and 10.0.0.2 is a member.
    fn scanners(clients: &[(&str, Range<u16>)]) -> String {
        let mut rows = Vec::new();
        for (client, ports) in clients {
            let source = client.parse().unwrap();
            rows.extend(ports.clone().map(|port| Row {
                key: Key { source, destination: [10, 0, 0, 1].into(), protocol: TCP, port },
                direction: Direction::Incoming,
                is_stranger: is_public(source),
                is_broadcast: false,
                decision: Arc::new(Decision::by(Outcome::Deny, Check::End)),
                domain: None,
            }));
        }

        let known = Known {
            members: Arc::new([[10, 0, 0, 2].into()].into()),
            listening: (6800..6830).map(|port| (TCP, port)).collect(),
        };
        format!("{:?}", Scans::find(rows.iter(), &known).0)
    }

    #[test]
    fn member_and_client_of_listeners_are_no_scanners() {
        let clients = [
            ("10.0.0.2", 1..100),
            ("10.0.0.3", 6800..6840),
            ("10.0.0.4", 6780..6830),
            ("32.0.0.1", 6800..6830),
        ];

        assert_eq!(scanners(&clients), "{10.0.0.4}");
    }

    #[test]
    fn stranger_is_a_scanner_at_a_closed_port_and_in_a_crowd() {
        let few = [("32.0.0.1", 6800..6801), ("32.0.0.2", 6800..6802), ("32.0.0.3", 6799..6801)];
        assert_eq!(scanners(&few), "{32.0.0.3}");

        let many = [&few[..], &[("32.0.0.4", 6800..6801)]].concat();
        assert_eq!(scanners(&many), "{32.0.0.1, 32.0.0.3, 32.0.0.4}");
    }
}
