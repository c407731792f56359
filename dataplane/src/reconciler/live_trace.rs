//! Begins and ends the live trace of this host.
//!
//! Its chains are added to the wanted table on the way to the kernel. So they are no drift, and they are never saved.

use std::sync::Arc;
use std::time::Duration;

use appliance_resources::packet::live_trace::{DURATION_MAX, FLOWS_MAX, Recording, Reply, TraceCommand};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::live_trace::rules::SWITCH;
use crate::live_trace::{Enforced, Recorder};
use crate::nft::{Nft, NftError};
use crate::policy::Structure;
use crate::reconciler::controller::Event;
use crate::reconciler::controller::trials::Trials;
use crate::reconciler::enforcer::Enforcer;
use crate::rule_renderer::trial_rules;

/// A trace ends if it is not read for this time, so that a member that has failed does not block the next trace.
const UNREAD_MAX: Duration = Duration::from_secs(30);

/// The running trace, if there is one.
#[derive(Default)]
pub(super) struct LiveTrace {
    running: Option<Running>,
}

struct Running {
    id: u64,
    ends: Instant,
    last_read: Instant,
    /// Receives the reply to the start when the kernel has the rules.
    starting: Option<mpsc::Sender<Reply>>,
    recorder: Recorder,
    enforced: Enforced,
    /// The stored policy and the trial that `enforced` describes.
    structures: [Option<Arc<Structure>>; 2],
}

impl LiveTrace {
    /// Runs a command. `table` is our table; `None` if the wanted policy is not in force.
    pub(super) fn on_command(
        &mut self,
        id: u64,
        command: TraceCommand,
        reply: &mpsc::Sender<Reply>,
        table: Option<&str>,
    ) -> Option<Event> {
        let mut event = None;
        let result = match (command, &mut self.running) {
            (TraceCommand::Start { flows, duration }, None) => {
                match Running::new(id, flows.len(), duration, table) {
                    Ok(running) => {
                        self.running = Some(Running { starting: Some(reply.clone()), ..running });
                        return Some(Event::LiveTrace(Some(flows)));
                    }
                    Err(reason) => Err(reason),
                }
            }
            (command, Some(running)) if running.id == id => {
                running.last_read = Instant::now();
                let recording = running.recorder.recording().clone();
                if command == TraceCommand::Stop {
                    (self.running, event) = (None, Some(Event::LiveTrace(None)));
                }
                Ok(recording)
            }
            (TraceCommand::Start { .. }, Some(_)) => Err("another live trace is running".to_owned()),
            _ => Err("the trace has ended early".to_owned()),
        };
        // An error means that the caller does not wait any more.
        let _ = reply.try_send(result);
        event
    }

    /// Reads the events of the kernel, and ends a trace that was not stopped.
    pub(super) fn read(&mut self) -> Option<Event> {
        let running = self.running.as_mut()?;
        running.recorder.read(&running.enforced);

        self.running.take_if(|running| running.last_read.min(running.ends).elapsed() > UNREAD_MAX)?;
        Some(Event::LiveTrace(None))
    }

    /// Stores the policy that the kernel has now.
    pub(super) fn on_enforced(&mut self, revision: u64, stored: &Arc<Structure>, trials: &Trials) {
        let Some(running) = &mut self.running else { return };
        let structures = [Some(stored.clone()), trials.structure().cloned()];
        // The revision stays while the rules are the same, so that equal packets are listed once.
        if structures != running.structures {
            (running.structures, running.enforced) = (structures, Enforced::new(revision, stored));
            if let Some((structure, on_trial)) = trials.structure().zip(trials.keys()) {
                running.enforced.add(trial_rules::PREFIX, structure, on_trial);
            }
        }
    }

    /// After the kernel has the wanted table: begins the trace, or continues it if another process has deleted the table.
    pub(super) async fn after_change<N: Nft>(&mut self, enforcer: &mut Enforcer<N>) -> Result<(), NftError> {
        let Some(running) = &mut self.running else { return Ok(()) };
        let remaining = running.ends.saturating_duration_since(Instant::now());
        if !remaining.is_zero() {
            enforcer.fill_until(SWITCH, running.ends).await?;
        }
        if let Some(reply) = running.starting.take() {
            info!("a live trace runs for up to {remaining:.0?}");
            let _ = reply.try_send(Ok(Recording::default()));
        }
        Ok(())
    }

    /// Ends the trace after an error of the kernel.
    pub(super) fn end(&mut self, error: String) {
        warn!("the live trace has ended: {error}");
        if let Some(reply) = self.running.take().and_then(|running| running.starting) {
            let _ = reply.try_send(Err(error));
        }
    }
}

impl Running {
    fn new(id: u64, flows: usize, duration: Duration, table: Option<&str>) -> Result<Running, String> {
        let table = table.ok_or("the current policy is not in force")?;
        if flows > FLOWS_MAX || duration > DURATION_MAX {
            return Err("the trace is too long, or has too many addresses".to_owned());
        }
        Ok(Running {
            id,
            ends: Instant::now() + duration,
            last_read: Instant::now(),
            starting: None,
            recorder: Recorder::open(table).map_err(|error| format!("cannot use netlink: {error}"))?,
            enforced: Enforced::default(),
            structures: [None, None],
        })
    }
}
