//! The compact text of an [`Item`], and its length. Printing parses nothing, and keeps none of the pages that it reads.

use std::ops::Range;

use bytes::Bytes;
use dstore_json::{Type, split};

use super::item::{Form, Item};
use super::parts::Parts;
use super::run::{Encoding, Run};
use super::tree::{Link, Page, Source, Tree};
use crate::eval::stop::Stop;

/// The quotes around a name, and the colon.
pub(super) const NAME_SIGNS: usize = 3;
/// The work of measuring or printing an entry of a page, besides its bytes.
const ENTRY_WORK: usize = 8;

impl Item {
    /// The length of its compact text. This reads no record.
    pub(crate) fn text_len(&self, parts: &Parts<'_>) -> Result<usize, Stop> {
        Ok(match &self.form {
            Form::Text(text) => text.len(),
            Form::Apart(_, part) => part.bytes,
            Form::Tree(tree) => tree_text_len(tree.type_of, tree.len(), text_bytes(&tree.root, parts)?),
        })
    }

    /// Its compact text.
    pub(crate) fn text(&self, parts: &Parts<'_>) -> Result<Bytes, Stop> {
        match &self.form {
            Form::Text(text) => Ok(text.clone()),
            Form::Apart(_, part) => parts.read(*part),
            Form::Tree(_) => {
                let mut text = Vec::new();
                self.print(parts, &mut text)?;
                Ok(text.into())
            }
        }
    }

    /// Appends its compact text.
    pub(crate) fn print(&self, parts: &Parts<'_>, out: &mut Vec<u8>) -> Result<(), Stop> {
        // One more for the comma or bracket that usually follows.
        let len = self.text_len(parts)? + 1;
        parts.work.fill(len)?;
        out.reserve(len);
        print_item(self, parts, out)
    }
}

/// The length of a tree's text, from the number of its entries and their bytes with a comma each.
pub(super) fn tree_text_len(type_of: Type, count: usize, text_bytes: usize) -> usize {
    // The pieces of a string lose their quotes and commas.
    if type_of == Type::String { text_bytes - 3 * count + 2 } else { text_bytes.max(1) + 1 }
}

fn text_bytes(link: &Link, parts: &Parts<'_>) -> Result<usize, Stop> {
    let Some(page) = link.changed_page() else { return Ok(link.summary.text_bytes) };
    parts.work.spend(page.len() * ENTRY_WORK)?;
    match page {
        Page::Elements(items) => items.iter().map(|item| Ok(item.text_len(parts)? + 1)).sum(),
        Page::Members(members) => {
            members.iter().map(|(name, member)| Ok(name.len() + NAME_SIGNS + member.item.text_len(parts)? + 1)).sum()
        }
        Page::Text(object) => object.text_bytes(parts),
        Page::Branch(links) | Page::Runs(_, links) => links.iter().map(|link| text_bytes(link, parts)).sum(),
    }
}

fn print_item(item: &Item, parts: &Parts<'_>, out: &mut Vec<u8>) -> Result<(), Stop> {
    match &item.form {
        Form::Text(text) => out.extend_from_slice(text),
        Form::Apart(_, part) => out.extend_from_slice(&parts.work.briefly(|| parts.read(*part))?),
        Form::Tree(tree) => parts.work.briefly(|| print_tree(tree, parts, out))?,
    }
    Ok(())
}

/// Appends a member and a comma.
fn print_member(name: &[u8], item: &Item, parts: &Parts<'_>, out: &mut Vec<u8>) -> Result<(), Stop> {
    out.push(b'"');
    out.extend_from_slice(name);
    out.extend_from_slice(b"\":");
    print_item(item, parts, out)?;
    out.push(b',');
    Ok(())
}

fn print_tree(tree: &Tree, parts: &Parts<'_>, out: &mut Vec<u8>) -> Result<(), Stop> {
    let (is_string, is_object) = (tree.type_of == Type::String, tree.type_of == Type::Object);
    let [open, close] = *if is_string {
        b"\"\""
    } else if is_object {
        b"{}"
    } else {
        b"[]"
    };
    let is_by_name = is_object && !matches!(tree.root.changed_page(), Some(Page::Text(_)));
    let members = if is_by_name { tree.len() } else { 0 };
    parts.work.fill(members * size_of::<Range<usize>>())?;
    out.push(open);
    let start = out.len();
    let mut printer = Printer { parts, out, is_string, members: vec![start..start; members] };
    printer.link(&tree.root)?;
    let members = printer.members;
    if !members.is_sorted_by_key(|member| member.start) {
        parts.work.hold(out.len() - start)?;
        parts.work.spend((out.len() - start) / 4)?;
        let by_name = out.split_off(start);
        for member in members {
            out.extend_from_slice(&by_name[member.start - start..member.end - start]);
        }
    }
    out.pop_if(|last| *last == b',' && !is_string);
    out.push(close);
    Ok(())
}

/// Prints the entries of one tree in the order of its pages.
struct Printer<'a> {
    parts: &'a Parts<'a>,
    out: &'a mut Vec<u8>,
    is_string: bool,
    /// For each position, where its member is in `out`.
    members: Vec<Range<usize>>,
}

impl Printer<'_> {
    fn link(&mut self, link: &Link) -> Result<(), Stop> {
        let parts = self.parts;
        match (&link.source, link.page.get()) {
            (Source::Run(Run { encoding: Encoding::Text, bytes, .. }), _) => {
                self.out.extend_from_slice(bytes);
                self.out.push(b',');
                Ok(())
            }
            (_, Some(page)) => self.page(page),
            (_, None) => parts.work.briefly(|| self.page(&link.run(parts)?.decode(parts)?)),
        }
    }

    fn page(&mut self, page: &Page) -> Result<(), Stop> {
        let parts = self.parts;
        parts.work.spend(page.len() * ENTRY_WORK)?;
        match page {
            Page::Elements(pieces) if self.is_string => {
                for piece in pieces {
                    self.out.extend_from_slice(split::inside(&parts.work.briefly(|| piece.text(parts))?));
                }
            }
            Page::Elements(items) => {
                for item in items {
                    print_item(item, parts, self.out)?;
                    self.out.push(b',');
                }
            }
            Page::Members(members) => {
                for (name, member) in members {
                    let start = self.out.len();
                    print_member(name, &member.item, parts, self.out)?;
                    *self.members.get_mut(member.position).ok_or_else(|| parts.corrupt())? = start..self.out.len();
                }
            }
            Page::Text(object) => object.print(self.out, |name, item, out| print_member(name, item, parts, out))?,
            Page::Branch(links) | Page::Runs(_, links) => links.iter().try_for_each(|link| self.link(link))?,
        }
        Ok(())
    }
}
