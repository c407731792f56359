//! Reads the output of `ipset save`, for the rules of iptables with `--match-set`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::compact::CollectMap;

use super::system::{Input, System};
use crate::model::addresses;

/// The sets of permanent addresses, by IP version and name. A set with timeouts, or one that a rule fills, is left out, so a rule that uses
/// it counts as unknown.
#[derive(Default)]
pub(super) struct Sets(BTreeMap<(Family, String), Ranges>);

impl Sets {
    /// The sets that `rules` can use. They come from the first of `files` that exists, or else from the kernel.
    pub(super) fn for_rules(system: &dyn System, rules: &Input, files: &[PathBuf]) -> Result<Sets, String> {
        if !rules.text.contains("--match-set") {
            return Ok(Sets::default());
        }

        let input = match Input::find(system, files)? {
            Some(file) => Some(file),
            None => Input::of_program(system, "ipset", &["save"])?,
        };
        let mut sets = match input {
            Some(input) => Sets::parse(&input)?,
            None => Sets::default(),
        };

        // A set that a rule changes has no permanent content.
        let words = Vec::from_iter(rules.text.split_whitespace());
        for pair in words.windows(2).filter(|pair| ["--add-set", "--del-set"].contains(&pair[0])) {
            sets.0.retain(|(_, name), _| name != pair[1]);
        }
        Ok(sets)
    }

    pub(super) fn get(&self, family: Family, name: &str) -> Option<Ranges> {
        self.0.get(&(family, name.to_owned())).cloned()
    }

    fn parse(input: &Input) -> Result<Sets, String> {
        let mut sets = BTreeMap::new();
        for line in input.lines().filter(|line| !line.text.is_empty() && !line.text.starts_with('#')) {
            let words: Vec<&str> =
                line.text.split_whitespace().take_while(|word| !word.starts_with('"')).collect();
            let is_plain =
                !words.iter().any(|word| ["timeout", "netmask", "bitmask", "nomatch"].contains(word));
            match words[..] {
                ["create", name, "hash:ip" | "hash:net" | "bitmap:ip", ..] if is_plain => {
                    let family = if words.contains(&"inet6") { Family::V6 } else { Family::V4 };
                    sets.insert(name.to_owned(), (family, Vec::new()));
                }
                ["add", name, entry, ..] if is_plain => {
                    if let Some((family, ranges)) = sets.get_mut(name) {
                        ranges.push(
                            addresses::parse(*family, entry)
                                .ok_or_else(|| line.error("this is no address of the set's family"))?,
                        );
                    }
                }

                // Any other type, option or entry makes the whole set unknown.
                ["create" | "add", name, ..] => {
                    sets.remove(name);
                }
                _ => return Err(line.error("this is no line of `ipset save`")),
            }
        }
        let entry = |(name, (family, ranges)): (String, (Family, Vec<_>))| {
            let addresses = Ranges::new(ranges).named(&name);
            ((family, name), addresses)
        };
        Ok(Sets(sets.into_iter().map(entry).collect_map()))
    }
}
