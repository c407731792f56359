//! Mounts a file system on a loop device. Needs root.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Fails the test if this process cannot mount an image.
pub(crate) fn require_loop_device() {
    assert!(rustix::process::geteuid().is_root(), "this test mounts an image: run it as root");
    run("losetup", &["-f"]).unwrap_or_else(|error| panic!("this test needs a free loop device: {error}"));
}

/// A mounted image. Dropping it unmounts the image.
pub(crate) struct Mounted {
    device: String,
    mount: PathBuf,
}

/// Creates an image with an empty ext4 file system.
pub(crate) fn make_image(image: &Path, bytes: u64) {
    fs::File::create(image).and_then(|file| file.set_len(bytes)).expect("make the image");
    run("mkfs.ext4", &["-q", "-F", &text(image)]).unwrap_or_else(|error| panic!("{error}"));
}

/// Copies an image that is not mounted.
pub(crate) fn copy_image(from: &Path, to: &Path) {
    // A new mount namespace of another test can keep the old file mounted, and then the kernel still writes to it.
    let _ = fs::remove_file(to);
    let copied = run("cp", &["--sparse=always", &text(from), &text(to)]);
    copied.unwrap_or_else(|error| panic!("{error}"));
}

impl Mounted {
    /// Mounts an image under `mount`; the kernel replays its journal, as after a power cut.
    pub(crate) fn new(image: &Path, mount: &Path) -> Mounted {
        let device =
            run("losetup", &["-f", "--show", &text(image)]).unwrap_or_else(|error| panic!("{error}"));
        let device = device.trim().to_owned();
        fs::create_dir_all(mount).expect("make the mount point");
        if let Err(error) = run("mount", &[&device, &text(mount)]) {
            let _ = run("losetup", &["-d", &device]);
            panic!("{error}");
        }
        Mounted { device, mount: mount.to_owned() }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.mount
    }

    /// Copies the image as it is on the device.
    ///
    /// The kernel writes to the device at any time, even if no process does. A copy from before and after such a write
    /// is no state that a power failure leaves, so it is repeated.
    pub(crate) fn copy(&self, image: &Path, to: &Path) {
        loop {
            let before = self.writes();
            copy_image(image, to);
            if self.writes() == before {
                return;
            }
        }
    }

    /// The number of finished writes, and of those in progress.
    fn writes(&self) -> [String; 2] {
        let name = self.device.trim_start_matches("/dev/");
        let statistics =
            fs::read_to_string(format!("/sys/block/{name}/stat")).expect("the device's statistics");
        let fields: Vec<&str> = statistics.split_whitespace().collect();
        [fields[4].to_owned(), fields[8].to_owned()]
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        for (program, flag, target) in
            [("umount", "--", text(&self.mount)), ("losetup", "-d", self.device.clone())]
        {
            if let Err(error) = run(program, &[flag, &target]) {
                eprintln!("clean up: {error}");
            }
        }
    }
}

/// Runs a program, and returns its output or its error.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let output =
        Command::new(program).args(arguments).output().map_err(|error| format!("{program}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(crate) fn text(path: &Path) -> String {
    path.to_str().expect("a path in UTF-8").to_owned()
}
