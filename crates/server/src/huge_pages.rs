//! [`HugePages`]: keeps a node in small pages while it is small, or close to the bound of its memory.
//!
//! The allocator asks the kernel for huge pages. Some of them are always mostly empty, which costs about 15 MiB. Only a much larger node
//! gains from them. The kernel also joins small pages into huge ones in the background, and so takes back memory that the allocator has
//! returned. The thread that watches the disk looks at the size of the process once a second.

use dstore_config::memory::resident_bytes;
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// From this size on, the process takes huge pages.
const RESIDENT_BYTES_MIN: u64 = 64 << 20;

/// See the [module](self).
pub(crate) struct HugePages {
    /// False if whoever started the process has turned them off.
    may_allow: bool,
    are_allowed: bool,
    /// Above this size, the process takes no more of them.
    resident_bytes_max: u64,
}

impl HugePages {
    /// Refuses huge pages for now.
    pub(crate) fn put_off(resident_bytes_max: u64) -> HugePages {
        let may_allow =
            transparent_huge_pages_are_disabled() == Ok(false) && disable_transparent_huge_pages(true).is_ok();
        HugePages { may_allow, are_allowed: false, resident_bytes_max }
    }

    /// Allows or refuses huge pages, by the size of the process.
    pub(crate) fn follow_size(&mut self) {
        let is_within = |bytes| (RESIDENT_BYTES_MIN..=self.resident_bytes_max).contains(&bytes);
        let are_wanted = self.may_allow && resident_bytes().is_some_and(is_within);
        if are_wanted != self.are_allowed && disable_transparent_huge_pages(!are_wanted).is_ok() {
            self.are_allowed = are_wanted;
        }
    }
}
