//! Kills members at random times: during writes, exports and log compactions, and during the recovery from the last
//! kill.

use std::{thread, time::Duration};

use crate::{
    acks,
    folder::{Folder, check_exports, quarantined},
    rng::{Rng, seed},
    verify::verify,
    writer,
};

/// Members that are killed in parallel. They share the disk and the processor, which varies the timing.
const MEMBERS: u64 = 4;

/// The longest time until a kill. After a short time the member is still starting.
const RUN_MS: u64 = 250;

/// In one of this many starts, the member must answer some writes before the time until the kill begins. On a slow
/// machine it would otherwise never answer one.
const WRITES_EVERY: u64 = 2;

/// The number of these writes. Over all starts they fill several log files.
const WRITES_MIN: usize = 25;

/// The data is verified after one of this many starts.
const VERIFY_EVERY: u64 = 3;

#[test]
fn killed_member_loses_no_acknowledged_write() {
    kill_members(12);
}

#[test]
#[ignore = "long: make test-all runs it"]
fn member_loses_no_acknowledged_write_in_many_kills() {
    kill_members(90);
}

/// Starts and kills each member this many times.
fn kill_members(starts: u64) {
    let mut rng = Rng::new(seed());
    let members: Vec<_> = (0..MEMBERS)
        .map(|_| {
            let seed = rng.below(u64::MAX);
            thread::spawn(move || start_and_kill(Rng::new(seed), starts))
        })
        .collect();
    let written: usize = members.into_iter().map(|member| member.join().expect("a member")).sum();
    eprintln!("kill: {} kills, {written} acknowledged transactions, none lost", MEMBERS * starts);
    let due = MEMBERS * (starts / WRITES_EVERY) * WRITES_MIN as u64;
    assert!(written as u64 >= due, "only {written} transactions were acknowledged, not {due}");
}

fn start_and_kill(mut rng: Rng, starts: u64) -> usize {
    let folder = Folder::new();
    let (data, acks) = (folder.path().join("data"), folder.path().join("acks"));
    let (seen, store) = (folder.path().join("seen"), data.join("store"));
    for start in 1..=starts {
        let (acks_before, quarantined_before) = (acks::count(&acks), quarantined(&store));
        let mut writer = writer::spawn(&data, &acks);
        if start % WRITES_EVERY == 0 {
            writer.wait_for_acks(&acks, acks_before + WRITES_MIN);
        }
        thread::sleep(Duration::from_millis(rng.below(RUN_MS)));
        let status = writer.kill();
        assert_eq!(status.code(), None, "the writer ended by itself after start {start}");
        if start % VERIFY_EVERY == 0 {
            verify(&data, &acks, &seen)
                .and_then(|()| check_exports(&store))
                .unwrap_or_else(|error| panic!("after {start} starts: {error}"));
            // A kill loses no data that was written to the kernel. Only a new, empty database may look damaged.
            assert!(
                acks_before == 0 || quarantined(&store) == quarantined_before,
                "start {start}: a kill was treated as damage"
            );
        }
    }
    acks::count(&acks)
}
