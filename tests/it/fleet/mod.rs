//! Random lives of a fleet: a server and two devices, with real nodes and real packets, and a simple model as the judge.
//!
//! [`steps`] chooses what happens, [`life`] does it to the [`machines`] and to the [`model`], and [`judge`] then plays the operator, who
//! runs the commands that the product advises. The judge checks that:
//!
//! 1. nothing opens unless a command has asked for it or shown it, and no host loses rules without a report;
//! 2. each host has the labels, the options and the trust that a person last gave to its name;
//! 3. a host enforces and forwards after a reboot what it did before;
//! 4. `cluster check` finds no problem exactly when all devices are members and enforce their rules;
//! 5. the advice leads to that state.
//!
//! These statements are about processes that crash, disks and the kernel, so the nodes cannot share one process.

mod judge;
mod life;
mod machines;
mod model;
mod site;
mod steps;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::{env, thread};

use appliance_tests::rng::seed;

use self::life::Life;
use self::site::Site;
use self::steps::{Step, Token};

/// A sequence mostly waits for timers, so many share a processor.
const SEQUENCES_PER_PROCESSOR: usize = 8;

/// A run ends after so many failed sequences.
const FAILURES_MAX: usize = 5;

/// Runs one sequence, and returns why it has failed. `fault` is injected into all nodes.
fn run(site: &Site, steps: &[Step], fault: Option<&'static str>) -> Result<(), String> {
    let live = || {
        let mut life = Life::begin(site, fault);
        steps.iter().for_each(|step| life.take(*step));
    };

    catch_unwind(AssertUnwindSafe(live))
        .map_err(|panic| panic.downcast_ref::<String>().cloned().unwrap_or_default())
}

fn run_all(seeds: Range<u64>) {
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let workers = seeds.clone().count().min(processors * SEQUENCES_PER_PROCESSOR);
    let remaining = Mutex::new(seeds);
    let failures = Mutex::new(Vec::new());

    let next =
        || (failures.lock().unwrap().len() < FAILURES_MAX).then(|| remaining.lock().unwrap().next())?;
    let work = || {
        let site = Site::new();
        while let Some(seed) = next() {
            let steps = steps::sequence(seed);
            match run(&site, &steps, None) {
                Ok(()) => eprintln!("sequence {seed} has passed"),
                Err(why) => failures.lock().unwrap().push(format!("sequence {seed}: {steps:?}\n{why}")),
            }
        }
    };
    thread::scope(|threads| (0..workers).for_each(|_| drop(threads.spawn(work))));

    let failures = failures.into_inner().unwrap();
    assert!(
        failures.is_empty(),
        "to repeat one, set APPLIANCE_SEED to its number:\n\n{}",
        failures.join("\n\n")
    );
}

/// `APPLIANCE_SEQUENCES` replaces the default number.
fn seeds(count: u64) -> Range<u64> {
    let count = env::var("APPLIANCE_SEQUENCES").map_or(count, |text| text.parse().expect("a number"));
    let first = seed();

    first..first.saturating_add(count)
}

#[test]
fn fleet_stays_closed_and_reachable() {
    run_all(seeds(6));
}

#[test]
#[ignore = "long: make test-all runs it"]
fn fleet_stays_closed_and_reachable_in_many_lives() {
    run_all(seeds(200));
}

/// Runs the first random sequence that has the step, up to that step.
fn assert_is_found(fault: &'static str, is_relevant: impl Fn(&[Step]) -> bool, text: &str) {
    let first = seed();
    let beginning =
        |steps: Vec<Step>| Some(steps[..(1..=steps.len()).find(|end| is_relevant(&steps[..*end]))?].to_vec());
    let steps = (first..).map(steps::sequence).find_map(beginning).unwrap();

    let why = run(&Site::new(), &steps, Some(fault)).expect_err("the judge must find the fault");
    assert!(why.contains(text), "{why}");
}

#[test]
fn judge_finds_a_guard_that_opens_a_host_under_a_new_name() {
    assert_is_found("overlooked-name", |steps| matches!(steps, [_, _, _, Step::Rename(_)]), "has opened");
}

#[test]
fn judge_finds_a_join_that_loses_an_option_of_its_token() {
    assert_is_found("lost-ssh-on", |steps| matches!(steps, [Step::Flash(_, Token::Fleet)]), "SshFromSite");
}
