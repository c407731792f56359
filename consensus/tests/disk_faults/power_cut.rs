//! Simulates power failures. The writer is frozen, its block device is copied, and the member is opened on the copy,
//! which does not have the data that was only in the page cache.

use std::{fs, path::Path, thread, time::Duration};

use crate::{
    acks,
    folder::Folder,
    loop_device::{Mounted, copy_image, make_image, require_loop_device},
    rng::{Rng, seed},
    verify::verify,
    writer::{self, Writer},
};
use rustix::process::{Signal, kill_process};

/// The writer must answer so many writes between two failures. On a slow machine, it would otherwise never answer one.
const WRITES_MIN: usize = 15;

/// One of this many failures is followed by another one during the recovery.
const AGAIN_EVERY: usize = 4;

/// The longest time between two failures.
const PAUSE_MS: u64 = 400;

const IMAGE_BYTES: u64 = 384 * 1_024 * 1_024;

#[test]
fn power_failure_loses_no_acknowledged_write() {
    cut_power(2 * AGAIN_EVERY);
}

#[test]
#[ignore = "long: make test-all runs it"]
fn many_power_failures_lose_no_acknowledged_write() {
    cut_power(36);
}

fn cut_power(cuts: usize) {
    require_loop_device();

    let mut rng = Rng::new(seed());
    let folder = Folder::new();
    let [image, copy, second_copy] = ["image", "copy", "second-copy"].map(|name| folder.path().join(name));
    let (mount, copy_mount) = (folder.path().join("mount"), folder.path().join("copy_mount"));
    let acks = folder.path().join("acks");
    make_image(&image, IMAGE_BYTES);
    let disk = Mounted::new(&image, &mount);
    let mut writer = writer::spawn(&disk.path().join("data"), &acks);
    let seen = folder.path().join("seen");
    for cut in 1..=cuts {
        writer.wait_for_acks(&acks, acks::count(&acks) + WRITES_MIN);
        thread::sleep(Duration::from_millis(20 + rng.below(PAUSE_MS)));
        writer.assert_running(&acks);
        freeze(&writer);
        // Copied while the writer is frozen, so it has exactly the answers from before the failure.
        let answered = folder.path().join("answered");
        fs::copy(&acks, &answered)
            .map_or_else(|_| fs::write(&answered, ""), |_| Ok(()))
            .expect("copy the acks");
        disk.copy(&image, &copy);
        if cut % AGAIN_EVERY == 0 {
            cut_while_recovering(&copy, &second_copy, &copy_mount, &mut rng);
        }
        let opened = Mounted::new(&copy, &copy_mount);
        verify(&opened.path().join("data"), &answered, &seen)
            .unwrap_or_else(|error| panic!("after cut {cut}: {error}"));
        // Not earlier, because the writer could fill the disk during a slow verification.
        kill_process(writer.pid(), Signal::CONT).expect("wake the writer");
    }
    writer.kill();
    let written = acks::count(&acks);
    eprintln!("power cut: {cuts} cuts, {written} acknowledged transactions, none lost");
}

/// Starts another writer on a second copy, simulates a power failure soon after, and replaces the first copy by the
/// result.
fn cut_while_recovering(copy: &Path, second_copy: &Path, mount: &Path, rng: &mut Rng) {
    let unused_acks = mount.with_extension("unused-acks");
    copy_image(copy, second_copy);
    {
        let opened = Mounted::new(second_copy, mount);
        let writer = writer::spawn(&opened.path().join("data"), &unused_acks);
        thread::sleep(Duration::from_millis(rng.below(80)));
        freeze(&writer);
        // If this writer has already answered writes, which are not verified, the first copy is used.
        if acks::count(&unused_acks) == 0 {
            opened.copy(second_copy, copy);
        }
    }
    let _ = fs::remove_file(unused_acks);
}

/// Stops all threads of the writer. Each one first finishes its system call.
fn freeze(writer: &Writer) {
    let pid = writer.pid();
    kill_process(pid, Signal::STOP).expect("freeze the writer");
    let tasks = format!("/proc/{}/task", pid.as_raw_nonzero());
    for _ in 0..60_000 {
        let threads = fs::read_dir(&tasks).expect("the writer's threads");
        if threads.map(|thread| thread.expect("a thread").path()).all(|thread| is_stopped(&thread)) {
            return;
        }
        thread::sleep(Duration::from_millis(1));
    }
    panic!("the writer does not stop");
}

/// Whether a thread is stopped or has ended.
fn is_stopped(thread: &Path) -> bool {
    let Ok(stat) = fs::read_to_string(thread.join("stat")) else { return true };
    stat.rsplit(')').next().and_then(|rest| rest.trim_start().chars().next()) == Some('T')
}
