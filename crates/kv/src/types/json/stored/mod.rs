//! How a document is stored. `docs/internals/layout.md` draws the bytes.
//!
//! Each value is an [`Item`]. A short one is its compact text. A long array, object or string is a B+ tree of pages, whose leaves hold further
//! items. To look into the text of an array or object, a command *opens* it as a tree with a single page. So commands know only trees, and
//! `write` decides anew which form each changed item gets.
//!
//! - [`item`]: a value in any form; [`tree`]: lookups and changes in pages; `print`: back to text;
//! - [`run`] and [`object`]: the entries that a command does not reach stay encoded; [`scan`]: passes over them;
//! - [`parts`]: the numbered sub-records; [`codec`]: their bytes; [`cursor`]: what paths walk over.

mod codec;
mod cursor;
mod item;
mod object;
mod parts;
mod print;
mod run;
mod scan;
mod tree;
mod write;

use bytes::Bytes;

pub(super) use self::cursor::Cursor;
pub(super) use self::item::{Found, Item};
pub(super) use self::parts::Parts;
use super::work::Work;
use crate::eval::stop::Stop;
use crate::eval::value::Record;

/// The first byte behind the head. Another format would get another number.
pub(super) const FORMAT: u8 = 0;

/// The root of the document in a record, and its sub-records.
pub(super) fn open<'a>(work: &'a Work<'a>, data_key: &[u8], record: &Record) -> Result<(Item, Parts<'a>), Stop> {
    let mut parts = Parts::new(work, data_key);
    if record.behind_head().first() != Some(&FORMAT) {
        return Err(parts.corrupt());
    }
    let rest = record.part(work.view, 1..record.len())?;
    let Some(generation) = record.head.generation else { return Ok((Item::new(rest), parts)) };
    let (totals, root) = codec::decode_root(&rest).ok_or_else(|| parts.corrupt())?;
    parts.attach(generation, totals);
    Ok((root, parts))
}

/// Writes the changed parts of a document. Returns what follows [`FORMAT`] in its head. `version` names a new generation, if it needs one.
pub(super) fn save(root: Item, parts: &mut Parts<'_>, version: u64) -> Result<Bytes, Stop> {
    if write::fits_one_record(&root, root.text_len(parts)?) {
        let text = root.text(parts)?;
        parts.abandon();
        return Ok(text);
    }
    parts.begin(version);
    let mut item = Vec::new();
    write::item(root, parts, &mut item)?;
    Ok(codec::encode_root(parts.totals(), &item))
}
