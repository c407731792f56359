//! Every command of `ctl`, in a pipe and on a terminal, at a usual size and at ten times that size, for each thing that can be many.
//!
//! `scenarios` has these things, `commands` has the commands that run beside each of them, and `meter` measures the processor time of the
//! node and of `ctl`. The benchmark fails if a command fails, or if `ctl` has a command that is neither measured nor exempt.
//!
//! Arguments select scenarios by name, and the forms `pipe` or `terminal`. With `small`, all sizes are a fifth, for a debug build.

mod commands;
mod meter;
mod scenarios;

use std::time::Duration;

use appliance_bench::targets::print_row;

use self::meter::{Cost, Form, Meter};
use self::scenarios::{SCENARIOS, Scenario};

const FACTOR: u32 = 10;
const GROWTH_MAX: f64 = 15.0;

/// The argument `small` divides the sizes by this.
const SMALL_DIVISOR: u32 = 5;

pub(crate) fn run(arguments: &[String]) {
    let all_lines = SCENARIOS.iter().flat_map(Scenario::lines);
    commands::check_all_are_measured(&Vec::from_iter(all_lines));

    let divisor = if arguments.iter().any(|word| word == "small") { SMALL_DIVISOR } else { 1 };
    let mut highest: f64 = 0.0;
    let mut failures = 0;
    for scenario in selected(SCENARIOS, arguments, |scenario| scenario.name) {
        for form in selected(&Form::ALL, arguments, |form| form.name()) {
            let size = scenario.usual / divisor;
            let usual = measure(scenario, size, *form, &mut failures);
            let large = measure(scenario, FACTOR * size, *form, &mut failures);

            let title = format!("{size} and {} {}, {}", FACTOR * size, scenario.name, form.name());
            println!("\n{title:<72} {:>9} {:>9} {:>9} {:>7}", "usual, ms", "10x, ms", "its ctl", "growth");
            for ((line, usual), large) in scenario.lines().zip(usual).zip(large) {
                highest = highest.max(print_command(line, usual, large));
            }
        }
    }

    println!();
    print_row("the highest growth of a command, times", highest, Some(GROWTH_MAX));
    assert!(failures == 0, "{failures} commands have failed");
}

/// The items that an argument names, or all items if none is named.
fn selected<'a, T>(items: &'a [T], arguments: &[String], name: fn(&T) -> &str) -> Vec<&'a T> {
    let named = Vec::from_iter(items.iter().filter(|item| arguments.iter().any(|word| word == name(item))));

    if named.is_empty() { items.iter().collect() } else { named }
}

/// Runs the lines of a scenario on a new node.
fn measure(scenario: &Scenario, size: u32, form: Form, failures: &mut usize) -> Vec<Cost> {
    let meter = Meter::start(form);
    commands::prepare(&meter);
    (scenario.prepare)(&meter, size);

    let mut costs = Vec::new();
    for line in scenario.lines() {
        let (cost, output) = meter.measure(line);
        if output.code != 0 {
            let place = format!("{size} {}, {}", scenario.name, form.name());
            println!(
                "FAILED with {place}: `{line}` exits with {}: {}{}",
                output.code, output.err, output.out
            );
            *failures += 1;
        }
        costs.push(cost);
    }
    costs
}

/// Returns the growth.
fn print_command(line: &str, usual: Cost, large: Cost) -> f64 {
    let milliseconds = |time: Duration| time.as_secs_f64() * 1e3;
    let growth = large.total().div_duration_f64(usual.total());

    println!(
        "{line:<72.72} {:>9.0} {:>9.0} {:>9.0} {growth:>7.1}{}",
        milliseconds(usual.total()),
        milliseconds(large.total()),
        milliseconds(large.ctl),
        if growth > GROWTH_MAX { "  missed" } else { "" }
    );
    growth
}
