//! Tests that no acknowledged write is lost after a crash of the process, or after damage to its database.
//!
//! A writer process (this binary, started again) writes to a member with a real store and log, and records each
//! answer in another file. It is killed at random times. Then the member is opened, and every acknowledged write must exist.
//! Each test prints its seed, and `APPLIANCE_SEED=n` repeats it.
//!
//! Power failures and full disks need root, so `disk_faults` is a program of its own.

mod acks;
mod damaged_state;
mod folder;
mod kill;
#[path = "../../../tests/src/rng.rs"]
#[allow(dead_code, unreachable_pub, reason = "the file belongs to the library of the end-to-end tests")]
mod rng;
mod verify;
#[allow(dead_code, reason = "only `disk_faults` uses some of its methods")]
mod writer;
