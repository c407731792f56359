//! Tests that no acknowledged write is lost after a crash of the process, a power failure, or a fault of the disk.
//!
//! A writer process (this binary, started again) writes to a member with a real store and log, and records each
//! answer in another file. It is killed or frozen at random times, or its disk fails. Then the member is opened, and
//! every acknowledged write must exist. Each test prints its seed, and `APPLIANCE_SEED=n` repeats it.
//!
//! Power failures and full disks need root and loop devices.

mod acks;
mod damaged_state;
mod disk;
mod folder;
mod kill;
mod loop_device;
mod power_cut;
#[path = "../../../tests/src/rng.rs"]
#[allow(dead_code, unreachable_pub, reason = "the file belongs to the library of the end-to-end tests")]
mod rng;
mod verify;
mod writer;
