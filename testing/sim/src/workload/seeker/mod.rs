//! [`Seeker`]: a client that changes vectors, in an HNSW field or a vector set, and searches for the nearest ones through their lists.
//!
//! A MULTI reads a string with the states of all [`items`], and runs a [`query`]. Most then change some items and
//! that string, and run the query again. Both results must agree with the states of their moment.

mod items;
mod query;

use dstore_resp::Reply;

use self::items::{DELETED, SET, STATES, Store};
pub(super) use self::items::{PREFIX, name};
use self::query::{INVALID, Method, Query, field};
use super::caller::{Caller, Errand};
use super::recorder::Recorder;
use super::searcher::{encode_lines, is_missing_index, is_refusal};
use crate::random::Random;
use crate::time::Moment;

/// One MULTI writes so many items for the first time.
const FILLED_ITEMS: usize = 60;
/// A VSIM reads all elements of a set up to this length, and the lists of a longer one.
const EXACT_SET_LEN_MAX: usize = 512;

/// Numbers of checked searches that went through lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListSearches {
    /// FT.PROFILE has counted scanned lists.
    pub of_indexes: u64,
    /// The set was too long for an exact search, and VINFO has shown a level of centres.
    pub of_sets: u64,
}

impl std::ops::AddAssign for ListSearches {
    fn add_assign(&mut self, other: ListSearches) {
        self.of_indexes += other.of_indexes;
        self.of_sets += other.of_sets;
    }
}

/// A MULTI.
#[derive(Debug)]
struct Block {
    query: Query,
    /// The items from `first` on get the states `written`.
    first: usize,
    written: String,
}

/// The task of a seeker.
#[derive(Debug)]
pub struct Seek {
    store: Store,
    /// The states at the last look.
    states: Vec<u8>,
    lacks_index: bool,
    asked: Option<Block>,
    /// Number of replies that are still due.
    owed: usize,
    is_recovering: bool,
    is_done: bool,
}

/// See [`Seek`].
pub type Seeker = Caller<Seek>;

fn draw_state(random: &mut Random) -> char {
    let state = random.between((*STATES.start()).into(), (*STATES.end()).into()) as u8;
    char::from(if random.one_in(12) { DELETED } else { state })
}

impl Seek {
    /// Seekers with an even number use the index, and the others the set.
    pub fn new(number: usize) -> Seek {
        let store = [Store::Index, Store::Set][number % 2];
        Seek {
            store,
            states: Vec::new(),
            lacks_index: false,
            asked: None,
            owed: 0,
            is_recovering: false,
            is_done: false,
        }
    }

    fn draw_block(&self, random: &mut Random) -> Block {
        let (store, some_item) = (self.store, random.below(self.store.items() as u64) as usize);
        let (first, count) = match self.states.iter().position(|state| *state == 0) {
            _ if self.is_recovering || self.states.is_empty() => (some_item, 0),
            Some(unwritten) => (unwritten, FILLED_ITEMS),
            None => (some_item, *random.pick(&[0, 0, 1, 2, 6])),
        };
        let written = String::from_iter((first..store.items()).take(count).map(|_| draw_state(random)));
        // The query is the old or the new vector of a changed item, so that a stale one would be among the nearest.
        let state = random.pick(&[self.states.get(first), written.as_bytes().first()]).copied().unwrap_or(0);
        Block { query: Query::draw(store, store.vector(first, state), random), first, written }
    }

    fn check(&mut self, replies: &[Reply], counts: &mut ListSearches) -> Result<(), &'static str> {
        let (Some(Block { query, first, written }), [states, before, rest @ ..]) = (&self.asked, replies) else {
            return Err(INVALID);
        };
        self.states = if let Reply::Bulk(states) = states { states.to_vec() } else { Vec::new() };
        self.states.resize(self.store.items(), 0);
        self.lacks_index = is_missing_index(before);
        if self.lacks_index {
            return Ok(());
        }
        self.is_done = self.is_recovering;
        if replies.iter().any(|reply| matches!(reply, Reply::Error(_))) {
            return Err(INVALID);
        }
        query.check(before, &self.states)?;
        let count = |name| match replies.iter().find_map(|reply| field(reply, name)) {
            Some(Reply::Integer(count)) => *count,
            _ => 0,
        };
        let is_long = self.states.iter().filter(|state| STATES.contains(state)).count() > EXACT_SET_LEN_MAX;
        counts.of_indexes += u64::from(count("Lists scanned") > 0);
        counts.of_sets += u64::from(query.method == Method::Approximate && is_long && count("max-level") > 1);
        if written.is_empty() {
            return Ok(());
        }
        self.states[*first..][..written.len()].copy_from_slice(written.as_bytes());
        query.check(rest.last().ok_or(INVALID)?, &self.states)
    }
}

impl Errand for Seek {
    fn ask(&mut self, _: Moment, random: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        self.asked = (!std::mem::take(&mut self.lacks_index)).then(|| self.draw_block(random));
        let Some(Block { query, first, written }) = &self.asked else {
            self.owed = 1;
            return (encode_lines(&[items::create_index()]), 0);
        };
        let states_key = self.store.states_key();
        let mut lines = vec!["MULTI".to_owned(), format!("GET {states_key}"), query.command()];
        lines.extend((self.store == Store::Set).then(|| format!("VINFO {SET}")));
        if !written.is_empty() {
            lines.extend((*first..).zip(written.bytes()).map(|(item, state)| self.store.write(item, state)));
            lines.extend([format!("SETRANGE {states_key} {first} {written}"), query.command()]);
        }
        lines.push("EXEC".to_owned());
        self.owed = lines.len();
        (encode_lines(&lines), 0)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        let checked = match reply {
            Reply::Error(text) if is_refusal(text) || text.ends_with(b"Index already exists") => Ok(()),
            Reply::Status(_) if self.owed > 0 || self.asked.is_none() => Ok(()),
            Reply::Array(replies) => self.check(replies, &mut recorder.list_searches),
            _ => Err(INVALID),
        };
        // The first line names the failure for the shrinker.
        checked.map_err(|what| format!("{what}\n    {:?}: {reply:?}", self.asked))
    }

    fn awaits_more(&self) -> bool {
        self.owed > 0
    }

    fn recover(&mut self, _: Moment) {
        self.is_recovering = true;
    }

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn may_leave(&self) -> bool {
        !self.is_recovering
    }
}
