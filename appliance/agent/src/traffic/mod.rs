//! Records the traffic of this host. Nothing of it goes into the store.
//!
//! ```text
//!              ┌─► sampler ─────┐
//!   recorder ──┼─► counters ────┼─► records ──► recent    the last hour, in memory
//!              └─► connections ─┘          └──► archive   flows and matches of rules over days, in a file
//! ```
//!
//! The [`recorder`] reads the kernel and the clock when the [`schedule`] says so, and the [`decider`] finds the rule of a
//! connection. The parts in the middle get a listing, a time and these decisions, so their tests need no kernel.
//!
//! During a trial, [`stopped_working`] compares the flows that have [`worked`] with the [`trial_drops`]. For a decision about the trial,
//! [`connected_clients`] adds the open connections that could not be opened again.
//!
//! Only denied packets need samples. For allowed ones, the node lists the connections of the kernel, and the evaluator names their rules.
//! The packets that other tables drop come from the dataplane, and go through [`foreign_drops`].
//!
//! These terms are used throughout:
//!
//! - A *flow* is all connections from one client to one port of one server, for example from 192.0.2.7 to 10.0.0.1 at 443/tcp.
//! - A flow is *answered* if its server has replied.
//! - A *sample* is a packet that the kernel has copied to the node with nflog.
//! - A *listing* is one dump of conntrack or of the rule counters.
//! - A *stranger* is a public address that belongs to no member.

mod archive;
mod connected_clients;
mod connections;
mod counters;
mod decider;
mod decisions;
mod foreign_drops;
mod member_addresses;
mod own_policies;
mod paths;
mod recent;
mod recorder;
mod records;
mod row;
mod sampler;
mod scans;
mod schedule;
mod stopped_working;
#[cfg(test)]
mod testing;
mod trial_drops;
mod worked;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use appliance_analysis::traffic::{Filter, HostTraffic, Observation, Outcome, StoppedWorking};
use appliance_dataplane::foreign_drops::FirstPacket;
use appliance_dataplane::traffic::RuleNames;
use appliance_registry::options::Freshness;
use appliance_resources::TrialDeletion;
use appliance_resources::host::drop_problem::DropProblem;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub use self::archive::RuleUse;
pub use self::recent::SECONDS_KEPT;
use self::recorder::Recorder;
use crate::connections::local::LocalConnections;

/// How long the answers of the nodes may take.
pub const TIME_LIMIT: Duration = Duration::from_secs(3);

/// The pause after each step. The kernel sends its samples in this interval.
const PAUSE: Duration = Duration::from_millis(50);

/// Samples of first packets that may wait for the recorder. The dataplane discards further ones.
pub(crate) const FIRST_PACKETS_MAX: usize = 2_048;

/// What a node records.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    /// The limit for the records. 0 switches them off.
    pub bytes: usize,
    /// How many denied flows go to the log in a second.
    pub log_rate: u32,
    /// Whether the node looks for connections that other tables drop.
    pub foreign_drops: bool,
}

/// The question. Only the nodes that it names answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TrafficQuestion {
    pub nodes: BTreeSet<String>,
    pub subject: TrafficSubject,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TrafficSubject {
    Flows(Filter),
    /// The flows that were seen within this number of seconds.
    Observation(u32),
    /// The rules with these ids, or all. The kernel must have this revision, because a rule that no host has counts as unused.
    Usage {
        ids: Option<Vec<u32>>,
        revision: u64,
    },
    /// The flows of the last hour that were answered, that the stored policy allows, and that a change denies.
    Stopped {
        change: PendingChange,
        /// The node needs at least this revision.
        revision: u64,
        /// The maximum number of flows.
        limit: usize,
    },
    /// The flows that have stopped working during the open trial, which the revision `created` has begun.
    StoppedWorking {
        created: u64,
        limit: usize,
        /// Whether to add the connected clients that could not connect again.
        #[serde(default)]
        connected: bool,
    },
}

/// A change that is not stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PendingChange {
    Objects { objects: Vec<Value>, delete: Vec<TrialDeletion> },
    Trial(String),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TrafficReply {
    Flows(HostTraffic),
    Observation(Observation),
    Usage(Vec<RuleUse>),
    StoppedWorking(StoppedWorking),
    /// Why the node has no answer.
    Problem(String),
}

/// The packets by policy and by whether they were denied, since the start of the node.
pub type PolicyPackets = BTreeMap<(String, bool), u64>;

/// The rules of this host whose connections another program drops.
pub type DropProblems = watch::Receiver<Vec<DropProblem>>;

/// The records of this host. Clones share them.
#[derive(Clone)]
pub struct Traffic {
    /// The error says why nothing is recorded.
    recorder: Arc<Mutex<Result<Recorder, String>>>,
    pub packets: watch::Receiver<PolicyPackets>,
    pub drop_problems: DropProblems,
    drop_queries: watch::Sender<()>,
}

impl Traffic {
    /// A `Traffic` that records nothing. Each question gets `reason` as its answer.
    pub fn off(reason: &str) -> Traffic {
        Traffic {
            recorder: Arc::new(Mutex::new(Err(reason.to_owned()))),
            packets: watch::Sender::default().subscribe(),
            drop_problems: watch::Sender::default().subscribe(),
            drop_queries: watch::Sender::default(),
        }
    }

    /// Opens the sockets. `file` has the records of earlier processes.
    pub(crate) fn open(
        settings: Settings,
        file: PathBuf,
        local: LocalConnections,
        names: watch::Receiver<RuleNames>,
        has_samples: bool,
    ) -> Traffic {
        if settings.bytes == 0 {
            archive::delete(&file);
            return Traffic::off("records no traffic, because its traffic-memory is 0");
        }
        match Recorder::open(settings, file, local, names, has_samples) {
            Ok(recorder) => Traffic {
                packets: recorder.packets(),
                drop_problems: recorder.drop_problems(),
                drop_queries: watch::Sender::default(),
                recorder: Arc::new(Mutex::new(Ok(recorder))),
            },
            Err(error) => {
                tracing::warn!("cannot record the traffic: {error}");
                Traffic::off(&format!("cannot record its traffic: {error}"))
            }
        }
    }

    /// Signals each query whose response can have the drops of other programs.
    pub(crate) fn drop_queries(&self) -> watch::Receiver<()> {
        self.drop_queries.subscribe()
    }

    /// Runs until it is aborted, also if nothing is recorded. It returns only if the recorder has failed.
    pub(crate) async fn run(self, mut first_packets: mpsc::Receiver<FirstPacket>) {
        let inputs = match &*self.recorder.lock().await {
            Ok(recorder) => Some((recorder.readiness(), recorder.local().report.clone())),
            Err(_) => None,
        };
        let Some((samples, mut report)) = inputs else { return std::future::pending().await };

        let mut next = Instant::now();
        loop {
            // Wait for first packets from the dataplane, for samples on the socket, for a new report, or until the next step is due.
            let mut received = Vec::new();
            tokio::select! {
                1.. = first_packets.recv_many(&mut received, FIRST_PACKETS_MAX) => {}
                Some(Ok(mut ready)) = async { Some(samples.as_ref()?.readable().await) } => ready.clear_ready(),
                Ok(()) = report.changed() => {}
                () = sleep_until(next) => {}
            }
            let Ok(due) = self.with_recorder(|recorder| recorder.step(received)).await else { return };
            next = due.into();
            sleep(PAUSE).await;
        }
    }

    /// Answers a question about the records, after the revision that it needs has arrived.
    pub async fn answer(&self, subject: TrafficSubject) -> TrafficReply {
        if let TrafficSubject::Flows(Filter { verdicts, .. }) = &subject
            && (verdicts.is_empty() || verdicts.contains(&Outcome::Deny))
        {
            self.drop_queries.send_replace(());
        }

        let answer = async {
            if let TrafficSubject::Usage { revision, .. } = subject {
                let local = self.recorder.lock().await.as_ref().map_err(String::clone)?.local().clone();
                local.wait_reported(revision, TIME_LIMIT / 2).await?;
            }
            if let TrafficSubject::Stopped { revision, .. } = subject {
                let registry =
                    self.recorder.lock().await.as_ref().map_err(String::clone)?.local().registry.clone();
                let fresh = registry.wait_until_fresh(Freshness::NotOlderThan(revision)).await;
                fresh.map_err(|_| format!("does not have revision {revision} yet"))?;
            }
            self.with_recorder(move |recorder| recorder.answer(&subject)).await
        };

        let answer = timeout(TIME_LIMIT, answer).await;
        match answer {
            Ok(Ok(reply)) => reply,
            Ok(Err(problem)) => TrafficReply::Problem(problem),
            Err(_) => TrafficReply::Problem("is too busy to answer".to_owned()),
        }
    }

    /// Saves the records, and closes the sockets for the next start.
    pub(crate) async fn stop(&self) {
        let stop = async {
            let recorder = std::mem::replace(&mut *self.recorder.lock().await, Err("is stopping".to_owned()));
            spawn_blocking(move || recorder.map(Recorder::finish)).await
        };
        if timeout(TIME_LIMIT, stop).await.is_err() {
            tracing::warn!("the disk does not answer; the last traffic is not saved");
        }
    }

    /// Runs `work` on a thread that may block. The error says why there is no recorder.
    async fn with_recorder<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Recorder) -> T + Send + 'static,
    ) -> Result<T, String> {
        let mut recorder = self.recorder.clone().lock_owned().await;
        let result =
            spawn_blocking(move || recorder.as_mut().map(work).map_err(|reason| reason.clone())).await;
        result.map_err(|error| format!("has failed: {error}"))?
    }
}
