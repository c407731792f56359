//! Runs commands against a node of their own, and measures the processor time that each costs the node and `ctl`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use appliance_tests::ctl::{self, CommandOutput};
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::{prerequisites, process};
use tempfile::TempDir;

/// The node has finished the work of a command when it uses less than [`IDLE_TIME_MAX`] in this interval.
const IDLE_INTERVAL: Duration = Duration::from_millis(60);
const IDLE_TIME_MAX: Duration = Duration::from_millis(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// How far [`process::cpu`] can be off between two readings, because it counts in ticks.
const TICKS_ERROR: Duration = Duration::from_millis(30);

/// Where the output of `ctl` goes.
#[derive(Clone, Copy)]
pub(super) enum Form {
    Pipe,
    Terminal,
}

/// The processor time of a command.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    /// This includes the work after the response, such as the enforcement.
    node: Duration,
    pub(super) ctl: Duration,
}

/// The host `h1` with its node, and a directory for the files of the commands.
pub(super) struct Meter {
    pub(super) node: Node,
    host: Host,
    _lan: Lan,
    directory: TempDir,
    form: Form,
}

/// The processor time that a process has used.
struct Reading {
    /// The time of each thread, in nanoseconds. It is exact, but ends with the thread.
    threads: BTreeMap<OsString, u64>,
    /// The time of the whole process, with its ended threads and children.
    in_ticks: Duration,
}

impl Form {
    pub(super) const ALL: [Form; 2] = [Form::Pipe, Form::Terminal];

    pub(super) fn name(self) -> &'static str {
        match self {
            Form::Pipe => "pipe",
            Form::Terminal => "terminal",
        }
    }
}

impl Cost {
    pub(super) fn total(self) -> Duration {
        self.node + self.ctl
    }
}

impl Meter {
    pub(super) fn start(form: Form) -> Meter {
        let lan = Lan::new();
        let host = lan.host(2);
        let node = Node::start(&host, "h1");
        let directory = tempfile::Builder::new().prefix("bench-").tempdir().expect("a directory");

        Meter { node, host, _lan: lan, directory, form }
    }

    /// Writes a file that the commands can name.
    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.directory.path().join(name), text).expect("write an input");
    }

    /// Runs a command that is not measured, and returns its output.
    pub(super) fn prepare(&self, line: &str) -> String {
        self.run(line, Form::Pipe).success()
    }

    /// Runs the arguments of `ctl` in a shell, so a line can have quotes, redirections and a test of the exit status.
    pub(super) fn measure(&self, line: &str) -> (Cost, CommandOutput) {
        let before = self.wait_until_idle();
        let output = self.run(line, self.form);
        let node = self.wait_until_idle().since(&before);

        // The last line of `times` has the user time and the system time of the shell's children, such as `0m1.250s 0m0.010s`.
        let times = fs::read_to_string(self.directory.path().join("times")).expect("the output of times");
        let ctl = times.split_whitespace().skip(2).map(parse_time).sum();
        (Cost { node, ctl }, output)
    }

    fn run(&self, line: &str, form: Form) -> CommandOutput {
        let mut shell = self.host.namespace.command("bash");
        shell.arg("-c").arg(format!("\"$0\" ctl {line}; code=$?; times >times; exit $code"));
        shell.arg(prerequisites::appliance()).current_dir(self.directory.path());

        let output = match form {
            Form::Pipe => "plain",
            Form::Terminal => "pretty",
        };
        shell.env("APPLIANCE_OUTPUT", output).env("APPLIANCE_SOCKET", self.node.socket());
        shell.env("EDITOR", "sed -i s/999/998/").env("LC_NUMERIC", "C").env_remove("SSH_CONNECTION");
        ctl::run(&mut shell, "")
    }

    fn wait_until_idle(&self) -> Reading {
        let pid = self.node.pid().expect("a running node");
        let start = Instant::now();

        let mut last = Reading::of(pid);
        loop {
            thread::sleep(IDLE_INTERVAL);
            let next = Reading::of(pid);
            if next.since(&last) < IDLE_TIME_MAX && !has_children(pid, &next) {
                return next;
            }
            assert!(start.elapsed() < IDLE_TIMEOUT, "the node does not become idle");
            last = next;
        }
    }
}

impl Reading {
    fn of(pid: u32) -> Reading {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the threads of the node");
        let threads = threads.flatten().filter_map(|thread| {
            let statistics = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.file_name(), statistics.split(' ').next()?.parse().ok()?))
        });

        Reading { threads: threads.collect(), in_ticks: process::cpu(pid) }
    }

    /// The threads measure a short command, and the ticks one that has started threads or programs.
    fn since(&self, earlier: &Reading) -> Duration {
        let of_thread = |(id, time): (_, &u64)| time.saturating_sub(*earlier.threads.get(id).unwrap_or(&0));
        let of_threads = Duration::from_nanos(self.threads.iter().map(of_thread).sum());

        of_threads.max(self.in_ticks.saturating_sub(earlier.in_ticks + TICKS_ERROR))
    }
}

/// Whether the node waits for a program such as nft.
fn has_children(pid: u32, reading: &Reading) -> bool {
    reading.threads.keys().any(|thread| {
        let children = fs::read_to_string(format!("/proc/{pid}/task/{}/children", thread.display()));
        children.is_ok_and(|children| !children.is_empty())
    })
}

fn parse_time(text: &str) -> Duration {
    let (minutes, seconds) = text.trim_end_matches('s').split_once('m').expect("minutes and seconds");
    let [minutes, seconds] = [minutes, seconds].map(|number| number.parse::<f64>().expect("a number"));

    Duration::from_secs_f64(60.0 * minutes + seconds)
}
