//! [`Tree`]: an array, an object or a string as a B+ tree of pages, which are read when they are needed.
//!
//! An array's elements are found by the counts in the links. An object's members are sorted by name, and each has its *position* in the
//! object's own order. A string is an array of shorter strings. Names stand as in compact text, with their escapes.
//!
//! During a command a page may have any size, even none. Only [`write`](super::write) splits and joins pages.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dstore_json::{Step, Type, print_string, split};

use super::codec;
use super::item::{Item, cached};
use super::parts::{Part, Parts};
use crate::eval::stop::Stop;
use crate::types::json::work::Work;

/// A piece of a string. With its quotes and a last escape it still fits one record.
const PIECE_BYTES: usize = 16_000;
/// The memory of an entry of a page, with spare room and its place in a list of [`Tree::children`].
const ELEMENT_BYTES: usize = 96;
const MEMBER_BYTES: usize = 160;
/// A map allocates room for this many members at once.
const MAP_MEMBERS_MIN: usize = 8;
/// The work of passing or moving an entry of a page, and of a lookup.
const ENTRY_WORK: usize = 4;
const LOOKUP_WORK: usize = 100;

/// See the [module](self).
pub(crate) struct Tree {
    pub(super) type_of: Type,
    /// The bytes of a string, without escapes.
    pub(super) string_len: usize,
    pub(super) root: Link,
    /// Whether it was a tree before this command.
    pub(super) was_stored: bool,
}

/// What is known of a page and all below it without reading them.
#[derive(Clone, Copy, Default)]
pub(super) struct Summary {
    /// Of elements or members.
    pub(super) count: usize,
    /// Their compact text, each with a comma. Out of date for a changed page.
    pub(super) text_bytes: usize,
    /// One more than the highest position of a member. The positions in an object have no gaps.
    pub(super) position_end: usize,
}

/// Leads to a page.
pub(super) struct Link {
    /// None if the page is new or changed. It is in memory then, and all pages above it are changed too.
    pub(super) part: Option<Part>,
    pub(super) summary: Summary,
    /// Lower names are in earlier pages.
    pub(super) first_name: Bytes,
    pub(super) page: OnceCell<Box<Page>>,
}

pub(super) enum Page {
    Elements(Vec<Item>),
    Members(BTreeMap<Bytes, Member>),
    Branch(Vec<Link>),
}

pub(super) struct Member {
    pub(super) position: usize,
    pub(super) item: Item,
    /// Its name, if that has escapes and a path has visited it.
    unescaped: OnceCell<Box<dstore_json::Value>>,
}

impl Member {
    pub(super) fn new(position: usize, item: Item) -> Member {
        Member { position, item, unescaped: OnceCell::new() }
    }

    fn name<'a>(&'a self, escaped: &'a [u8], parts: &Parts<'_>) -> Result<&'a str, Stop> {
        parts.work.spend(escaped.len())?;
        let name = match escaped.contains(&b'\\') {
            true => cached(&self.unescaped, || parts.parse(&quoted(escaped)))?.as_str(),
            false => str::from_utf8(escaped).ok(),
        };
        name.ok_or_else(|| parts.corrupt())
    }
}

fn quoted(inside: &[u8]) -> Bytes {
    [b"\"", inside, b"\""].concat().into()
}

fn escaped(name: &str) -> Cow<'_, [u8]> {
    if !name.bytes().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
        return name.as_bytes().into();
    }
    let mut text = Vec::new();
    print_string(name, &mut text);
    split::inside(&text).to_vec().into()
}

fn pieces(inside: &[u8], work: &Work<'_>) -> Result<Vec<Item>, Stop> {
    work.fill(inside.len() + ELEMENT_BYTES)?;
    Ok(split::pieces(inside, PIECE_BYTES).map(|piece| Item::new(quoted(piece))).collect())
}

/// An element or a member, on the way down to its leaf.
enum Target<'a> {
    /// Counts from the start of the current page.
    Index(usize),
    Name(Cow<'a, [u8]>),
}

impl<'a> Target<'a> {
    fn of(step: Step<'a>, work: &Work<'_>) -> Result<Target<'a>, Stop> {
        match step {
            Step::Index(index) => Ok(Target::Index(index)),
            Step::Name(name) => work.spend(LOOKUP_WORK + name.len()).map(|()| Target::Name(escaped(name))),
        }
    }

    /// Chooses the link to follow. An index beyond the end belongs to the last one.
    fn descend(&mut self, links: &[Link], work: &Work<'_>) -> Result<usize, Stop> {
        work.spend(links.len())?;
        Ok(match self {
            Target::Name(name) => links[1..].partition_point(|link| link.first_name[..] <= name[..]),
            Target::Index(index) => {
                let mut at = 0;
                while at + 1 < links.len() && *index >= links[at].summary.count {
                    *index -= links[at].summary.count;
                    at += 1;
                }
                at
            }
        })
    }
}

impl Tree {
    /// Takes the compact text of an array, an object or a string apart.
    pub(super) fn open(text: &Bytes, work: &Work<'_>) -> Result<Tree, Stop> {
        work.spend(text.len())?;
        work.fill(size_of::<Tree>() + size_of::<Page>())?;
        let item = |inner, bytes| work.fill(bytes).map(|()| Item::new(text.slice_ref(inner)));
        let (type_of, mut string_len) = (split::type_of(text), 0);
        let page = match type_of {
            Type::Array => {
                Page::Elements(split::elements(text).map(|inner| item(inner, ELEMENT_BYTES)).collect::<Result<_, _>>()?)
            }
            Type::Object => {
                let mut members = BTreeMap::new();
                for (position, (name, inner)) in split::members(text).enumerate() {
                    members.insert(text.slice_ref(name), Member::new(position, item(inner, MEMBER_BYTES)?));
                }
                work.hold(MAP_MEMBERS_MIN.saturating_sub(members.len()) * MEMBER_BYTES)?;
                Page::Members(members)
            }
            Type::String => {
                string_len = split::unescaped_len(split::inside(text));
                Page::Elements(pieces(split::inside(text), work)?)
            }
            Type::Null | Type::Bool | Type::Number => unreachable!("a {type_of:?} has no parts"),
        };
        let root = Link { part: None, summary: page.summary(), first_name: Bytes::new(), page: Box::new(page).into() };
        Ok(Tree { type_of, string_len, root, was_stored: false })
    }

    /// The number of elements, members or pieces.
    pub(crate) fn len(&self) -> usize {
        self.root.summary.count
    }

    pub(crate) fn get(&self, step: Step<'_>, parts: &Parts<'_>) -> Result<Option<&Item>, Stop> {
        let (mut link, mut target) = (&self.root, Target::of(step, parts.work)?);
        loop {
            match (link.page(parts)?, &target) {
                (Page::Branch(links), _) => link = &links[target.descend(links, parts.work)?],
                (Page::Elements(items), Target::Index(index)) => return Ok(items.get(*index)),
                (Page::Members(members), Target::Name(name)) => return Ok(members.get(&name[..]).map(|one| &one.item)),
                _ => return Err(parts.corrupt()),
            }
        }
    }

    pub(crate) fn get_mut(&mut self, step: Step<'_>, parts: &mut Parts<'_>) -> Result<Option<&mut Item>, Stop> {
        let mut target = Target::of(step, parts.work)?;
        match (self.leaf_mut(&mut target, Summary::default(), parts)?, target) {
            (Page::Elements(items), Target::Index(index)) => Ok(items.get_mut(index)),
            (Page::Members(members), Target::Name(name)) => Ok(members.get_mut(&name[..]).map(|one| &mut one.item)),
            _ => Err(parts.corrupt()),
        }
    }

    /// The leaf of a target, to which the caller will add what `added` describes.
    fn leaf_mut(&mut self, target: &mut Target<'_>, added: Summary, parts: &mut Parts<'_>) -> Result<&mut Page, Stop> {
        let mut link = &mut self.root;
        loop {
            link.summary = link.summary.and(added);
            match link.page_mut(parts)? {
                Page::Branch(links) => {
                    let at = target.descend(links, parts.work)?;
                    link = &mut links[at];
                }
                leaf => return Ok(leaf),
            }
        }
    }

    /// All elements or members, in their order.
    pub(crate) fn children(&self, parts: &Parts<'_>) -> Result<Vec<(Step<'_>, &Item)>, Stop> {
        parts.work.spend(LOOKUP_WORK + self.len() * ENTRY_WORK)?;
        let (mut children, mut links) = (Vec::new(), vec![&self.root]);
        while let Some(link) = links.pop() {
            match link.page(parts)? {
                Page::Branch(below) => links.extend(below.iter().rev()),
                Page::Elements(items) => {
                    children.extend((children.len()..).zip(items).map(|(at, item)| (at, (Step::Index(at), item))));
                }
                Page::Members(members) => {
                    for (name, member) in members {
                        children.push((member.position, (Step::Name(member.name(name, parts)?), &member.item)));
                    }
                }
            }
        }
        children.sort_unstable_by_key(|(position, _)| *position);
        Ok(children.into_iter().map(|(_, child)| child).collect())
    }

    /// Inserts elements before `index`, which is at most the length.
    pub(crate) fn insert(&mut self, index: usize, new: Vec<Item>, parts: &mut Parts<'_>) -> Result<(), Stop> {
        parts.work.fill(new.len() * ELEMENT_BYTES)?;
        let mut target = Target::Index(index);
        let leaf = self.leaf_mut(&mut target, Summary { count: new.len(), ..Summary::default() }, parts)?;
        let (Page::Elements(items), Target::Index(index)) = (leaf, target) else { return Err(parts.corrupt()) };
        items.splice(index..index, new);
        parts.work.spend((items.len() - index) * ENTRY_WORK)
    }

    /// Removes elements that exist.
    pub(crate) fn remove_range(&mut self, range: Range<usize>, parts: &mut Parts<'_>) -> Result<(), Stop> {
        self.root.remove_range(range, parts)
    }

    /// Adds a member at the end. Its name must be new.
    pub(crate) fn add(&mut self, name: &str, item: Item, parts: &mut Parts<'_>) -> Result<(), Stop> {
        parts.work.fill(MEMBER_BYTES + name.len())?;
        self.put_member(escaped(name).into_owned().into(), Member::new(self.len(), item), parts)
    }

    fn put_member(&mut self, name: Bytes, member: Member, parts: &mut Parts<'_>) -> Result<(), Stop> {
        let added = Summary { count: 1, text_bytes: 0, position_end: member.position + 1 };
        let leaf = self.leaf_mut(&mut Target::Name(name[..].into()), added, parts)?;
        let Page::Members(members) = leaf else { return Err(parts.corrupt()) };
        members.insert(name, member);
        Ok(())
    }

    /// Removes an element or a member, if it exists. As in Redis, the last member takes the position of a removed one.
    pub(crate) fn remove(&mut self, step: Step<'_>, parts: &mut Parts<'_>) -> Result<(), Stop> {
        if self.get(step, parts)?.is_none() {
            return Ok(());
        }
        let removed = match step {
            Step::Index(index) => return self.remove_range(index..index + 1, parts),
            Step::Name(name) => self.root.take_member(&escaped(name), parts)?,
        };
        if removed.position < self.len() {
            let name = self.root.last_name(parts)?;
            let last = self.root.take_member(&name, parts)?;
            self.put_member(name, Member { position: removed.position, ..last }, parts)?;
        }
        removed.item.release(parts)
    }

    /// Appends to a string the one with this compact text.
    pub(crate) fn append(&mut self, text: &[u8], parts: &mut Parts<'_>) -> Result<(), Stop> {
        let last = self.len().saturating_sub(1);
        let end = self.get(Step::Index(last), parts)?.map(|piece| piece.text(parts)).transpose()?.unwrap_or_default();
        let new = pieces(&[split::inside(&end), split::inside(text)].concat(), parts.work)?;
        self.string_len += split::unescaped_len(split::inside(text));
        self.remove_range(last..self.len(), parts)?;
        self.insert(last, new, parts)
    }
}

impl Summary {
    pub(super) fn and(self, other: Summary) -> Summary {
        Summary {
            count: self.count + other.count,
            text_bytes: self.text_bytes + other.text_bytes,
            position_end: self.position_end.max(other.position_end),
        }
    }
}

impl Page {
    pub(super) fn read(part: Part, parts: &Parts<'_>) -> Result<Page, Stop> {
        let page =
            codec::decode_page(&parts.read(part)?).filter(|page| page.len() > 0).ok_or_else(|| parts.corrupt())?;
        let bytes = page.len() * if matches!(page, Page::Members(_)) { MEMBER_BYTES } else { ELEMENT_BYTES };
        parts.work.hold(bytes)?;
        parts.work.spend(bytes / 4)?;
        Ok(page)
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Page::Elements(items) => items.len(),
            Page::Members(members) => members.len(),
            Page::Branch(links) => links.len(),
        }
    }

    /// Its summary, but for the bytes of text.
    fn summary(&self) -> Summary {
        let position_end = match self {
            Page::Elements(_) => 0,
            Page::Members(members) => members.values().map(|member| member.position + 1).max().unwrap_or(0),
            Page::Branch(links) => return links.iter().fold(Summary::default(), |sum, link| sum.and(link.summary)),
        };
        Summary { count: self.len(), text_bytes: 0, position_end }
    }
}

impl Link {
    pub(super) fn stored(part: Part, summary: Summary, first_name: Bytes) -> Link {
        Link { part: Some(part), summary, first_name, page: OnceCell::new() }
    }

    pub(super) fn page(&self, parts: &Parts<'_>) -> Result<&Page, Stop> {
        cached(&self.page, || Page::read(self.part.expect("a changed page is in memory"), parts))
    }

    /// The page, which counts as changed from now on.
    pub(super) fn page_mut(&mut self, parts: &mut Parts<'_>) -> Result<&mut Page, Stop> {
        self.page(parts)?;
        if let Some(part) = self.part.take() {
            parts.release(part);
        }
        Ok(self.page.get_mut().expect("it has just been read"))
    }

    pub(super) fn into_page(mut self, parts: &mut Parts<'_>) -> Result<Page, Stop> {
        Ok(std::mem::replace(self.page_mut(parts)?, Page::Branch(Vec::new())))
    }

    /// Gives up the page and all parts below it.
    pub(super) fn release(self, parts: &mut Parts<'_>) -> Result<(), Stop> {
        parts.work.briefly(|| match self.into_page(parts)? {
            Page::Elements(items) => items.into_iter().try_for_each(|item| item.release(parts)),
            Page::Members(members) => members.into_values().try_for_each(|member| member.item.release(parts)),
            Page::Branch(links) => links.into_iter().try_for_each(|link| link.release(parts)),
        })
    }

    fn remove_range(&mut self, range: Range<usize>, parts: &mut Parts<'_>) -> Result<(), Stop> {
        if range.is_empty() {
            return Ok(());
        }
        self.summary.count -= range.len();
        match self.page_mut(parts)? {
            Page::Elements(items) => {
                parts.work.spend((items.len() - range.start) * ENTRY_WORK)?;
                items.drain(range).try_for_each(|item| item.release(parts))
            }
            Page::Branch(links) => {
                parts.work.spend(links.len() * ENTRY_WORK)?;
                let (mut at, mut start) = (0, 0);
                while start < range.end {
                    let count = links[at].summary.count;
                    let within = range.start.saturating_sub(start)..count.min(range.end - start);
                    // A branch keeps one link, so that an insert finds a leaf.
                    if within == (0..count) && links.len() > 1 {
                        links.remove(at).release(parts)?;
                    } else {
                        links[at].remove_range(within, parts)?;
                        at += 1;
                    }
                    start += count;
                }
                Ok(())
            }
            Page::Members(_) => Err(parts.corrupt()),
        }
    }

    /// Takes out a member that exists.
    fn take_member(&mut self, name: &[u8], parts: &mut Parts<'_>) -> Result<Member, Stop> {
        let member = match self.page_mut(parts)? {
            Page::Members(members) => members.remove(name).ok_or_else(|| parts.corrupt())?,
            Page::Branch(links) => {
                let at = Target::Name(name.into()).descend(links, parts.work)?;
                links[at].take_member(name, parts)?
            }
            Page::Elements(_) => return Err(parts.corrupt()),
        };
        self.summary.count -= 1;
        if member.position + 1 == self.summary.position_end {
            let page = self.page(parts)?;
            parts.work.spend(page.len() * ENTRY_WORK)?;
            self.summary = page.summary();
        }
        Ok(member)
    }

    /// The name of the member with the highest position.
    fn last_name(&self, parts: &Parts<'_>) -> Result<Bytes, Stop> {
        let end = self.summary.position_end;
        let name = match self.page(parts)? {
            Page::Members(members) => {
                members.iter().rfind(|(_, member)| member.position + 1 == end).map(|(name, _)| Ok(name.clone()))
            }
            Page::Branch(links) => {
                links.iter().rfind(|link| link.summary.position_end == end).map(|link| link.last_name(parts))
            }
            Page::Elements(_) => None,
        };
        name.unwrap_or_else(|| Err(parts.corrupt()))
    }
}
