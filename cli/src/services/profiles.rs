//! The application profiles of a machine, and the code that the readers for ufw and firewalld share. An *application profile* is a name for
//! some ports, such as `Nginx Full`, and has nothing to do with Calico's kind Profile.
//!
//! A damaged profile is stored with its error, which is reported only if a command uses its name. So it cannot break another name.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use appliance_planner::ports::Ports;
use appliance_planner::rule::profiles::key;
use appliance_planner::text::quoted;
use appliance_resources::compact::CompactSort;
use appliance_resources::text;

/// Upper limit for the size of a file with profiles.
const FILE_BYTES_MAX: usize = 256 * 1024;

/// Upper limit for the files in one folder.
const FILES_MAX: usize = 4_096;

/// All profiles of ufw and firewalld.
#[derive(Default)]
pub(super) struct Profiles {
    pub(super) all: Vec<Profile>,
    /// The files and folders whose profiles are unknown, each with the cause.
    pub(super) unread: Vec<String>,
}

/// A name that a package or an administrator has given to some ports.
pub(super) struct Profile {
    pub(super) name: String,
    pub(super) file: PathBuf,
    /// The error says what is wrong with the file.
    pub(super) ports: Result<Vec<Ports>, String>,
    /// The parts that no rule can express.
    pub(super) left_out: Vec<String>,
}

impl Profiles {
    /// The profiles with this name in any spelling.
    pub(super) fn named(&self, name: &str) -> Vec<&Profile> {
        let wanted = key(name);
        self.all.iter().filter(|profile| key(&profile.name) == wanted).collect()
    }

    /// The files in a folder, in alphabetical order. A machine without the folder has no such profiles.
    pub(super) fn files(&mut self, folder: &Path) -> Vec<PathBuf> {
        let entries = match fs::read_dir(folder) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Vec::new(),
            Err(error) => {
                self.unread.push(format!("cannot read the profiles in {}: {error}", folder.display()));
                return Vec::new();
            }
        };

        let mut files = Vec::from_iter(entries.flatten().take(FILES_MAX + 1).map(|entry| entry.path()));
        if files.len() > FILES_MAX {
            self.unread
                .push(format!("{} has more than {FILES_MAX} files, so some are not read", folder.display()));
        }

        // Opening a named pipe would block.
        files.retain(|file| file.is_file());
        files.compact_sort();
        files
    }
}

impl Profile {
    /// At least one port, or the reason why a command cannot use the profile.
    pub(super) fn usable_ports(&self) -> Result<&[Ports], String> {
        let why = match &self.ports {
            Ok(ports) if !ports.is_empty() => return Ok(ports),
            Ok(_) if self.left_out.is_empty() => "it has no ports".to_owned(),
            Ok(_) => format!("it has only {}", self.left_out.join(", and ")),
            Err(why) => why.clone(),
        };
        Err(format!("cannot use the profile {} in {}: {why}", quoted(&self.name), self.file.display()))
    }
}

/// The text of a file, with `\n` as line end and without a byte order mark.
pub(super) fn read_text(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? > FILE_BYTES_MAX {
        return Err(format!("it has more than {FILE_BYTES_MAX} bytes"));
    }

    Ok(text::decode_foreign(&bytes).map_err(|error| error.to_string())?.replace(['\u{feff}', '\u{1a}'], ""))
}

/// Parses one port or range of a profile. Only numbers are accepted, so that a word such as `any` cannot open more.
pub(super) fn numbered(range: &str, protocol: Option<&str>) -> Result<Ports, String> {
    let range = range.trim();
    let text = protocol.map_or(range.to_owned(), |protocol| format!("{range}/{}", protocol.trim()));
    let is_numeric = range.chars().all(|letter| letter.is_ascii_digit() || "-:".contains(letter));

    match Ports::parse(std::slice::from_ref(&text), "").as_deref() {
        Ok([ports @ Ports::Range { .. }]) if is_numeric => Ok(*ports),
        _ => Err(format!("{text:?} is no valid port")),
    }
}
