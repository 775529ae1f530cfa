//! [`Descriptor`]: what the commands for keys of any type need to know about one type.
//!
//! No field has a default, so a new type must decide each one. The functions get the head record or the name of a live key of their type.

use bytes::Bytes;
use dstore_rdb::{Element, StreamExtras};
use dstore_storage::layout::head::Head;

use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::size::RECORD_OVERHEAD_BYTES;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::members::MemberTable;
use crate::types::payload::Dumped;

/// Receives the elements of a collection, as DUMP encodes them.
pub(crate) type Sink<'a> = dyn FnMut(Element<'_>) -> Result<(), Stop> + 'a;
/// Receives the elements that SORT orders.
pub(crate) type SortSink<'a> = dyn FnMut(Bytes) -> Result<(), Stop> + 'a;

type Encoding = fn(&Evaluation<'_>, &Record, &[u8]) -> Result<&'static str, Stop>;
type MemberBytes = fn(&Evaluation<'_>, &Record, &[u8], usize) -> Result<u64, Stop>;
type Dump = fn(&Evaluation<'_>, Record, &[u8]) -> Result<Option<Vec<u8>>, Stop>;
type Restore = fn(&mut Evaluation<'_>, Slot, Dumped<'_>, Option<u64>) -> Result<(), Stop>;
type EachElement = fn(&Evaluation<'_>, &[u8], &mut Sink<'_>) -> Result<Option<StreamExtras>, Stop>;
type EachSortable = fn(&Evaluation<'_>, &[u8], &mut SortSink<'_>) -> Result<(), Stop>;
type CountInHead = fn(&Head, &[u8]) -> Option<u64>;
type AfterRemoval = fn(&mut Evaluation<'_>, &Bytes) -> Result<(), Stop>;

/// The generic operations of one type.
pub(crate) struct Descriptor {
    /// The reply to OBJECT ENCODING.
    pub(crate) encoding: Encoding,
    /// Estimates the size of the records below a head with a generation, from a given number of samples.
    pub(crate) member_bytes: MemberBytes,
    /// Encodes the DUMP payload. Returns none if all members have expired.
    pub(crate) dump: Dump,
    /// Whether a payload holds this type. At most one type recognizes a payload.
    pub(crate) recognizes: fn(&Dumped<'_>) -> bool,
    /// Replaces a slot's value with a recognized payload and an expiry time.
    pub(crate) restore: Restore,
    /// Visits the elements that DUMP would encode. None for strings and the types of modules.
    pub(crate) each_element: Option<EachElement>,
    /// Visits the elements that SORT orders. None if SORT refuses the type.
    pub(crate) each_sortable: Option<EachSortable>,
    /// Reads the number of elements from a head and the bytes behind it, if these have it.
    pub(crate) count_in_head: Option<CountInHead>,
    /// Runs after a command that has deleted a value, or replaced it by one of another type. It gets the storage key, which still shows the
    /// old value in the evaluation's view.
    pub(crate) after_removal: Option<AfterRemoval>,
}

/// Estimates the size of a member table with `members` members, from `samples` of them.
pub(super) fn sampled_member_bytes(
    evaluation: &Evaluation<'_>,
    record: &Record,
    members: u64,
    samples: usize,
) -> Result<u64, Stop> {
    let Some(generation) = record.head.generation else { return Ok(0) };
    let (table, ..) = MemberTable::open(evaluation.view, record, generation)?;
    Ok(table.estimate_bytes(members, samples, record.data_key().len() + RECORD_OVERHEAD_BYTES)?)
}
