//! SIGTERM and SIGINT. The first one stops the node, the second one ends the process at once. The kernel keeps its policy
//! in both cases.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use tokio::signal::unix::{Signal, SignalKind, signal};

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

    /// Ends the process at the next signal.
    pub(crate) async fn exit_on_next(&mut self) -> Infallible {
        let signal = self.next().await;
        tracing::warn!("{signal} again: exiting at once; the next start replays the Raft log");
        std::process::exit(1);
    }
}

/// Remembers a signal that arrives while the node stops for a restart. The restart executes the program again, which would lose the signal
/// and keep running.
#[derive(Default)]
pub(crate) struct StopRequest {
    has_arrived: Arc<AtomicBool>,
    ends_process: Arc<AtomicBool>,
}

impl StopRequest {
    pub(crate) fn listen() -> io::Result<StopRequest> {
        let request = StopRequest::default();

        for signal in [SIGTERM, SIGINT] {
            flag::register(signal, request.has_arrived.clone())?;
            flag::register_conditional_shutdown(signal, 0, request.ends_process.clone())?;
        }
        Ok(request)
    }

    /// Whether a signal has arrived. From this call on, a signal ends the process at once, so call it only after the node has stopped.
    pub(crate) fn has_arrived(self) -> bool {
        self.ends_process.store(true, Ordering::SeqCst);
        self.has_arrived.load(Ordering::SeqCst)
    }
}
