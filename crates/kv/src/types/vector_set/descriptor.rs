//! The generic operations on vector sets: encoding, size, DUMP and RESTORE.

use dstore_rdb::VectorSetReader;

use super::{VectorSet, dump};
use crate::types::descriptor::Descriptor;

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |_, _, _| Ok("raw"),
    member_bytes: |evaluation, _, key, _| Ok(VectorSet::read(evaluation, key)?.map_or(0, |set| set.bytes())),
    dump: |evaluation, _, key| dump::dump(evaluation, key).map(Some),
    recognizes: |dumped| VectorSetReader::recognizes(dumped.bytes),
    restore: |evaluation, slot, dumped, expires_at_ms| dump::restore(evaluation, slot, dumped.bytes, expires_at_ms),
    each_element: None,
    each_sortable: None,
    count_in_head: None,
    after_removal: None,
};
