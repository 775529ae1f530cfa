//! Time series. A small one moves with DUMP and RESTORE. A large one is read with KV.TSDUMP and written with KV.TSRESTORE, which only DSTORE has.

use dstore_rdb::{Sample, TimeSeriesValue};
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_integer, parse_string};

use super::ValueTypeTransferOps;
use crate::command::{Command, Key};
use crate::digest::Digest;
use crate::module_value::{ModuleDecodeResult, ModuleDecoder, ModuleValue};
use crate::old_value::{BackedUpValue, BackupReader};
use crate::pieces::CommandSink;

/// The size of the chunks in one payload.
const PIECE_BYTES: usize = 256 << 10;
/// The import holds a series in memory, so it takes none with more bytes of chunks.
pub(crate) const SERIES_BYTES_MAX: usize = 4 << 30;
/// Samples are digested in blocks of this many. It divides [`TimeSeriesValue::PART_SAMPLES`], so parts do not change the digest.
const DIGESTED_SAMPLES: usize = 1 << 10;

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: Some(ModuleDecoder { matches_prefix: TimeSeriesValue::is_value, read: decode }),
    has_pages: true,
    digest_pages: |pages, key, digest| digest_parts(|command| pages.run_unpaged_command(command), key, digest),
    copy_pages: |pages, key, to| copy_parts(|command| pages.run_unpaged_command(command), key, to.key, to.sink),
    digest_old: |value, digest| digest_parts(reader_of_backup(value.past), value.key, digest),
    small_bytes_max: None,
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: |value, to, _, sink| copy_parts(reader_of_backup(value.past), value.key, to, sink),
};

/// Runs reads on a backup.
pub fn reader_of_backup(past: &dyn BackupReader) -> impl FnMut(&Command) -> anyhow::Result<Reply> {
    |command| past.call(command.database, &command.args)
}

/// About the size of an old series' payload. An uncompressed one has 16 bytes there for a sample that may be stored in two bits.
pub(crate) fn payload_bytes(value: &BackedUpValue<'_>) -> Option<u64> {
    let Reply::Map(fields) = reader_of_backup(value.past)(&value.key.build_command("TS.INFO", &[])).ok()? else {
        return None;
    };
    let (_, bytes) = fields.iter().find(|(name, _)| *name == Reply::Simple("memoryUsage"))?;
    parse_integer(bytes).ok().map(i64::unsigned_abs)
}

/// Reads a series in parts, with a function that runs a command on a cluster or a backup.
pub struct SeriesReader<'a, R> {
    read: R,
    key: &'a Key,
    /// The time from which samples are still to be read; none after the last part.
    from_ms: Option<i64>,
}

impl<'a, R: FnMut(&Command) -> anyhow::Result<Reply>> SeriesReader<'a, R> {
    /// A reader before the first sample.
    pub fn new(read: R, key: &'a Key) -> Self {
        SeriesReader { read, key, from_ms: Some(0) }
    }

    fn dump(&mut self, args: &[&[u8]]) -> anyhow::Result<Option<TimeSeriesValue>> {
        match (self.read)(&self.key.build_command("KV.TSDUMP", args))? {
            Reply::Null => Ok(None),
            reply => Ok(Some(TimeSeriesValue::decode(&parse_string(&reply)?, SERIES_BYTES_MAX)?)),
        }
    }

    /// The series without its samples. None if the key does not exist.
    pub fn definition(&mut self) -> anyhow::Result<Option<TimeSeriesValue>> {
        self.dump(&[])
    }

    /// The next samples, in a series that has nothing else.
    pub fn next_part(&mut self) -> anyhow::Result<Option<TimeSeriesValue>> {
        let Some(from_ms) = self.from_ms else { return Ok(None) };
        let part = self.dump(&[from_ms.to_string().as_bytes()])?;
        // An empty part may never come while clients keep adding samples.
        let full = part.as_ref().filter(|part| part.samples().count() == TimeSeriesValue::PART_SAMPLES);
        self.from_ms = full.and_then(|part| part.last()?.time_ms.cast_signed().checked_add(1));
        Ok(part)
    }
}

fn copy_parts(
    read: impl FnMut(&Command) -> anyhow::Result<Reply>,
    key: &Key,
    to: &Key,
    sink: &mut CommandSink<'_>,
) -> anyhow::Result<()> {
    let mut reader = SeriesReader::new(read, key);
    let Some(definition) = reader.definition()? else { return Ok(()) };
    sink(to.build_command("RESTORE", &[b"0", &definition.dump()]))?;
    while let Some(part) = reader.next_part()? {
        sink(to.build_command("KV.TSRESTORE", &[&part.dump()]))?;
    }
    Ok(())
}

fn digest_parts(
    read: impl FnMut(&Command) -> anyhow::Result<Reply>,
    key: &Key,
    digest: &mut Digest,
) -> anyhow::Result<()> {
    let mut reader = SeriesReader::new(read, key);
    let Some(definition) = reader.definition()? else { return Ok(()) };
    digest_definition(definition, digest);
    while let Some(part) = reader.next_part()? {
        digest_samples(part.samples(), digest);
    }
    Ok(())
}

/// Redis's DUMP has no rules and no source, so the digest has none either.
fn digest_definition(mut definition: TimeSeriesValue, digest: &mut Digest) {
    (definition.name, definition.source, definition.rules) = Default::default();
    definition.options.duplicate_policy.get_or_insert_default();
    digest.add_module_value_part(definition.dump());
}

fn digest_samples(samples: impl Iterator<Item = Sample>, digest: &mut Digest) {
    let mut samples = samples.map(|sample| (sample.time_ms, sample.value.to_bits())).peekable();
    while samples.peek().is_some() {
        digest.add_module_value_part(Vec::from_iter(samples.by_ref().take(DIGESTED_SAMPLES)));
    }
}

fn decode(value: &[u8], _: usize) -> ModuleDecodeResult {
    Ok(TimeSeriesValue::decode(value, SERIES_BYTES_MAX).ok().map(|series| Box::new(series) as _))
}

impl ModuleValue for TimeSeriesValue {
    fn digest(&self, digest: &mut Digest) {
        digest_definition(self.without_samples(), digest);
        digest_samples(self.samples(), digest);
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

    fn fed_by(&self) -> Option<&[u8]> {
        self.source.as_deref()
    }
}
