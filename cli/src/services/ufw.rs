//! Reads the application profiles of ufw: INI files with a section for each name, and a line such as `ports=137,138/udp|6000:6007/tcp|53`.

use std::path::Path;

use appliance_planner::ports::Ports;

use super::profiles::{Profile, Profiles, numbered, read_text};

const FOLDER: &str = "etc/ufw/applications.d";

/// The endings of the copies that editors and package managers leave beside a file.
const COPIES: [&str; 8] =
    ["~", ".dpkg-new", ".dpkg-old", ".dpkg-dist", ".dpkg-bak", ".rpmnew", ".rpmsave", ".rpmorig"];

pub(super) fn read(root: &Path, profiles: &mut Profiles) {
    for file in profiles.files(&root.join(FOLDER)) {
        let file_name = file.file_name().unwrap_or_default().to_string_lossy();
        if file_name.starts_with('.') || COPIES.iter().any(|ending| file_name.ends_with(ending)) {
            continue;
        }

        match read_text(&file) {
            Ok(text) => profiles.all.extend(sections(&text).into_iter().map(|(name, values)| Profile {
                name: name.to_owned(),
                file: file.clone(),
                ports: ports(&values),
                left_out: Vec::new(),
            })),
            Err(why) => {
                profiles.unread.push(format!("cannot read the profiles in {}: {why}", file.display()))
            }
        }
    }
}

/// The name of each section, with the value of each of its `ports` lines.
fn sections(text: &str) -> Vec<(&str, Vec<String>)> {
    let mut sections: Vec<(&str, Vec<String>)> = Vec::new();
    // The indentation of the last key, and whether that key is `ports`.
    let mut last_key: Option<(usize, bool)> = None;

    for line in text.lines() {
        let content = line.trim();
        if content.is_empty() || content.starts_with(['#', ';']) {
            continue;
        }

        // A line that is indented further continues the value of the last key.
        let indentation = line.len() - line.trim_start().len();
        if let Some((key_indentation, is_ports)) = last_key
            && indentation > key_indentation
        {
            if is_ports && let Some(value) = sections.last_mut().and_then(|(_, values)| values.last_mut()) {
                *value += &format!(" {content}");
            }
        } else if let Some(header) = content.strip_prefix('[') {
            sections.push((header.split(']').next().unwrap_or_default().trim(), Vec::new()));
            last_key = None;
        } else if let Some((key, value)) = content.split_once(['=', ':']) {
            let is_ports = key.trim().eq_ignore_ascii_case("ports");
            if is_ports && let Some((_, values)) = sections.last_mut() {
                values.push(value.trim().to_owned());
            }
            last_key = Some((indentation, is_ports));
        }
    }

    sections.retain(|(name, _)| !name.is_empty());
    sections
}

/// Parses the `ports` lines of a section, which must have exactly one.
fn ports(values: &[String]) -> Result<Vec<Ports>, String> {
    let [value] = values else {
        return Err(format!("it needs one line with ports=, and has {}", values.len()));
    };

    let mut ports = Vec::new();
    for group in value.split('|') {
        let (ranges, protocol) = match group.split_once('/') {
            Some((ranges, protocol)) => (ranges, Some(protocol)),
            None => (group, None),
        };
        for range in ranges.split(',') {
            ports.push(numbered(range, protocol)?);
        }
    }
    Ok(ports)
}
