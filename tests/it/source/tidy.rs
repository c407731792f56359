//! Rules for the source tree that the compiler does not check: headers, words, dependencies and import cycles.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use appliance_tests::tree::{self, root};

use crate::source::imports::Crate;

/// The crates of the workspace, by folder.
const CRATES: [&str; 7] = ["appliance", "storage", "consensus", "dataplane", "resources", "cli", "tests"];

/// Words that were replaced, and what to write instead. They are compared without regard to case, and also inside names
/// such as `ReignTicks`.
const REPLACED_WORDS: &[(&str, &str)] = &[
    ("anteroom", "unavailable responder"),
    ("courtesy", "drain limit"),
    ("guest", "incoming connection"),
    ("guests", "incoming connections"),
    ("loudness", "log limit"),
    ("offender", "quarantined endpoint"),
    ("offenders", "quarantine"),
    ("reception", "join service"),
    ("refound", "new cluster from a snapshot"),
    ("refounding", "new cluster from a snapshot"),
    ("reign", "leader term"),
    ("rubble", "leftover files"),
    ("somebody", "the client, the member, the operator"),
    ("stewardship", "membership"),
    ("stranger", "unauthenticated client"),
    ("strangers", "unauthenticated clients"),
    ("whoever", "the client, the member, the operator"),
    ("whomever", "the client, the member, the operator"),
    ("wish", "request"),
    ("wishes", "requests"),
];

#[test]
fn every_file_has_a_header() {
    let files = files_with_extension(&["rs"]);
    assert!(files.len() > 50, "only {} files found: is the test looking in the right place?", files.len());
    let without: Vec<_> = files.iter().filter(|path| !read(path).starts_with("//!")).collect();
    assert!(without.is_empty(), "these files do not begin with a //! header: {without:#?}");
}

#[test]
fn replaced_words_do_not_return() {
    let replaced: BTreeMap<&str, &str> = REPLACED_WORDS.iter().copied().collect();
    let mut found = Vec::new();
    for path in files_with_extension(&["rs", "md", "toml", "service"]) {
        if path.ends_with("tests/it/tidy.rs") {
            continue;
        }
        for (index, line) in read(&path).lines().enumerate() {
            for (word, instead) in words(line).iter().filter_map(|word| replaced.get_key_value(word.as_str()))
            {
                found.push(format!("{}:{}: {word:?}, write: {instead}", path.display(), index + 1));
            }
        }
    }
    assert!(found.is_empty(), "{} replaced words:\n{}", found.len(), found.join("\n"));
}

#[test]
fn files_do_not_import_each_other_in_cycles() {
    let files = tree::files();
    let cycles: Vec<String> =
        CRATES.iter().flat_map(|name| Crate::read(&root().join(name).join("src"), &files).cycles()).collect();
    assert!(cycles.is_empty(), "import cycles between files:\n{}", cycles.join("\n"));
}

#[test]
fn lower_crates_have_no_forbidden_dependencies() {
    for (name, forbidden) in [
        ("resources", &["tokio", "hyper", "sled", "rustix", "appliance-"][..]),
        ("storage", &["appliance-", "hyper", "raft", "nftables"]),
        ("dataplane", &["appliance-storage", "appliance-consensus", "sled", "raft", "hyper"]),
    ] {
        let manifest = read(&root().join(name).join("Cargo.toml"));
        let (_, after) = manifest.split_once("[dependencies]").expect("a dependency table");
        let dependencies = after.split("[dev-dependencies]").next().unwrap_or(after);
        for dependency in forbidden {
            assert!(!dependencies.contains(dependency), "{name} must not depend on {dependency}");
        }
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

/// The words of a line in lower case. `LeaderTerm` and `leader_term` are two words each.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut previous = ' ';
    for c in line.chars() {
        if !c.is_ascii_alphabetic() || (c.is_ascii_uppercase() && previous.is_ascii_lowercase()) {
            words.push(String::new());
        }
        if c.is_ascii_alphabetic() {
            words.last_mut().expect("never empty").push(c.to_ascii_lowercase());
        }
        previous = c;
    }
    words
}

#[test]
fn words_are_found_inside_names() {
    assert!(words("self.leader_termTicks").contains(&"ticks".to_owned()));
    assert!(words("LeaderTerm").contains(&"term".to_owned()));
}
