//! Tests that no acknowledged write is lost after a power failure or a fault of the disk. They need root and loop devices.
//!
//! The writer process and the checks are those of `crash`.

#[path = "../crash/acks.rs"]
mod acks;
mod disk;
#[path = "../crash/folder.rs"]
#[allow(dead_code, reason = "only `crash` uses some of its functions")]
mod folder;
mod loop_device;
mod power_cut;
#[path = "../../../tests/src/rng.rs"]
#[allow(dead_code, unreachable_pub, reason = "the file belongs to the library of the end-to-end tests")]
mod rng;
#[path = "../crash/verify.rs"]
mod verify;
#[path = "../crash/writer.rs"]
mod writer;
