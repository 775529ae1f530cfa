//! The generic operations on top-k sketches: encoding, size, DUMP and RESTORE.

use dstore_rdb::{ModuleName, SketchValue, TopKEntry, TopKValue};

use super::TopK;
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, ReplyRoom, Slot};
use crate::eval::stop::Stop;
use crate::types::descriptor::Descriptor;
use crate::types::payload::Dumped;
use crate::types::sketch::descriptor::{decode, dumped_array, is_of, page_bytes};

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |_, _, _| Ok("raw"),
    member_bytes: page_bytes,
    dump: |evaluation, _, key| dump(evaluation, key).map(Some),
    recognizes: |dumped| is_of(dumped, ModuleName::TOP_K),
    restore,
    each_element: None,
    each_sortable: None,
    count_in_head: None,
    after_removal: None,
};

fn dump(evaluation: &Evaluation<'_>, key: &[u8]) -> Result<Vec<u8>, Stop> {
    let TopK { sketch, header, mut heap } = TopK::existing(evaluation, key)?;
    let mut buckets = dumped_array(evaluation, &sketch)?;
    buckets.truncate(header.bucket_bytes() as usize);
    let (mut entries, mut room) = (Vec::new(), ReplyRoom::new(evaluation));
    room.take(buckets.len())?;
    for entry in heap.entries(&sketch)? {
        let item = entry.item(&sketch)?.map(Vec::from);
        room.take(item.as_ref().map_or(0, Vec::len))?;
        entries.push(TopKEntry { fingerprint: entry.fingerprint, count: entry.count, item });
    }
    Ok(SketchValue::TopK(TopKValue { header, buckets, heap: entries }).dump())
}

fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let SketchValue::TopK(value) = decode(evaluation, &dumped)? else { return Err(Stop::error(errors::BAD_FORMAT)) };
    let mut restored = TopK::new(evaluation, slot, value.header)?;
    restored.sketch.expires_at_ms = expires_at_ms;
    restored.sketch.array.write(0, &value.buckets)?;
    restored.heap.restore(&mut restored.sketch, &value.heap)?;
    restored.store(evaluation)
}
