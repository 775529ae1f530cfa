//! A [`Manifest`] describes one backup. For each range, it lists the log position of the snapshot and the *chunks*: the files that hold the
//! snapshot's records.
//!
//! It is stored as JSON followed by a line with its SHA-256, so truncation and corruption are detected.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dstore_range::TERMS_SKIPPED_ON_RECOVERY;
use dstore_storage::layout::{Stamp, tag};
use dstore_storage::snapshot::{SpanSum, Spans};
use serde::{Deserialize, Serialize};

use crate::chunk::ChunkId;
use crate::hash::sha256;
use crate::point::{LastLogEntryTerm, RestorePoint};

/// The format version of a single-range backup's manifest and chunks.
pub(crate) const FORMAT_SINGLE_RANGE: u32 = 1;
/// The format version of a multi-range backup. The fields are those of a single-range backup, but a replay of the logs must end at a
/// restore point: consistent log positions of all ranges.
pub(crate) const FORMAT_MULTI_RANGE: u32 = 2;
/// The stored format version of a multi-range backup with receipts of KV.ONCE, whose spans older releases would take for damage. In
/// memory it has [`FORMAT_MULTI_RANGE`], since both continue the same archive.
const FORMAT_WITH_RECEIPTS: u32 = 3;
/// The limit for log indexes and sizes in a manifest. Real values are far lower; the limit keeps additions
/// from overflowing.
const MANIFEST_NUMBER_MAX: u64 = 1 << 62;

/// Separates a cluster's id from its recovery epoch, which counts the cluster's disaster recoveries. The separator is a word because older
/// releases accept only letters and digits in an id.
const RECOVERY_EPOCH_SEPARATOR: &str = "epoch";

/// The description of a backup: its ranges, with their log positions and chunks.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Manifest {
    /// The format of this file and of the chunks.
    pub format: u32,
    /// When the backup began, in milliseconds since the Unix epoch.
    pub began_ms: u64,
    /// The cluster's id, which names its log archive. After the N-th disaster recovery of an unsplit cluster, the id ends in `epochN`.
    pub cluster: String,
    /// The snapshots of the ranges, ordered by start key.
    pub ranges: Vec<RangeBackup>,
    /// Whether the log archiver (`--follow`) took this backup, either to start an archive or to restart archiving after a gap. Older
    /// releases neither write nor read this field.
    #[serde(default)]
    pub begins_archive: bool,
    /// Whether a node took this backup, because of `backup_to`. The nodes remove no other backups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_by_node: bool,
    /// Whether the backup has the state right after the cluster's first split, where the archive of its only range ends. Release 0.2.0
    /// took such backups. Now only a [continuation](crate::Store::continuation) has this mark.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_at_first_split: bool,
    /// Whether the archive after this backup records where it ends. If the records are missing then, they were lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_end_records: bool,
}

/// The snapshot of one range in a backup.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct RangeBackup {
    /// The range's id.
    pub range: u64,
    /// The range's first key in the engine's encoding, in hexadecimal.
    pub start: String,
    /// The index of the last Raft log entry whose writes are in this range's snapshot.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// The highest timestamp in the log entry at `index`. No key in the snapshot has a higher version.
    pub stamp: u64,
    /// The key spans that this range's snapshot covers.
    pub spans: Vec<HexKeySpan>,
    /// Number of user keys.
    pub keys: u64,
    /// The number of storage-engine records in this range's snapshot.
    pub records: u64,
    /// Total size of the records' keys and values.
    pub bytes: u64,
    /// The checksum of all key-value records in this range's snapshot, computed by [`SpanSum`].
    pub crc32c: u32,
    /// The ids of the chunk files that hold this range's snapshot, in key order.
    pub chunks: Vec<ChunkId>,
    /// The first key of each chunk, truncated to `CHUNK_FIRST_KEY_BYTES_MAX` bytes and encoded in hexadecimal. Older releases neither write nor
    /// read this field.
    #[serde(default)]
    pub starts: Vec<String>,
}

/// The manifest stores at most this many bytes of a chunk's first key.
pub(crate) const CHUNK_FIRST_KEY_BYTES_MAX: usize = 48;

/// A chunk's first key as the manifest stores it: truncated, in hexadecimal.
pub(crate) fn encode_chunk_first_key(key: &[u8]) -> String {
    hex::encode(&key[..key.len().min(CHUNK_FIRST_KEY_BYTES_MAX)])
}

/// The start and end keys of a span, in hexadecimal.
pub type HexKeySpan = [String; 2];

/// Whether `id` is a valid cluster id, and so is safe as the name of a directory.
pub(crate) fn is_cluster_id(id: &str) -> bool {
    !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// The cluster's id in the name of an archive.
pub(crate) fn without_recovery_epoch(cluster: &str) -> &str {
    cluster.split_once(RECOVERY_EPOCH_SEPARATOR).map_or(cluster, |(id, _)| id)
}

impl Manifest {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let has_receipts = self.uses_restore_points() && self.ranges.iter().any(RangeBackup::has_receipt_span);
        let stored = Manifest { format: if has_receipts { FORMAT_WITH_RECEIPTS } else { self.format }, ..self.clone() };
        let mut text = serde_json::to_vec(&stored).expect("texts and numbers have a JSON form");
        let sum = hex::encode(sha256(&text));
        text.extend_from_slice(format!("\n{sum}\n").as_bytes());
        text
    }

    /// Parses a manifest. The error says what is wrong.
    pub(crate) fn decode(text: &[u8]) -> Result<Manifest, String> {
        let parts = text.strip_suffix(b"\n").and_then(|text| text.split_last_chunk::<65>());
        let Some((json, sum)) = parts else { return Err("it is incomplete".to_owned()) };
        if sum[0] != b'\n' || hex::encode(sha256(json)).as_bytes() != &sum[1..] {
            return Err("its checksum does not match".to_owned());
        }
        #[derive(Deserialize)]
        struct FormatHeader {
            format: u32,
        }
        let form: FormatHeader = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        if ![FORMAT_SINGLE_RANGE, FORMAT_MULTI_RANGE, FORMAT_WITH_RECEIPTS].contains(&form.format) {
            return Err(format!(
                "it has format {}, and this version of dstore knows formats up to {FORMAT_WITH_RECEIPTS}",
                form.format
            ));
        }
        let mut manifest: Manifest = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        if manifest.format == FORMAT_WITH_RECEIPTS {
            manifest.format = FORMAT_MULTI_RANGE;
        }
        let numbers = |range: &RangeBackup| [range.index, range.keys, range.records, range.bytes];
        if !is_cluster_id(&manifest.cluster)
            || manifest.ranges.iter().flat_map(numbers).any(|number| number > MANIFEST_NUMBER_MAX)
            || manifest.last_stamp() > dstore_range::TIMESTAMP_MAX
        {
            return Err("no cluster has such a state".to_owned());
        }
        // Older releases left the disaster recovery count out of the cluster id.
        Ok(manifest.with_recovery_epoch())
    }

    /// Appends the number of disaster recoveries, if any, to the cluster id of a single-range backup.
    ///
    /// A recovered cluster reuses log indexes, so its log needs a new archive, and the id names the archive. A multi-range backup keeps its
    /// id, because the Raft terms in its archive's restore points reveal a recovery.
    pub(crate) fn with_recovery_epoch(mut self) -> Manifest {
        let epoch = self.ranges.first().map_or(0, |range| range.term / TERMS_SKIPPED_ON_RECOVERY);
        if epoch > 0 && !self.uses_restore_points() {
            self.cluster = format!("{}{RECOVERY_EPOCH_SEPARATOR}{epoch}", self.cluster_id());
        }
        self
    }

    /// The cluster's id as its nodes report it, without the suffix that counts disaster recoveries.
    pub fn cluster_id(&self) -> &str {
        without_recovery_epoch(&self.cluster)
    }

    /// The time of the backup's state, in milliseconds since the Unix epoch. No earlier time can be restored from it.
    pub fn snapshot_time_ms(&self) -> u64 {
        self.began_ms.max(self.last_write_ms())
    }

    /// The time that the archive before this backup must reach, if no gap is to lie between them.
    pub(crate) fn earlier_archive_end_ms(&self) -> u64 {
        self.snapshot_time_ms().saturating_sub(self.is_at_first_split.into())
    }

    /// The time of the backup's newest write in any range, in milliseconds since the Unix epoch.
    pub(crate) fn last_write_ms(&self) -> u64 {
        self.ranges.iter().map(|range| Stamp::from_u64(range.stamp).ms()).max().unwrap_or(0)
    }

    /// Whether a replay to the cutoff `end` can begin with this backup.
    ///
    /// With several ranges, the backup's last write must be in an earlier millisecond. Within that millisecond, effective timestamps depend
    /// on entries before the backup, so the replay could place an entry earlier than `dstore backup events` did.
    pub fn precedes(&self, end: Stamp) -> bool {
        if self.uses_restore_points() {
            self.last_write_ms() < end.ms()
        } else {
            self.ranges.iter().all(|range| range.stamp < end.as_u64())
        }
    }

    /// The highest timestamp in the backup.
    pub fn last_stamp(&self) -> u64 {
        self.ranges.iter().map(|range| range.stamp).max().unwrap_or(0)
    }

    /// How often the cluster's time was reset before the backup.
    pub(crate) fn era(&self) -> u64 {
        Stamp::from_u64(self.last_stamp()).era()
    }

    /// Returns the backup's log positions as a restore point at which all ranges are consistent. Its time is that of the backup's newest
    /// write.
    pub(crate) fn restore_point(&self) -> RestorePoint {
        RestorePoint {
            at_ms: self.last_write_ms(),
            indexes: self.ranges.iter().map(|range| (range.range, range.index)).collect(),
            terms: self
                .ranges
                .iter()
                .map(|range| (range.range, LastLogEntryTerm { term: range.term, since: range.index }))
                .collect(),
            behind: None,
        }
    }

    /// Whether this backup has a later log position than `newer` for one of their common ranges, although no recovery lies between them.
    pub(crate) fn is_ahead_of(&self, newer: &Manifest) -> bool {
        let by_id = BTreeMap::from_iter(newer.ranges.iter().map(|range| (range.range, range)));
        let common = || self.ranges.iter().filter_map(|own| Some((own, by_id.get(&own.range)?)));
        common().any(|(own, newer)| own.index > newer.index)
            && common().all(|(own, newer)| newer.term.saturating_sub(own.term) < TERMS_SKIPPED_ON_RECOVERY / 2)
    }

    /// Whether the backup is of a cluster with several ranges, whose logs are replayed up to a [`RestorePoint`].
    pub fn uses_restore_points(&self) -> bool {
        self.format == FORMAT_MULTI_RANGE
    }

    /// Checks that each user key is in exactly one range, and that the metadata range comes last.
    ///
    /// # Errors
    ///
    /// The ranges are malformed, overlap or leave a gap, or the metadata range is missing.
    pub fn check_covers_all_keys(&self) -> Result<(), String> {
        if !self.uses_restore_points() {
            return Ok(());
        }
        let mut spans = self.ranges.iter().map(RangeBackup::data_span).collect::<Result<Vec<_>, _>>()?;
        let has_metadata = spans.pop() == Some(dstore_range::metadata_span());
        let end = spans.iter().try_fold(&[tag::USER][..], |end, span| (span.start == end).then_some(&span.end[..]));
        let is_whole = has_metadata && end == Some(&[tag::USER + 1]);
        if is_whole { Ok(()) } else { Err("its ranges do not cover all keys".to_owned()) }
    }

    /// Number of user keys.
    pub fn key_count(&self) -> u64 {
        self.ranges.iter().map(|range| range.keys).sum()
    }

    /// Bytes of all records, uncompressed.
    pub fn uncompressed_bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.bytes).sum()
    }

    /// The ids of the chunks of all ranges.
    pub fn chunks(&self) -> impl Iterator<Item = &ChunkId> {
        self.ranges.iter().flat_map(|range| &range.chunks)
    }
}

impl RangeBackup {
    /// Returns the span of the data keys that this range owns in a multi-range backup. It is the last of the snapshot's spans but for
    /// that of the receipts; the others hold the range's internal records.
    ///
    /// # Errors
    ///
    /// The spans are invalid, or none of them has data keys.
    pub fn data_span(&self) -> Result<Range<Bytes>, String> {
        let last = self.spans()?.iter().rfind(|span| !dstore_range::is_receipt_span(span)).cloned();
        let last = last.filter(|span| span.start >= [tag::USER][..]);
        last.ok_or_else(|| format!("range {} has no keys", self.range))
    }

    fn has_receipt_span(&self) -> bool {
        self.spans().is_ok_and(|spans| spans.iter().any(dstore_range::is_receipt_span))
    }

    /// The count, size and checksum of the records.
    pub fn record_totals_and_checksum(&self) -> SpanSum {
        SpanSum { records: self.records, bytes: self.bytes, crc32c: self.crc32c }
    }

    /// Decodes the key spans that this range's snapshot covers.
    ///
    /// # Errors
    ///
    /// The stored spans are invalid. The text says why.
    pub fn spans(&self) -> Result<Spans, String> {
        let end = |text: &String| hex::decode(text).map(Bytes::from).map_err(|_| format!("`{text}` is no key"));
        let spans = self.spans.iter().map(|[start, after]| Ok(end(start)?..end(after)?));
        Spans::new(spans.collect::<Result<_, String>>()?).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest() -> Manifest {
        let range = RangeBackup {
            range: 1,
            start: String::new(),
            index: 7,
            term: 2,
            stamp: MANIFEST_NUMBER_MAX,
            spans: vec![["03".to_owned(), "04".to_owned()]],
            keys: 1,
            records: 2,
            bytes: 3,
            crc32c: 4,
            chunks: vec![ChunkId::from_records(b"records")],
            starts: vec![encode_chunk_first_key(b"key")],
        };
        Manifest {
            format: FORMAT_SINGLE_RANGE,
            began_ms: 5,
            cluster: "c".to_owned(),
            ranges: vec![range],
            begins_archive: true,
            is_by_node: true,
            is_at_first_split: true,
            has_end_records: true,
        }
    }

    #[test]
    fn a_shorter_log_is_behind_a_backup_unless_a_recovery_has_shortened_it() {
        let stored = manifest();
        for (index, term, is_behind) in
            [(6, 2, true), (6, 3, true), (7, 2, false), (6, 2 + TERMS_SKIPPED_ON_RECOVERY, false)]
        {
            let newer =
                Manifest { ranges: vec![RangeBackup { index, term, ..stored.ranges[0].clone() }], ..manifest() };
            assert_eq!(stored.is_ahead_of(&newer), is_behind, "{index}@{term}");
        }
    }

    #[test]
    fn what_is_written_is_read_and_each_changed_byte_is_noticed() {
        let text = manifest().encode();
        assert_eq!(Manifest::decode(&text), Ok(manifest()));
        for at in 0..text.len() {
            let mut damaged = text.clone();
            damaged[at] ^= 1;
            assert!(Manifest::decode(&damaged).is_err(), "byte {at}");
            assert!(Manifest::decode(&text[..at]).is_err(), "{at} bytes");
        }
    }

    #[test]
    fn only_receipts_give_a_backup_of_several_ranges_format_3() {
        let mut backup = Manifest { format: FORMAT_MULTI_RANGE, ..manifest() };
        assert!(backup.encode().starts_with(b"{\"format\":2,"));
        backup.ranges[0].spans.push(["0403".to_owned(), "0404".to_owned()]);
        assert!(backup.encode().starts_with(b"{\"format\":3,"));
        assert_eq!(Manifest::decode(&backup.encode()), Ok(backup));
    }

    #[test]
    fn a_backup_of_a_recovered_range_names_another_archive() {
        let mut recovered = manifest();
        recovered.ranges[0].term += 2 * TERMS_SKIPPED_ON_RECOVERY;
        for written in [recovered.clone(), recovered.with_recovery_epoch()] {
            let read = Manifest::decode(&written.encode()).unwrap();
            assert_eq!((&read.cluster[..], read.cluster_id()), ("cepoch2", "c"));
        }
    }

    #[test]
    fn another_format_is_named() {
        let error = Manifest::decode(&Manifest { format: 4, ..manifest() }.encode()).unwrap_err();
        assert_eq!(error, "it has format 4, and this version of dstore knows formats up to 3");
    }
}
