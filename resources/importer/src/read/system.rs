//! The importer's access to the host. The caller implements `System`, through which the importer reads files and runs programs such as
//! `nft`. An `Input` is the resulting text, together with its name for messages.

use std::io;
use std::path::{Path, PathBuf};

use appliance_resources::text;

use crate::model::firewall::Origin;

/// Upper limit for a file with all that it includes.
pub const FILE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The host on which the import runs.
pub trait System {
    /// The content of a file. An implementation may stop after [`FILE_BYTES_MAX`] + 1 bytes, which is enough to detect too large a file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// The paths in a folder. Empty if it does not exist.
    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>>;

    /// The output of a program. If it fails, the error has its message.
    fn run(&self, program: &str, arguments: &[&str], input: &str) -> io::Result<String>;
}

/// A file, or the output of a program.
pub(crate) struct Input {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

impl Input {
    pub(crate) fn new(name: impl Into<PathBuf>, text: impl Into<String>) -> Input {
        Input { path: name.into(), text: text.into() }
    }

    /// Reads the first of these files that exists, and normalises its encoding and its line ends.
    pub(crate) fn find(system: &dyn System, paths: &[impl AsRef<Path>]) -> Result<Option<Input>, String> {
        for path in paths.iter().map(AsRef::as_ref) {
            let bytes = match system.read(path) {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
            };
            if bytes.len() > FILE_BYTES_MAX {
                return Err(format!("{} has more than {FILE_BYTES_MAX} bytes", path.display()));
            }

            let text =
                text::decode_foreign(&bytes).map_err(|error| format!("{}: {error}", path.display()))?;
            let text = text.replace('\u{a0}', " ");
            return Ok(Some(Input::new(path, text.replace(['\u{feff}', '\u{1a}'], ""))));
        }
        Ok(None)
    }

    /// Runs a program and returns its output. `None` if the program is not installed.
    pub(crate) fn of_program(
        system: &dyn System,
        program: &str,
        arguments: &[&str],
    ) -> Result<Option<Input>, String> {
        match system.run(program, arguments, "") {
            Ok(text) => Ok(Some(Input::new(program, text))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("cannot read the rules with {program}, which needs root: {error}")),
        }
    }

    pub(crate) fn lines(&self) -> impl Iterator<Item = Origin> {
        self.text
            .lines()
            .zip(1..)
            .map(|(text, number)| Origin { place: self.place(number), text: text.trim().to_owned() })
    }

    /// `PATH:LINE`, for messages.
    pub(crate) fn place(&self, line: u32) -> String {
        format!("{}:{line}", self.path.display())
    }

    /// Whether any line starts with one of these texts, after its indentation.
    pub(crate) fn has_line(&self, beginnings: &[&str]) -> bool {
        self.text
            .lines()
            .any(|line| beginnings.iter().any(|beginning| line.trim_start().starts_with(beginning)))
    }

    /// The path of another file in the same folder.
    pub(crate) fn beside(&self, name: &str) -> PathBuf {
        self.path.with_file_name(name)
    }

    /// The last value of a variable in a file with lines such as `NAME="value"`.
    pub(crate) fn setting(&self, name: &str) -> Option<&str> {
        let value =
            self.text.lines().rev().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix('='))?;
        Some(value.split('#').next()?.trim().trim_matches(['"', '\'']))
    }
}
