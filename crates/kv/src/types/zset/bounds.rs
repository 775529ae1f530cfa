//! Ranges of a sorted set: by position, by score, by name.

use bytes::Bytes;

use super::SortedSet;
use super::place::{END, ordered, place};
use crate::eval::errors;
use crate::eval::extended::Extended;
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// Parses a score: any number that fits a double, except NaN.
pub(crate) fn parse_score(text: &[u8]) -> Option<f64> {
    let score = parse_bound(text)?;
    let is_named = text.iter().any(|byte| matches!(byte, b'n' | b'N'));
    let has_digits =
        || text.iter().take_while(|byte| !matches!(byte, b'e' | b'E')).any(|byte| matches!(byte, b'1'..=b'9'));
    let is_exact = score.is_finite() || is_named;
    (is_exact && (score != 0.0 || !has_digits())).then_some(score)
}

/// Parses a score as a bound; a number out of range becomes an infinity. As in C, it may be hexadecimal.
fn parse_bound(text: &[u8]) -> Option<f64> {
    let score: f64 =
        std::str::from_utf8(text).ok()?.parse().ok().or_else(|| Extended::parse(text).map(Extended::to_f64))?;
    (!score.is_nan()).then_some(score)
}

/// A range of members.
#[derive(Clone, Debug)]
pub(crate) enum Range {
    /// By position, both ends included; negative positions count from the end.
    Positions(i64, i64),
    /// By place, end excluded.
    Scores(Vec<u8>, Vec<u8>),
    /// By name. Only defined if all scores are equal.
    Names(Edge, Edge),
}

/// The start or end of a range of names.
#[derive(Clone, Debug)]
pub(crate) enum Edge {
    First,
    /// Before this name.
    Before(Bytes),
    /// After this name.
    Behind(Bytes),
    Last,
}

impl Range {
    pub(crate) fn positions(first: &[u8], last: &[u8]) -> Result<Range, Stop> {
        let position = |text| parse_i64(text).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER));
        Ok(Range::Positions(position(first)?, position(last)?))
    }

    pub(crate) fn scores(min: &[u8], max: &[u8]) -> Result<Range, Stop> {
        let bound = |text: &[u8]| {
            let (is_open, text) = text.strip_prefix(b"(").map_or((false, text), |text| (true, text));
            let score = if text.is_empty() { Some(0.0) } else { parse_bound(text.trim_ascii_start()) };
            let score = score.ok_or_else(|| Stop::error("ERR min or max is not a float"))?;
            Ok::<_, Stop>((ordered(score), is_open))
        };
        let ((min, min_is_open), (max, max_is_open)) = (bound(min)?, bound(max)?);
        let edge =
            |score: [u8; 8], is_behind: bool| (u64::from_be_bytes(score) + u64::from(is_behind)).to_be_bytes().to_vec();
        Ok(Range::Scores(edge(min, min_is_open), edge(max, !max_is_open)))
    }

    pub(crate) fn names(min: &Bytes, max: &Bytes) -> Result<Range, Stop> {
        let edge = |text: &Bytes, is_end: bool| match text.first() {
            Some(b'-') if text.len() == 1 => Ok(Edge::First),
            Some(b'+') if text.len() == 1 => Ok(Edge::Last),
            Some(b'[') if is_end => Ok(Edge::Behind(text.slice(1..))),
            Some(b'[') => Ok(Edge::Before(text.slice(1..))),
            Some(b'(') if is_end => Ok(Edge::Before(text.slice(1..))),
            Some(b'(') => Ok(Edge::Behind(text.slice(1..))),
            _ => Err(Stop::error("ERR min or max not valid string range item")),
        };
        Ok(Range::Names(edge(min, false)?, edge(max, true)?))
    }
}

/// The places and positions of a range's members.
pub(crate) struct Span {
    pub(crate) from: Vec<u8>,
    pub(crate) to: Vec<u8>,
    pub(crate) skip: u64,
    pub(crate) take: u64,
}

impl SortedSet<'_> {
    /// The members in a range. Positions count from the end if `reverse`.
    pub(crate) fn span(&self, range: &Range) -> Result<Span, Stop> {
        let (from, to) = match range {
            Range::Positions(first, last) => {
                let len = self.len() as i64;
                let from_front = |at: i64| if at < 0 { at.saturating_add(len) } else { at };
                let (first, last) = (from_front(*first).max(0), from_front(*last).min(len - 1));
                let take = last.saturating_sub(first).saturating_add(1).max(0) as u64;
                return Ok(Span { from: Vec::new(), to: END.to_vec(), skip: first as u64, take });
            }
            Range::Scores(from, to) => (from.clone(), to.clone()),
            Range::Names(Edge::First, Edge::Last) => (Vec::new(), END.to_vec()),
            Range::Names(from, to) => {
                let score = self.common_score()?;
                let place_of =
                    |name: &[u8]| score.map_or_else(|| self.place_of_name(name), |score| Ok(place(score, name)));
                let edge = |edge: &Edge| match edge {
                    Edge::First => Ok(Vec::new()),
                    Edge::Last => Ok(END.to_vec()),
                    Edge::Before(name) => place_of(name),
                    Edge::Behind(name) => place_of(&[name, &[0][..]].concat()),
                };
                (edge(from)?, edge(to)?)
            }
        };
        Ok(Span { from, to, skip: 0, take: u64::MAX })
    }

    /// The place from which members have this name or a later one. As in Redis, it means nothing unless the names are in order.
    fn place_of_name(&self, name: &[u8]) -> Result<Vec<u8>, Stop> {
        let (mut low, mut high) = (0, self.len());
        let mut found = END.to_vec();
        while low < high {
            let middle = low.midpoint(high);
            match self.member_at(middle)? {
                (member, _) if &member[..] < name => low = middle + 1,
                (member, score) => (high, found) = (middle, place(score, &member)),
            }
        }
        Ok(found)
    }

    /// The member at a position, and its score; an empty name if there is none.
    pub(super) fn member_at(&self, position: u64) -> Result<(Vec<u8>, f64), Stop> {
        let mut found = (Vec::new(), 0.0);
        self.each((&[], END), false, (position, 1), &mut |member, score| {
            found = (member.to_vec(), score);
            Ok(())
        })?;
        Ok(found)
    }
}
