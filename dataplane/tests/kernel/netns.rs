//! Network namespaces for tests. Each test runs on its own thread in its own namespace.

use std::fs::File;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::time::Instant;

/// The nft program.
pub(crate) const NFT: &str = "nft";

/// Time limit for what must happen. It is long, because the machine may be busy, but ends before the reconciler's periodic audit.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

/// A namespace, removed when dropped.
pub(crate) struct Namespace {
    pub(crate) name: String,
}

impl Namespace {
    pub(crate) fn new() -> Namespace {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("dp-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        sh(&["ip", "netns", "add", &name]);
        let namespace = Namespace { name };
        namespace.run("ip link set lo up");
        namespace
    }

    /// Runs a command in the namespace and returns its output. Its arguments are separated by blanks.
    pub(crate) fn run(&self, command: &str) -> String {
        let inside = ["ip", "netns", "exec", &self.name];
        sh(&inside.into_iter().chain(command.split(' ')).collect::<Vec<_>>())
    }

    /// Runs an nft command in the namespace.
    pub(crate) fn nft(&self, script: &str) -> String {
        sh(&["ip", "netns", "exec", &self.name, NFT, script])
    }

    /// Moves the calling thread into the namespace.
    pub(crate) fn enter(&self) {
        let file = File::open(Path::new("/run/netns").join(&self.name)).expect("open the namespace");
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
            .expect("enter the namespace");
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // An error here would hide the result of the test.
        let _ = command(&["ip", "netns", "del", &self.name]).status();
    }
}

/// Runs `test` on a thread in a new namespace. Without root or nft, the test is skipped.
pub(crate) fn inside(test: impl FnOnce(&Namespace, &tokio::runtime::Runtime) + Send) {
    if let Err(missing) = available() {
        #[expect(clippy::disallowed_methods, reason = "CI must not skip tests")]
        let ci = std::env::var("CI").is_ok_and(|value| value == "true");
        assert!(!ci, "{missing}");
        eprintln!("skipped: {missing}");
        return;
    }
    let namespace = Namespace::new();
    let outcome = std::thread::scope(|scope| {
        let run = || {
            namespace.enter();
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("start a runtime");
            test(&namespace, &runtime);
        };
        scope.spawn(run).join()
    });
    if let Err(panic) = outcome {
        std::panic::resume_unwind(panic);
    }
}

fn available() -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Err("not root".to_owned());
    }
    for program in [&[NFT, "--version"][..], &["ip", "-V"]] {
        command(program).output().map_err(|error| format!("{}: {error}", program[0]))?;
    }
    Ok(())
}

fn command(words: &[&str]) -> Command {
    #[expect(clippy::disallowed_methods, reason = "tests run commands as operators and other programs do")]
    let mut command = Command::new(words[0]);
    command.args(&words[1..]);
    command
}

/// Runs a command that must succeed.
pub(crate) fn sh(words: &[&str]) -> String {
    let output = command(words).output().unwrap_or_else(|error| panic!("{words:?}: {error}"));
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Whether a packet to this loopback address arrives. If `output` drops the packet, sending fails, and nothing has to wait.
pub(crate) fn arrives_over_loopback(address: &str) -> bool {
    // A fixed port could still be in use, because the child of a concurrent test inherits the last socket for a moment.
    let receiver = UdpSocket::bind((address, 0)).expect("bind");
    receiver.set_read_timeout(Some(TIMEOUT)).expect("a time limit");

    let sender = UdpSocket::bind((address, 0)).expect("bind");
    let sent = sender.send_to(b"x", receiver.local_addr().expect("an address"));
    sent.is_ok() && receiver.recv(&mut [0; 8]).is_ok()
}

/// Repeats a check until it succeeds. After [`TIMEOUT`], the test fails with the last error.
pub(crate) async fn eventually<T: std::fmt::Debug>(mut check: impl AsyncFnMut() -> Result<(), T>) {
    let mut last_error = None;
    let succeeded = async {
        loop {
            let began = Instant::now();
            match check().await {
                Ok(()) => return,
                Err(error) => last_error = Some(error),
            }
            // A check that runs nft blocks the thread of the reconciler, for seconds on an emulated processor.
            tokio::time::sleep(began.elapsed().max(Duration::from_millis(20))).await;
        }
    };
    if tokio::time::timeout(TIMEOUT, succeeded).await.is_err() {
        panic!("still: {last_error:?}");
    }
}
