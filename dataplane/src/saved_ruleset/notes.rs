//! The file `notes` beside the saved ruleset. It has what the node needs after a restart, and cannot read from the nft script.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::policy::bindings::Bindings;
use crate::saved_ruleset::checksum;

const NOTES_FILE: &str = "notes";

/// Stored as one line of JSON, and a checksum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notes {
    /// The interfaces that each endpoint has protected, and keeps protecting (`policy::bindings`).
    pub(crate) bindings: Bindings,
    /// A hash of the rules of each chain, as the kernel has them.
    pub(crate) chains: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "DnsNotes::is_empty")]
    pub(crate) dns: DnsNotes,
}

/// What the rules that match DNS names need after a start, before the store is read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DnsNotes {
    /// The patterns of each outgoing rule.
    pub(crate) patterns: Vec<Vec<String>>,
    /// The last addresses of each name in an incoming rule.
    pub(crate) followed: BTreeMap<String, BTreeSet<IpAddr>>,
}

impl DnsNotes {
    fn is_empty(&self) -> bool {
        *self == DnsNotes::default()
    }
}

impl Notes {
    /// Reads the file. The notes are empty if it is damaged, or missing because an older version has saved the ruleset.
    pub(super) fn read(directory: &Path) -> Notes {
        let path = directory.join(NOTES_FILE);
        let Ok(bytes) = fs::read(&path) else { return Notes::default() };
        let checked = checksum::verify(&bytes);
        serde_json::from_str(&checked.text).ok().filter(|_| checked.valid).unwrap_or_else(|| {
            warn!(
                "{} is damaged, so endpoints protect only the interfaces that they match now",
                path.display()
            );
            Notes::default()
        })
    }

    /// Replaces the file atomically, unless it has this content.
    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        let (path, new) = (directory.join(NOTES_FILE), directory.join(format!("{NOTES_FILE}.new")));
        let text = checksum::append(&(serde_json::to_string(self)? + "\n"));
        if fs::read_to_string(&path).is_ok_and(|old| old == text) {
            return Ok(());
        }
        fs::create_dir_all(directory)?;
        let mut file = File::create(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(new, path)?;
        File::open(directory)?.sync_all()
    }
}
