//! [`HugePages`]: keeps a small node in small pages.
//!
//! The allocator asks the kernel for huge pages. Some of them are always mostly empty, which costs about 15 MiB. Only a much larger node
//! gains from them. So the process refuses them until it has grown. The thread that watches the disk looks at its size once a second.

use dstore_config::memory::resident_bytes;
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// From this size on, the process takes huge pages.
const RESIDENT_BYTES_MIN: u64 = 64 << 20;

/// See the [module](self).
pub(crate) struct HugePages {
    are_put_off: bool,
}

impl HugePages {
    /// Refuses huge pages for now. If whoever started the process has turned them off, they stay off.
    pub(crate) fn put_off() -> HugePages {
        let are_allowed = transparent_huge_pages_are_disabled() == Ok(false);
        HugePages { are_put_off: are_allowed && disable_transparent_huge_pages(true).is_ok() }
    }

    /// Allows huge pages, once and for all, if the process has grown enough.
    pub(crate) fn allow_if_large(&mut self) {
        if self.are_put_off && resident_bytes().is_some_and(|bytes| bytes >= RESIDENT_BYTES_MIN) {
            self.are_put_off = disable_transparent_huge_pages(false).is_err();
        }
    }
}
