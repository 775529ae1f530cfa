//! Time series. They are read with DUMP. A large one is written with RESTORE and several KV.TSRESTORE, which only DSTORE has.

use anyhow::bail;
use dstore_rdb::TimeSeriesValue;

use super::ValueTypeTransferOps;
use crate::command::Key;
use crate::digest::Digest;
use crate::module_value::{ModuleDecodeResult, ModuleDecoder, ModuleValue};
use crate::pieces::CommandSink;

/// The size of the chunks in one payload.
const PIECE_BYTES: usize = 256 << 10;
/// The import holds a series in memory, so it takes none with more bytes of chunks.
pub(crate) const SERIES_BYTES_MAX: usize = 4 << 30;
/// Samples are digested in blocks of this many.
const DIGESTED_SAMPLES: usize = 1 << 10;

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: Some(ModuleDecoder { matches_prefix: TimeSeriesValue::is_value, read: decode }),
    has_pages: false,
    digest_pages: |_, _, digest| {
        digest.set_unreadable();
        Ok(())
    },
    copy_pages: |_, _, _| bail!("ERR the time series is too large for DUMP"),
    digest_old: |value, digest| value.digest_module_value(digest),
    small_bytes_max: None,
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: |value, to, _, sink| value.emit_module_value_commands(to, sink),
};

fn decode(value: &[u8], _: usize) -> ModuleDecodeResult {
    Ok(TimeSeriesValue::decode(value, SERIES_BYTES_MAX).ok().map(|series| Box::new(series) as _))
}

impl ModuleValue for TimeSeriesValue {
    /// Redis's DUMP has no rules and no source, so the digest has none either.
    fn digest(&self, digest: &mut Digest) {
        let mut header = self.without_samples();
        (header.name, header.source, header.rules) = Default::default();
        header.options.duplicate_policy.get_or_insert_default();
        digest.add_module_value_part(header.dump());
        let mut samples = self.samples().map(|sample| (sample.time_ms, sample.value.to_bits())).peekable();
        while samples.peek().is_some() {
            digest.add_module_value_part(Vec::from_iter(samples.by_ref().take(DIGESTED_SAMPLES)));
        }
    }

    fn pieces(&self, to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        sink(to.build_command("RESTORE", &[b"0", &self.without_samples().dump()]))?;
        let mut samples = self.samples().peekable();
        while samples.peek().is_some() {
            let mut piece = TimeSeriesValue::default();
            while let Some(sample) = samples.next_if(|_| piece.chunk_bytes() < PIECE_BYTES) {
                piece.push(sample);
            }
            sink(to.build_command("KV.TSRESTORE", &[&piece.dump()]))?;
        }
        Ok(())
    }

    fn needs_pieces(&self, payload_bytes_max: usize) -> bool {
        self.chunk_bytes() >= payload_bytes_max
    }
}
