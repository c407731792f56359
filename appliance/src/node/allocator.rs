//! Makes glibc return large buffers to the system.
//!
//! By default, glibc raises its threshold for `mmap` to the largest buffer that was freed. sled's buffers of 512 KiB and the copies of
//! large objects then come from the heap, where small values between them keep their pages in use. With rewrites of an object of
//! 1 MB, the heap of the store grew to three times its size with a fixed threshold.

use std::ffi::c_int;

/// The parameters in `malloc.h`.
const M_TRIM_THRESHOLD: c_int = -1;
const M_MMAP_THRESHOLD: c_int = -3;

/// A buffer of this size has its own mapping.
const MAPPED_BYTES: c_int = 256 * 1024;

/// The heap shrinks if so much is free at its end.
const TRIMMED_BYTES: c_int = 1024 * 1024;

// SAFETY: this is glibc's signature. The function takes no pointer, locks the allocator, and ignores invalid values.
#[expect(unsafe_code, reason = "no safe crate has this function")]
unsafe extern "C" {
    safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
}

/// Fixes the thresholds for this process.
pub(crate) fn configure() {
    mallopt(M_MMAP_THRESHOLD, MAPPED_BYTES);
    mallopt(M_TRIM_THRESHOLD, TRIMMED_BYTES);
}
