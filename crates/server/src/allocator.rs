//! Returns freed memory to the kernel early.
//!
//! jemalloc keeps freed pages for a second, and only the same arena can reuse them. Large replies are built one after the other, but by
//! threads of different arenas. Each arena would keep the memory of one.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::null_mut;

use dstore_config::memory::resident_bytes;

/// 4096 is jemalloc's `MALLCTL_ARENAS_ALL`.
const PURGE_ALL: &CStr = c"arena.4096.purge";

#[allow(unsafe_code)] // as declared in jemalloc.h
unsafe extern "C" {
    fn mallctl(name: *const c_char, old: *mut c_void, old_len: *mut usize, new: *mut c_void, new_len: usize) -> c_int;
}

/// Returns all freed pages, if the process has more than `bytes` of memory.
#[allow(unsafe_code)]
pub(crate) fn purge_above(bytes: u64) {
    if resident_bytes().is_some_and(|resident| resident > bytes) {
        // SAFETY: the name is a C string, and this control neither reads nor writes a value.
        let status = unsafe { mallctl(PURGE_ALL.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
        assert_eq!(status, 0, "jemalloc refuses {PURGE_ALL:?}");
    }
}
