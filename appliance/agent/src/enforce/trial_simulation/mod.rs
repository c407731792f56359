//! A seeded simulation which checks that no host enforces an unconfirmed trial for longer than its duration plus 5 seconds. A *trial* is a
//! change of policy that reverts unless an operator confirms it.
//!
//! A host learns about other members only from the log, so each [`schedule`] observes one host. Its [`daemon`] runs the real
//! translator, trial events and control loop on tokio's paused clock. The [`cluster`] and the kernel of the [`host`] are simulated,
//! and the [`checker`] sees each transaction.
//!
//! `SIM_SEED=7 cargo test -p appliance-agent trial_simulation` repeats one schedule, and `SIM_SEEDS=100000` runs more of them. The seed
//! does not determine which of several ready branches `tokio::select!` takes, so a failure can need several runs.

mod checker;
mod cluster;
mod daemon;
mod host;
mod schedule;

use std::panic::catch_unwind;

/// The default number of schedules. `make test-all` runs 10,000.
const SCHEDULES: u64 = 500;

#[test]
fn no_host_enforces_an_unconfirmed_trial_for_too_long() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let (first, count) = match number("SIM_SEED") {
        Some(seed) => (seed, 1),
        None => (number("SIM_FIRST").unwrap_or(0), number("SIM_SEEDS").unwrap_or(SCHEDULES)),
    };
    let seeds = first..first + count;
    let mut enforced = 0;
    for seed in seeds.clone() {
        let steps = schedule::random(seed);
        let result = catch_unwind(|| {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            runtime.expect("a runtime").block_on(schedule::run(&steps))
        });
        enforced += result.unwrap_or_else(|_| panic!("SIM_SEED={seed} fails: {steps:?}"));
    }
    eprintln!("the hosts enforced {enforced} trials in the schedules {seeds:?}");
    assert!(enforced >= seeds.count() / 2, "most schedules must enforce a trial");
}
