//! Reads the addresses of a list from the output of `ipset save`:
//!
//! ```text
//! create blocked hash:net family inet
//! add blocked 203.0.113.0/24
//! ```
//!
//! The file may have one set for each IP version. What a list cannot express, such as `nomatch`, is an error.

use std::collections::BTreeMap;

use super::record::{Collector, FileError, no_entry};

/// Whether the first line that is no comment is a command of ipset.
pub(super) fn is_saved_set(text: &str) -> bool {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(|line| ["create ", "add ", "flush "].iter().any(|verb| line.starts_with(verb)))
}

pub(super) fn read(text: &str, collector: &mut Collector) -> Result<(), FileError> {
    let mut sets = Sets::default();
    for (index, line) in text.lines().enumerate() {
        sets.read_line(line, collector).map_err(|why| FileError::at(index + 1, why))?;
    }
    Ok(())
}

/// Upper limit for the words that are read from a line. No command of ipset has more before its comment.
const WORDS_MAX: usize = 32;

#[derive(Default)]
struct Sets<'a> {
    /// The value of the option `netmask` or `bitmask` of each set that has one. Such a set prints its networks without a prefix length.
    lengths: BTreeMap<&'a str, &'a str>,
    /// The set with the IPv4 entries.
    ipv4: Option<&'a str>,
    /// The set with the IPv6 entries.
    ipv6: Option<&'a str>,
}

impl<'a> Sets<'a> {
    fn read_line(&mut self, line: &'a str, collector: &mut Collector) -> Result<(), String> {
        let unquoted = line.split('"').step_by(2).flat_map(str::split_whitespace);
        let words: Vec<&str> = unquoted.take_while(|word| !word.starts_with('#')).take(WORDS_MAX).collect();
        match words[..] {
            [] | ["COMMIT"] => Ok(()),
            ["flush", set] if self.ipv4 != Some(set) && self.ipv6 != Some(set) => Ok(()),
            ["create", set, ref options @ ..] => {
                if let Some(option) = options.windows(2).find(|pair| matches!(pair[0], "netmask" | "bitmask"))
                {
                    self.lengths.insert(set, option[1]);
                }
                Ok(())
            }
            ["add", _, _, ref options @ ..] if options.contains(&"nomatch") => {
                Err("has an exception (nomatch), which a list cannot have".to_owned())
            }
            ["add", set, entry, ..] => self.add(set, entry, collector),
            _ => Err(no_entry(line)),
        }
    }

    fn add(&mut self, set: &'a str, entry: &str, collector: &mut Collector) -> Result<(), String> {
        // Of two sets for one IP version, one may have the addresses to allow and the other those to block.
        let known = if entry.contains(':') { &mut self.ipv6 } else { &mut self.ipv4 };
        if *known.get_or_insert(set) != set {
            return Err("begins a second set; select one with `ipset save NAME`".to_owned());
        }
        match self.lengths.get(set) {
            Some(length) => collector.add(&format!("{entry}/{length}")),
            None => collector.add(entry),
        }
    }
}
