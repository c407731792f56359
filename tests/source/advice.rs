//! Checks `ADVICE.md`: it lists each file with a command for another tool, and names tests that exist.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use appliance_tests::tree::{self, root};
use regex_lite::Regex;

use crate::failures;

/// Only the lines with one of these texts are compared with the patterns, which is slow.
const TOOLS: [&str; 13] = [
    "fail2ban-client",
    "tables",
    "{program}",
    "firewall-cmd",
    "nft ",
    "ufw ",
    "systemctl",
    "sysctl",
    "net.ipv",
    "{IPV6",
    "modprobe",
    "virsh",
    "ethtool",
];

/// The patterns for a command, and for the parts from which the code builds one.
const COMMANDS: [&str; 9] = [
    r"\b(ip6?tables[a-z-]*|\{program\}[a-z-]*|firewall-cmd) [-{]",
    r#""ip6?tables""#,
    r"\bnft (-|\{|'|add|delete|flush|insert|list)",
    r"\bufw (-|\{|allow|deny|default|delete|disable|enable|limit|reload|reset|route)",
    r"\bsystemctl [-{a-z]",
    r"\bsysctl( -| net| \{|\.d)",
    r"\bnet\.ipv[46]\.",
    r"\{IPV6_FORWARDING",
    r"\b(modprobe|virsh|ethtool|fail2ban-client)",
];

/// These commands have one row for all files.
const OWN_UNIT: &str = r"systemctl (start|stop|restart) (appliance([^-]|$)|\\$)";

#[test]
fn each_command_for_another_tool_is_listed_with_its_tests() {
    let page = fs::read_to_string(root().join("tests/ADVICE.md")).expect("the page");
    let names = failures::names();
    let mut found = lines_with_commands();

    let mut wrong = Vec::new();
    for row in page.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| file ")) {
        let cells = Vec::from_iter(row.trim_matches('|').split(" | ").map(str::trim));
        let [file, count, _, tests] = cells[..] else { panic!("a row with other cells: {row}") };

        let named = Vec::from_iter(tests.split('`').skip(1).step_by(2));
        assert!(!named.is_empty() || tests.starts_with("Not: "), "{file} names no test");
        for name in named {
            assert!(
                names.contains(name) || root().join(name).is_file(),
                "{file} names {name}, which does not exist"
            );
        }

        let lines = found.remove(file.trim_matches('`')).unwrap_or_default();
        if file != "any" && count.parse() != Ok(lines.len()) {
            wrong.push((file.to_owned(), lines));
        }
    }

    wrong.extend(found);
    assert!(
        wrong.is_empty(),
        "test the commands of these files, and update their rows in tests/ADVICE.md: {wrong:#?}"
    );
}

/// The lines of each file that has some. Comments and unit tests do not count.
fn lines_with_commands() -> BTreeMap<String, Vec<String>> {
    let command = Regex::new(&COMMANDS.join("|")).expect("a pattern");
    let own_unit = Regex::new(OWN_UNIT).expect("a pattern");

    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for file in tree::files() {
        let path = file.strip_prefix(root()).expect("a file of the tree");
        if !reaches_users(path) {
            continue;
        }

        let text = fs::read_to_string(&file).unwrap_or_default();
        let lines = text.lines().take_while(|line| !["mod tests {", "#[test]"].contains(line));
        for line in lines.map(str::trim).filter(|line| TOOLS.iter().any(|tool| line.contains(tool))) {
            // The documentation of an argument is its help.
            let is_comment = line.starts_with("//") && !path.starts_with("cli/src/args");
            if !is_comment && command.is_match(&own_unit.replace_all(line, "")) {
                found.entry(path.display().to_string()).or_default().push(line.to_owned());
            }
        }
    }
    found
}

fn reaches_users(path: &Path) -> bool {
    let has_part = |names: &[&str]| path.iter().any(|part| names.iter().any(|name| part == *name));
    let is_shipped =
        has_part(&["src"]) || ["docs", "images", "README.md"].iter().any(|top| path.starts_with(top));

    is_shipped && !has_part(&["tests", "tests.rs", "design"])
}
