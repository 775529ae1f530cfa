//! Time series. A small one moves with DUMP and RESTORE. A large one is read with KV.TSDUMP and written with KV.TSRESTORE, which only DSTORE has.

use anyhow::Context as _;
use dstore_rdb::{Aggregator, ElementId, Sample, TimeSeriesValue};
use dstore_resp_client::reply::{find_named_field, parse_array, parse_integer, parse_optional_string};

use super::{Availability, Pages, ValueType, WHOLE};
use crate::command::Key;
use crate::digest::Digest;
use crate::merge::Merge;
use crate::module_value::{ModuleDecodeResult, ModuleDecoder, ModuleValue};
use crate::old_value::{BackedUpValue, BackupPages, BackupReader};
use crate::pages::{CopyDestination, PageReader, PageSource};
use crate::pieces::CommandSink;
use crate::rdb_format::RdbFormat;

/// The size of the chunks in one payload.
const PIECE_BYTES: usize = 256 << 10;
/// The import holds a series in memory, so it takes none with more bytes of chunks.
pub(crate) const SERIES_BYTES_MAX: usize = 4 << 30;
/// Samples are digested in blocks of this many. It divides [`TimeSeriesValue::PART_SAMPLES`], so parts do not change the digest.
const DIGESTED_SAMPLES: usize = 1 << 10;

pub(crate) const LEFT_OUT: &str = "they hold time series (--for redis)";

pub(super) const TYPE: ValueType = ValueType {
    has_links: true,
    outlives_its_elements: true,
    element_noun: "samples",
    settings: &[
        ("timeseries", "ts-retention-policy", "RETENTION_POLICY"),
        ("timeseries", "ts-duplicate-policy", "DUPLICATE_POLICY"),
        ("timeseries", "ts-ignore-max-time-diff", "IGNORE_MAX_TIME_DIFF"),
        ("timeseries", "ts-ignore-max-val-diff", "IGNORE_MAX_VAL_DIFF"),
        ("timeseries", "ts-compaction-policy", "COMPACTION_POLICY"),
        ("timeseries", "ts-chunk-size-bytes", "CHUNK_SIZE_BYTES"),
        ("timeseries", "ts-encoding", "ENCODING"),
    ],
    module: Some(ModuleDecoder { matches_prefix: TimeSeriesValue::is_value, read: decode }),
    pages: Pages::Own { digest: digest_pages, copy: copy_pages },
    payload_bytes,
    merge: Some(emit_merge),
    availability: Some(Availability {
        plural: "time series",
        probe: &["TS.QUERYINDEX", "dstore=probe"],
        format: RdbFormat::Redis74,
        needs_search: false,
        left_out: LEFT_OUT,
        loaded_by: Some("time series: only Redis 8, or a Redis with RedisTimeSeries, loads the file"),
    }),
    ..WHOLE
};

/// An uncompressed series has 16 bytes in its payload for a sample that may be stored in two bits.
fn payload_bytes(value: &BackedUpValue<'_>) -> anyhow::Result<u64> {
    let info = value.past.call(value.key.database, &value.key.build_command("TS.INFO", &[]).args)?;
    Ok(parse_integer(find_named_field(&info, "memoryUsage")?)?.unsigned_abs())
}

/// Reads a series in parts, from a cluster or a backup.
pub(crate) struct SeriesReader<'a> {
    source: &'a mut dyn PageSource,
    key: &'a Key,
    /// The time from which samples are still to be read; none after the last part.
    from_ms: Option<i64>,
}

impl<'a> SeriesReader<'a> {
    /// A reader before the first sample.
    pub(crate) fn new(source: &'a mut dyn PageSource, key: &'a Key) -> Self {
        SeriesReader { source, key, from_ms: Some(0) }
    }

    fn dump(&mut self, args: &[&[u8]]) -> anyhow::Result<Option<TimeSeriesValue>> {
        let payload = parse_optional_string(&self.source.call(&self.key.build_command("KV.TSDUMP", args))?)?;
        Ok(payload.map(|payload| TimeSeriesValue::decode(&payload, SERIES_BYTES_MAX)).transpose()?)
    }

    /// The series without its samples. None if the key does not exist.
    pub(crate) fn definition(&mut self) -> anyhow::Result<Option<TimeSeriesValue>> {
        self.dump(&[])
    }

    /// The next samples, in a series that has nothing else.
    pub(crate) fn next_part(&mut self) -> anyhow::Result<Option<TimeSeriesValue>> {
        let Some(from_ms) = self.from_ms else { return Ok(None) };
        let part = self.dump(&[from_ms.to_string().as_bytes()])?;
        // An empty part may never come while clients keep adding samples.
        let full = part.as_ref().filter(|part| part.samples().count() == TimeSeriesValue::PART_SAMPLES);
        self.from_ms = full.and_then(|part| part.last()?.time_ms.cast_signed().checked_add(1));
        Ok(part)
    }
}

/// A backed-up series without its samples.
pub(crate) struct OldSeries {
    pub(crate) definition: TimeSeriesValue,
    /// The time after its last sample, as the argument `end` of KV.TSMERGE and KV.TSBACKFILL.
    pub(crate) end: Vec<u8>,
}

impl OldSeries {
    pub(crate) fn read(past: &dyn BackupReader, key: &Key) -> anyhow::Result<OldSeries> {
        let last = past.call(key.database, &key.build_command("TS.GET", &[]).args)?;
        let last_ms = parse_array(&last)?.first().map(parse_integer).transpose()?;
        let definition =
            SeriesReader::new(&mut BackupPages(past), key).definition()?.context("the old series is missing")?;
        Ok(OldSeries { definition, end: last_ms.map_or(0, |ms| ms.saturating_add(1)).to_string().into() })
    }
}

/// Emits the commands for a time series. Only one that is new gets the old labels and links: any other has lost them on purpose.
fn emit_merge(merge: &mut Merge<'_>, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
    let (key, old) = (merge.key, OldSeries::read(merge.source, merge.key)?);
    let mut emit = |part: &TimeSeriesValue| sink(key.build_command("KV.TSMERGE", &[&old.end, &part.dump()]));
    let mut unlinked = old.definition.without_samples();
    (unlinked.source, unlinked.rules) = Default::default();
    if !merge.is_new {
        unlinked.labels.clear();
    }
    emit(&unlinked)?;
    let mut backup = BackupPages(merge.source);
    let mut reader = SeriesReader::new(&mut backup, key);
    while let Some(part) = reader.next_part()? {
        let mut part = admit_samples(merge, part)?;
        part.options.retention_ms = old.definition.options.retention_ms;
        emit(&part)?;
    }
    // The links come last, so that the rules do not aggregate buckets that are still incomplete.
    let has_links = old.definition.source.is_some() || !old.definition.rules.is_empty();
    if merge.is_new && has_links { emit(&old.definition) } else { Ok(()) }
}

/// Those of these old samples that are to come back.
fn admit_samples(merge: &mut Merge<'_>, part: TimeSeriesValue) -> anyhow::Result<TimeSeriesValue> {
    if !merge.source.later_changes(merge.key)?.has_removals {
        return Ok(part);
    }
    let mut admitted = TimeSeriesValue::default();
    for sample in part.samples() {
        if merge.admit(ElementId::Member(&sample.time_ms.to_be_bytes()))? {
            admitted.push(sample);
        }
    }
    Ok(admitted)
}

/// Names what a series has that only Redis 8.6 and later can hold, if anything. RedisTimeSeries 1.12 accepts such a payload, and then
/// crashes on a rule that it does not know, or turns its aggregates into NaN.
pub(crate) fn newer_feature(series: &TimeSeriesValue) -> Option<&'static str> {
    if series.rules.iter().any(|rule| matches!(rule.aggregator, Aggregator::CountNan | Aggregator::CountAll)) {
        return Some("a rule with countnan or countall");
    }
    series.samples().any(|sample| sample.value.is_nan()).then_some("samples that are NaN")
}

/// The same for a DUMP payload of any type.
pub(crate) fn newer_series_feature(payload: &[u8]) -> anyhow::Result<Option<&'static str>> {
    if !TimeSeriesValue::is_value(payload) {
        return Ok(None);
    }
    Ok(newer_feature(&TimeSeriesValue::decode(payload, usize::MAX)?))
}

fn copy_pages(pages: &mut PageReader<'_>, key: &Key, to: CopyDestination<'_, '_>) -> anyhow::Result<()> {
    let mut reader = SeriesReader::new(pages.source, key);
    let Some(definition) = reader.definition()? else { return Ok(()) };
    (to.sink)(to.key.build_command("RESTORE", &[b"0", &definition.dump()]))?;
    while let Some(part) = reader.next_part()? {
        (to.sink)(to.key.build_command("KV.TSRESTORE", &[&part.dump()]))?;
    }
    Ok(())
}

fn digest_pages(pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    let mut reader = SeriesReader::new(pages.source, key);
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
