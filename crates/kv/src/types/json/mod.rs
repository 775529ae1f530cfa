//! JSON documents. A small one is its compact text behind the head; a large one is a tree of records.
//!
//! A command opens a [`Document`], which reads records only as a path reaches them. It changes items in memory, and stores them at its end.
//!
//! - [`work`]: the limits on the time and memory of one command;
//! - [`stored`]: items, pages and their records;
//! - [`document`]: the value of a key, and the places in it that a path selects;
//! - [`selections`]: what indexes and searches read;
//! - [`commands`]: arguments and replies.

mod commands;
pub(super) mod descriptor;
mod document;
mod errors;
pub(crate) mod handlers;
mod selections;
mod stored;
mod work;

use bytes::Bytes;

use self::document::{Document, Input};
pub(crate) use self::selections::{select, select_covered, text_len};
use self::work::Work;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;

/// The compact text of a record's document.
pub(crate) fn text(evaluation: &Evaluation<'_>, record: &Record) -> Result<Bytes, Stop> {
    let work = Work::new(evaluation);
    let (root, parts) = stored::open(&work, record.data_key(), record)?;
    root.text(&parts)
}

/// The size of a document's sub-records.
pub(crate) fn part_bytes(evaluation: &Evaluation<'_>, record: &Record) -> Result<u64, Stop> {
    Ok(stored::open(&Work::new(evaluation), record.data_key(), record)?.1.size())
}

/// The text of a document that Redis has dumped as CBOR.
pub(crate) fn text_of_cbor(evaluation: &Evaluation<'_>, cbor: &[u8]) -> Result<Vec<u8>, Stop> {
    let work = Work::new(evaluation);
    dstore_json::text_of_cbor(cbor, &work).map_err(|error| work.stop_with("ERR Bad data format: ", error))
}

/// Stores the document with this text in a slot, whatever that holds.
pub(crate) fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    text: &[u8],
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let work = Work::new(evaluation);
    let input = Input::parse(text, None, &work).map_err(|error| work.stop_with("ERR Bad data format: ", error))?;
    let mut document = Document::empty(&work, slot, expires_at_ms);
    document.replace(&[], &input)?;
    document.store(evaluation)
}
