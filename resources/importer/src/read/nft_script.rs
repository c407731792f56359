//! Reads an `nftables.conf`. Only nft can parse such a file, so nft loads it into a new, empty network namespace, and lists the result.

use std::path::{Path, PathBuf};

use appliance_resources::compact::CompactSort;

use super::nft::{self, Listing};
use super::system::{FILE_BYTES_MAX, Input, System};
use crate::model::firewall::{Firewall, Origin};

/// Upper limit for the levels of includes, as in nft.
const INCLUDE_DEPTH_MAX: usize = 16;

/// Upper limit for the included files.
const INCLUDES_MAX: usize = 1_000;

const STANDARD_INPUT: &str = "/dev/stdin:";

/// The lines of a file with its includes, and the number and size of the included files so far.
#[derive(Default)]
struct Script {
    lines: Vec<Origin>,
    files: usize,
    bytes: usize,
}

pub(super) fn read(system: &dyn System, script: &[Origin], firewall: &mut Firewall) -> Result<(), String> {
    nft::read(&load(system, script)?, script, firewall)
}

/// Lets nft load the lines in a new network namespace, and returns its listing.
pub(super) fn load(system: &dyn System, script: &[Origin]) -> Result<Listing, String> {
    let text: String = script.iter().map(|line| format!("{}\n", by_names(&line.text))).collect();
    let commands = format!(
        "nft -f - >/dev/null && nft {} list ruleset && nft {} list ruleset",
        nft::JSON_FLAGS,
        nft::TEXT_FLAGS
    );
    let output = system.run("unshare", &["--net", "sh", "-c", &commands], &text);
    let output = output.map_err(|error| describe(&error.to_string(), script))?;
    let (json, listing) = output.split_once('\n').unwrap_or((&output, ""));
    Ok(Listing { objects: nft::objects(json)?, text: listing.to_owned() })
}

/// The lines of a file and of all that it includes, without comments.
pub(super) fn with_includes(system: &dyn System, input: &Input) -> Result<Vec<Origin>, String> {
    let mut script = Script::default();
    script.add(system, input, input, 0)?;
    Ok(script.lines)
}

impl Script {
    /// Adds the lines of `input`, and replaces each include by the lines of its files. `main` is the file that the user has named.
    fn add(&mut self, system: &dyn System, main: &Input, input: &Input, depth: usize) -> Result<(), String> {
        for mut line in input.lines() {
            line.text = without_comment(&line.text).to_owned();
            // The parts at even positions are outside of quotes.
            let parts: Vec<&str> = line.text.split('"').map(str::trim).collect();
            let pattern = match parts[..] {
                [""] => continue,
                ["include", pattern, "" | ";"] => pattern,
                [.., _, _] if parts.iter().step_by(2).any(|code| code.ends_with("include")) => {
                    return Err(line.error("put each include on a line of its own"));
                }
                _ => {
                    self.lines.push(line);
                    continue;
                }
            };
            for included in find(system, main, pattern).map_err(|why| line.error(why))? {
                let Some(included) = Input::find(system, &[included])? else { continue };
                self.files += 1;
                self.bytes += included.text.len();
                if depth == INCLUDE_DEPTH_MAX || self.files > INCLUDES_MAX || self.bytes > FILE_BYTES_MAX {
                    return Err(line.error(format!(
                        "the includes have a loop, or more than {INCLUDE_DEPTH_MAX} levels, {INCLUDES_MAX} files or {FILE_BYTES_MAX} bytes"
                    )));
                }
                self.add(system, main, &included, depth + 1)?;
            }
        }
        Ok(())
    }
}

/// The files of an include. A relative path begins at the main file, or else in `/etc`.
fn find(system: &dyn System, main: &Input, pattern: &str) -> Result<Vec<PathBuf>, String> {
    let name = pattern.rsplit('/').next().unwrap_or(pattern);
    let stars_max = usize::from(name.contains('*'));
    if pattern.contains(['?', '[']) || pattern.matches('*').count() > stars_max {
        return Err("a path can have one * in its last part; import the live rules without -f".to_owned());
    }

    let matches = |found: &str| match name.split_once('*') {
        Some((start, end)) => {
            !found.starts_with('.') && found.strip_prefix(start).is_some_and(|rest| rest.ends_with(end))
        }
        None => found == name,
    };

    for path in [Path::new(".").join(main.beside(pattern)), Path::new("/etc").join(pattern)] {
        let mut files = system.list(path.parent().unwrap_or(&path)).map_err(|error| error.to_string())?;
        files.retain(|file| matches(&file.file_name().unwrap_or_default().to_string_lossy()));
        if !files.is_empty() {
            files.compact_sort();
            return Ok(files);
        }
    }
    if name.contains('*') { Ok(Vec::new()) } else { Err("this file does not exist".to_owned()) }
}

fn without_comment(line: &str) -> &str {
    let mut is_quoted = false;
    for (position, letter) in line.char_indices() {
        match letter {
            '"' => is_quoted = !is_quoted,
            '#' if !is_quoted => return line[..position].trim_end(),
            _ => {}
        }
    }
    line
}

/// Rewrites the matches of an interface's index to matches of its name: `iif eth0` becomes `iifname eth0`. An index needs the interface,
/// which is missing in the new namespace, and early in a boot. The `iif` in a `fib` lookup stays.
pub(crate) fn by_names(line: &str) -> String {
    let is_separator = |letter: char| letter.is_whitespace() || "{};\"!=".contains(letter);
    let (mut text, mut is_lookup, mut is_quoted) = (String::new(), false, false);
    for part in line.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        is_lookup =
            word == "fib" || (is_lookup && ["", ".", "saddr", "daddr", "mark", "iif", "oif"].contains(&word));
        text += match word {
            _ if is_lookup || is_quoted => word,
            "iif" => "iifname",
            "oif" => "oifname",
            "iface_index" => "ifname",
            _ => word,
        };
        text += &part[word.len()..];
        is_quoted ^= part.ends_with('"');
    }
    text
}

/// Replaces the position in an error of nft, such as `/dev/stdin:7:3-9: Error: …`, by that in the user's file.
fn describe(error: &str, script: &[Origin]) -> String {
    let located = error.lines().find_map(|line| {
        let (number, rest) = line.strip_prefix(STANDARD_INPUT)?.split_once(':')?;
        let origin = script.get(number.parse::<usize>().ok()?.checked_sub(1)?).or(script.last())?;
        let why = rest.split_once("Error: ")?.1;
        Some(origin.error(format!(
            "nft refuses this: {why}. If it needs a device or DNS, import the live rules without -f"
        )))
    });
    located.unwrap_or_else(|| {
        format!("cannot load the file with nft in a new network namespace, which needs root: {error}")
    })
}
