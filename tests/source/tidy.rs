//! Rules for the source tree that the compiler does not check: headers, dependencies and import cycles.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use appliance_resources::packet::check::Check;
use appliance_tests::tree::{self, root};

use crate::imports::Crate;

/// The crates of the product by folder, as in `ARCHITECTURE.md`. Each may use only those after it. `cli` comes
/// after all crates below `appliance/`, because `ctl` must reach a node through the API alone.
const LAYERS: &[&str] = &[
    "appliance",
    "appliance/server",
    "appliance/lists",
    "appliance/agent",
    "appliance/registry",
    "appliance/cluster",
    "cli",
    "cli/client",
    "consensus",
    "storage",
    "dataplane",
    "dataplane/host",
    "resources/protocol",
    "resources/analysis",
    "resources/importer",
    "resources/planner",
    "resources",
];

#[test]
fn every_file_has_a_header() {
    let files = files_with_extension(&["rs"]);
    assert!(files.len() > 50, "only {} files found: is the test looking in the right place?", files.len());
    let without: Vec<_> = files.iter().filter(|path| !read(path).starts_with("//!")).collect();
    assert!(without.is_empty(), "these files do not begin with a //! header: {without:#?}");
}

#[test]
fn files_and_folders_do_not_import_each_other_in_cycles() {
    let files = tree::files();
    let cycles: Vec<String> = LAYERS
        .iter()
        .chain(&["tests", "tests/bench"])
        .flat_map(|name| Crate::read(&root().join(name).join("src"), &files).cycles())
        .collect();
    assert!(cycles.is_empty(), "import cycles:\n{}", cycles.join("\n"));
}

#[test]
fn printers_share_facts_and_do_not_import_each_other() {
    let cli = Crate::read(&root().join("cli/src"), &tree::files());

    for (printer, other) in [("views", "output"), ("output", "views")] {
        assert!(!cli.importers(printer, "facts").is_empty(), "no file of {printer} uses the facts");

        let importers = cli.importers(printer, other);
        assert!(importers.is_empty(), "move what these files need from {other} to facts: {importers:?}");
    }
}

/// The compiler refuses a change without a permit, but it would accept a new kind of permit.
#[test]
fn only_the_gate_permits_a_change() {
    let mut permits = Vec::new();
    for path in
        tree::files().iter().filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
    {
        let text = fs::read_to_string(path).expect("read a source file");
        let types = text
            .lines()
            .filter(|line| line.starts_with("impl"))
            .filter_map(|line| line.split_once("Permit for "));
        permits.extend(types.map(|(_, rest)| rest.trim_end_matches([' ', '{']).to_owned()));
    }

    permits.sort();
    assert_eq!(permits, ["Checked", "DryRunOnly"]);
}

#[test]
fn every_crate_of_the_product_has_a_layer() {
    for manifest in tree::files().iter().filter(|path| path.ends_with("Cargo.toml")) {
        let folder = manifest.parent().expect("a folder");
        if folder == root() || folder.starts_with(root().join("tests")) {
            continue;
        }
        let has_layer = LAYERS.iter().any(|layer| root().join(layer) == folder);
        assert!(has_layer, "add {} to LAYERS and to ARCHITECTURE.md", folder.display());
    }
}

#[test]
fn crates_below_appliance_are_the_highest_layers() {
    let is_of_node = |folder: &&&str| Path::new(folder).starts_with("appliance");
    let misplaced = LAYERS.iter().skip_while(is_of_node).find(is_of_node);
    assert_eq!(misplaced, None, "a crate that others need must not be below appliance/");
}

#[test]
fn crates_use_only_lower_layers() {
    let package = |folder: &str| format!("appliance-{}.", folder.rsplit('/').next().unwrap_or(folder));
    for (position, folder) in LAYERS.iter().copied().enumerate() {
        let manifest = read(&root().join(folder).join("Cargo.toml"));
        let (_, after) = manifest.split_once("[dependencies]").unwrap_or_default();
        let dependencies = after.split("[dev-dependencies]").next().unwrap_or(after);
        let others: &[&str] = match folder {
            "appliance" => &[],
            "appliance/registry" | "appliance/agent" => &["appliance-cli.", "http", "hyper"],
            "storage" => &["appliance-", "hyper", "raft", "nftables"],
            "dataplane" | "dataplane/host" => {
                &["appliance-analysis.", "appliance-protocol.", "sled", "raft", "hyper"]
            }
            "resources" | "resources/analysis" | "resources/protocol" => {
                &["tokio", "hyper", "sled", "rustix"]
            }
            _ => &["appliance-cli."],
        };
        let above = LAYERS[..position].iter().map(|folder| package(folder));
        for forbidden in above.chain(others.iter().map(|name| (*name).to_owned())) {
            let is_used = dependencies.lines().any(|line| line.starts_with(&forbidden));
            assert!(!is_used, "{folder} must not depend on {forbidden}");
        }
    }
}

/// The profile of the tests has debug assertions only for the crates that it names. In another crate, they would never run.
#[test]
fn each_crate_with_debug_assertions_has_them_switched_on() {
    let manifest = read(&root().join("Cargo.toml"));
    let files = files_with_extension(&["rs"]);
    let needs_them = |text: String| {
        ["debug_assert!", "debug_assert_", "debug_assertions"].iter().any(|word| text.contains(word))
    };

    for folder in LAYERS {
        let sources = root().join(folder).join("src");
        let user = files.iter().find(|path| path.starts_with(&sources) && needs_them(read(path)));
        let Some(user) = user else { continue };

        let name = folder.rsplit('/').next().unwrap_or(folder);
        let is_on = manifest.contains(&format!("{name} = {{ debug-assertions = true"));
        assert!(is_on, "{} has debug assertions; add its crate to [profile.dev.package]", user.display());
    }
}

/// `borrow` holds the read lock of a watch channel until the end of the statement. If a sender begins to wait between two such calls,
/// both threads block for ever. That moment is too short for a test to hit it.
#[test]
fn no_statement_borrows_a_watch_channel_twice() {
    for path in files_with_extension(&["rs"]) {
        for statement in read(&path).split([';', '{', '}']) {
            let mut channels = BTreeSet::new();

            for (position, _) in statement.match_indices(".borrow()") {
                let before = statement[..position].trim_end();
                let channel = before.rsplit([' ', '(', '&', '*', '!']).next();
                assert!(channels.insert(channel), "{}: {statement}", path.display());
            }
        }
    }
}

/// `images/package` checks the release binary itself.
#[test]
fn release_profile_leaves_out_the_injected_faults() {
    let workspace = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let manifest = std::fs::read_to_string(workspace.join("Cargo.toml")).expect("read the manifest");
    let release = manifest.split("[profile.release]").nth(1).expect("a release profile");
    assert!(!release.contains("debug-assertions"), "faults are compiled in with debug assertions");
    let source =
        std::fs::read_to_string(workspace.join("appliance/cluster/src/faults.rs")).expect("read the source");
    let before = source.split("APPLIANCE_FAULT\")").next().expect("the variable");
    assert!(
        before.ends_with("#[cfg(debug_assertions)]")
            || before.contains("#[cfg(debug_assertions)]\nmod selected")
    );
}

#[test]
fn web_page_has_the_checks_of_the_api() {
    let script = read(&root().join("cli/src/dashboard/page/format.js"));
    let (_, rest) = script.split_once("CHECK = Object.freeze({\n").expect("the table of checks");
    let (table, _) = rest.split_once('}').expect("the end of the table");
    for line in table.lines() {
        let (variant, name) = line.trim().split_once(": ").expect("a variant and its name");
        assert_eq!(format!("{:?}", Check::from(name.trim_matches(['\'', ',']))), variant);
    }
}

fn files_with_extension(extensions: &[&str]) -> Vec<PathBuf> {
    let mut files = tree::files();
    files.retain(|path| {
        path.extension().is_some_and(|extension| extensions.iter().any(|wanted| extension == *wanted))
    });
    files
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}
