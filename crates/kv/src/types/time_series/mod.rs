//! Time series: samples in the order of their times, with labels, and with rules that aggregate them into other series.
//!
//! ```text
//! head                 options | source | rules | the totals of the samples | the newest chunk
//! table SampleChunks   time of the last sample (u64)  =  an older chunk
//! table Labels         (no key)                       =  (name | value) ...
//! table FreedBuckets   (no key)                       =  the rules' aggregates of the samples that the retention has freed
//! ```
//!
//! A new sample changes only the head, until the newest chunk is full. `docs/internals/layout.md` has the bytes.
//!
//! - [`samples`]: the chunks of one series; [`header`]: its options and links;
//! - [`aggregate`]: what aggregators compute; [`selection`]: the samples that a read sees; [`buckets`]: aggregated reads;
//! - [`compaction`]: writes, and how rules pass them on;
//! - [`labels`]: labels and filters; [`index`]: finds series by their labels.

mod aggregate;
mod buckets;
mod codec;
mod commands;
mod compaction;
pub(crate) mod descriptor;
pub(crate) mod handlers;
mod header;
mod index;
mod labels;
mod samples;
mod selection;
mod stored_times;
mod transfer;

use bytes::Bytes;
use dstore_rdb::{CompactionRule, SeriesOptions};
use dstore_storage::layout::head::{Head, Kind};

use self::header::Header;
use self::labels::Labels;
use self::samples::Samples;
pub(crate) use self::stored_times::times_in_record;
pub(crate) use self::transfer::{Links, transfer};
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::{Records, Table};

const NO_SUCH_SERIES: &str = "ERR TSDB: the key does not exist";
const WRONG_TYPE: &str = "ERR WRONGTYPE Operation against a key holding the wrong kind of value";

/// The series at a key, with the changes of a command.
struct Series<'a> {
    name: Bytes,
    slot: Slot,
    expires_at_ms: Option<u64>,
    header: Header,
    samples: Samples<'a>,
    /// The version of a series that the command has created.
    version: Option<u64>,
    is_changed: bool,
}

/// What a key holds.
#[expect(clippy::large_enum_variant, reason = "it is taken apart at once, and a box would cost an allocation")]
enum Opened<'a> {
    Found(Series<'a>),
    Missing(Slot),
    OtherType,
}

impl<'a> Series<'a> {
    fn open(evaluation: &Evaluation<'a>, name: &Bytes) -> Result<Opened<'a>, Stop> {
        Series::in_slot(evaluation, name, evaluation.open(name)?)
    }

    /// Looks up a key that must hold a series.
    fn existing(evaluation: &Evaluation<'a>, name: &Bytes) -> Result<Series<'a>, Stop> {
        match Series::open(evaluation, name)? {
            Opened::Found(series) => Ok(series),
            Opened::Missing(_) => Err(Stop::error(NO_SUCH_SERIES)),
            Opened::OtherType => Err(Stop::error(WRONG_TYPE)),
        }
    }

    /// Looks up a key that a link or the index names. It may be gone, or hold another type.
    fn find(evaluation: &Evaluation<'a>, name: &[u8]) -> Result<Option<Series<'a>>, Stop> {
        let slot = evaluation.open_unnamed(name)?;
        Ok(match Series::in_slot(evaluation, &Bytes::copy_from_slice(name), slot)? {
            Opened::Found(series) => Some(series),
            Opened::Missing(_) | Opened::OtherType => None,
        })
    }

    fn in_slot(evaluation: &Evaluation<'a>, name: &Bytes, slot: Slot) -> Result<Opened<'a>, Stop> {
        let Some(record) = slot.live() else { return Ok(Opened::Missing(slot)) };
        if record.head.kind != Kind::TimeSeries {
            return Ok(Opened::OtherType);
        }
        let (header, samples) = decode_head(evaluation, record)?;
        let (name, expires_at_ms) = (name.clone(), slot.expires_at_ms());
        Ok(Opened::Found(Series { name, slot, expires_at_ms, header, samples, version: None, is_changed: false }))
    }

    /// An empty series without labels, which replaces whatever the slot holds.
    fn new(evaluation: &mut Evaluation<'a>, name: &Bytes, slot: Slot, options: SeriesOptions) -> Result<Self, Stop> {
        evaluation.check_key(&slot)?;
        let version = evaluation.next_version();
        let samples = Samples::new(Records::new(evaluation.view, slot.data_key(), version));
        let header = Header {
            options,
            has_labels: false,
            has_freed_buckets: false,
            is_restored: false,
            source: None,
            rules: Vec::new(),
        };
        let (name, version) = (name.clone(), Some(version));
        Ok(Series { name, slot, expires_at_ms: None, header, samples, version, is_changed: true })
    }

    fn labels(&self) -> Result<Labels, Stop> {
        labels_in(&self.header, &self.samples.records)
    }

    /// Replaces the labels, also in the index.
    fn set_labels(&mut self, evaluation: &mut Evaluation<'_>, labels: &Labels) -> Result<(), Stop> {
        if !labels.is_empty() {
            self.samples.records.put(Table::Labels, b"", labels.encode()?);
        } else if self.header.has_labels {
            self.samples.records.remove(Table::Labels, b"");
        }
        (self.header.has_labels, self.is_changed) = (!labels.is_empty(), true);
        index::update(evaluation, &self.slot, labels)
    }

    /// The first time that reads may return.
    fn retained_from_ms(&self) -> u64 {
        self.header.options.retained_from_ms(self.samples.last().map_or(0, |last| last.time_ms))
    }

    /// The rule of this series that writes to `destination`. A link counts only if both its series name each other. So nothing needs to be
    /// done when one of them is deleted, expires or is evicted.
    fn rule_for(&self, destination: &Series<'_>) -> Option<&CompactionRule> {
        let is_named = destination.header.source.as_deref() == Some(&self.name);
        self.header.rules.iter().find(|rule| is_named && rule.destination == destination.name)
    }

    /// The series whose rule writes to this one.
    fn source(&self, evaluation: &Evaluation<'a>) -> Result<Option<Series<'a>>, Stop> {
        let Some(name) = &self.header.source else { return Ok(None) };
        Ok(Series::find(evaluation, name)?.filter(|source| source.rule_for(self).is_some()))
    }

    /// Forgets the links that no longer count.
    fn drop_broken_links(&mut self, evaluation: &Evaluation<'a>) -> Result<(), Stop> {
        self.drop_links(evaluation, false)
    }

    /// Forgets the links to series that do not link back, and those to missing series unless it `keeps_missing`.
    fn drop_links(&mut self, evaluation: &Evaluation<'a>, keeps_missing: bool) -> Result<(), Stop> {
        if let Some(name) = &self.header.source
            && !Series::find(evaluation, name)?.map_or(keeps_missing, |source| source.rule_for(self).is_some())
        {
            self.header.source = None;
        }
        for at in (0..self.header.rules.len()).rev() {
            let destination = Series::find(evaluation, &self.header.rules[at].destination)?;
            if !destination.map_or(keeps_missing, |destination| self.rule_for(&destination).is_some()) {
                self.header.rules.remove(at);
            }
        }
        Ok(())
    }

    /// Reports a keyspace event.
    fn tell(&self, evaluation: &mut Evaluation<'_>, event: &'static str) {
        evaluation.tell_of_module(&self.name, event);
    }

    /// Stores the series, if it has changed.
    fn store(mut self, evaluation: &mut Evaluation<'_>) -> Result<(), Stop> {
        if !self.is_changed {
            return Ok(());
        }
        let version = self.version.unwrap_or_else(|| evaluation.next_version());
        if self.samples.needs_copy() {
            self.samples = self.samples.copy_to(self.slot.data_key(), version, self.header.has_freed_buckets)?;
        }
        let mut fields = Vec::with_capacity(128);
        self.header.encode(&mut fields);
        let newest_bits = self.samples.encode(&mut fields);
        let generation = Some(self.samples.records.generation());
        let head = Head { generation, ..Head::of(Kind::TimeSeries, version, self.expires_at_ms) };
        evaluation.put_whole(self.slot, head, [&fields, newest_bits])?;
        self.samples.records.store(&mut evaluation.changes);
        Ok(())
    }
}

fn decode_head<'a>(evaluation: &Evaluation<'a>, record: &Record) -> Result<(Header, Samples<'a>), Stop> {
    let mut fields = record.behind_head();
    let decoded = record.head.generation.and_then(|generation| {
        let records = Records::new(evaluation.view, record.data_key(), generation);
        Some((Header::decode(&mut fields)?, Samples::decode(records, fields)?))
    });
    decoded.ok_or_else(|| Record::corrupt(record.data_key()))
}

fn labels_in(header: &Header, records: &Records<'_>) -> Result<Labels, Stop> {
    if !header.has_labels {
        return Ok(Labels::default());
    }
    match records.get(Table::Labels, b"")? {
        // The evaluation will run again. Going on lets one round fetch the labels of all series.
        None if records.remote().is_some_and(|remote| remote.has_misses()) => Ok(Labels::default()),
        record => record.and_then(Labels::decode).ok_or_else(|| records.corrupt()),
    }
}
