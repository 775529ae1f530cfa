//! [`Query`]: a search for near items, and the check of its reply against their states.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use dstore_resp::Reply;

use super::items::{INDEX, SET, STATES, Store};
use crate::random::Random;

pub(super) const INVALID: &str = "a seeker got an invalid reply";
const STALE_ITEM: &str = "a search for vectors returns an item that is deleted, does not match, or is there twice";
const STALE_DISTANCE: &str = "a search for vectors returns a distance that the current vector does not have";
const WRONG_COUNT: &str = "a search for vectors returns too few or too many items";
const NOT_NEAREST: &str = "an exact search for vectors misses a nearer item";
const UNSORTED: &str = "a search for vectors is not sorted";
const WRONG_HALF: &str = "the SEARCH of an FT.HYBRID disagrees with its documents";

/// The states that the clause SEARCH of FT.HYBRID finds.
const SEARCHED: RangeInclusive<u8> = b'a'..=b'c';
/// About a sixth of the hashes lie within this distance of a vector.
const RADIUS: f64 = 17_500.5;
/// The error of a distance, as a share of 1 plus the distance.
const TOLERANCE: f64 = 1e-5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// KNN or VSIM through the lists. It may miss a neighbour.
    Approximate,
    Exact,
    /// VECTOR_RANGE, which is exact among so few hashes.
    Within,
    Hybrid,
}

#[derive(Clone, Debug)]
pub(super) struct Query {
    store: Store,
    pub(super) method: Method,
    origin: Vec<i8>,
    count: usize,
    filter: RangeInclusive<u8>,
}

fn text(reply: &Reply) -> Option<&str> {
    if let Reply::Bulk(bytes) | Reply::Status(bytes) = reply { str::from_utf8(bytes).ok() } else { None }
}

fn array(reply: &Reply) -> Option<&[Reply]> {
    if let Reply::Array(items) = reply { Some(items) } else { None }
}

/// The value behind a name, at any depth.
pub(super) fn field<'a>(reply: &'a Reply, name: &str) -> Option<&'a Reply> {
    let items = array(reply)?;
    let own = items.iter().skip_while(|item| text(item) != Some(name)).nth(1);
    own.or_else(|| items.iter().find_map(|item| field(item, name)))
}

fn number(reply: &Reply) -> Option<f64> {
    text(reply)?.parse().ok()
}

fn item(name: &Reply) -> Option<usize> {
    text(name)?.rsplit_once(':')?.1.parse().ok()
}

impl Query {
    pub(super) fn draw(store: Store, origin: Vec<i8>, random: &mut Random) -> Query {
        use Method::{Approximate, Exact, Hybrid, Within};
        let method = *random.pick(&match store {
            Store::Index => [Approximate, Approximate, Approximate, Exact, Within, Hybrid],
            Store::Set => [Approximate, Approximate, Approximate, Approximate, Approximate, Exact],
        });
        // A narrow filter often has fewer matches than are wanted. Then the lists must hold each of them.
        let state = random.between((*STATES.start()).into(), (*STATES.end()).into()) as u8;
        let filter = random.pick(&[STATES, STATES, state..=*STATES.end(), state..=state]).clone();
        Query { store, method, origin, count: *random.pick(&[1, 3, 3, 8, 25]), filter }
    }

    /// A tab stands for a space within an argument.
    pub(super) fn command(&self) -> String {
        let (count, vector) = (self.count, self.store.encode(&self.origin));
        if self.store == Store::Set {
            let effort = if self.method == Method::Exact { "TRUTH" } else { "EF 10" };
            let filter = format!(" FILTER .state>={}&&.state<={}", self.filter.start(), self.filter.end());
            let filter = if self.filter == STATES { "" } else { &filter };
            return format!("VSIM {SET} {vector} WITHSCORES COUNT {count} {effort}{filter}");
        }
        let [filter, searched] = [&self.filter, &SEARCHED].map(|it| format!("@state:[{}\t{}]", it.start(), it.end()));
        let rest = format!("LIMIT 0 100 PARAMS 2 v {vector}");
        let options = format!("RETURN 1 d SORTBY d DIALECT 2 {rest}");
        let knn = |policy| format!("({filter})=>[KNN\t{count}\t@v\t$v\tHYBRID_POLICY\t{policy}\tAS\td] {options}");
        match self.method {
            Method::Approximate => format!("FT.PROFILE {INDEX} SEARCH QUERY {}", knn("BATCHES")),
            Method::Exact => format!("FT.SEARCH {INDEX} {}", knn("ADHOC_BF")),
            Method::Within => {
                format!(
                    "FT.SEARCH {INDEX} {filter}\t@v:[VECTOR_RANGE\t{RADIUS}\t$v]=>{{$YIELD_DISTANCE_AS:d}} {options}"
                )
            }
            Method::Hybrid => format!(
                "FT.HYBRID {INDEX} SEARCH {searched} VSIM @v $v KNN 4 K {count} YIELD_SCORE_AS s \
                 FILTER 3 {filter} POLICY BATCHES COMBINE RRF 2 WINDOW 100 LOAD 1 @__key {rest}"
            ),
        }
    }

    /// The items of a reply with their distances. One that only the SEARCH of FT.HYBRID has found has no distance.
    fn rows(&self, reply: &Reply) -> Option<Vec<(usize, Option<f64>)>> {
        if self.store == Store::Set {
            let row = |pair: &[Reply]| Some((item(&pair[0])?, Some(1.0 - number(pair.get(1)?)?)));
            return array(reply)?.chunks(2).map(row).collect();
        }
        if self.method == Method::Hybrid {
            let distance = |row| field(row, "s").and_then(number).map(|score| 1.0 / score - 1.0);
            let rows = array(field(reply, "results")?)?;
            return rows.iter().map(|row| Some((item(field(row, "__key")?)?, distance(row)))).collect();
        }
        let result = if self.method == Method::Approximate { array(reply)?.first()? } else { reply };
        let [Reply::Integer(total), rows @ ..] = array(result)? else { return None };
        let row = |pair: &[Reply]| Some((item(&pair[0])?, Some(number(field(pair.get(1)?, "d")?)?)));
        if 2 * total == rows.len() as i64 { rows.chunks(2).map(row).collect() } else { None }
    }

    pub(super) fn check(&self, reply: &Reply, states: &[u8]) -> Result<(), &'static str> {
        let rows = self.rows(reply).ok_or(INVALID)?;
        let near = Vec::from_iter(rows.iter().filter_map(|&(item, distance)| Some((item, distance?))));
        if self.method == Method::Hybrid {
            let searched = (0..states.len()).filter(|item| SEARCHED.contains(&states[*item]));
            let expected = BTreeSet::from_iter(searched.chain(near.iter().map(|(item, _)| *item)));
            if expected.len() != rows.len() || expected != rows.iter().map(|(item, _)| *item).collect() {
                return Err(WRONG_HALF);
            }
        } else if !near.is_sorted_by_key(|(_, distance)| *distance) {
            return Err(UNSORTED);
        }
        self.check_near(&near, states)
    }

    fn distance(&self, item: usize, state: u8) -> f64 {
        self.store.distance(&self.origin, &self.store.vector(item, state))
    }

    fn check_near(&self, near: &[(usize, f64)], states: &[u8]) -> Result<(), &'static str> {
        let mut matches = BTreeMap::from_iter(states.iter().copied().enumerate());
        let is_within = self.method == Method::Within;
        matches
            .retain(|item, state| self.filter.contains(state) && (!is_within || self.distance(*item, *state) < RADIUS));
        let wanted = if is_within { matches.len() } else { matches.len().min(self.count) };
        for &(item, distance) in near {
            let current = self.distance(item, matches.remove(&item).ok_or(STALE_ITEM)?);
            if distance.is_nan() || (distance - current).abs() > TOLERANCE * (1.0 + current) {
                return Err(STALE_DISTANCE);
            }
        }
        if near.len() != wanted {
            return Err(WRONG_COUNT);
        }
        let bar = near.last().map_or(0.0, |(_, last)| last - TOLERANCE * (1.0 + last));
        if self.method == Method::Exact && matches.iter().any(|(item, state)| self.distance(*item, *state) < bar) {
            return Err(NOT_NEAREST);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_approximate_search_may_miss_a_neighbour_but_nothing_may_be_stale() {
        for store in [Store::Index, Store::Set] {
            let origin = store.vector(0, b'a');
            let query = Query { store, method: Method::Approximate, origin, count: 2, filter: b'a'..=b'b' };
            let [second, third] = [1, 2].map(|item| (item, query.distance(item, b'a')));
            assert_eq!(query.check_near(&[second, third], b"aaa"), Ok(()));
            assert_eq!(query.check_near(&[second], b"-az"), Ok(()));
            assert_eq!(query.check_near(&[second], b"aaa"), Err(WRONG_COUNT));
            assert_eq!(query.check_near(&[second, second], b"aaa"), Err(STALE_ITEM));
            assert_eq!(query.check_near(&[second, third], b"aa-"), Err(STALE_ITEM));
            assert_eq!(query.check_near(&[second, third], b"aaz"), Err(STALE_ITEM));
            assert_eq!(query.check_near(&[second, third], b"aab"), Err(STALE_DISTANCE));
            assert_eq!(Query { method: Method::Exact, ..query }.check_near(&[second, third], b"aaa"), Err(NOT_NEAREST));
        }
    }
}
