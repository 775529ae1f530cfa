//! The generic operations on t-digests: encoding, size, DUMP and RESTORE.

use dstore_rdb::{ModuleName, SketchValue, TDigestValue};
use dstore_storage::layout::head::Kind;

use super::{Header, TDigest};
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::types::descriptor::Descriptor;
use crate::types::payload::Dumped;
use crate::types::sketch::StoredSketch;
use crate::types::sketch::descriptor::{decode, is_of, page_bytes};

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |_, _, _| Ok("raw"),
    member_bytes: page_bytes,
    dump: |evaluation, _, key| {
        let digest = TDigest::existing(evaluation, key)?;
        let Header { compression, min, max, compressions, .. } = digest.header;
        let value = TDigestValue { compression, min, max, compressions, centroids: digest.centroids()? };
        Ok(Some(SketchValue::TDigest(value).dump()))
    },
    recognizes: |dumped| is_of(dumped, ModuleName::T_DIGEST),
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
    let SketchValue::TDigest(TDigestValue { compression, min, max, compressions, centroids }) =
        decode(evaluation, &dumped)?
    else {
        return Err(Stop::error(errors::BAD_FORMAT));
    };
    let header = Header { min, max, compressions, ..Header::empty(compression) };
    let mut restored = TDigest { sketch: StoredSketch::new(evaluation, Kind::TDigest, slot, 0)?, header };
    restored.sketch.expires_at_ms = expires_at_ms;
    restored.set_merged(&centroids)?;
    restored.store(evaluation)
}
