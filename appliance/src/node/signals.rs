//! SIGTERM and SIGINT. The first one stops the node, the second one ends the process at once. The kernel keeps its policy
//! in both cases.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

/// A new runtime needs one turn to see a signal that is pending.
const DELIVERY_TIME: Duration = Duration::from_millis(1);

pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// From now on the signals no longer end the process by themselves.
    pub(crate) fn listen() -> io::Result<Signals> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for a signal and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Whether a signal has arrived that nobody has waited for. The runtime of the node may have ended.
    pub(crate) fn has_arrived(&mut self) -> bool {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
            return false;
        };

        runtime.block_on(async { timeout(DELIVERY_TIME, self.next()).await.is_ok() })
    }

    /// Ends the process at the next signal.
    pub(crate) async fn exit_on_next(&mut self) -> Infallible {
        let signal = self.next().await;
        tracing::warn!("{signal} again: exiting at once; the next start replays the Raft log");
        std::process::exit(1);
    }
}
