//! Random sequences of commands, compared with a model of what the manual promises. It needs no root.
//!
//! ```text
//!   seed ─► generate ─► steps ─┬─► cluster: ctl, API, store ─► evaluator ─► observed ─┐
//!                              └─► model ─────────────────────────────────────────────┴─► judge
//! ```
//!
//! `ctl` and one member run in this process. The hosts are simulated: the evaluator gives their verdicts, and other tests compare
//! the evaluator with the kernel. `APPLIANCE_SEQUENCES` sets the number of sequences, and `APPLIANCE_SEED` the seed of the first.

mod cluster;
mod generate;
mod judge;
mod model;
mod observed;
mod rules_file;
mod step;
mod verdicts;

use std::thread;

use appliance_tests::rng::seed;

use self::judge::{Counts, Fault};
use self::step::Step;

const SEQUENCES: u64 = 100;

/// `ctl` runs in a main thread, which has more stack than that of a test.
const STACK_BYTES: usize = 8 * 1024 * 1024;

/// A run ends after this many failed sequences, because shrinking takes long.
const FAULTS_MAX: usize = 12;

#[test]
fn commands_do_what_the_manual_says() {
    let first = seed();
    let count =
        std::env::var("APPLIANCE_SEQUENCES").map_or(SEQUENCES, |text| text.parse().expect("a number"));
    let (mut counts, mut faults) = (Counts::new(), 0);
    for seed in first..first + count {
        let steps = generate::sequence(seed);
        let Err(fault) = run(&steps, &mut counts) else { continue };
        let (steps, fault) = shrink(steps, fault);
        println!("\nAPPLIANCE_SEED={seed} APPLIANCE_SEQUENCES=1");
        for step in &steps {
            println!("  {step}");
        }
        println!("{}", fault.message);
        faults += 1;
        if faults == FAULTS_MAX {
            break;
        }
    }
    println!("{counts:?}");
    assert_eq!(faults, 0, "sequences with a fault");
    if count >= SEQUENCES {
        // A product that refuses a command each time would pass most other checks.
        assert!(counts.values().all(|count| count.succeeded > 0), "a command has never succeeded");
    }
}

/// These are rare: a limit that ends before the limit of another rule, a label that only the open trial lacks, and a rollback to
/// before the set of a site that a trial uses.
#[test]
fn rare_sequences() {
    for seed in [17_265, 15_462, 14_489] {
        if let Err(fault) = run(&generate::sequence(seed), &mut Counts::new()) {
            panic!("APPLIANCE_SEED={seed}: {}", fault.message);
        }
    }
}

/// Each sequence has its own runtime, whose end stops the tasks of its member.
fn run(steps: &[Step], counts: &mut Counts) -> Result<(), Fault> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    thread::scope(|scope| {
        let work = || runtime.block_on(Box::pin(judge::run(steps, counts)));
        thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, work)
            .expect("a thread")
            .join()
            .expect("no panic")
    })
}

/// Removes each step without which the sequence still fails.
fn shrink(mut steps: Vec<Step>, mut fault: Fault) -> (Vec<Step>, Fault) {
    steps.truncate(fault.step + 1);
    let mut index = steps.len();
    while index > 0 {
        index -= 1;
        let mut fewer = steps.clone();
        fewer.remove(index);
        if let Err(found) = run(&fewer, &mut Counts::new()) {
            fewer.truncate(found.step + 1);
            // Without this step, a later one may be needless too.
            (index, steps, fault) = (fewer.len(), fewer, found);
        }
    }
    (steps, fault)
}
