//! Writes new and changed items: chooses their forms, splits full pages and joins nearly empty ones.
//!
//! The sizes here are not part of the format. A reader takes any form and any page at any size.

use bytes::Bytes;
use dstore_json::{Type, split};

use super::codec::{self, BRANCH, ELEMENTS, MEMBERS};
use super::item::{Form, Item};
use super::parts::Parts;
use super::print::NAME_SIGNS;
use super::tree::{Link, Page, Summary, Tree};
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
        Form::Tree(tree) if tree.root.part.is_some() => codec::put_tree(&tree, out),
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
    let links = if type_of == Type::Array {
        elements(split::elements(text).map(item), parts)?
    } else {
        let mut sorted = Vec::new();
        for member in split::members(text).enumerate() {
            work.fill(size_of_val(&member))?;
            sorted.push(member);
        }
        sorted.sort_unstable_by_key(|(_, (name, _))| *name);
        let mut level = Level::new(MEMBERS);
        for (position, (name, inner)) in sorted {
            level.member(&text.slice_ref(name), position, item(inner), parts)?;
        }
        level.finish(parts)?
    };
    Ok(Tree { type_of, string_len: 0, root: root_above(links, parts)?, was_stored: true })
}

fn changed_tree(tree: Tree, parts: &mut Parts<'_>) -> Result<Tree, Stop> {
    let links = match tree.root.into_page(parts)? {
        // If only one link is left, the tree loses a level.
        Page::Branch(links) => pages_below(links, parts)?,
        leaf => page(leaf, parts)?,
    };
    Ok(Tree { root: root_above(links, parts)?, ..tree })
}

fn root_above(mut links: Vec<Link>, parts: &mut Parts<'_>) -> Result<Link, Stop> {
    while links.len() > 1 {
        links = branches(&links, parts)?;
    }
    Ok(links.pop().expect("an empty value is stored as text"))
}

/// Writes a changed page as any number of pages.
fn page(page: Page, parts: &mut Parts<'_>) -> Result<Vec<Link>, Stop> {
    match page {
        Page::Elements(items) => elements(items.into_iter(), parts),
        Page::Members(members) => {
            let mut level = Level::new(MEMBERS);
            for (name, member) in members {
                level.member(&name, member.position, member.item, parts)?;
            }
            level.finish(parts)
        }
        Page::Branch(links) => branches(&pages_below(links, parts)?, parts),
    }
}

/// Writes the changed pages below a branch. Returns the branch's new links.
fn pages_below(mut links: Vec<Link>, parts: &mut Parts<'_>) -> Result<Vec<Link>, Stop> {
    let mut at = 0;
    while at < links.len() && links.len() > 1 {
        if links[at].part.is_some() || !is_nearly_empty(links[at].page(parts)?) {
            at += 1;
            continue;
        }
        at = at.min(links.len() - 2);
        let next = links.remove(at + 1).into_page(parts)?;
        match (links[at].page_mut(parts)?, next) {
            (Page::Elements(items), Page::Elements(more)) => items.extend(more),
            (Page::Members(members), Page::Members(more)) => members.extend(more),
            (Page::Branch(links), Page::Branch(more)) => links.extend(more),
            _ => return Err(parts.corrupt()),
        }
    }
    let mut written = Vec::with_capacity(links.len());
    for link in links {
        match link.part {
            Some(_) => written.push(link),
            None => written.extend(page(link.into_page(parts)?, parts)?),
        }
    }
    Ok(written)
}

fn is_nearly_empty(page: &Page) -> bool {
    let item_bytes = |item: &Item| match &item.form {
        Form::Text(text) if text.len() <= INLINE_BYTES_MAX => text.len() + 1,
        Form::Text(_) | Form::Apart(..) | Form::Tree(_) => LINK_BYTES,
    };
    let bytes: usize = match page {
        Page::Elements(items) => items.iter().map(item_bytes).sum(),
        Page::Members(members) => members.iter().map(|(name, member)| name.len() + item_bytes(&member.item)).sum(),
        Page::Branch(links) if links.len() == 1 => 0,
        Page::Branch(links) => links.iter().map(|link| link.first_name.len() + LINK_BYTES).sum(),
    };
    bytes < PAGE_BYTES_MIN
}

fn elements(items: impl Iterator<Item = Item>, parts: &mut Parts<'_>) -> Result<Vec<Link>, Stop> {
    let (mut level, no_name) = (Level::new(ELEMENTS), Bytes::new());
    for element in items {
        let text_bytes = item(element, parts, level.begin_entry(&no_name))? + 1;
        level.end_entry(Summary { count: 1, text_bytes, position_end: 0 }, parts)?;
    }
    level.finish(parts)
}

fn branches(links: &[Link], parts: &mut Parts<'_>) -> Result<Vec<Link>, Stop> {
    let mut level = Level::new(BRANCH);
    for link in links {
        codec::put_link(link, &link.first_name, level.begin_entry(&link.first_name));
        level.end_entry(link.summary, parts)?;
    }
    level.finish(parts)
}

/// Packs entries, in order, into the pages of one level of a tree.
struct Level {
    kind: u8,
    /// The entries before and behind the place where the current page is split if it gets too large.
    front: Run,
    back: Run,
    written: Vec<Link>,
}

#[derive(Default)]
struct Run {
    bytes: Vec<u8>,
    entries: usize,
    summary: Summary,
    first_name: Bytes,
}

impl Level {
    fn new(kind: u8) -> Level {
        Level { kind, front: Run::default(), back: Run::default(), written: Vec::new() }
    }

    fn member(&mut self, name: &Bytes, position: usize, value: Item, parts: &mut Parts<'_>) -> Result<(), Stop> {
        let out = self.begin_entry(name);
        codec::put_name(name, position, out);
        let text_bytes = name.len() + NAME_SIGNS + item(value, parts, out)? + 1;
        self.end_entry(Summary { count: 1, text_bytes, position_end: position + 1 }, parts)
    }

    /// Returns where to append the entry.
    fn begin_entry(&mut self, name: &Bytes) -> &mut Vec<u8> {
        let lacks_links = self.kind == BRANCH && self.front.entries < BRANCH_LINKS_MIN;
        let run =
            if self.front.bytes.len() < PAGE_BYTES_SPLIT || lacks_links { &mut self.front } else { &mut self.back };
        if run.entries == 0 {
            run.first_name = name.clone();
        }
        run.entries += 1;
        &mut run.bytes
    }

    fn end_entry(&mut self, summary: Summary, parts: &mut Parts<'_>) -> Result<(), Stop> {
        let run = if self.back.entries == 0 { &mut self.front } else { &mut self.back };
        run.summary = run.summary.and(summary);
        if self.back.entries > 0 && self.front.bytes.len() + self.back.bytes.len() > PAGE_BYTES_MAX {
            let back = std::mem::take(&mut self.back);
            self.write_page(parts)?;
            self.front = back;
        }
        Ok(())
    }

    fn write_page(&mut self, parts: &mut Parts<'_>) -> Result<(), Stop> {
        let Level { kind, front, back, written } = self;
        parts.work.spend((front.entries + back.entries) * ENTRY_WORK)?;
        let part = parts.add(&[&[*kind], &front.bytes, &back.bytes])?;
        written.push(Link::stored(part, front.summary.and(back.summary), front.first_name.clone()));
        Ok(())
    }

    fn finish(mut self, parts: &mut Parts<'_>) -> Result<Vec<Link>, Stop> {
        if self.front.entries > 0 {
            self.write_page(parts)?;
        }
        Ok(self.written)
    }
}
