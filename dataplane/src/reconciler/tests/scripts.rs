//! Runs the scripts in `testscripts/` against the controller, and compares their output.
//!
//! A script has commands (`>`), comments (`#`), and the actions of the controller below each command. `simulation` describes the
//! commands. `UPDATE_EXPECT=1` writes the current output into the scripts.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use expect_test::expect_file;

use super::simulation::Simulation;

/// One test for each script.
macro_rules! scripts {
    ($($name:ident)*) => {
        const SCRIPTS: &[&str] = &[$(stringify!($name)),*];

        $(#[test]
        fn $name() {
            run(stringify!($name));
        })*
    };
}

scripts! {
    drift drift_late_audit inputs kept_bans refusals retries saves start_compare start_failures start_first start_repair
    trial_decisions trial_failures trial_time
}

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

fn files(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).unwrap().map(|file| file.unwrap().path())
}

fn run(name: &str) {
    let path = folder("testscripts").join(name).with_extension("txt");
    let mut simulation = Simulation::new();

    let mut output = String::new();
    for line in fs::read_to_string(&path).unwrap().lines() {
        if let Some(commands) = line.strip_prefix("> ") {
            output += &format!("{line}\n{}", simulation.run(commands));
        } else if line.is_empty() || line.starts_with('#') {
            output += &format!("{line}\n");
        }
    }

    assert!(!simulation.has_unused_results(), "a request of `next` never came:\n{output}");
    expect_file![path].assert_eq(&output);
}

#[test]
fn every_script_has_a_test() {
    let names =
        files(&folder("testscripts")).map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned());

    assert_eq!(BTreeSet::from_iter(names), SCRIPTS.iter().map(|name| (*name).to_owned()).collect());
}

/// clippy.toml cannot forbid these for one folder, and the rest of the reconciler needs them.
#[test]
fn controller_neither_waits_nor_reads_a_clock() {
    for path in files(&folder("src/reconciler/controller")) {
        let source = fs::read_to_string(&path).unwrap();
        let code = source.split("#[cfg(test)]").next().unwrap();

        for word in ["async ", ".await", "::now(", ".elapsed(", "std::fs", "test_clock", "Enforcer"] {
            assert!(!code.contains(word), "{} has `{word}`", path.display());
        }
    }
}
