//! A map as the state machine of this crate's tests. Its durable copy is a text file.

use std::{
    collections::BTreeMap,
    fmt, fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::sync::{mpsc, oneshot};

use crate::{
    message::SnapshotBody,
    state_machine::{Export, StateMachine},
};

/// A map from text to text. A command is `key=value`, and its outcome is the previous value.
pub(crate) struct Map {
    applied: u64,
    values: BTreeMap<String, String>,
    /// The hash over the commands up to each index.
    hashes: BTreeMap<u64, [u8; 32]>,
    file: MapFile,
    fail_at: Option<u64>,
}

/// The durable copy of a map. The export thread writes it too.
#[derive(Clone)]
struct MapFile {
    path: PathBuf,
    /// The last entry in the file.
    applied: Arc<Mutex<u64>>,
    slow_disk: Option<SlowDisk>,
}

/// Gets a sender for each flush. The flush hangs until the test drops that sender, or the receiver of this channel.
pub(crate) type SlowDisk = mpsc::UnboundedSender<oneshot::Sender<()>>;

impl MapFile {
    fn applied(&self) -> MutexGuard<'_, u64> {
        self.applied.lock().expect("no panic while the map's file is written")
    }

    /// Replaces the file, unless it holds a newer map already.
    fn flush(&self, applied: u64, text: &str) {
        if let Some(disk) = &self.slow_disk {
            let (flush, finished) = oneshot::channel();
            drop(disk.send(flush));
            let _ = finished.blocking_recv();
        }

        let mut in_file = self.applied();
        if applied > *in_file {
            fs::write(&self.path, text).expect("write the map");
            *in_file = applied;
        }
    }
}

impl Map {
    /// Reads the durable copy in `dir`. Without one the map is empty.
    pub(crate) fn open(dir: &Path) -> Map {
        let file = MapFile { path: dir.join("map"), applied: Arc::default(), slow_disk: None };
        let (values, hashes) = (BTreeMap::new(), BTreeMap::new());
        let mut map = Map { applied: 0, values, hashes, file, fail_at: None };
        if let Ok(text) = fs::read_to_string(&map.file.path) {
            map.read(&text);
            *map.file.applied() = map.applied;
        }
        map
    }

    /// Lets the test decide when each flush ends.
    pub(crate) fn with_slow_disk(mut self, disk: Option<SlowDisk>) -> Map {
        self.file.slow_disk = disk;
        self
    }

    /// Panics when this entry is applied.
    pub(crate) fn failing_at(mut self, index: u64) -> Map {
        self.fail_at = Some(index);
        self
    }

    /// Changes the history hash, as if a bit of the state had flipped.
    pub(crate) fn corrupt(&mut self) {
        let (revision, hash) = self.history_hash();
        self.hashes.insert(revision, hash.map(|byte| byte ^ 1));
    }

    fn extend_history(&mut self, index: u64, command: &[u8]) {
        let mut hash = self.history_hash().1;
        for (at, byte) in command.iter().enumerate() {
            hash[at % 32] = hash[at % 32].rotate_left(3) ^ byte;
        }
        self.hashes.insert(index, hash);
    }

    fn read(&mut self, text: &str) {
        let mut lines = text.lines();
        self.applied = lines.next().and_then(|line| line.parse().ok()).expect("the map's applied index");
        let (revision, hash) = lines.next().and_then(|line| line.split_once(' ')).expect("the map's hash");
        let bytes = (0..32).map(|at| u8::from_str_radix(&hash[2 * at..2 * at + 2], 16).expect("a hash"));
        let hash = bytes.collect::<Vec<u8>>().try_into().expect("a hash");
        self.hashes = BTreeMap::from([(revision.parse().expect("a revision"), hash)]);
        self.values =
            lines.filter_map(|line| line.split_once('=')).map(|(k, v)| (k.into(), v.into())).collect();
    }

    fn write(&self) -> String {
        let values: String = self.values.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
        let (revision, hash) = self.history_hash();
        let hash: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{}\n{revision} {hash}\n{values}", self.applied)
    }
}

impl fmt::Display for Map {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values: Vec<String> = self.values.iter().map(|(key, value)| format!("{key}={value}")).collect();
        write!(f, "@{} {{{}}}", self.applied, values.join(" "))
    }
}

impl StateMachine for Map {
    fn check(command: &[u8]) -> Result<(), String> {
        let text = std::str::from_utf8(command).map_err(|error| error.to_string())?;
        text.split_once('=').map(|_| ()).ok_or_else(|| format!("{text:?} is not key=value"))
    }

    fn applied_index(&self) -> u64 {
        self.applied
    }

    fn apply(&mut self, batch: &[(u64, &[u8])]) -> Vec<Vec<u8>> {
        batch
            .iter()
            .map(|(index, command)| {
                assert!(self.fail_at != Some(*index), "injected: the state's disk failed at entry {index}");
                assert!(
                    self.applied == 0 || *index == self.applied + 1,
                    "entry {index} after {}",
                    self.applied
                );
                self.applied = *index;
                let text = std::str::from_utf8(command).expect("a checked command");
                let Some((key, value)) = text.split_once('=') else { return Vec::new() };
                self.extend_history(*index, command);
                self.values.insert(key.to_owned(), value.to_owned()).unwrap_or_default().into_bytes()
            })
            .collect()
    }

    fn checkpoint(&mut self) {
        self.file.flush(self.applied, &self.write());
    }

    fn export(&self) -> Export {
        let (file, applied, text) = (self.file.clone(), self.applied, self.write());
        Box::new(move || {
            file.flush(applied, &text);
            Ok(text.len() as u64)
        })
    }

    fn log_may_be_compacted_to(&self) -> u64 {
        *self.file.applied()
    }

    fn purge(&mut self) {}

    fn snapshot(&self) -> SnapshotBody {
        let text = self.write();
        Arc::new(move |out| out.write_all(text.as_bytes()).map_err(|error| error.to_string()))
    }

    fn restore(&mut self, file: &Path) {
        self.read(&fs::read_to_string(file).expect("a snapshot is text"));
        self.checkpoint();
    }

    fn check_snapshot(file: &Path) -> Result<u64, String> {
        let text = fs::read_to_string(file).map_err(|error| error.to_string())?;
        text.lines().next().and_then(|line| line.parse().ok()).ok_or_else(|| "no applied index".to_owned())
    }

    fn history_hash(&self) -> (u64, [u8; 32]) {
        self.hashes.last_key_value().map_or_else(Default::default, |(revision, hash)| (*revision, *hash))
    }

    fn history_hash_at(&self, revision: u64) -> Option<[u8; 32]> {
        self.hashes.get(&revision).copied()
    }
}
