//! Records each use of `appliance disarm` and `appliance arm` for audits, as a line of JSON in the data directory.
//!
//! If the write fails or takes too long, the line goes to the kernel log instead.

use std::fs::OpenOptions;
use std::io::{self, IsTerminal, Write, stdin};
use std::path::PathBuf;
use std::sync::mpsc;

use appliance_agent::disarm_reporter::DISK_TIMEOUT;
use appliance_cluster::data_dir::{files, layout};
use appliance_dataplane::report::format_time;
use appliance_resources::DisarmSpec;
use time::OffsetDateTime;

use crate::config::sources;
use crate::config::table::DATA_DIR;

/// The kernel refuses longer lines.
const KERNEL_LINE_BYTES_MAX: usize = 900;

const KERNEL_LOG: &str = "/dev/kmsg";

/// Builds the record of who used a command, when, and why. `until` is the end of a disarm.
pub(super) fn new(command: &str, until: Option<String>, reason: String) -> DisarmSpec {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let terminal = if stdin().is_terminal() { std::fs::read_link("/proc/self/fd/0").ok() } else { None };
    DisarmSpec {
        time: format_time(OffsetDateTime::now_utc()),
        command: command.to_owned(),
        until,
        login: variable("SUDO_USER").or_else(|| variable("LOGNAME")).unwrap_or_else(|| "root".to_owned()),
        terminal: terminal.unwrap_or_default().display().to_string(),
        ssh: appliance_cli::ssh_connection().unwrap_or_default(),
        reason,
    }
}

/// Writes the record. If it is not in the data directory, the error says why, and where it is.
pub(super) fn write(record: &DisarmSpec, data_dir: Option<String>) -> Result<(), String> {
    // JSON has no line breaks and no control characters in its texts.
    let line = serde_json::to_string(record).unwrap_or_default();

    // A broken disk can block a write forever, so the write runs on its own thread.
    let (done, written) = mpsc::channel();
    let copy = line.clone();
    std::thread::spawn(move || done.send(append(data_dir, &copy)));
    let result =
        written.recv_timeout(DISK_TIMEOUT).unwrap_or_else(|_| Err("the disk does not answer".to_owned()));

    result.map_err(|error| match write_to_kernel_log(&line) {
        Ok(()) => format!("{error}; the record is in the log of the kernel"),
        Err(second) => format!("{error}; there is no record, because {KERNEL_LOG} fails, too: {second}"),
    })
}

fn append(data_dir: Option<String>, line: &str) -> Result<(), String> {
    let path = data_dir_of_node(data_dir).join(layout::DATAPLANE).join(layout::DISARMS);
    files::append_line(&path, line).map_err(|error| error.to_string())
}

/// The data directory as `appliance run` finds it. An invalid configuration must not prevent the record.
fn data_dir_of_node(flag: Option<String>) -> PathBuf {
    let fallback = flag.clone().unwrap_or_else(|| DATA_DIR.to_owned());
    sources::load_for_command(flag).map_or_else(|_| fallback.into(), |config| config.data_dir)
}

fn write_to_kernel_log(line: &str) -> io::Result<()> {
    // The prefix `<4>` is the log level "warning".
    let mut line = format!("<4>appliance: {line}").into_bytes();
    line.truncate(KERNEL_LINE_BYTES_MAX);
    // Without a newline, the kernel shows the line only after the next one.
    line.push(b'\n');
    OpenOptions::new().write(true).open(KERNEL_LOG)?.write_all(&line)
}
