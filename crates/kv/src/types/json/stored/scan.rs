//! Passes over the leaves of a [`Tree`] without decoding or keeping them: to search an array, and to list the names of an object.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_json::{Node as _, Number, Value, split};

use super::codec::{ELEMENTS, ItemRef, MEMBERS, Reader};
use super::item::Item;
use super::parts::Parts;
use super::run::{Encoding, Run};
use super::tree::{Link, Page, Tree, quoted};
use crate::eval::stop::Stop;

/// The work of looking at an element or a name, besides its bytes.
const ENTRY_WORK: usize = 15;

/// An element, or the name and the position of a member.
enum Entry<'a> {
    Text(&'a [u8]),
    Item(&'a Item),
    Member(&'a [u8], usize),
}

type Flow = Result<ControlFlow<()>, Stop>;

impl Tree {
    /// The first element in a range that equals a value.
    pub(crate) fn index_of(
        &self,
        wanted: &Value,
        range: Range<usize>,
        parts: &Parts<'_>,
    ) -> Result<Option<usize>, Stop> {
        let (work, wanted_text) = (parts.work, wanted.to_text());
        work.spend(wanted_text.len())?;
        // Equal values have the same compact text, but for the order of members and the sign of zero.
        let has_one_text = !wanted.type_of().is_container() && *wanted != Value::Number(Number::Float(0.0));
        let mut index = range.start;
        let visit = |entry: Entry<'_>| {
            if index >= range.end {
                return Ok(ControlFlow::Break(()));
            }
            work.spend(ENTRY_WORK)?;
            let is_equal = match entry {
                Entry::Text(text) if has_one_text => text.last() == wanted_text.last() && *text == *wanted_text,
                Entry::Text(text) => {
                    split::type_of(text) == wanted.type_of() && work.briefly(|| parts.parse(text))? == *wanted
                }
                Entry::Item(item) => {
                    item.type_of() == wanted.type_of() && work.briefly(|| item.value(parts))? == *wanted
                }
                Entry::Member(..) => return Err(parts.corrupt()),
            };
            index += usize::from(!is_equal);
            Ok(if is_equal { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        let flow = Scan { parts, skipped: range.start, visit }.link(&self.root)?;
        Ok((flow.is_break() && index < range.end).then_some(index))
    }

    /// The names of the members without escapes, in their order. They share one allocation.
    pub(crate) fn names(&self, parts: &Parts<'_>) -> Result<impl Iterator<Item = Bytes> + use<>, Stop> {
        let work = parts.work;
        work.fill(self.len() * size_of::<Range<usize>>())?;
        let (mut names, mut ranges) = (Vec::new(), vec![0..0; self.len()]);
        let visit = |entry: Entry<'_>| {
            let Entry::Member(name, position) = entry else { return Err(parts.corrupt()) };
            work.fill(name.len())?;
            let start = names.len();
            if name.contains(&b'\\') {
                let unescaped = work.briefly(|| parts.parse(&quoted(name)))?;
                names.extend_from_slice(unescaped.as_str().ok_or_else(|| parts.corrupt())?.as_bytes());
            } else {
                names.extend_from_slice(name);
            }
            *ranges.get_mut(position).ok_or_else(|| parts.corrupt())? = start..names.len();
            Ok(ControlFlow::Continue(()))
        };
        let _ = Scan { parts, skipped: 0, visit }.link(&self.root)?;
        let names = Bytes::from(String::from_utf8(names).map_err(|_| parts.corrupt())?);
        Ok(ranges.into_iter().map(move |range| names.slice(range)))
    }
}

/// Visits entries in the order of their pages.
struct Scan<'a, F> {
    parts: &'a Parts<'a>,
    /// So many entries are still to be passed without a visit.
    skipped: usize,
    visit: F,
}

/// Calls `visit` until it breaks.
fn each<T>(all: impl IntoIterator<Item = T>, mut visit: impl FnMut(T) -> Flow) -> Flow {
    for one in all {
        if visit(one)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}

impl<F: FnMut(Entry<'_>) -> Flow> Scan<'_, F> {
    fn link(&mut self, link: &Link) -> Flow {
        if self.skipped >= link.summary.count {
            self.skipped -= link.summary.count;
            return Ok(ControlFlow::Continue(()));
        }
        if let Some(page) = link.page.get() {
            return self.page(page);
        }
        let flow = self.run(&link.run(self.parts)?)?;
        self.parts.work.release(link.part().map_or(0, |part| part.bytes));
        Ok(flow)
    }

    fn page(&mut self, page: &Page) -> Flow {
        match page {
            Page::Elements(items) => each(items, |item| self.entry(Entry::Item(item))),
            Page::Members(members) => each(members, |(name, member)| self.entry(Entry::Member(name, member.position))),
            Page::Text(object) => each(object.names().enumerate(), |(at, name)| self.entry(Entry::Member(name, at))),
            Page::Branch(links) | Page::Runs(_, links) => each(links, |link| self.link(link)),
        }
    }

    fn run(&mut self, run: &Run) -> Flow {
        let (parts, mut reader) = (self.parts, Reader { rest: &run.bytes });
        parts.work.spend(run.bytes.len())?;
        let kind = match run.encoding {
            Encoding::Text => return each(split::values(&run.bytes), |text| self.entry(Entry::Text(text))),
            Encoding::Page(kind @ (ELEMENTS | MEMBERS)) => kind,
            Encoding::Page(_) => return self.page(&run.decode(parts)?),
        };
        while !reader.rest.is_empty() {
            let name = if kind == MEMBERS { Some(reader.name().ok_or_else(|| parts.corrupt())?) } else { None };
            let flow = match (name, reader.item().ok_or_else(|| parts.corrupt())?) {
                (Some((name, position)), _) => self.entry(Entry::Member(name, position))?,
                (None, ItemRef::Inline(text)) => self.entry(Entry::Text(text))?,
                (None, item) => self.entry(Entry::Item(&item.decode(&run.bytes)))?,
            };
            if flow.is_break() {
                return Ok(flow);
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn entry(&mut self, entry: Entry<'_>) -> Flow {
        if self.skipped == 0 {
            return (self.visit)(entry);
        }
        self.skipped -= 1;
        Ok(ControlFlow::Continue(()))
    }
}
