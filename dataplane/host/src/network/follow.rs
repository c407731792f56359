//! Adds the found bridges to the interfaces that the dataplane gets.
//!
//! The result also depends on routes and on other tables, so it is polled. Docker and Podman write their rules just after they have
//! created a bridge, so the intervals are short at first.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_resources::protection::Bridge;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::reader::NetworkReader;
use crate::interfaces::Interfaces;

const INTERVAL_MIN: Duration = Duration::from_millis(25);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Passes each value of `listed` on. The first one already has its bridges, so that a restart of the node opens none of them.
pub async fn follow_bridges(
    mut reader: NetworkReader,
    mut listed: watch::Receiver<Option<Interfaces>>,
    completed: watch::Sender<Option<Interfaces>>,
) {
    let mut found = BTreeMap::new();
    let mut interval = INTERVAL_MIN;
    loop {
        let mut interfaces = listed.borrow_and_update().clone();
        let has_unknown_bridge =
            interfaces.iter().flatten().any(|(name, one)| one.kind == "bridge" && Bridge::of(name).is_none());

        let mut is_known = true;
        if has_unknown_bridge {
            let Ok((result, returned)) = spawn_blocking(move || (reader.read_bridges(), reader)).await else {
                return;
            };
            reader = returned;
            match result {
                Ok(bridges) => found = bridges,
                Err(error) => {
                    tracing::warn!("cannot examine the bridges, will try again: {error}");
                    // A lasting error must not keep the node from enforcing its policy.
                    is_known = completed.borrow().is_some() || interval == INTERVAL_MAX;
                }
            }
            for (name, interface) in interfaces.iter_mut().flatten() {
                interface.found = found.get(name).cloned();
            }
        }
        if is_known && *completed.borrow() != interfaces {
            completed.send_replace(interfaces);
        }

        interval = tokio::select! {
            Ok(()) = listed.changed() => INTERVAL_MIN,
            () = sleep(interval), if has_unknown_bridge => INTERVAL_MAX.min(2 * interval),
            else => return,
        };
    }
}
