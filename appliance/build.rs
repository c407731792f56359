//! Passes the commit and the target of the build to the binary. The commit is `APPLIANCE_COMMIT` or the one of the git
//! repository, and `unknown` in a build from a source archive.

use std::env;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=APPLIANCE_COMMIT");
    // Debug builds show the commit of their first build, so that not every commit rebuilds the binary.
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!("cargo::rerun-if-changed=../.git/logs/HEAD");
    } else {
        println!("cargo::rerun-if-changed=build.rs");

        // The tests start this binary thousands of times. As a position-independent executable, it would spend half of each start
        // on 300,000 relocations. A release keeps them, because it needs address space layout randomisation.
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    let commit = env::var("APPLIANCE_COMMIT").ok().filter(|commit| !commit.is_empty()).or_else(commit_of_git);
    println!("cargo::rustc-env=APPLIANCE_BUILD_COMMIT={}", commit.unwrap_or_else(|| "unknown".to_owned()));
    println!("cargo::rustc-env=APPLIANCE_BUILD_TARGET={}", env::var("TARGET").unwrap_or_default());
}

fn commit_of_git() -> Option<String> {
    let output = Command::new("git").args(["rev-parse", "--short=12", "HEAD"]).output().ok()?;
    let commit = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && !commit.is_empty()).then_some(commit)
}
