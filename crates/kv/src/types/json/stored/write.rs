//! Writes new and changed items: chooses their forms, splits full pages and joins nearly empty ones.
//!
//! The sizes here are not part of the format. A reader takes any form and any page at any size.

use bytes::Bytes;
use dstore_json::{Type, split};

use super::codec::{self, BRANCH, ELEMENTS, MEMBERS, Reader};
use super::item::{Form, Item};
use super::parts::Parts;
use super::print::NAME_SIGNS;
use super::run::Encoding;
use super::tree::{Link, Page, Source, Summary, Tree};
use crate::eval::stop::Stop;

/// Longest text in a page. A longer one would be rewritten with each change of its neighbours.
const INLINE_BYTES_MAX: usize = 1 << 10;
/// Longest text in one record. A tree becomes text again at half of this, so that a value near the limit keeps its form.
const TEXT_BYTES_MAX: usize = 16 << 10;
/// A page is split above this size, which keeps it out of the engine's blob files.
const PAGE_BYTES_MAX: usize = 4_000;
/// A page is split at about this size, so that both pages have room to grow and to shrink.
const PAGE_BYTES_SPLIT: usize = 2_900;
/// A changed page below this size is joined with a neighbour.
const PAGE_BYTES_MIN: usize = 500;
/// A branch is not split before so many links, however long their names are. So each level is smaller than the one below.
const BRANCH_LINKS_MIN: usize = 4;
/// About the bytes of a link without its name.
const LINK_BYTES: usize = 12;
/// The work of writing an entry of a page, besides its bytes.
const ENTRY_WORK: usize = 20;

/// Whether an item with this length of text is stored as text.
pub(super) fn fits_one_record(item: &Item, text_len: usize) -> bool {
    let was_tree = matches!(&item.form, Form::Tree(tree) if tree.was_stored);
    text_len <= if was_tree { TEXT_BYTES_MAX / 2 } else { TEXT_BYTES_MAX }
}

/// Writes the parts of an item, and appends the item itself to `out`. Returns the length of its text.
pub(super) fn item(item: Item, parts: &mut Parts<'_>, out: &mut Vec<u8>) -> Result<usize, Stop> {
    let text_len = item.text_len(parts)?;
    let fits = fits_one_record(&item, text_len);
    match item.form {
        Form::Apart(type_of, part) => codec::put_apart(type_of, part, out),
        Form::Text(text) if fits => short_text(&text, parts, out)?,
        Form::Text(text) => codec::put_tree(&long_text(&text, parts)?, out),
        Form::Tree(tree) if tree.root.part().is_some() => codec::put_tree(&tree, out),
        Form::Tree(tree) if !fits => codec::put_tree(&changed_tree(*tree, parts)?, out),
        Form::Tree(_) => {
            let text = parts.work.briefly(|| item.text(parts))?;
            item.release(parts)?;
            short_text(&text, parts, out)?;
        }
    }
    Ok(text_len)
}

fn short_text(text: &[u8], parts: &mut Parts<'_>, out: &mut Vec<u8>) -> Result<(), Stop> {
    match text.len() {
        ..=INLINE_BYTES_MAX => codec::put_inline(text, out),
        _ => codec::put_apart(split::type_of(text), parts.add(&[text])?, out),
    }
    Ok(())
}

/// Writes new text as a tree. Opening an array or an object first would take up to fifty times its memory.
fn long_text(text: &Bytes, parts: &mut Parts<'_>) -> Result<Tree, Stop> {
    let (type_of, work) = (split::type_of(text), parts.work);
    if type_of == Type::String {
        return changed_tree(Tree::open(text, work)?, parts);
    }
    work.spend(text.len())?;
    let item = |inner| Item::new(text.slice_ref(inner));
    let mut level = Level::new(if type_of == Type::Array { ELEMENTS } else { MEMBERS });
    if type_of == Type::Array {
        split::elements(text).try_for_each(|inner| level.element(item(inner), parts))?;
    } else {
        let mut sorted = Vec::new();
        for member in split::members(text).enumerate() {
            work.fill(size_of_val(&member))?;
            sorted.push(member);
        }
        sorted.sort_unstable_by_key(|(_, (name, _))| *name);
        for (position, (name, inner)) in sorted {
            level.member(name, position, item(inner), parts)?;
        }
    }
    let links = level.finish(parts)?;
    Ok(Tree { type_of, string_len: 0, root: root_above(links, parts)?, was_stored: true })
}

fn changed_tree(tree: Tree, parts: &mut Parts<'_>) -> Result<Tree, Stop> {
    let mut root = tree.root.into_page(parts)?;
    if has_one_link(&root) || has_nearly_empty_child(&root) {
        root.flatten(parts)?;
    }
    let links = match root {
        // If only one link is left, the tree loses a level.
        Page::Branch(links) => pages_below(links, parts)?,
        root => page(root, parts)?,
    };
    Ok(Tree { root: root_above(links, parts)?, ..tree })
}

fn root_above(mut links: Vec<Link>, parts: &mut Parts<'_>) -> Result<Link, Stop> {
    while links.len() > 1 {
        let mut level = Level::new(BRANCH);
        links.iter().try_for_each(|link| level.link(link, parts))?;
        links = level.finish(parts)?;
    }
    Ok(links.pop().expect("an empty value is stored as text"))
}

/// Writes a changed page as any number of pages.
fn page(mut page: Page, parts: &mut Parts<'_>) -> Result<Vec<Link>, Stop> {
    // The neighbour to join that child with may be in another run.
    if has_nearly_empty_child(&page) {
        page.flatten(parts)?;
    }
    let mut level = Level::new(page.kind());
    level.page(page, parts)?;
    level.finish(parts)
}

/// Writes the changed pages below a branch. Returns the branch's new links.
fn pages_below(mut links: Vec<Link>, parts: &mut Parts<'_>) -> Result<Vec<Link>, Stop> {
    let mut at = 0;
    while at < links.len() && links.len() > 1 {
        if !links[at].changed_page().is_some_and(is_nearly_empty) {
            at += 1;
            continue;
        }
        at = at.min(links.len() - 2);
        let next = links.remove(at + 1).into_page(parts)?;
        links[at].page_mut(parts)?.join(next, parts)?;
    }
    let mut written = Vec::with_capacity(links.len());
    for link in links {
        match link.part() {
            Some(_) => written.push(link),
            None => written.extend(page(link.into_page(parts)?, parts)?),
        }
    }
    Ok(written)
}

fn has_nearly_empty_child(page: &Page) -> bool {
    match page {
        Page::Branch(links) => links.iter().filter_map(Link::changed_page).any(is_nearly_empty),
        Page::Runs(_, links) => links.iter().filter_map(Link::changed_page).any(has_nearly_empty_child),
        Page::Elements(_) | Page::Members(_) | Page::Text(_) => false,
    }
}

fn is_nearly_empty(page: &Page) -> bool {
    has_one_link(page) || estimated_bytes(page) < PAGE_BYTES_MIN
}

/// Whether it is a branch with a single link, or with a single run, which may be one link.
fn has_one_link(page: &Page) -> bool {
    match page {
        Page::Branch(links) => links.len() == 1,
        Page::Runs(BRANCH, links) => links.len() == 1 && links[0].changed_page().is_none_or(has_one_link),
        Page::Runs(..) | Page::Elements(_) | Page::Members(_) | Page::Text(_) => false,
    }
}

/// About the length of the record of a page that is below a branch.
fn estimated_bytes(page: &Page) -> usize {
    let item_bytes = |item: &Item| match &item.form {
        Form::Text(text) if text.len() <= INLINE_BYTES_MAX => text.len() + 1,
        Form::Text(_) | Form::Apart(..) | Form::Tree(_) => LINK_BYTES,
    };
    let run_bytes = |link: &Link| match &link.source {
        Source::Run(run) => run.bytes.len(),
        Source::Part(_) | Source::Changed => link.changed_page().map_or(0, estimated_bytes),
    };
    match page {
        Page::Elements(items) => items.iter().map(item_bytes).sum(),
        Page::Members(members) => members.iter().map(|(name, member)| name.len() + item_bytes(&member.item)).sum(),
        Page::Branch(links) => links.iter().map(|link| link.first_name.len() + LINK_BYTES).sum(),
        Page::Runs(_, links) => links.iter().map(run_bytes).sum(),
        Page::Text(_) => unreachable!("text is never below a branch"),
    }
}

/// Packs entries, in order, into the pages of one level of a tree.
struct Level {
    kind: u8,
    /// The entries that are in no page yet, and their summary.
    bytes: Vec<u8>,
    summary: Summary,
    written: Vec<Link>,
}

impl Level {
    fn new(kind: u8) -> Level {
        Level { kind, bytes: Vec::with_capacity(PAGE_BYTES_MAX), summary: Summary::default(), written: Vec::new() }
    }

    /// Adds all entries of a changed page.
    fn page(&mut self, page: Page, parts: &mut Parts<'_>) -> Result<(), Stop> {
        match page {
            Page::Elements(items) => items.into_iter().try_for_each(|element| self.element(element, parts)),
            Page::Members(members) => {
                members.into_iter().try_for_each(|(name, one)| self.member(&name, one.position, one.item, parts))
            }
            Page::Text(mut object) => self.page(Page::Members(object.take_sorted(parts.work)?), parts),
            Page::Branch(links) => pages_below(links, parts)?.iter().try_for_each(|link| self.link(link, parts)),
            Page::Runs(_, links) => links.into_iter().try_for_each(|link| self.run(link, parts)),
        }
    }

    /// Adds the entries of a run. If they are unchanged, it copies their bytes.
    fn run(&mut self, link: Link, parts: &mut Parts<'_>) -> Result<(), Stop> {
        let Source::Run(run) = &link.source else { return self.page(link.into_page(parts)?, parts) };
        if let Encoding::Text = run.encoding {
            let mut texts = split::values(&run.bytes);
            return texts.try_for_each(|text| self.element(Item::new(run.bytes.slice_ref(text)), parts));
        }
        self.bytes.extend_from_slice(&run.bytes);
        self.added(link.summary, parts)
    }

    fn element(&mut self, value: Item, parts: &mut Parts<'_>) -> Result<(), Stop> {
        let text_bytes = item(value, parts, &mut self.bytes)? + 1;
        self.added(Summary { count: 1, text_bytes, position_end: 0 }, parts)
    }

    fn member(&mut self, name: &[u8], position: usize, value: Item, parts: &mut Parts<'_>) -> Result<(), Stop> {
        codec::put_name(name, position, &mut self.bytes);
        let text_bytes = name.len() + NAME_SIGNS + item(value, parts, &mut self.bytes)? + 1;
        self.added(Summary { count: 1, text_bytes, position_end: position + 1 }, parts)
    }

    fn link(&mut self, link: &Link, parts: &mut Parts<'_>) -> Result<(), Stop> {
        codec::put_link(link, &link.first_name, &mut self.bytes);
        self.added(link.summary, parts)
    }

    /// Counts the entries that were just appended, and splits off pages while there are too many.
    fn added(&mut self, summary: Summary, parts: &mut Parts<'_>) -> Result<(), Stop> {
        parts.work.spend(ENTRY_WORK)?;
        self.summary = self.summary.and(summary);
        while self.bytes.len() > PAGE_BYTES_MAX {
            let (len, front) = self.front().ok_or_else(|| parts.corrupt())?;
            if len == self.bytes.len() {
                break;
            }
            self.write_page(len, front, parts)?;
            self.summary = codec::summary_of(self.kind, &self.bytes).ok_or_else(|| parts.corrupt())?;
        }
        Ok(())
    }

    /// The length and the summary of the entries before the place of a split.
    fn front(&self) -> Option<(usize, Summary)> {
        let (mut reader, mut entries, mut summary) = (Reader { rest: &self.bytes }, 0, Summary::default());
        let entries_min = if self.kind == BRANCH { BRANCH_LINKS_MIN } else { 1 };
        loop {
            summary = summary.and(reader.entry(self.kind)?.1);
            entries += 1;
            let len = self.bytes.len() - reader.rest.len();
            if reader.rest.is_empty() || (len >= PAGE_BYTES_SPLIT && entries >= entries_min) {
                return Some((len, summary));
            }
        }
    }

    /// Writes the first `len` bytes as a page.
    fn write_page(&mut self, len: usize, summary: Summary, parts: &mut Parts<'_>) -> Result<(), Stop> {
        let (first_name, _) = Reader { rest: &self.bytes }.entry(self.kind).ok_or_else(|| parts.corrupt())?;
        parts.work.hold(first_name.len())?;
        let part = parts.add(&[&[self.kind], &self.bytes[..len]])?;
        self.written.push(Link::stored(part, summary, Bytes::copy_from_slice(first_name)));
        self.bytes.drain(..len);
        Ok(())
    }

    fn finish(mut self, parts: &mut Parts<'_>) -> Result<Vec<Link>, Stop> {
        if !self.bytes.is_empty() {
            self.write_page(self.bytes.len(), self.summary, parts)?;
        }
        Ok(self.written)
    }
}
