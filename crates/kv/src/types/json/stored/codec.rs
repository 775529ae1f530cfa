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
use super::print::{NAME_SIGNS, tree_text_len};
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
    let part = link.part().expect("a page is written before the link to it");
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
    let mut reader = Reader { rest: record };
    let totals = Totals { number_end: reader.number()?, count: reader.number()?, bytes: reader.number()? };
    let item = reader.item()?.decode(record);
    reader.rest.is_empty().then_some((totals, item))
}

/// Decodes consecutive entries of a page of this kind.
pub(super) fn decode_entries(kind: u8, bytes: &Bytes) -> Option<Page> {
    let reader = Reader { rest: bytes };
    let member = |reader: &mut Reader<'_>| {
        let (name, position) = reader.name()?;
        Some((bytes.slice_ref(name), Member::new(position, reader.item()?.decode(bytes))))
    };
    match kind {
        ELEMENTS => reader.all(|reader| Some(reader.item()?.decode(bytes))).map(Page::Elements),
        MEMBERS => reader.all(member).map(Page::Members),
        BRANCH => reader.all(|reader| Some(reader.link()?.decode(bytes))).map(Page::Branch),
        _ => None,
    }
}

/// The text of each entry of a page of elements. None for one that is not inline or is damaged; the caller must stop there.
pub(super) fn inline_texts(bytes: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    let mut reader = Reader { rest: bytes };
    std::iter::from_fn(move || {
        (!reader.rest.is_empty()).then(|| if let ItemRef::Inline(text) = reader.item()? { Some(text) } else { None })
    })
}

/// Sums up consecutive entries of a page of this kind.
pub(super) fn summary_of(kind: u8, bytes: &[u8]) -> Option<Summary> {
    let (mut reader, mut summary) = (Reader { rest: bytes }, Summary::default());
    while !reader.rest.is_empty() {
        summary = summary.and(reader.entry(kind)?.1);
    }
    Some(summary)
}

/// An item that borrows the bytes of its page.
pub(super) enum ItemRef<'a> {
    Inline(&'a [u8]),
    Apart(Type, Part),
    Tree { type_of: Type, string_len: usize, root: LinkRef<'a> },
}

/// A link that borrows the bytes of its page.
pub(super) struct LinkRef<'a> {
    part: Part,
    summary: Summary,
    first_name: &'a [u8],
}

impl ItemRef<'_> {
    /// `bytes` are those that it borrows.
    pub(super) fn decode(self, bytes: &Bytes) -> Item {
        Item::of(match self {
            ItemRef::Inline(text) => Form::Text(bytes.slice_ref(text)),
            ItemRef::Apart(type_of, part) => Form::Apart(type_of, part),
            ItemRef::Tree { type_of, string_len, root } => {
                Form::Tree(Box::new(Tree { type_of, string_len, root: root.decode(bytes), was_stored: true }))
            }
        })
    }

    #[inline(always)]
    fn text_len(&self) -> usize {
        match self {
            ItemRef::Inline(text) => text.len(),
            ItemRef::Apart(_, part) => part.bytes,
            ItemRef::Tree { type_of, root, .. } => tree_text_len(*type_of, root.summary.count, root.summary.text_bytes),
        }
    }
}

impl LinkRef<'_> {
    fn decode(self, bytes: &Bytes) -> Link {
        Link::stored(self.part, self.summary, bytes.slice_ref(self.first_name))
    }
}

/// Reads entries without allocating. Its methods are inlined, so that a loop over a page keeps only the fields that it uses.
pub(super) struct Reader<'a> {
    pub(super) rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn all<T, C: FromIterator<T>>(mut self, next: impl Fn(&mut Self) -> Option<T>) -> Option<C> {
        std::iter::from_fn(|| (!self.rest.is_empty()).then(|| next(&mut self))).collect()
    }

    #[inline(always)]
    fn number(&mut self) -> Option<usize> {
        // No length or count reaches 2^63, so a larger number is damage.
        take_varint(&mut self.rest).filter(|number| *number < 1 << 63).map(|number| number as usize)
    }

    #[inline(always)]
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.number()?;
        self.rest.split_off(..len)
    }

    #[inline(always)]
    fn part(&mut self) -> Option<Part> {
        Some(Part { number: self.number()?, bytes: self.number()? })
    }

    #[inline(always)]
    fn link(&mut self) -> Option<LinkRef<'a>> {
        let part = self.part()?;
        let summary = Summary { count: self.number()?, text_bytes: self.number()?, position_end: self.number()? };
        Some(LinkRef { part, summary, first_name: self.bytes()? })
    }

    /// The name and the position of a member.
    #[inline(always)]
    pub(super) fn name(&mut self) -> Option<(&'a [u8], usize)> {
        Some((self.bytes()?, self.number()?))
    }

    #[inline(always)]
    pub(super) fn item(&mut self) -> Option<ItemRef<'a>> {
        Some(match self.number()? {
            form @ INLINE.. => ItemRef::Inline(self.rest.split_off(..form - INLINE)?),
            form @ ..TREE => ItemRef::Apart(TYPES[form], self.part()?),
            form => ItemRef::Tree { type_of: *TYPES.get(form - TREE)?, string_len: self.number()?, root: self.link()? },
        })
    }

    /// Passes an entry of a page of this kind. Returns its first name and its summary.
    #[inline(always)]
    pub(super) fn entry(&mut self, kind: u8) -> Option<(&'a [u8], Summary)> {
        match kind {
            ELEMENTS => Some((&[], Summary { count: 1, text_bytes: self.item()?.text_len() + 1, position_end: 0 })),
            MEMBERS => {
                let (name, position) = self.name()?;
                let text_bytes = name.len() + NAME_SIGNS + self.item()?.text_len() + 1;
                Some((name, Summary { count: 1, text_bytes, position_end: position + 1 }))
            }
            BRANCH => self.link().map(|link| (link.first_name, link.summary)),
            _ => None,
        }
    }
}
