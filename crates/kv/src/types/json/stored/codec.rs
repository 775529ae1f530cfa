//! The bytes of items and pages. Every number is a varint (LEB128), and `bytes` are their length and then themselves.
//!
//! ```text
//! root   number_end | count of parts | their bytes | item
//! item   8 + length | text
//!        type (0 array, 1 object, 2 string) | part                     the part is the text
//!        3 + type | length of a string, else 0 | link                  the root of a tree
//! part   number | length
//! link   part | count | text bytes | position end | first name (bytes)
//! page   0 | item ...
//!        1 | (name (bytes) | position | item) ...                      sorted by name
//!        2 | link ...
//! ```

use bytes::Bytes;
use dstore_json::Type;
use dstore_numbers::{put_varint, take_varint};

use super::item::{Form, Item};
use super::parts::{Part, Totals};
use super::tree::{Link, Member, Page, Summary, Tree};

pub(super) const ELEMENTS: u8 = 0;
pub(super) const MEMBERS: u8 = 1;
pub(super) const BRANCH: u8 = 2;

const TYPES: [Type; 3] = [Type::Array, Type::Object, Type::String];
const TREE: usize = 3;
const INLINE: usize = 8;

fn put_numbers<const N: usize>(numbers: [usize; N], out: &mut Vec<u8>) {
    for number in numbers {
        put_varint(out, number as u64);
    }
}

fn number_of(type_of: Type) -> usize {
    TYPES.iter().position(|known| *known == type_of).expect("values of other types are short")
}

pub(super) fn put_inline(text: &[u8], out: &mut Vec<u8>) {
    put_numbers([INLINE + text.len()], out);
    out.extend_from_slice(text);
}

pub(super) fn put_apart(type_of: Type, part: Part, out: &mut Vec<u8>) {
    put_numbers([number_of(type_of), part.number, part.bytes], out);
}

pub(super) fn put_tree(tree: &Tree, out: &mut Vec<u8>) {
    put_numbers([TREE + number_of(tree.type_of), tree.string_len], out);
    put_link(&tree.root, &[], out);
}

pub(super) fn put_link(link: &Link, first_name: &[u8], out: &mut Vec<u8>) {
    let part = link.part.expect("a page is written before the link to it");
    let Summary { count, text_bytes, position_end } = link.summary;
    put_numbers([part.number, part.bytes, count, text_bytes, position_end, first_name.len()], out);
    out.extend_from_slice(first_name);
}

/// Writes what precedes the item of a member.
pub(super) fn put_name(name: &[u8], position: usize, out: &mut Vec<u8>) {
    put_numbers([name.len()], out);
    out.extend_from_slice(name);
    put_numbers([position], out);
}

pub(super) fn encode_root(totals: Totals, item: &[u8]) -> Bytes {
    let mut out = Vec::new();
    put_numbers([totals.number_end, totals.count, totals.bytes], &mut out);
    out.extend_from_slice(item);
    out.into()
}

pub(super) fn decode_root(record: &Bytes) -> Option<(Totals, Item)> {
    let mut reader = Reader { record, rest: record };
    let totals = Totals { number_end: reader.number()?, count: reader.number()?, bytes: reader.number()? };
    Some((totals, reader.item()?)).filter(|_| reader.rest.is_empty())
}

pub(super) fn decode_page(record: &Bytes) -> Option<Page> {
    let (kind, rest) = record.split_first()?;
    let reader = Reader { record, rest };
    match *kind {
        ELEMENTS => reader.all(Reader::item).map(Page::Elements),
        MEMBERS => reader.all(Reader::member).map(Page::Members),
        BRANCH => reader.all(Reader::link).map(Page::Branch),
        _ => None,
    }
}

struct Reader<'a> {
    record: &'a Bytes,
    rest: &'a [u8],
}

impl Reader<'_> {
    fn all<T, C: FromIterator<T>>(mut self, next: impl Fn(&mut Self) -> Option<T>) -> Option<C> {
        std::iter::from_fn(|| (!self.rest.is_empty()).then(|| next(&mut self))).collect()
    }

    fn number(&mut self) -> Option<usize> {
        // No length or count reaches 2^63, so a larger number is damage.
        take_varint(&mut self.rest).filter(|number| *number < 1 << 63).map(|number| number as usize)
    }

    fn take(&mut self, len: usize) -> Option<Bytes> {
        Some(self.record.slice_ref(self.rest.split_off(..len)?))
    }

    fn bytes(&mut self) -> Option<Bytes> {
        let len = self.number()?;
        self.take(len)
    }

    fn part(&mut self) -> Option<Part> {
        Some(Part { number: self.number()?, bytes: self.number()? })
    }

    fn link(&mut self) -> Option<Link> {
        let part = self.part()?;
        let summary = Summary { count: self.number()?, text_bytes: self.number()?, position_end: self.number()? };
        Some(Link::stored(part, summary, self.bytes()?))
    }

    fn member(&mut self) -> Option<(Bytes, Member)> {
        Some((self.bytes()?, Member::new(self.number()?, self.item()?)))
    }

    fn item(&mut self) -> Option<Item> {
        Some(match self.number()? {
            form @ INLINE.. => Item::new(self.take(form - INLINE)?),
            form @ ..TREE => Item::of(Form::Apart(TYPES[form], self.part()?)),
            form => {
                let type_of = *TYPES.get(form - TREE)?;
                let tree = Tree { type_of, string_len: self.number()?, root: self.link()?, was_stored: true };
                Item::of(Form::Tree(Box::new(tree)))
            }
        })
    }
}
