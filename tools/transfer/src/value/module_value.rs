//! [`ModuleValue`]: decodes the RDB values of Redis module types that DSTORE supports, such as JSON. Unlike collections, they are buffered
//! and decoded whole.

use dstore_rdb::{RdbError, TimeSeriesValue};

use crate::command::Key;
use crate::digest::Digest;
use crate::pieces::CommandSink;
use crate::types::time_series::SERIES_BYTES_MAX;
use crate::types::{self, ValueType};

/// The first byte of the RDB value of any module.
pub(crate) const RDB_TYPE_MODULE: u8 = 7;
/// The maximum number of bytes that the RDB encoding adds to a JSON document's text.
const JSON_OVERHEAD_BYTES_MAX: usize = 64;

/// A decoded value of a module.
pub(crate) trait ModuleValue {
    /// Adds the whole value to a digest.
    fn digest(&self, digest: &mut Digest);

    /// Sends `sink` the commands that create the value as the new key `to`.
    fn pieces(&self, to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()>;

    /// Whether an import must write the value in pieces, if a payload should stay below this size.
    fn needs_pieces(&self, _payload_bytes_max: usize) -> bool {
        false
    }

    /// The key whose writes also change this value.
    fn fed_by(&self) -> Option<&[u8]> {
        None
    }
}

/// The result of decoding a module's value. None for an unknown type or encoding.
pub(crate) type ModuleDecodeResult = Result<Option<Box<dyn ModuleValue>>, RdbError>;

/// Decodes the values of one module's type.
pub(crate) struct ModuleDecoder {
    /// Whether a value that begins with these bytes can be of this decoder's module type.
    pub(crate) matches_prefix: fn(&[u8]) -> bool,
    /// Decodes a whole value, with a limit on the length of its strings.
    pub(crate) read: fn(&[u8], usize) -> ModuleDecodeResult,
}

fn decoder_for_value_prefix(start: &[u8]) -> Option<&'static ModuleDecoder> {
    start.first().filter(|number| **number == RDB_TYPE_MODULE)?;
    ValueType::all()
        .filter_map(|(_, value_type)| value_type.module.as_ref())
        .find(|decoder| (decoder.matches_prefix)(start))
}

/// Whether `start`, the bytes received so far of an RDB value, belongs to a supported Redis module type and is within the size limit,
/// which filters and time series are exempt from. If so, the caller must buffer the whole value for [`decode`].
pub(crate) fn starts_supported_module_value(start: &[u8], string_bytes_max: usize) -> bool {
    let is_within_limit = start.len() <= string_bytes_max + JSON_OVERHEAD_BYTES_MAX
        || types::sketch::is_filter(start)
        || (start.len() <= SERIES_BYTES_MAX && TimeSeriesValue::is_value(start));
    is_within_limit && decoder_for_value_prefix(start).is_some()
}

/// Decodes a whole value of a module.
pub(crate) fn decode(value: &[u8], string_bytes_max: usize) -> ModuleDecodeResult {
    decoder_for_value_prefix(value).map_or(Ok(None), |decoder| (decoder.read)(value, string_bytes_max))
}
