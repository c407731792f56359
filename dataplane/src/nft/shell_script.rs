//! For tests: writes a shell script that runs instead of nft.

use std::path::Path;
use std::process::Command;

/// Creates or replaces the script in one step.
///
/// Another process writes the file. If this process opened it, the child of a concurrent test could inherit the descriptor, and
/// the kernel refuses to run a file that is open for writing ("Text file busy").
pub(crate) fn write(path: &Path, body: &str) {
    const WRITE: &str =
        r#"printf '#!/bin/sh\n%s\n' "$1" >"$0.new" && chmod 755 "$0.new" && mv "$0.new" "$0""#;

    #[expect(clippy::disallowed_methods, reason = "this process must not open the file")]
    let status = Command::new("/bin/sh").args(["-c", WRITE]).arg(path).arg(body).status();
    assert!(status.expect("start a shell").success(), "cannot write {}", path.display());
}
