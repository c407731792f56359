//! The client of `ctl` accepts only the requests of `resources/protocol`. These tests close the ways around that which the compiler allows.

use std::fs;

use appliance_tests::tree::{self, root};

/// The Rust files outside `resources/protocol` and `tests` that have such a line.
fn files_with(is_wanted: fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for path in
        tree::files().iter().filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
    {
        let name = path.strip_prefix(root()).unwrap();
        let is_exempt = name.starts_with("resources/protocol") || name.starts_with("tests");

        if !is_exempt && fs::read_to_string(path).expect("read a source file").lines().any(is_wanted) {
            found.push(name.display().to_string());
        }
    }
    found.sort();
    found
}

#[test]
fn only_the_protocol_declares_requests() {
    let files = files_with(|line| {
        line.trim_start().starts_with("impl")
            && (line.contains(" Request for ") || line.contains("QueryKind for "))
    });

    assert!(files.is_empty(), "declare these requests in resources/protocol: {files:?}");
}

#[test]
fn only_the_web_page_sends_a_query_without_a_type() {
    assert_eq!(
        files_with(|line| line.contains("PageQuery")),
        ["cli/src/dashboard/requests.rs", "cli/src/dashboard/trace.rs"]
    );
}
