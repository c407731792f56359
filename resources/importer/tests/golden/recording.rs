//! The recorded output of nft. The importer lets nft parse its scripts in a new network namespace, which needs root.
//!
//! The tests replay that output, so they need neither nft nor root. With `UPDATE_EXPECT=1`, they record what is missing.

use std::cell::RefCell;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use expect_test::expect_file;

use crate::script;

const CALL: &str = "=== unshare ";
const OUTPUT: &str = "--- output\n";
const ERROR: &str = "--- error\n";

/// The calls for one golden file. Each entry has the arguments, the input, and the output or the error.
pub(crate) struct Recording {
    path: PathBuf,
    stored: Vec<String>,
    used: RefCell<Vec<String>>,
}

impl Recording {
    pub(crate) fn of_cases(cases: &Path) -> Recording {
        let path = script::testdata("recorded").join(cases.file_name().unwrap());
        let text = if path.exists() { script::read(&path) } else { String::new() };
        let stored = text.split(CALL).skip(1).map(|entry| format!("{CALL}{entry}")).collect();
        Recording { path, stored, used: RefCell::default() }
    }

    /// The output of `unshare` with these arguments, or its error.
    pub(crate) fn unshare(&self, arguments: &[&str], input: &str) -> Result<String, String> {
        let call = format!("{CALL}{}\n{input}", arguments.join(" "));
        let is_of_call = |entry: &&String| {
            entry.strip_prefix(&call).is_some_and(|rest| rest.starts_with(OUTPUT) || rest.starts_with(ERROR))
        };

        let mut used = self.used.borrow_mut();
        let known = used.iter().chain(&self.stored).find(is_of_call).cloned();
        let entry = known.unwrap_or_else(|| format!("{call}{}", record(arguments, input)));
        if !used.contains(&entry) {
            used.push(entry.clone());
        }

        let result = &entry[call.len()..];
        match result.strip_prefix(OUTPUT) {
            Some(output) => Ok(output.to_owned()),
            None => Err(result[ERROR.len()..].to_owned()),
        }
    }

    /// With `UPDATE_EXPECT=1`, this stores the new calls and removes those that no case makes.
    pub(crate) fn assert_all_used(&self) {
        let used = self.used.borrow().concat();
        if !used.is_empty() || self.path.exists() {
            expect_file![&self.path].assert_eq(&used);
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "only an update of the golden files runs nft")]
fn record(arguments: &[&str], input: &str) -> String {
    assert!(
        std::env::var_os("UPDATE_EXPECT").is_some(),
        "no output of nft is recorded for this script; run the test as root with UPDATE_EXPECT=1:\n{input}"
    );
    assert_eq!(arguments[0], "--net", "nft must not change the firewall of this machine");

    let mut command = Command::new("unshare");
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    if output.status.success() {
        return format!("{OUTPUT}{}", String::from_utf8(output.stdout).unwrap());
    }

    // Any error other than one in the script is a problem of this machine.
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.starts_with("/dev/stdin:"), "a recording needs root and nft: {error}");
    format!("{ERROR}{error}")
}
