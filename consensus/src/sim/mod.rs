//! Deterministic simulation: whole clusters in one thread, on disks and a network that fail.
//!
//! Each member runs the real code: `RaftCore`, raft, the log and raft-engine. The [`disk`], the [`state_machine`], the [`network`], the
//! clients and the clock are simulated. Nodes outside of the raft group are [`replicas`]. One run, with its settings, requests and faults,
//! is a [`schedule`], and a seed determines all of it. The [`checker`] looks at every step. Some tests inject a bug
//! ([`schedule::InjectedBug`]), which the checker must find. [`reverts`] has schedules of its own, in which members return with older
//! copies of their disks.
//!
//! `SIM_SEED=7 cargo test -p appliance-consensus sim` runs one schedule and prints its trace. `SIM_SEEDS=100000` runs
//! this many schedules.

mod block_cache;
mod checker;
pub(crate) mod disk;
mod events;
mod faults;
mod files;
mod membership_model;
mod network;
mod power;
mod process;
mod replicas;
mod reverts;
pub(crate) mod rng;
mod schedule;
mod simulation;
mod state_machine;
mod statistics;
mod test_state;

pub(crate) use files::TestFiles;

use std::{
    cell::Cell,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::{
        Mutex, Once,
        atomic::{AtomicU64, Ordering},
    },
};

use crate::panics::{self, lock};
use crate::tests::folder_in_memory;
use schedule::{InjectedBug, Schedule};
use simulation::Simulation;
use statistics::Statistics;

/// Schedules in one test run, unless `SIM_SEEDS` is set.
const SEEDS: u64 = 100;

/// A run of at least this many schedules must also reach each situation that the statistics count. `make test-all` makes such a run.
const LONG_RUN: u64 = 2_000;

/// Schedules within which an injected bug must be found.
const BUG_SEEDS: u64 = 300;

/// Lines of the trace that are printed for a failed schedule, unless `SIM_SEED` is set.
const TRACE_LINES: usize = 80;

/// Seeds that found a bug, with a description. A seed gives another schedule when the code changes, so each bug has a
/// test of its own too.
const KNOWN_SEEDS: &[(u64, &str)] = &[
    (
        4,
        "a read waited forever after the network cut off the member that had its confirmation (`raft_core::reads`)",
    ),
    (
        22,
        "raft 0.7 with batch_append adds entries to an empty append that they do not follow; the leader then commits \
         entries that a follower does not have (`raft_node::append_merge`)",
    ),
    (
        55,
        "raft was not informed that a snapshot was applied, and panicked at the next election (`raft_core::ready`)",
    ),
];

/// The outcome of a schedule.
struct Outcome {
    /// The error is the broken guarantee.
    result: Result<(), String>,
    trace: Vec<String>,
    digest: u64,
    statistics: Statistics,
}

thread_local! {
    static SILENT: Cell<bool> = const { Cell::new(false) };
}

/// Hides the panics of simulated members. They are printed as the result of the schedule.
fn silence_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let default_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !SILENT.get() || std::env::var_os("SIM_SEED").is_some() {
                default_hook(panic);
            }
        }));
    });
    SILENT.set(true);
}

/// Runs one schedule.
fn run(seed: u64, bug: Option<InjectedBug>, folder: &Path, trace: bool) -> Outcome {
    silence_panics();
    let mut simulation = Simulation::new(Schedule::random(seed, bug), folder, trace);
    let result = catch_unwind(AssertUnwindSafe(|| simulation.run()));
    SILENT.set(false);
    let result = result.unwrap_or_else(|panic| Err(format!("panic: {}", panics::message(&*panic))));
    Outcome {
        result,
        trace: simulation.trace_lines.take().unwrap_or_default(),
        digest: simulation.digest,
        statistics: simulation.statistics,
    }
}

/// Runs schedules on all cores until one fails. Returns its seed and the broken guarantee.
fn run_schedules(seeds: &[u64], bug: Option<InjectedBug>) -> Result<Statistics, (u64, String)> {
    let total = Mutex::new(Statistics::default());
    let next = AtomicU64::new(0);
    let failed = AtomicU64::new(u64::MAX);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                let folder = folder_in_memory();
                while failed.load(Ordering::SeqCst) == u64::MAX {
                    let at = next.fetch_add(1, Ordering::SeqCst);
                    let Some(seed) = seeds.get(at as usize) else { break };
                    let outcome = run(*seed, bug, folder.path(), false);
                    lock(&total).add(&outcome.statistics);
                    if outcome.result.is_err() {
                        failed.fetch_min(*seed, Ordering::SeqCst);
                    }
                }
            });
        }
    });

    match failed.into_inner() {
        u64::MAX => Ok(*lock(&total)),
        seed => {
            Err((seed, run(seed, bug, folder_in_memory().path(), false).result.err().unwrap_or_default()))
        }
    }
}

/// Runs a schedule, and panics with its trace if it fails.
fn run_and_report(seed: u64, lines: usize) {
    let outcome = run(seed, None, folder_in_memory().path(), true);
    let from = outcome.trace.len().saturating_sub(lines);
    let Err(broken) = outcome.result else { return };
    panic!(
        "seed {seed}: {broken}\n{}\nSIM_SEED={seed} cargo test -p appliance-consensus sim runs it again\n{:?}",
        outcome.trace[from..].join("\n"),
        Schedule::random(seed, None)
    );
}

fn number_from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn no_schedule_breaks_a_guarantee() {
    if let Some(seed) = number_from_env("SIM_SEED") {
        return run_and_report(seed, usize::MAX);
    }

    let first = number_from_env("SIM_FIRST").unwrap_or(1);
    let seeds: Vec<u64> = (first..first + number_from_env("SIM_SEEDS").unwrap_or(SEEDS)).collect();
    let started = std::time::Instant::now();
    let statistics = run_schedules(&seeds, None).unwrap_or_else(|(seed, broken)| {
        run_and_report(seed, TRACE_LINES);
        panic!("seed {seed} failed once, but not when it ran again: {broken}");
    });

    let (elapsed, count) = (started.elapsed(), seeds.len());
    println!("{count} schedules in {elapsed:?}, {:.1} per second", count as f64 / elapsed.as_secs_f64());
    println!("{statistics:?}");
    if count as u64 >= LONG_RUN {
        statistics.assert_enough();
    }
}

#[test]
fn known_seeds_pass() {
    KNOWN_SEEDS.iter().for_each(|(seed, _)| run_and_report(*seed, TRACE_LINES));
}

#[test]
fn same_seed_gives_the_same_run() {
    for seed in 1..=12 {
        let [one, other] = [(); 2].map(|()| run(seed, None, folder_in_memory().path(), false));
        assert_eq!(one.digest, other.digest, "seed {seed}");
    }
}

/// A checker that misses one of these would miss real bugs too.
#[test]
fn injected_bugs_are_found() {
    for bug in [
        InjectedBug::EarlySync,
        InjectedBug::LostVote,
        InjectedBug::StaleRead,
        InjectedBug::UncertainIsDone,
        InjectedBug::UncertainIsRefused,
        InjectedBug::WrongApply,
        InjectedBug::DroppedClients,
        InjectedBug::DuplicateProposal,
        InjectedBug::ReusedId,
    ] {
        let seeds: Vec<u64> = (1..=BUG_SEEDS).collect();
        let Err((seed, broken)) = run_schedules(&seeds, Some(bug)) else {
            panic!("{bug:?} was not found in {BUG_SEEDS} schedules");
        };
        println!("{bug:?}: seed {seed}: {broken}");
    }
}
