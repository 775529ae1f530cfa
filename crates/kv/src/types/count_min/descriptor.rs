//! The generic operations on count-min sketches: encoding, size, DUMP and RESTORE.

use dstore_rdb::{CountMinValue, ModuleName, SketchValue};

use super::CountMin;
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::types::descriptor::Descriptor;
use crate::types::payload::Dumped;
use crate::types::sketch::descriptor::{decode, dumped_array, is_of, page_bytes};

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |_, _, _| Ok("raw"),
    member_bytes: page_bytes,
    dump: |evaluation, _, key| {
        let CountMin { sketch, header } = CountMin::existing(evaluation, key)?;
        Ok(Some(SketchValue::CountMin(CountMinValue { header, counters: dumped_array(evaluation, &sketch)? }).dump()))
    },
    recognizes: |dumped| is_of(dumped, ModuleName::COUNT_MIN),
    restore,
    each_element: None,
    each_sortable: None,
    count_in_head: None,
    after_removal: None,
};

fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let SketchValue::CountMin(value) = decode(evaluation, &dumped)? else {
        return Err(Stop::error(errors::BAD_FORMAT));
    };
    let mut restored = CountMin::new(evaluation, slot, value.header)?;
    restored.sketch.expires_at_ms = expires_at_ms;
    restored.sketch.array.write(0, &value.counters)?;
    restored.store(evaluation)
}
