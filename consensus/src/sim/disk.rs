//! The disk of a simulated member. It is in memory, and a power cut loses data that was not synced.
//!
//! The disk counts *steps* (writes, syncs, messages and transactions), so that a test can cut the power before any of them. After the cut
//! the member still runs, but nothing that it writes, sends or answers has an effect. Of each write since the last sync, the cut leaves
//! all, some or no sectors. A file that was never synced may disappear, and a deleted file may return.

use std::{
    collections::{BTreeMap, HashMap},
    io,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock, Mutex, MutexGuard},
};

use super::{rng::Rng, test_state::TestState};
use crate::panics::lock;

/// Bytes that a disk writes completely or not at all.
const SECTOR: usize = 512;

/// The simulated disks by directory.
static MOUNTED: LazyLock<Mutex<HashMap<PathBuf, Disk>>> = LazyLock::new(Mutex::default);

/// The disk of one process.
#[derive(Clone)]
pub(crate) struct Disk(Arc<Mutex<DiskState>>);

struct DiskState {
    files: BTreeMap<String, File>,
    /// Files that were deleted since the last sync of the directory.
    deleted: BTreeMap<String, Vec<u8>>,
    state_files: StateFiles,
    steps: u64,
    /// The step before which the power is cut.
    cut_at: Option<u64>,
    /// What the power cut has left. `None` while the power is on.
    after_cut: Option<Image>,
    rng: Rng,
    syncs: u64,
    sync_fails: bool,
    /// Injected bug: a sync writes only what the previous one should have written.
    early_sync: bool,
    on_power_cut: Option<Box<dyn FnOnce() + Send>>,
}

#[derive(Clone, Default)]
struct File {
    /// The content that a read returns.
    bytes: Vec<u8>,
    /// The content that survives every power cut.
    durable: Vec<u8>,
    /// The writes since the last sync.
    pending: Vec<Write>,
    /// Injected bug: what the last sync should have written.
    unsynced: Vec<Write>,
    /// Whether the file was ever synced. If not, a power cut can remove it.
    synced: bool,
}

#[derive(Clone)]
enum Write {
    At(usize, Vec<u8>),
    Truncate(usize),
    Allocate(usize),
}

/// The files of the state machine: the last export, the durable state, and later states. A database may make any of
/// the later states durable at any time.
#[derive(Clone, Default)]
pub(crate) struct StateFiles {
    pub(crate) exported: TestState,
    pub(crate) durable: TestState,
    pub(crate) later: Vec<TestState>,
}

/// The content of a disk after a power cut.
#[derive(Clone, Default)]
pub(crate) struct Image {
    pub(crate) files: BTreeMap<String, Vec<u8>>,
    pub(crate) state_files: StateFiles,
}

impl Disk {
    /// Mounts a disk with this content on `dir`.
    pub(crate) fn mount(dir: &Path, image: &Image, rng: Rng) -> Disk {
        let file = |bytes: &Vec<u8>| File {
            bytes: bytes.clone(),
            durable: bytes.clone(),
            synced: true,
            ..File::default()
        };

        let disk = Disk(Arc::new(Mutex::new(DiskState {
            files: image.files.iter().map(|(name, bytes)| (name.clone(), file(bytes))).collect(),
            deleted: BTreeMap::new(),
            state_files: image.state_files.clone(),
            steps: 0,
            cut_at: None,
            after_cut: None,
            rng,
            syncs: 0,
            sync_fails: false,
            early_sync: false,
            on_power_cut: None,
        })));

        std::fs::create_dir_all(dir).expect("create the directory of a simulated disk");
        for name in image.files.keys() {
            std::fs::write(dir.join(name), b"").expect("create the name of a simulated file");
        }
        lock(&MOUNTED).insert(dir.to_owned(), disk.clone());
        disk
    }

    /// The disk mounted on a directory.
    pub(crate) fn mounted(dir: &Path) -> Option<Disk> {
        lock(&MOUNTED).get(dir).cloned()
    }

    pub(crate) fn unmount(dir: &Path) {
        lock(&MOUNTED).remove(dir);
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        lock(&self.0)
    }

    /// Sets whether every sync fails.
    pub(crate) fn set_sync_fails(&self, fails: bool) {
        self.state().sync_fails = fails;
    }

    /// Injects the bug that a sync returns before the data is durable.
    pub(crate) fn sync_early(&self) {
        self.state().early_sync = true;
    }

    /// Sets a function that runs at the moment of the power cut.
    pub(crate) fn on_power_cut(&self, run: impl FnOnce() + Send + 'static) {
        self.state().on_power_cut = Some(Box::new(run));
    }

    /// Cuts the power after this number of steps.
    pub(crate) fn cut_in(&self, steps: u64) {
        let mut state = self.state();
        state.cut_at = Some(state.steps + steps);
    }

    /// Cancels a planned power cut.
    pub(crate) fn cancel_cut(&self) {
        self.state().cut_at = None;
    }

    /// Cuts the power now.
    pub(crate) fn cut(&self) {
        self.state().cut();
    }

    /// What a power cut would leave now. The disk goes on working.
    pub(crate) fn image(&self) -> Image {
        self.state().image()
    }

    /// The content after the power cut, if there was one.
    pub(crate) fn after_cut(&self) -> Option<Image> {
        self.state().after_cut.clone()
    }

    pub(crate) fn is_off(&self) -> bool {
        self.state().after_cut.is_some()
    }

    /// The number of syncs.
    pub(crate) fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// Counts a step: a write, a sync, a message or a transaction. The power can fail before each.
    pub(crate) fn step(&self) {
        self.state().step();
    }

    /// Changes the files of the state machine, as one step.
    pub(crate) fn change_state_files(&self, change: impl FnOnce(&mut StateFiles)) {
        let mut state = self.state();
        state.step();
        change(&mut state.state_files);
    }

    /// The files of the state machine.
    pub(crate) fn state_files(&self) -> StateFiles {
        self.state().state_files.clone()
    }

    pub(crate) fn create(&self, name: &str) {
        let mut state = self.state();
        state.step();
        // raft-engine syncs the directory after creating a file, which makes earlier deletions durable.
        state.deleted.clear();
        state.files.entry(name.to_owned()).or_default();
    }

    pub(crate) fn delete(&self, name: &str) {
        let mut state = self.state();
        state.step();
        if let Some(file) = state.files.remove(name) {
            state.deleted.insert(name.to_owned(), file.durable);
        }
    }

    pub(crate) fn size(&self, name: &str) -> usize {
        self.state().files.get(name).map_or(0, |file| file.bytes.len())
    }

    pub(crate) fn read(&self, name: &str, at: usize, buffer: &mut [u8]) -> usize {
        let state = self.state();
        let bytes = state.files.get(name).and_then(|file| file.bytes.get(at..)).unwrap_or_default();
        let read = bytes.len().min(buffer.len());
        buffer[..read].copy_from_slice(&bytes[..read]);
        read
    }

    pub(crate) fn write(&self, name: &str, at: usize, bytes: &[u8]) {
        self.state().change(name, Write::At(at, bytes.to_vec()));
    }

    pub(crate) fn truncate(&self, name: &str, size: usize) {
        self.state().change(name, Write::Truncate(size));
    }

    /// Extends the file with zeros up to this size, if it is smaller.
    pub(crate) fn allocate(&self, name: &str, size: usize) {
        self.state().change(name, Write::Allocate(size));
    }

    pub(crate) fn sync(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.step();
        state.syncs += 1;
        if state.sync_fails {
            return Err(io::Error::other("injected: input/output error"));
        }
        let early_sync = state.early_sync;
        let Some(file) = state.files.get_mut(name) else { return Ok(()) };
        file.synced = true;
        let pending = std::mem::take(&mut file.pending);
        let written = if early_sync { std::mem::replace(&mut file.unsynced, pending) } else { pending };
        written.iter().for_each(|write| write.apply(&mut file.durable));
        Ok(())
    }
}

impl DiskState {
    fn step(&mut self) {
        if self.cut_at == Some(self.steps) {
            self.cut();
        }
        self.steps += 1;
    }

    fn change(&mut self, name: &str, write: Write) {
        self.step();
        if let Some(file) = self.files.get_mut(name) {
            write.apply(&mut file.bytes);
            file.pending.push(write);
        }
    }

    fn cut(&mut self) {
        if self.after_cut.is_some() {
            return;
        }
        self.after_cut = Some(self.image());
        if let Some(run) = self.on_power_cut.take() {
            run();
        }
    }

    fn image(&mut self) -> Image {
        let rng = &mut self.rng;
        let mut image = Image { files: BTreeMap::new(), state_files: self.state_files.after_power_cut(rng) };

        for (name, file) in &self.files {
            if file.synced || rng.percent(50) {
                image.files.insert(name.clone(), file.after_power_cut(rng));
            }
        }
        for (name, bytes) in &self.deleted {
            if rng.percent(50) {
                image.files.insert(name.clone(), bytes.clone());
            }
        }
        image
    }
}

impl File {
    fn after_power_cut(&self, rng: &mut Rng) -> Vec<u8> {
        let mut bytes = self.durable.clone();
        let pending = self.unsynced.iter().chain(&self.pending);
        // None of the pending writes survive, or all of them, or random sectors.
        match rng.below(4) {
            0 => {}
            1 => pending.for_each(|write| write.apply(&mut bytes)),
            _ => pending.for_each(|write| write.apply_partly(&mut bytes, rng)),
        }
        bytes
    }
}

impl Write {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Write::At(at, written) => {
                grow(bytes, at + written.len());
                bytes[*at..at + written.len()].copy_from_slice(written);
            }
            Write::Truncate(size) => bytes.resize(*size, 0),
            Write::Allocate(size) => grow(bytes, *size),
        }
    }

    /// Applies each sector of a write, or a whole change of the size, with a probability of one half.
    fn apply_partly(&self, bytes: &mut Vec<u8>, rng: &mut Rng) {
        let Write::At(at, written) = self else {
            if rng.percent(50) {
                self.apply(bytes);
            }
            return;
        };
        let mut from = 0;
        while from < written.len() {
            let to = written.len().min((at + from) / SECTOR * SECTOR + SECTOR - at);
            if rng.percent(50) {
                Write::At(at + from, written[from..to].to_vec()).apply(bytes);
            }
            from = to;
        }
    }
}

/// Appends zeros up to this size. `Vec::resize` writes each byte singly in a build without optimisation.
fn grow(bytes: &mut Vec<u8>, size: usize) {
    bytes.append(&mut vec![0; size.saturating_sub(bytes.len())]);
}

impl StateFiles {
    fn after_power_cut(&self, rng: &mut Rng) -> StateFiles {
        // In one of eight cases the database is damaged, and the member opens the last export.
        let durable = match rng.below(8) {
            0 => &self.exported,
            _ => match rng.below(self.later.len() as u64 + 1) as usize {
                0 => &self.durable,
                at => &self.later[at - 1],
            },
        };
        StateFiles { exported: self.exported.clone(), durable: durable.clone(), later: Vec::new() }
    }
}
