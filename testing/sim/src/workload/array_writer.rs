//! [`ArrayWriter`]: a client that keeps two arrays equal to values of older types.
//!
//! A ring buffer has the values of a capped list, and a sparse array has an element for each member of a sorted set. One MULTI changes
//! both of a pair, and reads them. Whatever became of earlier requests, the two replies must agree. Both arrays outgrow their heads.

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::{encode, select};
use crate::random::Random;
use crate::time::Moment;

/// Only sketchers and samplers use this database too.
pub(super) const DB: u8 = super::sketcher::DB;
/// In their order, so that a cut between neighbours spreads them over ranges.
pub(super) const KEYS: [&str; 4] = ["indexes", "latest", "ring", "sparse"];

const RING_SIZE: u64 = 40;
/// The sparse array has up to so many elements, this far apart.
const PLACES: u64 = 400;
const STRIDE: u64 = 1_000_003;

/// The task of an array writer.
#[derive(Debug, Default)]
pub struct WriteArrays {
    /// Number of replies that are still due.
    owed: usize,
    is_recovering: bool,
    is_done: bool,
}

/// See [`WriteArrays`].
pub type ArrayWriter = Caller<WriteArrays>;

/// Every tenth value is long enough for a record of its own.
fn value_of(number: u64) -> String {
    format!("{number:0width$}", width = if number.is_multiple_of(10) { 200 } else { 30 })
}

fn draw_span(random: &mut Random, places_max: u64) -> String {
    let start = random.below(PLACES);
    format!("{} {}", start * STRIDE, (start + random.below(places_max)) * STRIDE)
}

/// Pairs of requests with equal replies. The first pair is an exception: ARSCAN also gives the indexes.
fn reads(random: &mut Random) -> Vec<String> {
    let span = draw_span(random, 60);
    vec![
        format!("ARSCAN sparse {span}"),
        format!("ZRANGE indexes {span} BYSCORE"),
        "ARCOUNT sparse".to_owned(),
        "ZCARD indexes".to_owned(),
        format!("ARLASTITEMS ring {RING_SIZE}"),
        "LRANGE latest 0 -1".to_owned(),
    ]
}

/// Changes both arrays and their twins in the same way.
fn writes(random: &mut Random) -> Vec<String> {
    let indexes = Vec::from_iter((0..=random.below(12)).map(|_| random.below(PLACES) * STRIDE));
    let words = |word: fn(u64) -> String| Vec::from_iter(indexes.iter().map(|index| word(*index))).join(" ");
    let (span, pair) = (draw_span(random, 30), words(|index| format!("{index} {}", value_of(index))));
    vec![
        format!("ARDELRANGE sparse {span}"),
        format!("ZREMRANGEBYSCORE indexes {span}"),
        format!("ARMSET sparse {pair}"),
        format!("ZADD indexes {pair}"),
        format!("ARRING ring {RING_SIZE} {}", words(value_of)),
        format!("RPUSH latest {}", words(value_of)),
        format!("LTRIM latest -{RING_SIZE} -1"),
    ]
}

fn check(replies: &[Reply]) -> Result<(), &'static str> {
    let [Reply::Array(elements), Reply::Array(members), rest @ ..] = replies else {
        return Err("an array writer got an invalid reply");
    };
    let is_element = |(element, member): (&Reply, &Reply)| {
        matches!(element, Reply::Array(pair) if matches!(&pair[..], [Reply::Integer(index), value]
            if value == member && *value == Reply::Bulk(value_of(index.cast_unsigned()).into())))
    };
    if rest.iter().any(|reply| matches!(reply, Reply::Error(_))) {
        Err("an array writer's command has failed")
    } else if elements.len() != members.len() || !elements.iter().zip(members).all(is_element) {
        Err("a sparse array has the wrong elements")
    } else if rest.as_chunks::<2>().0.iter().take(4).any(|pair| pair[0] != pair[1]) {
        // The replies of ARRING and RPUSH, which come last, have nothing in common.
        Err("an array differs from its twin")
    } else {
        Ok(())
    }
}

impl Errand for WriteArrays {
    fn ask(&mut self, _: Moment, random: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        let mut lines = vec!["MULTI".to_owned()];
        lines.extend(reads(random));
        if !self.is_recovering && random.one_in(2) {
            lines.extend(writes(random));
        }
        lines.push("EXEC".to_owned());
        self.owed = 1 + lines.len();
        let requests = lines.iter().flat_map(|line| encode(&Vec::from_iter(line.split(' '))));
        (select(DB).into_iter().chain(requests).collect(), 0)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, _: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        let checked = match reply {
            Reply::Error(text) if refusal(text).is_some() || text.starts_with(b"EXECABORT ") => return Ok(()),
            Reply::Status(_) if self.owed > 0 => return Ok(()),
            Reply::Array(replies) => check(replies),
            _ => Err("an array writer got an invalid reply"),
        };
        self.is_done = self.is_recovering;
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
