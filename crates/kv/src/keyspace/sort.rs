//! SORT and SORT_RO: the elements of a list, set or sorted set in a chosen order.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_resp::{CommandId, Reply};
use dstore_storage::layout::Kind;

use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::hash::Hash;
use crate::types::list::List;
use crate::types::list::ends::End;
use crate::types::set::Set;
use crate::types::zset::SortedSet;
use crate::types::zset::bounds::parse_score;
use crate::types::zset::place::END;

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE destination]`; SORT_RO does
/// not store.
pub(crate) fn sort(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let options = Options::parse(&command.args[2..], command.spec.id == CommandId::Sort)?;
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
    // A missing destination is no `keymiss`.
    let missed = evaluation.missed.take();
    let mut list = List::new(evaluation.open(destination)?);
    evaluation.missed = missed;
    let len = replies.len();
    // Each element is freed as it enters the list, so the result is not in memory twice.
    for value in replies {
        list.push(evaluation, End::Back, value.as_deref().unwrap_or_default())?;
    }
    list.store(evaluation)?;
    Ok(Reply::Integer(len as i64))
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
    /// `None` sorts first.
    Text(Option<Bytes>),
}

impl<'a> Options<'a> {
    fn parse(options: &'a [Bytes], stores: bool) -> Result<Options<'a>, Stop> {
        let mut parsed = Options::default();
        let mut rest = options.iter();
        while let Some(option) = rest.next() {
            let mut word = || rest.next().ok_or_else(|| Stop::error(errors::SYNTAX));
            match option.to_ascii_lowercase().as_slice() {
                b"asc" => parsed.descending = false,
                b"desc" => parsed.descending = true,
                b"alpha" => parsed.alpha = true,
                b"limit" => {
                    let (offset, count) = (word()?, word()?);
                    let number = |text: &[u8]| parse_i64(text).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER));
                    parsed.limit = Some((number(offset)?, number(count)?));
                }
                b"store" if stores => parsed.store = Some(word()?),
                b"by" => {
                    let pattern = word()?;
                    parsed.by = Some(pattern);
                    // One such pattern is enough, even if another BY follows.
                    parsed.unsorted |= !pattern.contains(&b'*');
                }
                b"get" => parsed.get.push(word()?),
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        Ok(parsed)
    }

    /// The selected elements, in order.
    fn sorted(&self, evaluation: &Evaluation<'_>, key: &[u8]) -> Result<Vec<Bytes>, Stop> {
        let Some(record) = evaluation.read(key)? else { return Ok(Vec::new()) };
        let kind = record.head.kind;
        let mut elements = elements(evaluation, kind, key)?;
        // A set has no order that a stored result, or a script, may depend on.
        let by_name = self.unsorted && kind == Kind::Set;
        if self.unsorted && !by_name {
            if self.descending {
                elements.reverse();
            }
        } else {
            elements = self.sort(evaluation, elements, by_name)?;
        }
        let len = elements.len();
        let Some((offset, count)) = self.limit else { return Ok(elements) };
        let start = usize::try_from(offset.max(0)).unwrap_or(usize::MAX).min(len);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        elements.truncate(start.saturating_add(count));
        elements.drain(..start);
        Ok(elements)
    }

    fn sort(&self, evaluation: &Evaluation<'_>, elements: Vec<Bytes>, by_name: bool) -> Result<Vec<Bytes>, Stop> {
        let by = self.by.filter(|_| !by_name);
        let mut weighed = Vec::with_capacity(elements.len());
        let mut room = ReplyRoom::new(evaluation);
        // As in Redis, all weights are looked up before the error: `keymiss` shows it.
        let mut are_numbers = true;
        for element in elements {
            let value = match by {
                Some(pattern) => look_up(evaluation, pattern, &element)?,
                None => Some(element.clone()),
            };
            let weight = if self.alpha || by_name {
                // All weights are in memory at once.
                room.take(value.as_ref().map_or(0, Bytes::len))?;
                Weight::Text(value)
            } else {
                let number = value.map_or(Some(0.0), |value| parse_score(&value));
                are_numbers &= number.is_some();
                Weight::Number(number.unwrap_or_default())
            };
            weighed.push((weight, element));
        }
        if !are_numbers {
            return Err(Stop::error(NOT_NUMBERS));
        }
        weighed.sort_by(|(one, element), (other, other_element)| {
            let order = match (one, other) {
                (Weight::Number(one), Weight::Number(other)) => {
                    one.partial_cmp(other).unwrap_or(Ordering::Equal).then_with(|| element.cmp(other_element))
                }
                (Weight::Text(one), Weight::Text(other)) => one.cmp(other),
                _ => Ordering::Equal,
            };
            if self.descending { order.reverse() } else { order }
        });
        Ok(weighed.into_iter().map(|(_, element)| element).collect())
    }
}

const NOT_NUMBERS: &str = "ERR One or more scores can't be converted into double";

/// All elements of a collection.
fn elements(evaluation: &Evaluation<'_>, kind: Kind, key: &[u8]) -> Result<Vec<Bytes>, Stop> {
    let mut room = ReplyRoom::new(evaluation);
    let mut found = Vec::new();
    match kind {
        Kind::List => List::open(evaluation, key)?.each(0, false, &mut |element| {
            room.take(element.len())?;
            found.push(Bytes::copy_from_slice(element));
            Ok(ControlFlow::Continue(()))
        })?,
        Kind::Set => return Set::open(evaluation, key)?.all(evaluation),
        Kind::SortedSet => {
            SortedSet::open(evaluation, key)?.each((&[], END), false, (0, u64::MAX), &mut |member, _| {
                room.take(member.len())?;
                found.push(Bytes::copy_from_slice(member));
                Ok(())
            })?;
        }
        Kind::String | Kind::Hash | Kind::Stream => return Err(Stop::error(errors::WRONG_TYPE)),
    }
    Ok(found)
}
