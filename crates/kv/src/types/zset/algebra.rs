//! Operations on several sorted sets or sets: ZUNION, ZINTER, ZDIFF, and their storing forms.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::Reply;
use dstore_storage::Direction;
use dstore_storage::layout::head::Kind;
use indexmap::IndexMap;

use super::bounds::parse_score;
use super::place::{END, short_place};
use super::{SortedSet, page, sort_by_place};
use crate::eval::draws::keyed_hasher;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::overflow::Overflow;
use crate::eval::sorter::Sorter;
use crate::eval::stop::Stop;
use crate::types::collection::members::Lookups;
use crate::types::collection::strings::Strings;
use crate::types::set::Set;
use crate::types::set::algebra::parse_limit;

/// The operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// How to combine the scores of a member that is in several sets.
#[derive(Clone, Copy, Default)]
enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
    /// The sum of the weights.
    Count,
}

impl Aggregate {
    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            // Infinities of opposite sign add up to 0.
            Aggregate::Sum | Aggregate::Count => Some(one + other).filter(|sum| !sum.is_nan()).unwrap_or(0.0),
            Aggregate::Min => one.min(other),
            Aggregate::Max => one.max(other),
        }
    }
}

/// Called with a member and its weighed score; returns whether to continue.
type Visit<'v> = dyn FnMut(&[u8], f64) -> Result<ControlFlow<()>, Stop> + 'v;

/// Members of a sorted set that are read before the next look at whether to continue.
const MEMBERS_AT_ONCE: u64 = 1_000;

/// One of the sets, with its weight. Members of a plain set have a score of 1.
struct Source<'a> {
    members: Members<'a>,
    weight: f64,
    /// Whether every score counts as 1.
    only_counts: bool,
}

enum Members<'a> {
    Set(Set<'a>),
    SortedSet(SortedSet<'a>),
}

impl<'a> Source<'a> {
    fn open(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Source<'a>, Stop> {
        let is_set = evaluation.read(key)?.is_some_and(|record| record.head.kind == Kind::Set);
        let members = if is_set {
            Members::Set(Set::open(evaluation, key)?)
        } else {
            Members::SortedSet(SortedSet::open(evaluation, key)?)
        };
        Ok(Source { members, weight: 1.0, only_counts: false })
    }

    fn len(&self) -> u64 {
        match &self.members {
            Members::Set(set) => set.len(),
            Members::SortedSet(set) => set.len(),
        }
    }

    fn weighed(&self, score: f64) -> f64 {
        let score = if self.only_counts { 1.0 } else { score };
        Some(score * self.weight).filter(|score| !score.is_nan()).unwrap_or(0.0)
    }

    fn score(&self, member: &[u8]) -> Result<Option<f64>, Stop> {
        let score = match &self.members {
            Members::Set(set) => set.contains(member)?.then_some(1.0),
            Members::SortedSet(set) => set.score(member)?,
        };
        // Infinity times 0 stays NaN here: it makes a sum 0, and MIN and MAX pass over it.
        Ok(score.map(|score| if self.only_counts { self.weight } else { score * self.weight }))
    }

    /// Visits the members, until `visit` breaks or fails.
    fn each(&self, visit: &mut Visit<'_>) -> Result<(), Stop> {
        let set = match &self.members {
            Members::Set(set) => return set.each(&mut |member| visit(member, self.weighed(1.0))),
            Members::SortedSet(set) => set,
        };
        let mut flow = ControlFlow::Continue(());
        for skip in (0..set.len()).step_by(MEMBERS_AT_ONCE as usize) {
            set.each((&[], END), false, (skip, MEMBERS_AT_ONCE), &mut |member, score| {
                if flow.is_continue() {
                    flow = visit(member, self.weighed(score))?;
                }
                Ok(())
            })?;
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// A parsed request.
struct Request<'a> {
    sources: Vec<Source<'a>>,
    aggregate: Aggregate,
    with_scores: bool,
}

impl<'a> Request<'a> {
    /// Parses `numkeys key ...`. Returns the keys and the arguments after them.
    fn keys(command: Command<'_>, at: usize) -> Result<(&[Bytes], &[Bytes]), Stop> {
        let args = command.args;
        let count = parse_i64(&args[at]).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
        let Some(count) = usize::try_from(count).ok().filter(|count| *count > 0) else {
            let name = command.spec.full_name;
            return Err(Stop::Reply(Reply::error(format!("ERR at least 1 input key is needed for '{name}' command"))));
        };
        args[at + 1..].split_at_checked(count).ok_or_else(|| Stop::error(errors::SYNTAX))
    }

    fn parse(
        evaluation: &Evaluation<'a>,
        command: Command<'_>,
        at: usize,
        operation: Operation,
    ) -> Result<Request<'a>, Stop> {
        let (keys, options) = Request::keys(command, at)?;
        let sources = keys.iter().map(|key| Source::open(evaluation, key)).collect::<Result<Vec<_>, Stop>>()?;
        let mut request = Request { sources, aggregate: Aggregate::default(), with_scores: false };
        let (weighs, tells) = (operation != Operation::Difference, at == 1);
        let mut reader = ArgumentReader::new(options);
        while let Some(option) = reader.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"WEIGHTS" if weighs && reader.rest().len() >= keys.len() => {
                    for (source, weight) in request.sources.iter_mut().zip(reader.by_ref()) {
                        let weight = parse_score(weight);
                        source.weight = weight.ok_or_else(|| Stop::error("ERR weight value is not a float"))?;
                    }
                }
                b"AGGREGATE" if weighs => {
                    request.aggregate = match reader.next().map(|word| word.to_ascii_uppercase()).as_deref() {
                        Some(b"SUM") => Aggregate::Sum,
                        Some(b"MIN") => Aggregate::Min,
                        Some(b"MAX") => Aggregate::Max,
                        Some(b"COUNT") => Aggregate::Count,
                        _ => return Err(Stop::error(errors::SYNTAX)),
                    };
                }
                b"WITHSCORES" if tells => request.with_scores = true,
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        let only_counts = matches!(request.aggregate, Aggregate::Count);
        request.sources.iter_mut().for_each(|source| source.only_counts = only_counts);
        if operation != Operation::Difference {
            request.sources.sort_by_key(Source::len);
        }
        Ok(request)
    }

    /// Visits the members of the first set that all others have, or that none of them has.
    /// `limit` says after how many members `visit` will break; 0 for never.
    fn select(mut self, operation: Operation, limit: u64, visit: &mut Visit<'_>) -> Result<(), Stop> {
        let Some((first, others)) = self.sources.split_first_mut() else { return Ok(()) };
        let mut lookups = Lookups::new(first.len(), limit);
        for other in &mut *others {
            match &mut other.members {
                Members::Set(set) => set.prepare(&mut lookups)?,
                Members::SortedSet(set) => set.prepare(&mut lookups)?,
            }
        }
        first.each(&mut |member, mut score| {
            for other in &*others {
                score = match (other.score(member)?, operation) {
                    (Some(other), Operation::Intersection) => self.aggregate.of(score, other),
                    (None, Operation::Difference) => score,
                    _ => return Ok(ControlFlow::Continue(())),
                };
            }
            visit(member, score)
        })
    }

    /// Visits the members of the union. The sorter brings the scores of each together, in the order of the sources.
    fn unite(
        &self,
        evaluation: &Evaluation<'_>,
        mut sorter: Sorter<'_>,
        visit: &mut page::Visit<'_>,
    ) -> Result<(), Stop> {
        const NUMBER_BYTES: usize = size_of::<u32>();
        for (source, number) in self.sources.iter().zip(0_u32..) {
            let mut room = ReplyRoom::new(evaluation);
            source.each(&mut |member, score| {
                room.take_on_disk(member.len())?;
                let key = [&(member.len() as u32).to_be_bytes()[..], member, &number.to_be_bytes()].concat();
                sorter.push(&key, &score.to_be_bytes());
                Ok(ControlFlow::Continue(()))
            })?;
        }
        let mut current: Option<(Vec<u8>, f64)> = None;
        sorter.each(Direction::Forward, |key, score| {
            let (member, score) = (&key[NUMBER_BYTES..key.len() - NUMBER_BYTES], sorted_score(score));
            if let Some((_, sum)) = current.as_mut().filter(|(name, _)| name[..] == *member) {
                *sum = self.aggregate.of(*sum, score);
            } else if let Some((name, sum)) = current.replace((member.to_vec(), score)) {
                visit(&name, sum)?;
            }
            Ok(())
        })?;
        current.map_or(Ok(()), |(name, sum)| visit(&name, sum))
    }

    /// The resulting members, ordered by score.
    fn combine(self, evaluation: &mut Evaluation<'_>, operation: Operation) -> Result<Vec<(Bytes, f64)>, Stop> {
        let mut room = ReplyRoom::new(evaluation);
        let mut strings = Strings::expecting(self.sources.iter().map(Source::len).sum());
        let mut found = Vec::new();
        if operation == Operation::Union {
            let hasher = keyed_hasher(evaluation);
            let mut sums = IndexMap::<Bytes, f64, _>::with_capacity_and_hasher(strings.capacity_hint(), hasher);
            let mut add = |member: &[u8], score| {
                if let Some(sum) = sums.get_mut(member) {
                    *sum = self.aggregate.of(*sum, score);
                } else {
                    room.take(member.len())?;
                    sums.insert(strings.copy(member), score);
                }
                Ok(ControlFlow::Continue(()))
            };
            self.sources.iter().try_for_each(|source| source.each(&mut add))?;
            found.extend(sums);
        } else {
            self.select(operation, 0, &mut |member, score| {
                room.take(member.len())?;
                found.push((strings.copy(member), score));
                Ok(ControlFlow::Continue(()))
            })?;
        }
        sort_by_place(&mut found);
        Ok(found)
    }
}

/// Stores these members as the new value of a key. Returns their number.
pub(crate) fn replace(evaluation: &mut Evaluation<'_>, key: &[u8], found: Vec<(Bytes, f64)>) -> Result<Reply, Stop> {
    let mut set = SortedSet::new(evaluation.open(key)?);
    set.fill(evaluation, found)?;
    let count = set.len() as i64;
    set.store(evaluation)?;
    Ok(Reply::Integer(count))
}

/// As [`replace`], for a long write. `each_member` visits distinct members in any order, which need not fit into memory.
pub(super) fn replace_with_many(
    evaluation: &mut Evaluation<'_>,
    overflow: &dyn Overflow,
    key: &[u8],
    each_member: impl FnOnce(&mut Evaluation<'_>, &mut page::Visit<'_>) -> Result<(), Stop>,
) -> Result<Reply, Stop> {
    let (mut sorter, mut room) = (Sorter::new(evaluation, overflow), ReplyRoom::new(evaluation));
    each_member(evaluation, &mut |member, score| {
        sorter.push(&short_place(score, member), &score.to_be_bytes());
        room.take_on_disk(member.len())
    })?;
    let has_spilled = sorter.has_spilled();
    let in_order = |visit: &mut page::Visit<'_>| {
        sorter.each(Direction::Forward, |place, score| visit(&place[size_of::<f64>()..], sorted_score(score)))
    };
    if !has_spilled {
        let mut found = Vec::new();
        in_order(&mut |member, score| {
            found.push((Bytes::copy_from_slice(member), score));
            Ok(())
        })?;
        return replace(evaluation, key, found);
    }
    let mut set = SortedSet::new(evaluation.open(key)?);
    set.fill_in_order(evaluation, in_order)?;
    let count = set.len() as i64;
    set.store(evaluation)?;
    Ok(Reply::Integer(count))
}

fn sorted_score(value: &[u8]) -> f64 {
    f64::from_be_bytes(value.try_into().expect("the sorter returns what it was given"))
}

fn tell(evaluation: &mut Evaluation<'_>, command: Command<'_>, operation: Operation) -> Result<Reply, Stop> {
    let request = Request::parse(evaluation, command, 1, operation)?;
    let with_scores = request.with_scores;
    let found = request.combine(evaluation, operation)?.into_iter();
    if with_scores {
        return Ok(Reply::Pairs(found.map(|(member, score)| (Reply::Bulk(member), Reply::Double(score))).collect()));
    }
    Ok(Reply::Array(found.map(|(member, _)| Reply::Bulk(member)).collect()))
}

fn store(evaluation: &mut Evaluation<'_>, command: Command<'_>, operation: Operation) -> Result<Reply, Stop> {
    let request = Request::parse(evaluation, command, 2, operation)?;
    let Some(overflow) = evaluation.context.meter.overflow() else {
        let found = request.combine(evaluation, operation)?;
        return replace(evaluation, &command.args[1], found);
    };
    replace_with_many(evaluation, overflow, &command.args[1], |evaluation, visit| {
        if operation == Operation::Union && request.sources.len() > 1 {
            let sorter = Sorter::new(evaluation, overflow);
            return request.unite(evaluation, sorter, visit);
        }
        request.select(operation, 0, &mut |member, score| visit(member, score).map(ControlFlow::Continue))
    })
}

/// `ZUNION numkeys key ... [WEIGHTS w ...] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]`
pub(crate) fn zunion(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, Operation::Union)
}

/// `ZINTER numkeys key ... [WEIGHTS w ...] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]`
pub(crate) fn zinter(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, Operation::Intersection)
}

/// `ZDIFF numkeys key ... [WITHSCORES]`
pub(crate) fn zdiff(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    tell(evaluation, command, Operation::Difference)
}

/// `ZUNIONSTORE destination numkeys key ... [WEIGHTS w ...] [AGGREGATE SUM | MIN | MAX | COUNT]`
pub(crate) fn zunionstore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    store(evaluation, command, Operation::Union)
}

/// `ZINTERSTORE destination numkeys key ... [WEIGHTS w ...] [AGGREGATE SUM | MIN | MAX | COUNT]`
pub(crate) fn zinterstore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    store(evaluation, command, Operation::Intersection)
}

/// `ZDIFFSTORE destination numkeys key ...`
pub(crate) fn zdiffstore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    store(evaluation, command, Operation::Difference)
}

/// `ZINTERCARD numkeys key ... [LIMIT n]`
pub(crate) fn zintercard(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (keys, options) = Request::keys(command, 1)?;
    let sources = keys.iter().map(|key| Source::open(evaluation, key)).collect::<Result<Vec<_>, Stop>>()?;
    let limit = parse_limit(options)?;
    let mut request = Request { sources, aggregate: Aggregate::default(), with_scores: false };
    request.sources.sort_by_key(Source::len);
    let mut found = 0;
    request.select(Operation::Intersection, limit, &mut |_, _| {
        found += 1;
        Ok(if found == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(Reply::Integer(found as i64))
}
