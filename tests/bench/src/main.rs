//! The benchmarks. `bench` runs all but those of many hosts, and `bench NAME [ARGUMENTS]` runs one.
//!
//! They are one program, because each program of a release build takes minutes to link.

mod programs;

use std::process::ExitCode;

use appliance_tests::{node_timing, prerequisites};

use crate::programs::{MANY_HOSTS, USUAL};

fn main() -> ExitCode {
    prerequisites::check();
    node_timing::as_in_production();

    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((wanted, arguments)) = arguments.split_first() else { return run_usual() };
    let all = [USUAL, MANY_HOSTS].concat();
    let Some((_, run)) = all.iter().find(|(name, _)| name == wanted) else {
        let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
        eprintln!("bench: there is no benchmark {wanted}; choose one of {}", names.join(", "));
        return ExitCode::FAILURE;
    };
    run(arguments);
    ExitCode::SUCCESS
}

/// A benchmark that fails does not end the run, which takes two hours.
fn run_usual() -> ExitCode {
    let mut failed = Vec::new();
    for (name, run) in USUAL {
        println!("\n== {name}");
        if std::panic::catch_unwind(|| run(&[])).is_err() {
            failed.push(*name);
        }
    }
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    eprintln!("bench: these benchmarks have failed: {}", failed.join(", "));
    ExitCode::FAILURE
}
