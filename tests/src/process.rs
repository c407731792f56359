//! Measures and kills processes, and gives threads a priority.

use std::fs;
use std::path::Path;
use std::process::Child;
use std::sync::LazyLock;
use std::thread::{self, JoinHandle};
use std::time::{Duration, UNIX_EPOCH};

use rustix::process::{Pid, Signal};

/// The resident memory of a process in bytes.
#[must_use]
pub fn rss(pid: u32) -> u64 {
    memory(pid, "VmRSS:")
}

/// The part of the resident memory that is the process's own data, in bytes. The rest is code, which the kernel can take back.
#[must_use]
pub fn own_data(pid: u32) -> u64 {
    memory(pid, "RssAnon:")
}

/// The highest resident memory that a process has had, in bytes.
#[must_use]
pub fn peak_rss(pid: u32) -> u64 {
    memory(pid, "VmHWM:")
}

fn memory(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap_or_default();
    line.split_whitespace().next().and_then(|kilobytes| kilobytes.parse::<u64>().ok()).unwrap_or(0) * 1024
}

/// The kernel counts CPU time in units of 10 ms.
const CPU_TICK: Duration = Duration::from_millis(10);

/// The CPU time of a process, with that of its children that have ended.
#[must_use]
pub fn cpu(pid: u32) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The name of the program is in parentheses and may contain spaces. The times are the fields 14 to 17.
    let (_, fields) = stat.rsplit_once(')').unwrap_or_default();
    let times = fields.split_whitespace().skip(11).take(4);
    CPU_TICK * times.filter_map(|ticks| ticks.parse::<u32>().ok()).sum()
}

/// The bytes that `eth0` has received and sent, in the network namespace of a process.
#[must_use]
pub fn traffic(pid: u32) -> (u64, u64) {
    let interfaces = fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default();
    let counters = interfaces.lines().find_map(|line| line.trim().strip_prefix("eth0:")).unwrap_or_default();
    let counters: Vec<u64> = counters.split_whitespace().filter_map(|count| count.parse().ok()).collect();
    let counter = |column: usize| counters.get(column).copied().unwrap_or(0);
    (counter(0), counter(8))
}

/// The bytes that a process has sent to a disk. In a tmpfs, this stays 0.
#[must_use]
pub fn written(pid: u32) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).expect("the counters of the process");
    counters.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok()).expect("write_bytes")
}

/// The disk space of all files in a directory, in bytes.
#[must_use]
pub fn disk(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk(&entry.path()),
            Ok(metadata) => metadata.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}

/// Kills a process and all its children, children first. Otherwise a program would outlive its wrapper.
pub fn kill_tree(process: &mut Child) {
    kill_children(process.id());
    let _ = process.kill();
    let _ = process.wait();
}

fn kill_children(pid: u32) {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    for child in children.split_whitespace().filter_map(|child| child.parse::<u32>().ok()) {
        kill_children(child);
        if let Some(child) = i32::try_from(child).ok().and_then(Pid::from_raw) {
            let _ = rustix::process::kill_process(child, Signal::KILL);
        }
    }
}

/// The nice value with the highest priority.
const URGENT: i32 = -20;

/// Starts a thread that stands in for the network, such as a switch or an echo server. A test takes a late answer for a dropped
/// packet, so this thread must get the CPU before all busy programs.
pub fn spawn_urgent_thread(work: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    thread::spawn(|| {
        // On Linux, each thread has its own nice value. A container can forbid the change, and the thread works without it too.
        let _ = rustix::process::setpriority_process(None, URGENT);
        work();
    })
}

/// A process that ends with its test.
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        kill_tree(&mut self.0);
    }
}

/// A number that differs in each run of a test. The process id does not, because each test has its own PID namespace.
#[must_use]
pub fn run_id() -> u32 {
    static ID: LazyLock<u32> =
        LazyLock::new(|| UNIX_EPOCH.elapsed().unwrap_or_default().subsec_nanos() / 100);
    *ID
}
