//! Measures times, and prints values with their targets.

use std::time::Instant;

use std::path::PathBuf;

use appliance_tests::prerequisites;

/// The optimised binary of the newest release. `make bench` builds it for the targets that compare with it.
#[must_use]
pub fn release() -> PathBuf {
    let commit = prerequisites::releases().pop().unwrap_or_default();
    prerequisites::tool(&format!("baselines/{commit}/appliance"))
}

/// The number of values for each median.
const ROUNDS: usize = 21;

/// Prints the heading of the columns.
pub fn print_heading() {
    println!("{:<58} {:>10} {:>10}", "", "value", "target");
}

/// Prints a value, and whether it exceeds its target.
pub fn print_row(name: &str, value: f64, target: Option<f64>) {
    let is_missed = target.is_some_and(|target| value > target);
    let target = target.map_or_else(|| "-".to_owned(), |target| format!("≤ {target}"));
    println!("{name:<58} {value:>10.2} {target:>10}{}", if is_missed { "  missed" } else { "" });
}

/// Prints a value, and whether it is below its target.
pub fn print_at_least(name: &str, value: f64, target: f64) {
    let verdict = if value < target { "  missed" } else { "" };
    println!("{name:<58} {value:>10.2} {:>10}{verdict}", format!("≥ {target}"));
}

/// Prints the value of another program in the same run, and the ratio of ours to it.
pub fn print_ratio(other: &str, value: f64, ours: f64) {
    println!("{:<58} {value:>10.2} {:>10}  ratio {:.2}", format!("  {other}"), "", ours / value.max(1e-9));
}

/// The time that `work` takes.
pub fn milliseconds(work: impl FnOnce()) -> f64 {
    let start = Instant::now();
    work();
    start.elapsed().as_secs_f64() * 1e3
}

/// The median of the results of some rounds, which get their numbers.
pub fn median(round: impl FnMut(usize) -> f64) -> f64 {
    middle((0..ROUNDS).map(round).collect())
}

/// The median of at least one value.
#[must_use]
pub fn middle<T: Copy + PartialOrd>(mut values: Vec<T>) -> T {
    values.sort_by(|one, other| one.partial_cmp(other).unwrap_or(std::cmp::Ordering::Equal));
    values[values.len() / 2]
}
