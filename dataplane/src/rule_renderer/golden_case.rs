//! Loads the test cases in `testdata/`. Each is a folder with resources (`input.yaml`), one node with its interfaces (`node`), and the
//! table that this node must enforce (`golden.nft`).
//!
//! The kernel tests are another crate that includes this file by its path, so the imports begin with
//! `appliance_dataplane` instead of `crate`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use appliance_dataplane::Update;
use appliance_dataplane::nft::fingerprint::Fingerprint;
use appliance_dataplane::policy::{Calculator, Desired};
use appliance_dataplane::rule_renderer::RenderOptions;
use appliance_host::interfaces::{Interface, Interfaces};
use appliance_resources::manifest;

pub(crate) fn testdata() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata")
}

/// The folders of all cases, in order of name.
pub(crate) fn cases() -> Vec<PathBuf> {
    let entries = fs::read_dir(testdata()).expect("list testdata");
    let mut cases: Vec<PathBuf> = entries.map(|entry| entry.expect("read testdata").path()).collect();
    cases.retain(|case| case.join("input.yaml").exists());
    cases.sort();
    assert!(cases.len() >= 20, "only {} cases found", cases.len());
    cases
}

/// What the node of a case must enforce.
pub(crate) fn desired(case: &Path) -> Desired {
    let (node, interfaces) = read_node(&fs::read_to_string(case.join("node")).expect("read the node"));
    let text = fs::read_to_string(case.join("input.yaml")).expect("read the input");
    let mut calculator = Calculator::new(&node);
    updates(&text).into_iter().for_each(|update| calculator.on_update(update));
    calculator.on_interfaces(&interfaces);
    calculator.on_in_sync();
    calculator.flush().expect("a result")
}

/// The resources of a manifest, with defaults, as the store would send them.
pub(crate) fn updates(yaml: &str) -> Vec<Update> {
    let documents = manifest::read(yaml, "test").expect("a readable manifest");
    let defaulted = documents.into_iter().map(|document| {
        let mut resource = document.resource;
        resource.set_defaults();
        Update::Set(Box::new(resource))
    });
    defaulted.collect()
}

/// Parses the file `node`. Its first line is the name of the node. Every other line is an interface: name, `up` or `down`, addresses.
fn read_node(text: &str) -> (String, Interfaces) {
    let mut lines = text.lines();
    let node = lines.next().expect("a node name").to_owned();
    let interface = |line: &str| {
        let mut words = line.split_whitespace();
        let name = words.next().expect("an interface name").to_owned();
        let up = words.next() == Some("up");
        let addresses = words.map(|address| address.parse().expect("an address")).collect();
        (name, Interface { up, addresses, ..Interface::default() })
    };
    (node, lines.map(interface).collect())
}

/// A line of a script or listing without the fingerprint in the comment of its rule.
pub(crate) fn without_fingerprint(line: &str) -> String {
    match line.split_once(" comment \"") {
        Some((rule, comment)) if Fingerprint::parse(comment.trim_end_matches('"')).is_some() => {
            match comment[16..].trim_start() {
                "\"" => rule.to_owned(),
                label => format!("{rule} comment \"{label}"),
            }
        }
        _ => line.to_owned(),
    }
}

/// The render options of a case. Only the case `protected-ports` has cluster members.
pub(crate) fn options(case: &Path) -> RenderOptions {
    let mut options = RenderOptions::default();
    if case.ends_with("protected-ports") {
        options.always_open.inbound = BTreeSet::from([6443, 2380]);
        let members = ["192.0.2.11:2380", "192.0.2.12:2380", "[fd00::11]:2380"];
        options.always_open.outbound =
            std::sync::Arc::new(members.map(|member| member.parse().expect("an address")).into());
    }
    options
}
