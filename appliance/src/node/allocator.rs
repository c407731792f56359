//! Makes glibc return free memory to the system.
//!
//! By default, glibc raises its threshold for `mmap` to the largest buffer that was freed. sled's buffers of 512 KiB and the copies of
//! large objects then come from the heap, where small values between them keep their pages in use. With rewrites of an object of 1 MB, that
//! makes the heap three times as large as with a fixed threshold.

use std::ffi::c_int;
use std::time::Duration;

/// The parameters in `malloc.h`.
const M_MXFAST: c_int = 1;
const M_TRIM_THRESHOLD: c_int = -1;
const M_MMAP_THRESHOLD: c_int = -3;
const M_ARENA_MAX: c_int = -8;

/// A buffer of this size has its own mapping.
const MAPPED_BYTES: c_int = 256 * 1024;

/// The heap shrinks if so much is free at its end.
const TRIMMED_BYTES: c_int = 1024 * 1024;

/// How often the node checks whether its heap has grown.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);
/// Less growth is not worth a trim, which searches the heap for some milliseconds.
const GROWTH_KILOBYTES: u64 = 4 * 1024;
/// A small heap is searched quickly, so growth by one of this many parts is enough.
const GROWTH_PARTS: u64 = 8;

// SAFETY: these are glibc's signatures. The functions take no pointer, lock the allocator, and ignore invalid values.
#[expect(unsafe_code, reason = "no safe crate has this function")]
unsafe extern "C" {
    safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
    safe fn malloc_trim(kept_bytes: usize) -> c_int;
}

/// Fixes the thresholds for this process.
pub(crate) fn configure() {
    mallopt(M_MMAP_THRESHOLD, MAPPED_BYTES);
    mallopt(M_TRIM_THRESHOLD, TRIMMED_BYTES);
    // The default is eight heaps for each processor, and one heap cannot use the free memory of another.
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    mallopt(M_ARENA_MAX, processors.try_into().unwrap_or(c_int::MAX));
}

/// Switches off the *fast bins*, for a host that has little memory and serves few requests. They keep freed blocks apart, so later values
/// are scattered over the pages that a large write has used, and a trim cannot return these pages.
pub(super) fn prefer_compact_heap() {
    mallopt(M_MXFAST, 0);
}

/// Returns the free pages inside of the heap after each growth, such as by a listing of 10,000 rules. Runs until it is aborted.
pub(super) async fn trim_after_growth() {
    let (mut size_after_trim, mut was_growing) = (0, false);
    loop {
        tokio::time::sleep(TRIM_INTERVAL).await;
        let heap = heap_kilobytes();
        // The heap can also shrink by itself.
        size_after_trim = heap.min(size_after_trim);
        let is_growing = heap > size_after_trim + GROWTH_KILOBYTES.min(size_after_trim / GROWTH_PARTS);

        // Trim once more after the growth has stopped, because the work that caused it may have freed its memory only since the last trim.
        if is_growing || was_growing {
            let _ = tokio::task::spawn_blocking(|| malloc_trim(0)).await;
            size_after_trim = heap_kilobytes();
        }
        was_growing = is_growing;
    }
}

fn heap_kilobytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let value = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
    value.and_then(|value| value.parse().ok()).unwrap_or(0)
}
