//! [`Run`]: consecutive entries of a page, still encoded.
//!
//! Decoding an entry costs much more than passing it. So a lookup *partitions* a page into the entry that it wants and the runs before
//! and behind that. Each of the three gets a link, so the tree treats them as pages below a branch. [`write`](super::write) copies the
//! unchanged runs as they are.

use std::ops::Range;

use bytes::{Buf, Bytes};
use dstore_json::split;

use super::codec::{self, ELEMENTS, Reader};
use super::item::Item;
use super::parts::{Part, Parts};
use super::tree::{ELEMENT_BYTES, Link, MEMBER_BYTES, Page, Source, Summary, Target};
use crate::eval::stop::Stop;

/// A shorter run is decoded at once.
const PARTITIONED_BYTES_MIN: usize = 128;
/// Partitions nest no deeper. A command that keeps coming back to a page probably needs all of it.
const PARTITIONS_MAX: u8 = 4;

/// See the [module](self). It has at least one entry.
#[derive(Clone)]
pub(super) struct Run {
    pub(super) encoding: Encoding,
    pub(super) bytes: Bytes,
    partitions_left: u8,
}

#[derive(Clone, Copy)]
pub(super) enum Encoding {
    /// As in a page of this kind.
    Page(u8),
    /// The compact text of elements, with commas between them.
    Text,
}

/// Some entries of a run.
#[derive(Default)]
struct Span<'a> {
    bytes: Range<usize>,
    summary: Summary,
    first_name: &'a [u8],
}

impl Run {
    /// All entries of a stored page.
    pub(super) fn read(part: Part, parts: &Parts<'_>) -> Result<Run, Stop> {
        let mut bytes = parts.read(part)?;
        let [kind, _, ..] = bytes[..] else { return Err(parts.corrupt()) };
        bytes.advance(1);
        Ok(Run { encoding: Encoding::Page(kind), bytes, partitions_left: PARTITIONS_MAX })
    }

    /// The link to all elements of an array that is not empty.
    pub(super) fn link_to_text(array: &Bytes) -> Link {
        let bytes = array.slice_ref(split::inside(array));
        let summary = Summary { count: split::value_count(&bytes), text_bytes: bytes.len() + 1, position_end: 0 };
        let run = Run { encoding: Encoding::Text, bytes, partitions_left: PARTITIONS_MAX };
        Link::new(Source::Run(run), summary, Bytes::new())
    }

    /// Decodes all entries.
    pub(super) fn decode(&self, parts: &Parts<'_>) -> Result<Page, Stop> {
        let work = parts.work;
        let Encoding::Page(kind) = self.encoding else {
            work.spend(self.bytes.len())?;
            let item = |text| work.fill(ELEMENT_BYTES).map(|()| Item::new(self.bytes.slice_ref(text)));
            return split::values(&self.bytes).map(item).collect::<Result<_, _>>().map(Page::Elements);
        };
        let page = codec::decode_entries(kind, &self.bytes).ok_or_else(|| parts.corrupt())?;
        // A link takes about as much memory as a member.
        let bytes = page.len() * if kind == ELEMENTS { ELEMENT_BYTES } else { MEMBER_BYTES };
        work.hold(bytes)?;
        work.spend(bytes / 4)?;
        Ok(page)
    }

    /// A page in which the target is cheap to reach. `total` is the summary of the run.
    pub(super) fn partition(&self, target: &Target<'_>, total: Summary, parts: &Parts<'_>) -> Result<Page, Stop> {
        if self.partitions_left == 0 || self.bytes.len() < PARTITIONED_BYTES_MIN {
            return self.decode(parts);
        }
        parts.work.spend(self.bytes.len())?;
        parts.work.hold(size_of::<Page>() + 3 * size_of::<Link>())?;
        let (kind, spans) = match (self.encoding, target) {
            (Encoding::Page(kind), _) => (kind, seek_in_page(kind, &self.bytes, target, total)),
            (Encoding::Text, Target::Index(index)) => (ELEMENTS, seek_in_text(&self.bytes, *index, total.count)),
            (Encoding::Text, Target::Name(_) | Target::Last) => (ELEMENTS, None),
        };
        let [before, found, behind] = spans.ok_or_else(|| parts.corrupt())?;
        let mut links = Vec::with_capacity(3);
        for (span, partitions_left) in
            [(before, self.partitions_left - 1), (found, 0), (behind, self.partitions_left - 1)]
        {
            if !span.bytes.is_empty() {
                let run = Run { encoding: self.encoding, bytes: self.bytes.slice(span.bytes), partitions_left };
                links.push(Link::new(Source::Run(run), span.summary, self.bytes.slice_ref(span.first_name)));
            }
        }
        Ok(Page::Runs(kind, links))
    }
}

/// The entries before the one that has the target or would get it, that entry, and those behind it. None if the page is damaged.
fn seek_in_page<'a>(kind: u8, bytes: &'a [u8], target: &Target<'_>, total: Summary) -> Option<[Span<'a>; 3]> {
    let mut reader = Reader { rest: bytes };
    let (first_name, summary) = reader.entry(kind)?;
    let mut before = Span { first_name, ..Span::default() };
    let mut found = Span { bytes: 0..bytes.len() - reader.rest.len(), summary, first_name };
    while !reader.rest.is_empty() {
        let (first_name, summary) = reader.entry(kind)?;
        let passed = before.summary.and(found.summary);
        let is_found = match target {
            Target::Index(index) => *index < passed.count,
            Target::Name(name) => name[..] < *first_name,
            Target::Last => passed.position_end == total.position_end,
        };
        if is_found {
            let summary = summary_of_rest(kind, &bytes[found.bytes.end..], passed, total)?;
            let behind = Span { bytes: found.bytes.end..bytes.len(), summary, first_name };
            return Some([before, found, behind]);
        }
        before.bytes.end = found.bytes.end;
        before.summary = passed;
        found = Span { bytes: found.bytes.end..bytes.len() - reader.rest.len(), summary, first_name };
    }
    Some([before, found, Span::default()])
}

/// Passes over the rest of a run only if the highest position lies before it.
fn summary_of_rest(kind: u8, rest: &[u8], passed: Summary, total: Summary) -> Option<Summary> {
    if total.position_end > 0 && passed.position_end == total.position_end {
        return codec::summary_of(kind, rest);
    }
    let count = total.count.checked_sub(passed.count)?;
    Some(Summary { count, text_bytes: total.text_bytes.checked_sub(passed.text_bytes)?, ..total })
}

/// As [`seek_in_page`], in a list of `count` values.
fn seek_in_text(list: &[u8], index: usize, count: usize) -> Option<[Span<'_>; 3]> {
    let index = index.min(count.checked_sub(1)?);
    let start = split::value_offset(list, index);
    let end = start + split::values(&list[start..]).next()?.len();
    let span = |bytes: Range<usize>, count| {
        let summary = Summary { count, text_bytes: bytes.len() + 1, position_end: 0 };
        Span { bytes, summary, first_name: &[] }
    };
    Some([span(0..start.saturating_sub(1), index), span(start..end, 1), span(end + 1..list.len(), count - index - 1)])
}
