//! [`list_differences`]: what differs between two values of a key, for a history.
//!
//! A busy key has many changes, so reading a large value twice for each would take hours. The changed records usually name the members of a
//! hash, set or sorted set, and a stream usually changes at its ends. Other values are read whole, if the caller allows that.

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use dstore_rdb::Element;
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_integer, parse_string};
use dstore_storage::layout::head::Kind;

use crate::command::Key;
pub use crate::differences::Differences;
use crate::differences::{Content, Item, LINES_MAX};
use crate::old_value::BackupReader;
use crate::types::ValueType;

/// Gives the names of the members whose records differ between two values.
pub type ChangedNames<'a> = dyn Fn() -> Vec<Bytes> + 'a;
type FindChanged = fn([&ListedValue<'_>; 2], &ChangedNames<'_>) -> anyhow::Result<[Vec<Item>; 2]>;

/// How the values of one type are shown.
pub(crate) enum Listing {
    /// Not at all.
    None,
    /// As a text.
    Text {
        /// The command that reads it.
        read: &'static str,
        compare: fn(&mut Differences, &[u8], &[u8]),
        /// Where a small one begins behind its head.
        stored_from: usize,
    },
    Items(ItemListing),
}

/// How the items of a collection are read and compared.
pub(crate) struct ItemListing {
    /// The command that counts them, without the groups.
    pub(crate) count: &'static str,
    /// Reads up to a number of them.
    pub(crate) first: fn(&ListedValue<'_>, usize) -> anyhow::Result<Vec<Item>>,
    /// Finds the old and new ones that may differ, without reading the whole collection.
    pub(crate) changed: Option<FindChanged>,
    pub(crate) compare: fn(&mut Differences, &[Item], &[Item]),
    pub(crate) groups: fn(&ListedValue<'_>) -> anyhow::Result<Vec<Item>>,
}

impl ItemListing {
    /// For a collection that is read whole, and whose items have names.
    pub(crate) const fn of_collection(count: &'static str) -> ItemListing {
        let (first, compare) = (first_elements, Differences::named_items);
        ItemListing { count, first, changed: None, compare, groups: |_| Ok(Vec::new()) }
    }
}

/// The value of a key at one position of the log.
pub struct ListedValue<'a> {
    /// Has the value. Its reads fail amid a write that takes several log entries.
    pub past: &'a dyn BackupReader,
    /// The key.
    pub key: &'a Key,
    /// The value's type.
    pub kind: Kind,
}

impl ListedValue<'_> {
    pub(crate) fn call(&self, name: &str, args: &[&[u8]]) -> anyhow::Result<Reply> {
        self.past.call(self.key.database, &self.key.build_command(name, args).args)
    }

    fn listing(&self) -> &'static Listing {
        &ValueType::of(self.kind).listing
    }

    fn items(&self) -> Option<&'static ItemListing> {
        if let Listing::Items(items) = self.listing() { Some(items) } else { None }
    }

    fn count(&self) -> anyhow::Result<u64> {
        Ok(parse_integer(&self.call(self.items().context("it has no items")?.count, &[])?)?.unsigned_abs())
    }

    fn groups(&self) -> anyhow::Result<Vec<Item>> {
        self.items().map_or(Ok(Vec::new()), |items| (items.groups)(self))
    }

    /// The number of its items and groups. None if it has no items, or cannot be read.
    pub fn size(&self) -> Option<u64> {
        Some(self.count().ok()? + self.groups().map_or(0, |groups| groups.len() as u64))
    }
}

/// Lists what differs between the old and the new value of a key, either of which may be missing. `changed_names` is there if one value
/// continues the records of the other. `before_whole_read` is called before both values are read whole, or the old one if the type has changed.
pub fn list_differences(
    [old, new]: [Option<&ListedValue<'_>>; 2],
    changed_names: Option<&ChangedNames<'_>>,
    before_whole_read: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<Differences> {
    let mut found = Differences::default();
    let Some((old, new)) = old.zip(new).filter(|(old, new)| old.kind == new.kind) else {
        if let Some(old) = old
            && let Listing::Text { read, .. } = old.listing()
        {
            before_whole_read()?;
            found.former_text(&parse_string(&old.call(read, &[])?)?);
        }
        return list_replacement([old, new], found);
    };
    match old.listing() {
        Listing::None => {}
        Listing::Text { read, compare, .. } => {
            before_whole_read()?;
            compare(&mut found, &parse_string(&old.call(read, &[])?)?, &parse_string(&new.call(read, &[])?)?);
        }
        Listing::Items(items) => {
            let [old_items, new_items] = match changed_names.and_then(|names| changed_items([old, new], names)) {
                Some(changed) => changed,
                None => {
                    before_whole_read()?;
                    [(items.first)(old, usize::MAX)?, (items.first)(new, usize::MAX)?]
                }
            };
            (items.compare)(&mut found, &old_items, &new_items);
            found.named_items(&old.groups()?, &new.groups()?);
        }
    }
    Ok(found)
}

/// Adds the first items of a value that is gone, and of one that is new.
fn list_replacement(values: [Option<&ListedValue<'_>>; 2], mut found: Differences) -> anyhow::Result<Differences> {
    let [old_groups, new_groups] = values.map(|value| value.map_or(Ok(Vec::new()), ListedValue::groups));
    found.named_items(&old_groups?, &new_groups?);
    let mut shown = [Vec::new(), Vec::new()];
    for (value, shown) in values.into_iter().zip(&mut shown) {
        if let Some(value) = value
            && let (Some(items), Ok(count)) = (value.items(), value.count())
        {
            *shown = (items.first)(value, LINES_MAX)?;
            found.omitted += count.saturating_sub(shown.len() as u64);
        }
    }
    found.named_items(&shown[0], &[]);
    found.named_items(&[], &shown[1]);
    Ok(found)
}

/// The old and new items that may differ, if they can be found without reading the whole collection.
fn changed_items([old, new]: [&ListedValue<'_>; 2], names: &ChangedNames<'_>) -> Option<[Vec<Item>; 2]> {
    let [old_items, new_items] = old.items()?.changed?([old, new], names).ok()?;
    // Otherwise an entry was deleted from the middle of a stream, or whole pages were detached from a sorted set.
    let is_all = new.count().ok()? + old_items.len() as u64 == old.count().ok()? + new_items.len() as u64;
    is_all.then_some([old_items, new_items])
}

/// Looks the changed members up in both values.
pub(crate) fn changed_members(
    values: [&ListedValue<'_>; 2],
    names: &ChangedNames<'_>,
    find: fn(&ListedValue<'_>, &[u8]) -> anyhow::Result<Option<Content>>,
) -> anyhow::Result<[Vec<Item>; 2]> {
    let mut found = [Vec::new(), Vec::new()];
    for name in names() {
        for (value, found) in values.iter().zip(&mut found) {
            found.extend(find(value, &name)?.map(|content| (name.clone(), content)));
        }
    }
    Ok(found)
}

/// A limit as the argument of COUNT or LIMIT.
pub(crate) fn count_argument(limit: usize) -> Vec<u8> {
    i64::try_from(limit).unwrap_or(i64::MAX).to_string().into()
}

fn first_elements(value: &ListedValue<'_>, limit: usize) -> anyhow::Result<Vec<Item>> {
    let mut items = Vec::new();
    // The walk also fails when it has enough, so the count tells whether it has succeeded.
    _ = value.past.each_element(value.key.database, &value.key.name, &mut |element| {
        items.extend(item_of(element, items.len()));
        ensure!(items.len() < limit, "these are enough");
        Ok(())
    });
    ensure!(items.len() as u64 == value.count()?.min(limit as u64), "some elements cannot be read");
    Ok(items)
}

fn item_of(element: Element<'_>, index: usize) -> Option<Item> {
    let copy = |entry: dstore_rdb::Entry<'_>| Bytes::copy_from_slice(&entry.text());
    Some(match element {
        Element::Item(item) => (index.to_string().into(), Content::Element(copy(item))),
        Element::Member(member) => (copy(member), Content::Nothing),
        Element::Scored { member, score } => (copy(member), Content::Score(score)),
        Element::Field { name, value, deadline_ms } => (copy(name), Content::Field { value: copy(value), deadline_ms }),
        Element::String(_) | Element::Stream(_) | Element::Module(_) => return None,
    })
}
