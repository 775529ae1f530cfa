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

use super::codec::{BRANCH, ELEMENTS, MEMBERS, inline_texts};
use super::item::{Item, cached};
use super::object::TextObject;
use super::parts::{Part, Parts};
use super::run::{Encoding, Run};
use crate::eval::stop::Stop;
use crate::types::json::work::Work;

/// A piece of a string. With its quotes and a last escape it still fits one record.
const PIECE_BYTES: usize = 16_000;
/// The memory of an entry of a page, with spare room and its place in a list of [`Tree::children`].
pub(super) const ELEMENT_BYTES: usize = 96;
pub(super) const MEMBER_BYTES: usize = 160;
/// The members of a longer object are sorted when it is opened. Only new text is that long.
const UNSORTED_BYTES_MAX: usize = 16 << 10;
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
    pub(super) source: Source,
    pub(super) summary: Summary,
    /// Lower names are in earlier pages.
    pub(super) first_name: Bytes,
    pub(super) page: OnceCell<Box<Page>>,
    /// The entries of a stored page that [`Tree::leaves`] has left encoded.
    encoded: OnceCell<Box<Run>>,
}

/// Where the entries of a page are.
pub(super) enum Source {
    Part(Part),
    Run(Run),
    /// Only in memory: the page is new or changed. All pages above it are changed too.
    Changed,
}

pub(super) enum Page {
    Elements(Vec<Item>),
    Members(BTreeMap<Bytes, Member>),
    Branch(Vec<Link>),
    /// A page of this kind that a lookup has partitioned. Each link leads to a [`Run`] of its entries.
    Runs(u8, Vec<Link>),
    /// The only page of an object that was text.
    Text(TextObject),
}

/// Consecutive elements of an array.
pub(super) enum Leaf<'a> {
    Items(&'a [Item]),
    /// The entries of a stored page, which are all inline.
    Encoded(&'a [u8]),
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

pub(super) fn quoted(inside: &[u8]) -> Bytes {
    [b"\"", inside, b"\""].concat().into()
}

pub(super) fn escaped(name: &str) -> Cow<'_, [u8]> {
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
pub(super) enum Target<'a> {
    /// Counts from the start of the current page.
    Index(usize),
    Name(Cow<'a, [u8]>),
    /// The member with the highest position.
    Last,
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
            Target::Last => (0..links.len()).max_by_key(|at| links[*at].summary.position_end).unwrap_or(0),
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
    /// The compact text of an array, an object or a string as a tree.
    pub(super) fn open(text: &Bytes, work: &Work<'_>) -> Result<Tree, Stop> {
        work.spend(text.len())?;
        work.fill(size_of::<Tree>() + size_of::<Page>())?;
        let (type_of, inside, mut string_len) = (split::type_of(text), split::inside(text), 0);
        let root = match type_of {
            Type::Array if inside.is_empty() => Link::changed(Page::Elements(Vec::new())),
            Type::Array => Run::link_to_text(text),
            Type::Object if text.len() <= UNSORTED_BYTES_MAX => {
                Link::changed(Page::Text(TextObject::open(text, work)?))
            }
            Type::Object => {
                let mut members = BTreeMap::new();
                for (position, (name, inner)) in split::members(text).enumerate() {
                    work.fill(MEMBER_BYTES)?;
                    members.insert(text.slice_ref(name), Member::new(position, Item::new(text.slice_ref(inner))));
                }
                Link::changed(Page::Members(members))
            }
            Type::String => {
                string_len = split::unescaped_len(inside);
                Link::changed(Page::Elements(pieces(inside, work)?))
            }
            Type::Null | Type::Bool | Type::Number => unreachable!("a {type_of:?} has no parts"),
        };
        Ok(Tree { type_of, string_len, root, was_stored: false })
    }

    /// The number of elements, members or pieces.
    pub(crate) fn len(&self) -> usize {
        self.root.summary.count
    }

    pub(crate) fn get(&self, step: Step<'_>, parts: &Parts<'_>) -> Result<Option<&Item>, Stop> {
        let (mut link, mut target) = (&self.root, Target::of(step, parts.work)?);
        loop {
            match (link.page_for(&target, parts)?, &target) {
                (Page::Text(object), Target::Name(name)) => return object.get(name, parts.work),
                (Page::Branch(links) | Page::Runs(_, links), _) => link = &links[target.descend(links, parts.work)?],
                (Page::Elements(items), Target::Index(index)) => return Ok(items.get(*index)),
                (Page::Members(members), Target::Name(name)) => return Ok(members.get(&name[..]).map(|one| &one.item)),
                _ => return Err(parts.corrupt()),
            }
        }
    }

    pub(crate) fn get_mut(&mut self, step: Step<'_>, parts: &mut Parts<'_>) -> Result<Option<&mut Item>, Stop> {
        let mut target = Target::of(step, parts.work)?;
        match (self.leaf_mut(&mut target, Summary::default(), parts)?, target) {
            (Page::Text(object), Target::Name(name)) => object.get_mut(&name, parts.work),
            (Page::Elements(items), Target::Index(index)) => Ok(items.get_mut(index)),
            (Page::Members(members), Target::Name(name)) => Ok(members.get_mut(&name[..]).map(|one| &mut one.item)),
            _ => Err(parts.corrupt()),
        }
    }

    /// Precedes each change, so that many changes of one object need no linear lookups.
    fn maybe_sort(&mut self, work: &Work<'_>) -> Result<(), Stop> {
        if let Some(page) = self.root.page.get_mut()
            && let Page::Text(object) = &mut **page
            && object.count_change()
        {
            **page = Page::Members(object.take_sorted(work)?);
        }
        Ok(())
    }

    /// The leaf of a target, to which the caller will add what `added` describes.
    fn leaf_mut(&mut self, target: &mut Target<'_>, added: Summary, parts: &mut Parts<'_>) -> Result<&mut Page, Stop> {
        self.maybe_sort(parts.work)?;
        let mut link = &mut self.root;
        loop {
            // The partition needs the summary as it is stored.
            link.page_for(target, parts)?;
            link.summary = link.summary.and(added);
            match link.page_mut(parts)? {
                Page::Branch(links) | Page::Runs(_, links) => {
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
                Page::Branch(below) | Page::Runs(_, below) => links.extend(below.iter().rev()),
                Page::Text(object) => {
                    for position in 0..object.len() {
                        let (name, member) = object.member(position, parts.work)?;
                        children.push((position, (Step::Name(member.name(name, parts)?), &member.item)));
                    }
                }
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

    /// The elements of an array, in their order. A stored page stays encoded if all its elements are inline texts that `may_stay`:
    /// an item takes many times the memory of a short element.
    pub(super) fn leaves(&self, parts: &Parts<'_>, may_stay: impl Fn(&[u8]) -> bool) -> Result<Vec<Leaf<'_>>, Stop> {
        parts.work.spend(LOOKUP_WORK + self.len() * ENTRY_WORK)?;
        let (mut leaves, mut links) = (Vec::new(), vec![&self.root]);
        while let Some(link) = links.pop() {
            if link.part().is_some() && link.page.get().is_none() && link.encoded.get().is_none() {
                let run = link.run(parts)?;
                parts.work.spend(run.bytes.len())?;
                let is_leaf = matches!(run.encoding, Encoding::Page(ELEMENTS));
                if is_leaf && inline_texts(&run.bytes).all(|text| text.is_some_and(&may_stay)) {
                    link.encoded.get_or_init(|| Box::new(run));
                } else {
                    cached(&link.page, || run.decode(parts))?;
                }
            }
            match (link.page.get(), link.encoded.get()) {
                (None, Some(run)) => leaves.push(Leaf::Encoded(&run.bytes)),
                _ => match link.page(parts)? {
                    Page::Branch(below) | Page::Runs(_, below) => links.extend(below.iter().rev()),
                    Page::Elements(items) => leaves.push(Leaf::Items(items)),
                    Page::Members(_) | Page::Text(_) => return Err(parts.corrupt()),
                },
            }
        }
        Ok(leaves)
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
        match leaf {
            Page::Members(members) => drop(members.insert(name, member)),
            Page::Text(object) => object.push(name, member),
            Page::Elements(_) | Page::Branch(_) | Page::Runs(..) => return Err(parts.corrupt()),
        }
        Ok(())
    }

    /// Removes an element or a member, if it exists. As in Redis, the last member takes the position of a removed one.
    pub(crate) fn remove(&mut self, step: Step<'_>, parts: &mut Parts<'_>) -> Result<(), Stop> {
        self.maybe_sort(parts.work)?;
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
    pub(super) fn len(&self) -> usize {
        match self {
            Page::Elements(items) => items.len(),
            Page::Members(members) => members.len(),
            Page::Text(object) => object.len(),
            Page::Branch(links) | Page::Runs(_, links) => links.len(),
        }
    }

    /// The first byte of its record.
    pub(super) fn kind(&self) -> u8 {
        match self {
            Page::Elements(_) => ELEMENTS,
            Page::Members(_) | Page::Text(_) => MEMBERS,
            Page::Branch(_) => BRANCH,
            Page::Runs(kind, _) => *kind,
        }
    }

    /// Its summary, but for the bytes of text.
    fn summary(&self) -> Summary {
        let position_end = match self {
            Page::Elements(_) => 0,
            Page::Members(members) => members.values().map(|member| member.position + 1).max().unwrap_or(0),
            Page::Text(object) => object.len(),
            Page::Branch(links) | Page::Runs(_, links) => {
                return links.iter().fold(Summary::default(), |sum, link| sum.and(link.summary));
            }
        };
        Summary { count: self.len(), text_bytes: 0, position_end }
    }

    /// Undoes a partition, by decoding all runs.
    pub(super) fn flatten(&mut self, parts: &mut Parts<'_>) -> Result<(), Stop> {
        let Page::Runs(_, links) = self else { return Ok(()) };
        let mut links = std::mem::take(links).into_iter();
        *self = links.next().expect("a partition keeps one link").into_page(parts)?;
        self.flatten(parts)?;
        links.try_for_each(|link| self.join(link.into_page(parts)?, parts))
    }

    /// Appends the entries of the next page.
    pub(super) fn join(&mut self, mut next: Page, parts: &mut Parts<'_>) -> Result<(), Stop> {
        self.flatten(parts)?;
        next.flatten(parts)?;
        match (self, next) {
            (Page::Elements(items), Page::Elements(more)) => items.extend(more),
            (Page::Members(members), Page::Members(more)) => members.extend(more),
            (Page::Branch(links), Page::Branch(more)) => links.extend(more),
            _ => return Err(parts.corrupt()),
        }
        Ok(())
    }
}

impl Link {
    pub(super) fn new(source: Source, summary: Summary, first_name: Bytes) -> Link {
        Link { source, summary, first_name, page: OnceCell::new(), encoded: OnceCell::new() }
    }

    pub(super) fn stored(part: Part, summary: Summary, first_name: Bytes) -> Link {
        Link::new(Source::Part(part), summary, first_name)
    }

    fn changed(page: Page) -> Link {
        let link = Link::new(Source::Changed, page.summary(), Bytes::new());
        Link { page: Box::new(page).into(), ..link }
    }

    /// The record of an unchanged page.
    pub(super) fn part(&self) -> Option<Part> {
        if let Source::Part(part) = self.source { Some(part) } else { None }
    }

    /// The page, if it is new or changed.
    pub(super) fn changed_page(&self) -> Option<&Page> {
        self.page.get().filter(|_| matches!(self.source, Source::Changed)).map(|page| &**page)
    }

    /// The entries of an unchanged page.
    pub(super) fn run(&self, parts: &Parts<'_>) -> Result<Run, Stop> {
        match &self.source {
            Source::Part(part) => self.encoded.get().map_or_else(|| Run::read(*part, parts), |run| Ok(Run::clone(run))),
            Source::Run(run) => Ok(run.clone()),
            Source::Changed => unreachable!("a changed page is in memory"),
        }
    }

    /// The page, for a caller that needs all its entries.
    pub(super) fn page(&self, parts: &Parts<'_>) -> Result<&Page, Stop> {
        cached(&self.page, || self.run(parts)?.decode(parts))
    }

    /// The page, for a caller that needs one entry.
    fn page_for(&self, target: &Target<'_>, parts: &Parts<'_>) -> Result<&Page, Stop> {
        cached(&self.page, || self.run(parts)?.partition(target, self.summary, parts))
    }

    /// The page, which counts as changed from now on.
    pub(super) fn page_mut(&mut self, parts: &mut Parts<'_>) -> Result<&mut Page, Stop> {
        self.page(parts)?;
        if let Source::Part(part) = std::mem::replace(&mut self.source, Source::Changed) {
            parts.release(part);
        }
        Ok(self.page.get_mut().expect("it has just been read"))
    }

    pub(super) fn into_page(mut self, parts: &mut Parts<'_>) -> Result<Page, Stop> {
        Ok(std::mem::replace(self.page_mut(parts)?, Page::Branch(Vec::new())))
    }

    /// Gives up the page and all parts below it.
    pub(super) fn release(self, parts: &mut Parts<'_>) -> Result<(), Stop> {
        // Neither text nor the new values in it have parts.
        if matches!(self.source, Source::Run(Run { encoding: Encoding::Text, .. })) {
            return Ok(());
        }
        parts.work.briefly(|| match self.into_page(parts)? {
            Page::Text(_) => Ok(()),
            Page::Elements(items) => items.into_iter().try_for_each(|item| item.release(parts)),
            Page::Members(members) => members.into_values().try_for_each(|member| member.item.release(parts)),
            Page::Branch(links) | Page::Runs(_, links) => links.into_iter().try_for_each(|link| link.release(parts)),
        })
    }

    fn remove_range(&mut self, range: Range<usize>, parts: &mut Parts<'_>) -> Result<(), Stop> {
        if range.is_empty() {
            return Ok(());
        }
        // The partition is at the edge of the range, where entries stay.
        self.page_for(&Target::Index(if range.start > 0 { range.start } else { range.end - 1 }), parts)?;
        self.summary.count -= range.len();
        match self.page_mut(parts)? {
            Page::Elements(items) => {
                parts.work.spend((items.len() - range.start) * ENTRY_WORK)?;
                items.drain(range).try_for_each(|item| item.release(parts))
            }
            Page::Branch(links) | Page::Runs(_, links) => {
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
            Page::Members(_) | Page::Text(_) => Err(parts.corrupt()),
        }
    }

    /// Takes out a member that exists.
    fn take_member(&mut self, name: &[u8], parts: &mut Parts<'_>) -> Result<Member, Stop> {
        let mut target = Target::Name(name.into());
        self.page_for(&target, parts)?;
        let member = match self.page_mut(parts)? {
            Page::Text(object) => object.take(name, parts.work)?.ok_or_else(|| parts.corrupt())?,
            Page::Members(members) => members.remove(name).ok_or_else(|| parts.corrupt())?,
            Page::Branch(links) | Page::Runs(_, links) => {
                let at = target.descend(links, parts.work)?;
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
        match self.page_for(&Target::Last, parts)? {
            Page::Members(members) => {
                let last = members.iter().rfind(|(_, member)| member.position + 1 == self.summary.position_end);
                last.map(|(name, _)| name.clone()).ok_or_else(|| parts.corrupt())
            }
            Page::Branch(links) | Page::Runs(_, links) => {
                links[Target::Last.descend(links, parts.work)?].last_name(parts)
            }
            Page::Elements(_) | Page::Text(_) => Err(parts.corrupt()),
        }
    }
}
