//! A host with its node and its disk, and what power, a new disk and systemd do to it.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use appliance_tests::api::Api;
use appliance_tests::ctl::{CommandOutput, program, run};
use appliance_tests::netns::Host;
use appliance_tests::node::Node;
use appliance_tests::prerequisites::appliance;
use appliance_tests::tmpfs::Tmpfs;
use rustix::process::Signal;
use serde_json::Value;

const DISK_MEGABYTES: u32 = 1_024;

/// What is left on a full disk, so that a write can also fail in its middle.
const LAST_BYTES: u64 = 16 * 1_024;

/// The pause after which a node that has ended is started again.
const RESTART_PAUSE: Duration = Duration::from_millis(1_500);

/// What a boot leaves of the settings in the kernel.
const FORGET_SETTINGS: &str = "nft flush ruleset; for file in /proc/sys/net/ipv4/conf/*/forwarding /proc/sys/net/ipv4/conf/*/tag; do echo 0 >$file; done";

pub(super) struct Machine<'a> {
    // It is unmounted before the node deletes its folder.
    disk: Tmpfs,
    pub(super) node: Node,
    host: &'a Host,
    started: Instant,
}

impl<'a> Machine<'a> {
    /// A machine that is switched off, with an empty disk.
    pub(super) fn new(host: &'a Host, name: &str, fault: Option<&str>) -> Machine<'a> {
        let mut node = Node::prepare(host, name, &["--advertise-address", &host.ipv4.to_string()]);
        node.skip_wait_for_leader();
        node.skip_time("search", Duration::from_secs(3_600));
        node.set_environment("APPLIANCE_TRAFFIC_MEMORY", "0");

        let mut machine = Machine {
            disk: Tmpfs::mount(node.data_dir(), DISK_MEGABYTES),
            node,
            host,
            started: Instant::now(),
        };
        machine.shell(FORGET_SETTINGS);
        machine.set_fault(fault);
        machine
    }

    /// Applies from the next start on.
    pub(super) fn set_fault(&mut self, fault: Option<&str>) {
        match fault {
            Some(fault) => self.node.set_environment("APPLIANCE_FAULT", fault),
            None => self.node.unset_environment("APPLIANCE_FAULT"),
        }
    }

    /// Loads the saved ruleset, as the boot unit does, and starts the node.
    pub(super) fn boot(&mut self) {
        self.forget_memory();
        let ruleset = self.node.data_dir().join("dataplane/ruleset.nft");
        if ruleset.exists() {
            self.shell(&format!("nft -f {}", ruleset.display()));
        }

        self.start();
    }

    pub(super) fn start(&mut self) {
        self.node.spawn();
        self.started = Instant::now();
    }

    /// Starts the node again if it has ended by itself.
    pub(super) fn supervise(&mut self) {
        if self.started.elapsed() >= RESTART_PAUSE && self.node.has_ended() {
            self.start();
        }
    }

    /// Ends the node in order. The kernel keeps its rules until the next boot.
    pub(super) fn shut_down(&mut self) {
        if !self.node.has_ended() {
            self.node.signal(Signal::TERM);
            self.node.wait();
        }
    }

    pub(super) fn crash(&mut self) {
        if !self.node.has_ended() {
            self.node.kill();
        }
    }

    /// Cuts the power, and puts in a disk that is empty or has an image.
    pub(super) fn replace_disk(&mut self, image: Option<&Path>) {
        self.crash();
        self.forget_memory();

        for entry in fs::read_dir(self.node.data_dir()).unwrap() {
            let path = entry.unwrap().path();
            fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).unwrap();
        }
        if let Some(image) = image {
            copy(image, &self.node.data_dir());
        }
    }

    /// Copies the disk as a hypervisor does, while the machine is paused.
    pub(super) fn save_image(&self, image: &Path) {
        self.pause_for(|| copy(&self.node.data_dir(), image));
    }

    /// The kernel refuses a size below the used space, so the node must not write meanwhile.
    pub(super) fn fill_disk(&self) {
        self.pause_for(|| {
            let system = rustix::fs::statvfs(self.node.data_dir()).unwrap();
            let used = (system.f_blocks - system.f_bfree) * system.f_frsize;

            self.disk.remount(&format!("size={}", used + LAST_BYTES));
        });
    }

    pub(super) fn free_disk(&self) {
        self.disk.remount(&format!("size={DISK_MEGABYTES}m"));
    }

    /// Runs `appliance` on this host with the data directory of its stopped node.
    pub(super) fn run_offline(&self, line: &str) -> CommandOutput {
        let mut command = self.host.namespace.command(&appliance().display().to_string());
        command.args(line.split_whitespace()).arg("--data-dir").arg(self.node.data_dir());

        run(command.env("APPLIANCE_RUN_DIR", self.node.run_dir()).env_remove("APPLIANCE_SEED"), "")
    }

    /// Whether the node enforces the rules of its store, and not only its last ones.
    pub(super) fn enforces(&self) -> bool {
        self.api().metric("appliance_enforcing").is_ok_and(|value| value > Some(0.0))
    }

    /// After a crash just after a change, the node saves the rules in the kernel, and keeps them until it reaches a leader.
    pub(super) fn has_rules_of_unknown_age(&self) -> bool {
        !self.node.data_dir().join("dataplane/revision").exists()
    }

    /// Null if the node does not respond.
    pub(super) fn history_hash(&self) -> Value {
        self.api()
            .ask("GET", "/cluster/status", None)
            .map_or(Value::Null, |response| response.body["historyHash"].clone())
    }

    /// A node that waits for its join responds late.
    fn api(&self) -> Api {
        self.node.api().with_timeout(Duration::from_secs(2))
    }

    fn pause_for(&self, work: impl FnOnce()) {
        self.node.signal(Signal::STOP);
        appliance_tests::eventually::eventually_true("the node to pause", || self.node.is_stopped());

        work();
        self.node.signal(Signal::CONT);
    }

    fn forget_memory(&self) {
        let _ = fs::remove_dir_all(self.node.run_dir());
        self.shell(FORGET_SETTINGS);
    }

    fn shell(&self, line: &str) {
        assert_eq!(self.host.namespace.shell(line), "");
    }
}

fn copy(from: &Path, to: &Path) {
    let _ = program("cp", &["-aT", &from.display().to_string(), &to.display().to_string()]).success();
}
