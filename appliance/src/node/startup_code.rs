//! Unmaps the code that only the start has needed.
//!
//! The kernel maps 64 KiB of the binary around each function that runs, which after the start is most of it. Unmapped pages stay in
//! the page cache, so they come back without a read, but they are the first that the kernel takes when memory is short.

use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::time::Duration;

use appliance_resources::{EnforcementState, NodeReportStatus};
use tokio::sync::watch;

/// After the first policy, the node still saves the ruleset and sends its first reports.
const SETTLE: Duration = Duration::from_secs(2);

const MADV_DONTNEED: c_int = 4;

// SAFETY: this is the signature in libc.
#[expect(unsafe_code, reason = "no safe crate has this function")]
unsafe extern "C" {
    fn madvise(start: *mut c_void, length: usize, advice: c_int) -> c_int;
}

/// Waits until the first policy is in force, and then unmaps all code of the binary. What still runs is mapped again.
pub(super) async fn unmap_after_start(mut report: watch::Receiver<NodeReportStatus>) {
    let _ = report.wait_for(|report| report.state != EnforcementState::WaitingForSync).await;
    tokio::time::sleep(SETTLE).await;
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let Some(code) = code_around(&maps, code_around as *const () as usize) else { return };
    // SAFETY: the mapping is a read-only part of a file, so the kernel restores each page with the same content.
    #[expect(unsafe_code, reason = "no safe crate has this function")]
    let _ = unsafe { madvise(code.start as *mut c_void, code.len(), MADV_DONTNEED) };
}

/// The read-only, executable mapping of a file that contains `address`.
fn code_around(maps: &str, address: usize) -> Option<Range<usize>> {
    maps.lines().filter(|line| line.contains(" r-xp ") && line.contains(" /")).find_map(|line| {
        let (start, end) = line.split(' ').next()?.split_once('-')?;
        let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        range.contains(&address).then_some(range)
    })
}

#[test]
fn only_code_that_a_file_can_restore_is_unmapped() {
    let maps = "1000-2000 r-xp 00001000 fe:00 7 /usr/bin/appliance\n2000-3000 rw-p 00002000 fe:00 7 /usr/bin/appliance\n\
                3000-4000 r-xp 00000000 00:00 0\n";
    assert_eq!(
        [0x1800, 0x2800, 0x3800].map(|address| code_around(maps, address)),
        [Some(0x1000..0x2000), None, None]
    );
}
