//! [`CollectionReader`]: the elements of lists, sets, sorted sets and hashes, however they are kept.

use super::node::{Packed, check_distinct};
use super::{Element, Kind, VALKEY_VERSION_MIN};
use crate::codec::{Input, Stop};
use crate::error::RdbError;
use crate::listpack::edit::ListpackBuf;
use crate::listpack::{Entry, Position};

/// See the table in `mod.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    /// One element behind the other.
    Plain(Form),
    /// One packed part.
    Node(Form, Packed),
    /// Several, of a list.
    Nodes(Packed),
}

/// What belongs to an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Item,
    Member,
    /// In a packed part the score is always text.
    Scored {
        in_text: bool,
    },
    Field,
    /// The deadline stands behind the field; in a packed part too, where it is text.
    FieldAndDeadline,
    /// The deadline stands before the field, counted from the earliest.
    DeadlineAndField,
}

#[derive(Debug)]
pub(super) struct CollectionReader {
    layout: Layout,
    /// Elements or packed parts that are still to be read; none before their number is.
    left: Option<u64>,
    /// Of a hash's fields that expire. 1 in types that lack it, so that a distance is the deadline itself.
    earliest_ms: u64,
    has_earliest: bool,
    /// The packed part whose elements are being given.
    node: ListpackBuf,
    at: Position,
    /// For strings that are unpacked.
    scratch: [Vec<u8>; 2],
}

impl CollectionReader {
    pub(super) fn new(number: u8, version: u16) -> Option<CollectionReader> {
        let is_valkey = version >= VALKEY_VERSION_MIN;
        let layout = match number {
            1 => Layout::Plain(Form::Item),
            2 => Layout::Plain(Form::Member),
            3 => Layout::Plain(Form::Scored { in_text: true }),
            4 => Layout::Plain(Form::Field),
            5 => Layout::Plain(Form::Scored { in_text: false }),
            9 => Layout::Node(Form::Field, Packed::Zipmap),
            10 => Layout::Node(Form::Item, Packed::Ziplist),
            11 => Layout::Node(Form::Member, Packed::Intset),
            12 => Layout::Node(Form::Scored { in_text: true }, Packed::Ziplist),
            13 => Layout::Node(Form::Field, Packed::Ziplist),
            14 => Layout::Nodes(Packed::Ziplist),
            16 => Layout::Node(Form::Field, Packed::Listpack),
            17 => Layout::Node(Form::Scored { in_text: true }, Packed::Listpack),
            18 => Layout::Nodes(Packed::Listpack),
            20 => Layout::Node(Form::Member, Packed::Listpack),
            22 if is_valkey => Layout::Plain(Form::FieldAndDeadline),
            22 if version >= 12 => Layout::Plain(Form::DeadlineAndField),
            23 if version >= 12 && !is_valkey => Layout::Node(Form::FieldAndDeadline, Packed::Listpack),
            24 if !is_valkey => Layout::Plain(Form::DeadlineAndField),
            25 if !is_valkey => Layout::Node(Form::FieldAndDeadline, Packed::Listpack),
            _ => return None,
        };
        let node = ListpackBuf::new();
        let at = node.as_listpack().end();
        Some(CollectionReader {
            layout,
            left: None,
            earliest_ms: 1,
            has_earliest: matches!(number, 24 | 25),
            node,
            at,
            scratch: Default::default(),
        })
    }

    pub(super) fn kind(&self) -> Kind {
        match self.form() {
            Form::Item => Kind::List,
            Form::Member => Kind::Set,
            Form::Scored { .. } => Kind::SortedSet,
            Form::Field | Form::FieldAndDeadline | Form::DeadlineAndField => Kind::Hash,
        }
    }

    fn form(&self) -> Form {
        match self.layout {
            Layout::Plain(form) | Layout::Node(form, _) => form,
            Layout::Nodes(_) => Form::Item,
        }
    }

    pub(super) fn poll<'a, 'i: 'a>(&'a mut self, input: &mut Input<'i>) -> Result<Option<Element<'a>>, Stop> {
        let mut left = match self.left {
            Some(left) => left,
            None => self.begin(input)?,
        };
        while self.at == self.node.as_listpack().end() {
            if left == 0 {
                return Ok(None);
            }
            let mut ahead = *input;
            left -= 1;
            match self.layout {
                Layout::Plain(form) => {
                    // Whatever is wrong with an element ends the reading, so it may count as read.
                    let plain = Plain::read(form, self.earliest_ms, &mut ahead)?;
                    (*input, self.left) = (ahead, Some(left));
                    return Ok(Some(plain.unpack(&mut self.scratch)?));
                }
                Layout::Node(_, packed) | Layout::Nodes(packed) => {
                    let is_item = self.layout == Layout::Nodes(Packed::Listpack) && read_is_item(&mut ahead)?;
                    let text = ahead.string()?;
                    (*input, self.left) = (ahead, Some(left));
                    if is_item {
                        return Ok(Some(Element::Item(text.unpack(&mut self.scratch[0])?)));
                    }
                    self.open(packed, text.unpack(&mut Vec::new())?)?;
                }
            }
        }
        Ok(Some(self.element_of_node()?))
    }

    /// Reads what stands before the first element. Gives the number of elements or packed parts.
    fn begin(&mut self, input: &mut Input<'_>) -> Result<u64, Stop> {
        let mut ahead = *input;
        if self.has_earliest {
            let earliest = i64::from_le_bytes(ahead.array()?);
            self.earliest_ms = u64::try_from(earliest).map_err(|_| BAD_DEADLINE)?;
        }
        let left = if matches!(self.layout, Layout::Node(..)) { 1 } else { ahead.length()? };
        (*input, self.left) = (ahead, Some(left));
        Ok(left)
    }

    /// Begins with a packed part.
    fn open(&mut self, packed: Packed, bytes: Entry<'_>) -> Result<(), RdbError> {
        let Entry::Bytes(bytes) = bytes else {
            return Err(RdbError::Malformed("an integer in the place of a packed collection"));
        };
        let node = packed.read(bytes)?;
        let entries = match self.form() {
            Form::Item => None,
            Form::Member => Some(1),
            Form::Scored { .. } | Form::Field => Some(2),
            Form::FieldAndDeadline | Form::DeadlineAndField => Some(3),
        };
        if let Some(entries) = entries {
            check_distinct(node.as_listpack(), entries)?;
        }
        self.at = node.as_listpack().begin();
        self.node = node;
        Ok(())
    }

    /// The next element of the packed part, which has one.
    fn element_of_node(&mut self) -> Result<Element<'_>, RdbError> {
        let mut entries = self.node.as_listpack().iter_from(self.at);
        let form = self.form();
        let mut next = || entries.next().expect("elements were checked to be whole");
        let element = match form {
            Form::Item => Element::Item(next()),
            Form::Member => Element::Member(next()),
            Form::Scored { .. } => Element::Scored { member: next(), score: parse_score(next())? },
            Form::Field => Element::Field { name: next(), value: next(), deadline_ms: None },
            Form::FieldAndDeadline | Form::DeadlineAndField => {
                let (name, value) = (next(), next());
                let deadline =
                    next().integer().and_then(|deadline| u64::try_from(deadline).ok()).ok_or(BAD_DEADLINE)?;
                Element::Field { name, value, deadline_ms: (deadline != 0).then_some(deadline) }
            }
        };
        self.at = entries.position();
        Ok(element)
    }
}

const BAD_DEADLINE: RdbError = RdbError::Malformed("a hash field with an impossible deadline");

/// Whether the next node of a list is one long item, and not packed.
fn read_is_item(input: &mut Input<'_>) -> Result<bool, Stop> {
    match input.length()? {
        1 => Ok(true),
        2 => Ok(false),
        _ => Err(RdbError::Malformed("a node of a list in no known form").into()),
    }
}

/// An element that stands by itself, before its strings are unpacked.
struct Plain<'a> {
    form: Form,
    strings: [crate::codec::Text<'a>; 2],
    score: f64,
    deadline_ms: Option<u64>,
}

impl<'a> Plain<'a> {
    fn read(form: Form, earliest_ms: u64, input: &mut Input<'a>) -> Result<Plain<'a>, Stop> {
        let (mut score, mut deadline_ms) = (0.0, None);
        if form == Form::DeadlineAndField {
            let distance = input.length()?;
            if distance != 0 {
                let deadline = earliest_ms.checked_add(distance - 1).filter(|ms| i64::try_from(*ms).is_ok());
                deadline_ms = Some(deadline.ok_or(BAD_DEADLINE)?);
            }
        }
        let first = input.string()?;
        let mut second = first;
        match form {
            Form::Item | Form::Member => {}
            Form::Scored { in_text: true } => score = read_score_in_text(input)?,
            Form::Scored { in_text: false } => score = f64::from_le_bytes(input.array()?),
            Form::Field | Form::FieldAndDeadline | Form::DeadlineAndField => second = input.string()?,
        }
        if form == Form::FieldAndDeadline {
            deadline_ms = match i64::from_le_bytes(input.array()?) {
                -1 => None,
                deadline => Some(u64::try_from(deadline).map_err(|_| BAD_DEADLINE)?),
            };
        }
        if score.is_nan() {
            return Err(NO_SCORE.into());
        }
        Ok(Plain { form, strings: [first, second], score, deadline_ms })
    }

    fn unpack(self, [first_scratch, second_scratch]: &'a mut [Vec<u8>; 2]) -> Result<Element<'a>, RdbError> {
        let [first, second] = self.strings;
        let first = first.unpack(first_scratch)?;
        Ok(match self.form {
            Form::Item => Element::Item(first),
            Form::Member => Element::Member(first),
            Form::Scored { .. } => Element::Scored { member: first, score: self.score },
            Form::Field | Form::FieldAndDeadline | Form::DeadlineAndField => {
                let value = second.unpack(second_scratch)?;
                Element::Field { name: first, value, deadline_ms: self.deadline_ms }
            }
        })
    }
}

const NO_SCORE: RdbError = RdbError::Malformed("a score that is no number");

/// `u8 | text`, or 253 for no number, 254 and 255 for the infinities.
fn read_score_in_text(input: &mut Input<'_>) -> Result<f64, Stop> {
    match input.byte()? {
        253 => Err(NO_SCORE.into()),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        len => {
            let (text, rest) = input.bytes.split_at_checked(len.into()).ok_or(Stop::More)?;
            input.bytes = rest;
            Ok(parse_score(Entry::Bytes(text))?)
        }
    }
}

fn parse_score(text: Entry<'_>) -> Result<f64, RdbError> {
    match text {
        Entry::Integer(score) => Ok(score as f64),
        Entry::Bytes(text) => {
            let score = str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
            score.filter(|score| !score.is_nan()).ok_or(NO_SCORE)
        }
    }
}
