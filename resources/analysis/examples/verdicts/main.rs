//! Compares the evaluator with recorded verdicts of real packets.
//!
//! `cargo run --release -p appliance-resources --example verdicts -- FILE…` prints each difference, and then the number of
//! probes that agree and that differ.

#![allow(clippy::disallowed_methods, reason = "a program reads its arguments and files")]

mod compare;
mod recorded;

use std::{env, fs, process::ExitCode};

fn main() -> ExitCode {
    let (mut probes, mut differ) = (0, 0);
    for path in env::args().skip(1) {
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) => {
                eprintln!("cannot read {path}: {error}");
                return ExitCode::FAILURE;
            }
        };
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            let count = count_probes(line);
            probes += count;
            match recorded::read(line) {
                Ok(scenario) => {
                    let differences = compare::differences(&scenario);
                    differ += differences.len();
                    differences.iter().for_each(|difference| println!("{difference}"));
                }
                Err(error) => {
                    differ += count;
                    println!("{count} probes cannot be read: {error}");
                }
            }
        }
    }
    println!("{} agree, {differ} differ", probes - differ);
    if differ == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The number of probes in a line, also if it has other errors. A line that is not JSON counts as one.
fn count_probes(line: &str) -> usize {
    let line: Option<serde_json::Value> = serde_json::from_str(line).ok();
    line.and_then(|line| line["probes"].as_array().map(Vec::len)).unwrap_or(1)
}
