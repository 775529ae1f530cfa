//! The generic operations on cuckoo filters: encoding, size, DUMP and RESTORE.

use dstore_rdb::{FilterHeader, ModuleName};

use super::CuckooFilter;
use crate::types::descriptor::Descriptor;
use crate::types::sketch::descriptor::{dump_filter, is_of, page_bytes, restore_filter};

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |_, _, _| Ok("raw"),
    member_bytes: page_bytes,
    dump: |evaluation, _, key| {
        let CuckooFilter { sketch, header, .. } = CuckooFilter::existing(evaluation, key)?;
        dump_filter(evaluation, &sketch, FilterHeader::Cuckoo(header)).map(Some)
    },
    recognizes: |dumped| is_of(dumped, ModuleName::CUCKOO_FILTER),
    restore: restore_filter,
    each_element: None,
    each_sortable: None,
    count_in_head: None,
    after_removal: None,
};
