//! [`Searcher`]: a client that moves documents between two tags, and searches for them. It also creates and drops its indexes.
//!
//! Documents come in *pairs* whose keys are far apart. One of a pair is red and the other blue, or both are deleted or expired. A string, the *map*, has
//! the state of each pair. A MULTI searches before and after its change, and both results must agree with the map. A search without a MULTI must find
//! as many red documents as blue ones.

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::encode;
use crate::random::Random;
use crate::time::Moment;

/// All keys of searchers begin with this. Only database 0 has indexes, so they share it with other clients.
pub(super) const PREFIX: &str = "tagged:";
pub(super) const PAIRS: u64 = 4;
const MAP: &str = "tagged:map";

/// The state of a pair in the map is the side of its red document, or this.
const GONE: u8 = b'-';

/// The key of a document. Those of even pairs are hashes, and the others JSON.
pub(super) fn key(side: u64, pair: u64) -> String {
    format!("{PREFIX}{side}:{pair}")
}

/// The index of the even or the odd pairs: its name, which is also its type, and the identifier of its field.
const INDEXES: [(&str, &str); 2] = [("HASH", "color"), ("JSON", "$.color")];

/// The task of a searcher.
#[derive(Debug, Default)]
pub struct Search {
    /// Number of replies that are still due.
    owed: usize,
    /// The place in [`INDEXES`] of the current request.
    parity: u64,
    is_block: bool,
    /// Whether each index existed at the last look.
    has_index: [bool; 2],
    is_recovering: bool,
    is_done: bool,
}

/// See [`Search`].
pub type Searcher = Caller<Search>;

/// The commands that give a pair a new state.
fn change(pair: u64, random: &mut Random) -> Vec<String> {
    let state = *random.pick(&[b'0', b'0', b'1', b'1', GONE]);
    let mut lines = vec![format!("SETRANGE {MAP} {pair} {}", char::from(state))];
    for (side, name) in [(b'0', key(0, pair)), (b'1', key(1, pair))] {
        let color = if side == state { "red" } else { "blue" };
        lines.push(match state {
            GONE if random.one_in(2) => format!("DEL {name}"),
            GONE => format!("PEXPIREAT {name} 1"),
            _ if pair.is_multiple_of(2) => format!("HSET {name} color {color}"),
            _ => format!(r#"JSON.MERGE {name} $ {{"color":"{color}"}}"#),
        });
    }
    lines
}

fn is_missing_index(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.ends_with(b"no such index"))
}

impl Search {
    /// The reply that a search for the red documents must have beside this map.
    fn expected(&self, map: &Reply) -> Reply {
        let states = if let Reply::Bulk(states) = map { &states[..] } else { &[] };
        let mut found = Vec::new();
        for (side, state) in [(0, b'0'), (1, b'1')] {
            let pairs = (self.parity..PAIRS).step_by(2).filter(|pair| states.get(*pair as usize) == Some(&state));
            found.extend(pairs.map(|pair| Reply::Bulk(key(side, pair).into())));
        }
        Reply::Array([Reply::Integer(found.len() as i64)].into_iter().chain(found).collect())
    }

    fn check_block(&mut self, replies: &[Reply]) -> Result<(), &'static str> {
        let [map_before, before, .., map_after, after] = replies else { return Err("a searcher got an invalid reply") };
        let has_created = !std::mem::replace(&mut self.has_index[self.parity as usize], !is_missing_index(after));
        if has_created && is_missing_index(after) {
            return Err("a search misses the index that its MULTI has created");
        }
        let agrees = |map, found| is_missing_index(found) || *found == self.expected(map);
        if agrees(map_before, before) && agrees(map_after, after) {
            Ok(())
        } else {
            Err("a search disagrees with its documents")
        }
    }
}

/// Checks the groups of an aggregation by color.
fn check_counts(groups: &[Reply]) -> Result<(), &'static str> {
    match groups {
        [Reply::Integer(_)] => Ok(()),
        [Reply::Integer(2), Reply::Array(one), Reply::Array(other)] if one.last() == other.last() => Ok(()),
        _ => Err("a search has seen half of a transaction"),
    }
}

impl Errand for Search {
    fn ask(&mut self, _: Moment, random: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        let pair = random.below(PAIRS);
        self.parity = pair % 2;
        self.is_block = self.is_recovering || random.one_in(2);
        let (index, field) = INDEXES[self.parity as usize];
        let mut lines = vec![format!("FT.AGGREGATE {index} * GROUPBY 1 @color REDUCE COUNT 0")];
        if self.is_block {
            let look = [format!("GET {MAP}"), format!("FT.SEARCH {index} @color:{{red}} NOCONTENT SCORER DOCSCORE")];
            let work = match random.below(40) {
                _ if !self.has_index[self.parity as usize] => {
                    vec![format!("FT.CREATE {index} ON {index} PREFIX 1 {PREFIX} SCHEMA {field} AS color TAG")]
                }
                _ if self.is_recovering => Vec::new(),
                0 => vec![format!("FT.DROPINDEX {index}")],
                1..25 => change(pair, random),
                _ => Vec::new(),
            };
            lines = [&["MULTI".to_owned()][..], &look, &work, &look, &["EXEC".to_owned()]].concat();
        }
        self.owed = lines.len();
        (lines.iter().flat_map(|line| encode(&Vec::from_iter(line.split(' ')))).collect(), 0)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, _: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        let checked = match reply {
            Reply::Error(text)
                if refusal(text).is_some() || text.starts_with(b"EXECABORT ") || text == dstore_kv::NO_REDIS_8 =>
            {
                return Ok(());
            }
            Reply::Status(_) if self.owed > 0 => return Ok(()),
            Reply::Array(replies) if self.is_block => self.check_block(replies),
            Reply::Array(groups) => check_counts(groups),
            _ if is_missing_index(reply) => Ok(()),
            _ => Err("a searcher got an invalid reply"),
        };
        self.is_done = self.is_recovering && self.is_block;
        // The first line names the failure for the shrinker.
        checked.map_err(|what| format!("{what}\n    {reply:?}"))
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
