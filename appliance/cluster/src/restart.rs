//! Restarts the node in the same process.
//!
//! Some changes need a stopped node, for example the replacement of its data. The request for such a change is
//! written to the data directory first, so that a crash before the restart has the same result.

use std::ffi::CString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use tokio::sync::SetOnce;

/// The running program, also if its file was replaced by an upgrade.
const SELF: &str = "/proc/self/exe";

/// Requests a restart. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Restart(Arc<SetOnce<String>>);

impl Restart {
    /// Requests a restart. Only the first reason is kept.
    pub fn request(&self, reason: impl Into<String>) {
        let _ = self.0.set(reason.into());
    }

    /// Whether the node is about to restart.
    pub fn is_requested(&self) -> bool {
        self.0.initialized()
    }

    /// Waits for a request and returns its reason.
    pub async fn requested(&self) -> &str {
        self.0.wait().await
    }
}

/// Gives the process its usual name again. The kernel names a process after its file, which is `exe` after [`exec`].
/// Call this on the main thread.
pub fn restore_process_name() {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if let Some(Ok(name)) = program.file_name().map(|name| CString::new(name.as_encoded_bytes())) {
        // The node also works with the other name.
        let _ = rustix::thread::set_name(&name);
    }
}

/// Executes the same program with the same arguments and environment. Returns only if that fails.
pub fn exec() -> io::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_else(|| "appliance".into());
    Command::new(SELF).arg0(name).args(arguments).exec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn first_reason_is_kept() {
        let restart = Restart::default();
        let other = restart.clone();
        other.request("first");
        restart.request("second");
        assert_eq!(restart.requested().await, "first");
    }
}
