//! The file of the ban queue: one line of JSON for each `block` or `unblock`, the oldest first. `ctl` appends, and the node sends.
//!
//! The node overwrites the first byte of each line that it has sent, so that a restart does not repeat the command. It empties the file
//! after the last line. The file is locked for each access, but never during a request.

use std::fs::{DirBuilder, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use appliance_resources::command::CommandSpec;
use rustix::fs::OFlags;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

const FILE: &str = "ban-queue";

/// Upper limit for the file, which is usually in memory. It has room for about 40,000 bans.
const QUEUE_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The first byte of a line that was sent.
const SENT: &[u8] = b"#";

/// A queued command, with the values that its request sends as HTTP headers.
#[derive(Serialize, Deserialize)]
pub struct Entry {
    /// The command.
    pub spec: CommandSpec,
    pub(crate) reason: Option<String>,
    /// The SSH session of the author, whose address must not be blocked.
    pub(crate) session: Option<String>,
    /// The ports of the tunnel that carries this session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tun_ports: Option<String>,
}

/// The open file, and the byte offset at which the node continues to read.
pub struct Queue {
    file: File,
    position: u64,
}

impl Queue {
    /// The path of the queue for the node with this socket.
    pub fn path(socket: &Path) -> PathBuf {
        socket.with_file_name(FILE)
    }

    /// Opens or creates the file. At boot, the node may not have created its directory yet.
    pub fn open(path: &Path) -> io::Result<Queue> {
        if let Some(directory) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
        }
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
            .open(path)?;
        // The node sends the commands with its own rights, so other users must not be able to add one.
        let metadata = file.metadata()?;
        if metadata.uid() != geteuid().as_raw() || metadata.mode() & 0o022 != 0 {
            return Err(io::Error::other("another user can write this file; delete it"));
        }
        Ok(Queue { file, position: 0 })
    }

    /// Appends a command, and closes the file.
    pub(crate) fn push(self, entry: &Entry) -> io::Result<()> {
        // The line break comes before the entry, because a full disk may have cut off the previous line.
        let line = format!("\n{}", serde_json::to_string(entry)?);
        self.file.lock()?;
        let end = self.file.metadata()?.len();
        if end + line.len() as u64 > QUEUE_BYTES_MAX {
            return Err(io::Error::other("the queue is full; check that the node runs and has a quorum"));
        }
        self.file.write_all_at(line.as_bytes(), end)
    }

    /// Returns the oldest command that was not sent. If another process has the lock, this fails with `WouldBlock` instead of waiting.
    pub fn first(&mut self) -> io::Result<Option<Entry>> {
        self.file.try_lock()?;
        let entry = self.read_first();
        self.file.unlock()?;
        entry
    }

    /// Marks the command that [`Queue::first`] has returned as sent.
    pub fn remove_first(&self) -> io::Result<()> {
        self.file.write_all_at(SENT, self.position)
    }

    /// Advances `position` to the first line that is neither sent nor damaged. If there is none, empties the file.
    fn read_first(&mut self) -> io::Result<Option<Entry>> {
        self.file.seek(SeekFrom::Start(self.position))?;
        for line in BufReader::new((&self.file).take(QUEUE_BYTES_MAX)).split(b'\n') {
            let line = line?;
            if !line.is_empty() && !line.starts_with(SENT) {
                match serde_json::from_slice(&line) {
                    Ok(entry) => return Ok(Some(entry)),
                    Err(error) => tracing::warn!("ignoring a damaged line in the queue of bans: {error}"),
                }
            }
            self.position += line.len() as u64 + 1;
        }

        self.position = 0;
        self.file.set_len(0)?;
        Ok(None)
    }
}
