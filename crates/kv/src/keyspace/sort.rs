//! SORT and SORT_RO: the elements of a list, set or sorted set in a chosen order.

use std::cmp::Ordering;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::{CommandId, Reply};
use dstore_storage::Direction;
use dstore_storage::layout::head::Kind;
use dstore_storage::layout::key;

use crate::eval::arguments::OptionValues;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::sorter::Sorter;
use crate::eval::stop::Stop;
use crate::eval::top_k::top_k;
use crate::types;
use crate::types::hash::Hash;
use crate::types::list::List;
use crate::types::list::ends::End;
use crate::types::zset::SortedSet;
use crate::types::zset::bounds::parse_score;
use crate::types::zset::place::{END, place};

/// SORT ... STORE with a LIMIT that ends within so many elements needs no temporary file.
const SELECTED_IN_MEMORY_MAX: usize = 100;
/// A sort with a LIMIT keeps twice the elements that it needs, and so many more, before it drops the surplus.
const SURPLUS_MIN: usize = 32;

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE destination]`; SORT_RO does
/// not store.
pub(crate) fn sort(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let options = Options::parse(&command.args[2..], command.spec.id == CommandId::Sort)?;
    let overflow = evaluation.context.meter.overflow().filter(|_| options.selected().end > SELECTED_IN_MEMORY_MAX);
    if let Some((destination, overflow)) = options.store.zip(overflow) {
        let mut sorter = Sorter::new(evaluation, overflow);
        options.feed(evaluation, &command.args[1], &mut sorter)?;
        return options.store_sorted(evaluation, sorter, destination);
    }
    let found = options.sorted(evaluation, &command.args[1])?;
    let mut room = ReplyRoom::new(evaluation);
    let mut replies = Vec::new();
    for element in found {
        if options.get.is_empty() {
            room.take(element.len())?;
            replies.push(Some(element));
            continue;
        }
        for pattern in &options.get {
            let value = look_up(evaluation, pattern, &element)?;
            room.take(value.as_ref().map_or(0, Bytes::len))?;
            replies.push(value);
        }
    }
    let Some(destination) = options.store else {
        return Ok(Reply::Array(replies.into_iter().map(|value| value.map_or(Reply::Null, Reply::Bulk)).collect()));
    };
    let mut list = new_list(evaluation, destination)?;
    let len = replies.len();
    // Each element is freed as it enters the list, so the result is not in memory twice.
    for value in replies {
        list.push(evaluation, End::Back, value.as_deref().unwrap_or_default())?;
    }
    list.store(evaluation)?;
    Ok(Reply::Integer(len as i64))
}

/// The empty list that replaces the destination. A missing destination is no `keymiss`.
fn new_list<'a>(evaluation: &mut Evaluation<'a>, destination: &[u8]) -> Result<List<'a>, Stop> {
    let missed = evaluation.missed.take();
    let slot = evaluation.open(destination);
    evaluation.missed = missed;
    slot.map(List::new)
}

/// Resolves `pattern` for an element: `#` is the element itself. Otherwise the element replaces the star, and the
/// result is the string at that key, or a field of the hash there if the pattern has a `->`.
fn look_up(evaluation: &Evaluation<'_>, pattern: &[u8], element: &Bytes) -> Result<Option<Bytes>, Stop> {
    if pattern == b"#" {
        return Ok(Some(element.clone()));
    }
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return Ok(None) };
    let (before, behind) = (&pattern[..star], &pattern[star + 1..]);
    let arrow = behind.windows(2).position(|two| two == b"->").filter(|arrow| arrow + 2 < behind.len());
    let (behind, field) = match arrow {
        Some(arrow) => (&behind[..arrow], Some(&behind[arrow + 2..])),
        None => (behind, None),
    };
    let key = [before, &element[..], behind].concat();
    let wanted = if field.is_some() { Kind::Hash } else { Kind::String };
    let Some(record) = evaluation.read(&key)?.filter(|record| record.head.kind == wanted) else { return Ok(None) };
    match field {
        None => Ok(Some(record.into_value(evaluation.view)?)),
        Some(field) => Ok(Hash::open(evaluation, &key)?.get(evaluation, field)?.map(|field| field.value)),
    }
}

#[derive(Default)]
struct Options<'a> {
    descending: bool,
    alpha: bool,
    /// Keep the stored order: BY with a pattern without a star.
    unsorted: bool,
    by: Option<&'a [u8]>,
    get: Vec<&'a [u8]>,
    limit: Option<(i64, i64)>,
    store: Option<&'a [u8]>,
}

/// The sort key of an element.
enum Weight {
    Number(f64),
    /// The element's own text.
    Element,
    /// `None` sorts first.
    Text(Option<Bytes>),
}

impl Weight {
    /// The bytes that it holds besides its element.
    fn text_len(&self) -> usize {
        if let Weight::Text(Some(text)) = self { text.len() } else { 0 }
    }
}

impl<'a> Options<'a> {
    fn parse(options: &'a [Bytes], stores: bool) -> Result<Options<'a>, Stop> {
        let mut parsed = Options::default();
        let mut rest = ArgumentReader::new(options);
        while let Some(option) = rest.next() {
            match option.to_ascii_lowercase().as_slice() {
                b"asc" => parsed.descending = false,
                b"desc" => parsed.descending = true,
                b"alpha" => parsed.alpha = true,
                b"limit" => {
                    let (offset, count) = (rest.value()?, rest.value()?);
                    let number = |text: &[u8]| parse_i64(text).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER));
                    parsed.limit = Some((number(offset)?, number(count)?));
                }
                b"store" if stores => parsed.store = Some(rest.value()?),
                b"by" => {
                    let pattern = rest.value()?;
                    parsed.by = Some(pattern);
                    // One such pattern is enough, even if another BY follows.
                    parsed.unsorted |= !pattern.contains(&b'*');
                }
                b"get" => parsed.get.push(rest.value()?),
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        Ok(parsed)
    }

    /// The selected elements, in order.
    fn sorted(&self, evaluation: &Evaluation<'_>, key: &[u8]) -> Result<Vec<Bytes>, Stop> {
        let Some(record) = evaluation.read(key)? else { return Ok(Vec::new()) };
        let kind = record.head.kind;
        if self.unsorted && matches!(kind, Kind::List | Kind::SortedSet) {
            return self.in_stored_order(evaluation, kind, key);
        }
        // A set has no order that a stored result, or a script, may depend on.
        let by_name = self.unsorted;
        self.sort(evaluation, kind, key, by_name)
    }

    /// The positions that LIMIT selects.
    fn selected(&self) -> Range<usize> {
        let (offset, count) = self.limit.unwrap_or((0, -1));
        let start = usize::try_from(offset.max(0)).unwrap_or(usize::MAX);
        start..start.saturating_add(usize::try_from(count).unwrap_or(usize::MAX))
    }

    /// Reads only the selected elements of a list or sorted set.
    fn in_stored_order(&self, evaluation: &Evaluation<'_>, kind: Kind, key: &[u8]) -> Result<Vec<Bytes>, Stop> {
        let (skip, take) = (self.selected().start as u64, self.selected().len() as u64);
        let (mut found, mut room) = (Vec::new(), ReplyRoom::new(evaluation));
        let mut push = |element: &[u8]| {
            room.take(element.len())?;
            found.push(Bytes::copy_from_slice(element));
            Ok(if found.len() as u64 == take { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        if kind == Kind::SortedSet {
            let set = SortedSet::open(evaluation, key)?;
            set.each((&[], END), self.descending, (skip, take), &mut |member, _| push(member).map(drop))?;
        } else {
            let list = List::open(evaluation, key)?;
            if take > 0 && skip < list.len() {
                list.each(if self.descending { list.len() - 1 - skip } else { skip }, self.descending, &mut push)?;
            }
        }
        Ok(found)
    }

    /// For a long write: gives a sorter the elements, under keys that have the order of [`Options::sorted`].
    fn feed(&self, evaluation: &Evaluation<'_>, name: &[u8], sorter: &mut Sorter<'_>) -> Result<(), Stop> {
        let Some(record) = evaluation.read(name)? else { return Ok(()) };
        let (mut room, mut room_of_weights) = (ReplyRoom::new(evaluation), ReplyRoom::new(evaluation));
        let (mut position, mut are_numbers) = (0_u64, true);
        // This encoding keeps the order of texts, whatever follows them.
        let terminated = |text: &[u8]| key::encode_buf(0, text).into_vec();
        each_element(evaluation, record.head.kind, name, |element| {
            room.take_on_disk(element.len())?;
            let weight = || self.by.map_or_else(|| Ok(Some(element.clone())), |by| look_up(evaluation, by, &element));
            let mut order = if self.unsorted {
                if record.head.kind == Kind::Set { terminated(&element) } else { Vec::new() }
            } else if self.alpha {
                let weight = weight()?;
                room_of_weights.take_on_disk(weight.as_ref().map_or(0, Bytes::len))?;
                weight.map_or_else(|| vec![0], |text| terminated(&text))
            } else {
                let number = weight()?.map_or(Some(0.0), |text| parse_score(&text));
                are_numbers &= number.is_some();
                place(number.unwrap_or_default(), &terminated(&element))
            };
            // Elements of equal weight keep their order, also when the sorter is read backward.
            position += 1;
            let tiebreak = if self.descending && !self.unsorted { !position } else { position };
            order.extend(tiebreak.to_be_bytes());
            sorter.push(&order, &element);
            Ok(())
        })?;
        if are_numbers { Ok(()) } else { Err(Stop::error(NOT_NUMBERS)) }
    }

    /// Stores the selected elements of a sorter that was [fed](Options::feed).
    fn store_sorted(
        &self,
        evaluation: &mut Evaluation<'_>,
        sorter: Sorter<'_>,
        destination: &[u8],
    ) -> Result<Reply, Stop> {
        let (mut list, mut room) = (new_list(evaluation, destination)?, ReplyRoom::new(evaluation));
        let selected = self.selected();
        let patterns = if self.get.is_empty() { vec![&b"#"[..]] } else { self.get.clone() };
        let mut position = 0;
        sorter.each(if self.descending { Direction::Backward } else { Direction::Forward }, |_, element| {
            if selected.contains(&position) {
                let element = Bytes::copy_from_slice(element);
                for pattern in &patterns {
                    let value = look_up(evaluation, pattern, &element)?.unwrap_or_default();
                    room.take_on_disk(value.len())?;
                    list.fill(evaluation, &value)?;
                }
            }
            position += 1;
            Ok(())
        })?;
        let len = list.len() as i64;
        list.store(evaluation)?;
        Ok(Reply::Integer(len))
    }

    /// Sorts the elements of a collection. Its memory grows with the end of LIMIT, and not with the collection.
    fn sort(&self, evaluation: &Evaluation<'_>, kind: Kind, key: &[u8], by_name: bool) -> Result<Vec<Bytes>, Stop> {
        let (by, needed) = (self.by.filter(|_| !by_name), self.selected().end);
        let (mut weighed, mut room) = (Vec::new(), ReplyRoom::new(evaluation));
        // As in Redis, all weights are looked up before the error: `keymiss` shows it.
        let mut are_numbers = true;
        each_element(evaluation, kind, key, |element| {
            let looked_up = by.map(|pattern| look_up(evaluation, pattern, &element)).transpose()?;
            let weight = if self.alpha || by_name {
                looked_up.map_or(Weight::Element, Weight::Text)
            } else {
                let value = looked_up.as_ref().map_or(Some(&element), Option::as_ref);
                let number = value.map_or(Some(0.0), |value| parse_score(value));
                are_numbers &= number.is_some();
                Weight::Number(number.unwrap_or_default())
            };
            room.take(element.len() + weight.text_len())?;
            weighed.push((weight, element));
            if weighed.len() >= needed.saturating_mul(2).saturating_add(SURPLUS_MIN) {
                weighed = self.first(std::mem::take(&mut weighed), needed);
                room.clear();
                weighed.iter().try_for_each(|(weight, element)| room.take(element.len() + weight.text_len()))?;
            }
            Ok(())
        })?;
        if !are_numbers {
            return Err(Stop::error(NOT_NUMBERS));
        }
        Ok(self.first(weighed, needed).into_iter().skip(self.selected().start).map(|(_, element)| element).collect())
    }

    /// The first `count` elements by their weights. Equal ones keep their order.
    fn first(&self, weighed: Vec<(Weight, Bytes)>, count: usize) -> Vec<(Weight, Bytes)> {
        top_k(weighed, count, |(one, element), (other, other_element)| {
            let order = match (one, other) {
                (Weight::Number(one), Weight::Number(other)) => {
                    one.partial_cmp(other).unwrap_or(Ordering::Equal).then_with(|| element.cmp(other_element))
                }
                (Weight::Text(one), Weight::Text(other)) => one.cmp(other),
                _ => element.cmp(other_element),
            };
            if self.descending { order.reverse() } else { order }
        })
    }
}

const NOT_NUMBERS: &str = "ERR One or more scores can't be converted into double";

fn each_element(
    evaluation: &Evaluation<'_>,
    kind: Kind,
    key: &[u8],
    mut visit: impl FnMut(Bytes) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let each_sortable = types::descriptor_of(kind).each_sortable.ok_or_else(|| Stop::error(errors::WRONG_TYPE))?;
    each_sortable(evaluation, key, &mut visit)
}
