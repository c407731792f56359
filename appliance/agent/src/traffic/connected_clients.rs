//! Finds the clients that are connected, and that could not connect again under the open trial.
//!
//! The kernel drops no packet of an open connection, so only the evaluator can tell. The connections come from the kernel and not from
//! the records, which lack a connection that has been idle since before the first rule.

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use appliance_analysis::traffic::{Flow, Key, StoppedFlow};
use appliance_dataplane::connections::{CONNECTIONS_MAX, Connection, Connections};
use appliance_host::sockets::connections::established;

use super::TIME_LIMIT;
use super::decider::Decider;
use crate::connections::denied;
use crate::connections::messages::flow_key;

const TOO_MANY: &str = "has too many open connections to check all of them";

/// The open connections of one flow: one of them as an example, and their number.
struct OpenFlow {
    connection: Connection,
    count: u64,
}

/// The open flows that the stored policy allows, and the trial denies. The error says why the result is unknown.
pub(super) fn cut_off_by_trial(decider: &mut Decider) -> Result<Vec<StoppedFlow>, String> {
    let start = Instant::now();
    let open = list().map_err(|error| format!("cannot list its connections: {error}"))?;
    if open.len() >= CONNECTIONS_MAX {
        return Err(TOO_MANY.to_owned());
    }
    let trial = decider.under_trial().map_err(|why| format!("cannot read the change: {why}"))?;

    let mut flows = Vec::new();
    for (key, OpenFlow { connection, count }) in open {
        if start.elapsed() > TIME_LIMIT {
            return Err(TOO_MANY.to_owned());
        }

        let packets = decider.named_packets(&connection);
        let Some(first) = packets.iter().find(|packet| trial.host.allowed_before(packet)) else { continue };
        let Some(decision) = trial.host.denial(first) else { continue };

        // If the client is only a guess, the other end may be the one that connects again. The preview decides in the same way.
        if !connection.is_client_known {
            let reversed = decider.named_packets(&connection.reversed());
            if reversed.first().is_some_and(|packet| trial.host.denial(packet).is_none()) {
                continue;
            }
        }

        let direction = denied::direction(first, &trial.host.network_before);
        let flow = Flow { open: count, ..Flow::new(direction, key, decision) };
        flows.push(StoppedFlow { flow, cause: trial.cause(first) });
    }
    Ok(flows)
}

fn list() -> io::Result<BTreeMap<Key, OpenFlow>> {
    let sockets = established()?.into_iter().map(|socket| (socket.local, socket.remote));

    let mut flows = BTreeMap::new();
    Connections::open()?.for_each_established(sockets.collect(), |connection| {
        let key = flow_key(&connection);
        if !key.source.is_loopback() && flows.len() < CONNECTIONS_MAX {
            flows.entry(key).or_insert(OpenFlow { connection, count: 0 }).count += 1;
        }
    })?;
    Ok(flows)
}
