//! The generic operations on JSON documents: encoding, size, DUMP and RESTORE.

use dstore_rdb::{dump_json, is_json, json_cbor, json_text};

use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::types::descriptor::Descriptor;
use crate::types::payload::{Dumped, refuse};

const BINARY_JSON: &str =
    "ERR DUMP payload holds JSON in an unknown binary encoding; copy it with JSON.GET and JSON.SET";

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |_, _, _| Ok("raw"),
    member_bytes: |evaluation, record, _, _| super::part_bytes(evaluation, record),
    dump: |evaluation, record, _| Ok(Some(dump_json(&super::text(evaluation, &record)?))),
    recognizes: |dumped| is_json(dumped.bytes),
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
    let bytes_max = evaluation.context.limits.value_bytes_max;
    let text = match json_cbor(dumped.bytes, bytes_max).map_err(refuse)? {
        Some(cbor) => Some(super::text_of_cbor(evaluation, &cbor)?),
        None => json_text(dumped.bytes, bytes_max).map_err(refuse)?,
    };
    super::restore(evaluation, slot, &text.ok_or_else(|| Stop::own(OwnError::Unsupported, BINARY_JSON))?, expires_at_ms)
}
