//! The generic operations on suggestions: encoding, size, DUMP and RESTORE.

use super::{Suggestions, dump};
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::types::descriptor::Descriptor;
use crate::types::payload::Dumped;

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |_, _, _| Ok("raw"),
    member_bytes: |evaluation, _, key, _| Ok(Suggestions::read(evaluation, key)?.map_or(0, |all| all.bytes())),
    dump: |evaluation, _, key| dump::dump(evaluation, key).map(Some),
    recognizes: |dumped| dump::parts(dumped.bytes, 0).is_some(),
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
    let parts = dump::parts(dumped.bytes, evaluation.context.limits.value_bytes_max);
    dump::restore(evaluation, slot, parts.ok_or_else(|| Stop::error(errors::BAD_FORMAT))?, expires_at_ms)
}
