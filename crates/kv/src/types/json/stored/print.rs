//! The compact text of an [`Item`], and its length. Printing parses nothing, and keeps none of the pages that it reads.

use std::ops::Range;

use bytes::Bytes;
use dstore_json::{Type, split};

use super::item::{Form, Item};
use super::parts::Parts;
use super::tree::{Link, Page, Tree};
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
            // The pieces lose their quotes and commas.
            Form::Tree(tree) if tree.type_of == Type::String => text_bytes(&tree.root, parts)? - 3 * tree.len() + 2,
            Form::Tree(tree) => text_bytes(&tree.root, parts)?.max(1) + 1,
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

fn text_bytes(link: &Link, parts: &Parts<'_>) -> Result<usize, Stop> {
    if link.part.is_some() {
        return Ok(link.summary.text_bytes);
    }
    let page = link.page(parts)?;
    parts.work.spend(page.len() * ENTRY_WORK)?;
    match page {
        Page::Elements(items) => items.iter().map(|item| Ok(item.text_len(parts)? + 1)).sum(),
        Page::Members(members) => {
            members.iter().map(|(name, member)| Ok(name.len() + NAME_SIGNS + member.item.text_len(parts)? + 1)).sum()
        }
        Page::Branch(links) => links.iter().map(|link| text_bytes(link, parts)).sum(),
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

fn print_tree(tree: &Tree, parts: &Parts<'_>, out: &mut Vec<u8>) -> Result<(), Stop> {
    let (is_string, is_object) = (tree.type_of == Type::String, tree.type_of == Type::Object);
    let [open, close] = *if is_string {
        b"\"\""
    } else if is_object {
        b"{}"
    } else {
        b"[]"
    };
    let members = if is_object { tree.len() } else { 0 };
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
        match link.part.filter(|_| link.page.get().is_none()) {
            Some(part) => parts.work.briefly(|| self.page(&Page::read(part, parts)?)),
            None => self.page(link.page(parts)?),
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
                    self.out.push(b'"');
                    self.out.extend_from_slice(name);
                    self.out.extend_from_slice(b"\":");
                    print_item(&member.item, parts, self.out)?;
                    self.out.push(b',');
                    *self.members.get_mut(member.position).ok_or_else(|| parts.corrupt())? = start..self.out.len();
                }
            }
            Page::Branch(links) => links.iter().try_for_each(|link| self.link(link))?,
        }
        Ok(())
    }
}
