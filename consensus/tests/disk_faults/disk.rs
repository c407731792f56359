//! If the disk is full or fails, the member stops, and no acknowledged write is lost.

use std::fs;

use crate::{
    folder::Folder,
    loop_device::{Mounted, make_image, require_loop_device, run, text},
    verify::verify,
    writer::{self, MEMBER_STOPPED},
};

const MIB: u64 = 1_024 * 1_024;

#[test]
fn full_disk_stops_the_member_without_data_loss() {
    require_loop_device();

    let folder = Folder::new();
    let (image, acks) = (folder.path().join("image"), folder.path().join("acks"));
    make_image(&image, 160 * MIB);
    let disk = Mounted::new(&image, &folder.path().join("mount"));
    let (data, filler) = (disk.path().join("data"), disk.path().join("filler"));
    let mut writer = writer::spawn(&data, &acks);
    writer.wait_for_acks(&acks, 200);
    // Another file takes almost all free space.
    let _ = run("dd", &["if=/dev/zero", &format!("of={}", text(&filler)), "bs=64k"]);

    let status = writer.wait();

    assert_eq!(status.code(), Some(MEMBER_STOPPED), "the member stopped and the process ended");
    fs::remove_file(&filler).expect("free the disk");
    verify(&data, &acks, &folder.path().join("seen"))
        .unwrap_or_else(|error| panic!("after the disk was freed: {error}"));
}

/// Every `fsync` and `fdatasync` fails from some time on, and then the power fails.
///
/// `strace` injects the error. A device that really fails is no better: the loop device reports an incomplete write as a
/// success if the file system below it is full, and then synced data is lost.
#[test]
fn failed_fsync_stops_the_member_without_data_loss() {
    require_loop_device();

    let folder = Folder::new();
    let [image, copy, acks] = ["image", "copy", "acks"].map(|name| folder.path().join(name));
    make_image(&image, 160 * MIB);
    let disk = Mounted::new(&image, &folder.path().join("mount"));
    let mut writer = writer::spawn(&disk.path().join("data"), &acks);
    writer.wait_for_acks(&acks, 200);
    let pid = writer.pid().to_string();
    let inject = ["-f", "-qq", "-o", "/dev/null", "-e", "inject=fsync,fdatasync:error=EIO", "-p", &pid];

    run("strace", &inject).unwrap_or_else(|error| panic!("{error}"));

    assert_eq!(writer.wait().code(), Some(MEMBER_STOPPED), "the member stopped and the process ended");
    disk.copy(&image, &copy);
    let opened = Mounted::new(&copy, &folder.path().join("copy_mount"));
    verify(&opened.path().join("data"), &acks, &folder.path().join("seen"))
        .unwrap_or_else(|error| panic!("after the power failure: {error}"));
}
