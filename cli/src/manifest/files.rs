//! Reads the files that `-f` names: a file, the manifests in a directory, or standard input.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use appliance_resources::compact::CompactSort;
use appliance_resources::{manifest, text};

use crate::args::Input;
use crate::environment::Environment;
use crate::exit::CommandError;

/// Upper limit for one file. calicoctl allows 10 MiB for each document in it.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Files with other extensions are ignored in a directory.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// The name and the text of every file that `-f` names.
pub(crate) fn read_files(
    input: &Input,
    env: &mut Environment,
) -> Result<Vec<(String, String)>, CommandError> {
    let path = input.filename.as_deref().ok_or("must specify --filename")?;
    if path == Path::new("-") {
        return Ok(vec![("-".to_string(), read_text("-", &mut env.stdin)?)]);
    }

    let fail = |path: &Path, error: &io::Error| {
        CommandError::from(format!("failed to execute command: {}", open_error(path, error)))
    };
    let metadata = fs::metadata(path).map_err(|error| fail(path, &error))?;
    let files =
        if metadata.is_dir() { manifest_files(path, input.recursive)? } else { vec![path.to_path_buf()] };

    let mut texts = Vec::new();
    for file in files {
        let mut opened = File::open(&file).map_err(|error| fail(&file, &error))?;
        let name = file.display().to_string();
        let text = read_text(&name, &mut opened)?;
        // A file is skipped only for its content, also in a hidden directory: a policy that is left out could open a host.
        if metadata.is_dir() && manifest::is_foreign(&text) {
            env.console.err(format!(
                "Note: skipped {name}: it is not a manifest, because it has no apiVersion, kind or spec\n"
            ));
        } else {
            texts.push((name, text));
        }
    }
    Ok(texts)
}

/// The first manifest in a sub-directory that is left out, because `-R` is missing.
pub(crate) fn first_unread(input: &Input) -> Result<Option<PathBuf>, CommandError> {
    let Some(path) = input.filename.as_deref().filter(|path| path.is_dir() && !input.recursive) else {
        return Ok(None);
    };
    let is_foreign = |file: &Path| {
        let text = File::open(file).ok().and_then(|mut opened| read_text("", &mut opened).ok());
        text.is_some_and(|text| manifest::is_foreign(&text))
    };
    let read = manifest_files(path, input.recursive)?;
    let recursive = true;
    Ok(manifest_files(path, recursive)?.into_iter().find(|file| !read.contains(file) && !is_foreign(file)))
}

fn read_text(name: &str, reader: &mut dyn Read) -> Result<String, CommandError> {
    let mut bytes = Vec::new();
    let read = reader.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(|error| format!("failed to execute command: read {name}: {error}"))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(CommandError::from(format!(
            "failed to execute command: {name} is larger than {FILE_BYTES_MAX} bytes; split it"
        )));
    }
    text::decode(&bytes).map_err(|error| {
        CommandError::from(format!("failed to execute command: {name}:{}: {error}", error.line))
    })
}

/// The manifest files of a directory in lexical order. Symbolic links to directories are not followed.
fn manifest_files(path: &Path, recursive: bool) -> Result<Vec<PathBuf>, CommandError> {
    let fail = |error: io::Error| {
        CommandError::from(format!("failed to execute command: {}", open_error(path, &error)))
    };
    let mut entries = fs::read_dir(path).map_err(fail)?.collect::<Result<Vec<_>, _>>().map_err(fail)?;
    entries.compact_sort_by_key(fs::DirEntry::file_name);
    let mut files = Vec::new();
    for entry in entries {
        let (path, kind) = (entry.path(), entry.file_type().map_err(fail)?);
        if kind.is_dir() {
            if recursive {
                files.extend(manifest_files(&path, recursive)?);
            }
        } else if is_manifest(&path) && !path.is_dir() {
            files.push(path);
        }
    }
    Ok(files)
}

fn is_manifest(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
    EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known))
}

/// The message of Go's `os.Open`, as in calicoctl.
fn open_error(path: &Path, error: &io::Error) -> String {
    let reason = match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_string(),
        io::ErrorKind::PermissionDenied => "permission denied".to_string(),
        _ => error.to_string(),
    };
    format!("open {}: {reason}", path.display())
}
