//! Small file systems, to test a full disk.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use crate::ctl::run;

/// A mounted tmpfs. It is unmounted on drop.
pub struct Tmpfs(PathBuf);

impl Tmpfs {
    /// Mounts a tmpfs of this size in a new directory.
    ///
    /// # Panics
    /// If it cannot be mounted, because the tests do not run as root.
    #[must_use]
    pub fn mount(at: PathBuf, megabytes: u32) -> Tmpfs {
        fs::create_dir_all(&at).expect("a directory to mount on");
        let options = format!("size={megabytes}m");
        let printed = run(Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(&at), "");
        let _ = printed.success();
        Tmpfs(at)
    }

    /// Mounts the file system again, with an option such as `ro`, `rw` or `size=1g`.
    ///
    /// # Panics
    /// If a process writes to it.
    pub fn remount(&self, how: &str) {
        let options = format!("remount,{how}");
        let _ = run(Command::new("mount").args(["-o", &options]).arg(&self.0), "").success();
    }

    /// Fills the file system up to a few KiB. Removing the returned file frees the space.
    ///
    /// # Panics
    /// If the file cannot be created.
    #[must_use]
    pub fn fill(&self) -> PathBuf {
        let filler = self.0.join("filler");
        let mut file = fs::File::create(&filler).expect("a file");
        for size in [1 << 20, 64 << 10] {
            while file.write_all(&vec![1; size]).is_ok() {}
        }
        let length = file.metadata().expect("its length").len();
        file.set_len(length.saturating_sub(48 << 10)).expect("leave a little");
        filler
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}
