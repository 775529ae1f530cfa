//! [`Sampler`]: a client that writes time series, and finds them by their labels.
//!
//! Two series get the same samples, and a rule sums the first up into a third. So one TS.MRANGE must find the same total in all three,
//! whatever became of earlier requests, and wherever the series are. A fourth series is created, renamed and deleted, and the index must
//! list it exactly while it exists.
//!
//! Some samples come as they do in an undo: by KV.TSMERGE, after which KV.TSBACKFILL must give the third series its missing buckets.

use dstore_rdb::{Aggregator, CompactionRule, PartialAggregate, TimeSeriesValue};
use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::{encode, select};
use crate::random::Random;
use crate::time::Moment;

/// Sketchers and array writers use this database too.
pub(super) const DB: u8 = super::sketcher::DB;
/// In their order, so that a cut between neighbours spreads them over ranges. The index is before all of them.
pub(super) const KEYS: [&str; 5] = ["first", "guest", "second", "sums", "visitor"];

/// One transaction creates all three series with their rule. Each command fails harmlessly later.
const CREATION: [&str; 6] = [
    "MULTI",
    "TS.CREATE first DUPLICATE_POLICY SUM LABELS kind total",
    "TS.CREATE second DUPLICATE_POLICY SUM LABELS kind total",
    "TS.CREATE sums LABELS kind total",
    "TS.CREATERULE first sums AGGREGATION sum 50",
    "EXEC",
];
const TOTALS: &str = "TS.MRANGE - + LATEST AGGREGATION sum 1000000000 FILTER kind=total";
const LISTING: [&str; 5] = ["MULTI", "TS.QUERYINDEX kind=guest", "EXISTS guest", "EXISTS visitor", "EXEC"];
/// An expired series leaves the index by a command of its node, which may meet the creation of the next one.
const MOVES: [&str; 5] =
    ["TS.CREATE guest LABELS kind guest", "RENAME guest visitor", "DEL guest", "DEL visitor", "PEXPIRE guest 30"];

/// What the last reply of a request is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Asked {
    #[default]
    Creation,
    Change,
    Totals,
    Listing,
}

/// The task of a sampler.
#[derive(Debug, Default)]
pub struct Sample {
    /// Number of replies that are still due.
    owed: usize,
    asked: Asked,
    asked_at: Moment,
    has_series: bool,
    /// The latest time that it has given a sample.
    time_ms: u64,
    is_recovering: bool,
    is_done: bool,
}

/// See [`Sample`].
pub type Sampler = Caller<Sample>;

impl Sample {
    /// Most samples are the newest, and some are in the past. Their values hardly compress, so they soon fill chunks.
    fn add(&mut self, random: &mut Random) -> String {
        let mut line = "TS.MADD".to_owned();
        for _ in 0..=random.below(12) {
            self.time_ms += 1 + random.below(9);
            let time_ms = if random.one_in(6) { random.below(self.time_ms) } else { self.time_ms };
            let value = random.below(1 << 36);
            line += &format!(" first {time_ms} {value} second {time_ms} {value}");
        }
        line
    }

    /// Merges samples of the past and of the future. It skips some times, so that later merges find buckets without samples.
    fn merge(&mut self, random: &mut Random) -> Vec<Vec<u8>> {
        let (mut copy, mut time_ms) = (TimeSeriesValue::default(), self.time_ms.saturating_sub(random.below(1000)));
        for _ in 0..=random.below(30) {
            time_ms += 1 + random.below(40);
            copy.push(dstore_rdb::Sample { time_ms, value: random.below(1 << 36) as f64 });
        }
        self.time_ms = self.time_ms.max(time_ms) + random.below(200);
        copy.rules.push(CompactionRule {
            destination: b"sums".to_vec(),
            aggregator: Aggregator::Sum,
            bucket_ms: 50,
            alignment_ms: 0,
            open_bucket_ms: None,
            partial: PartialAggregate::default(),
        });
        let with_rule = copy.dump();
        copy.rules.clear();
        let request = |name: &str, key: &str, payload: &[u8]| encode(&[name.as_bytes(), key.as_bytes(), b"0", payload]);
        let [first, second] = ["first", "second"].map(|key| request("KV.TSMERGE", key, &copy.dump()));
        vec![encode(&["MULTI"]), first, second, request("KV.TSBACKFILL", "first", &with_rule), encode(&["EXEC"])]
    }

    fn draw(&mut self, random: &mut Random) -> (Asked, Vec<Vec<u8>>) {
        let encoded =
            |lines: &[&str]| Vec::from_iter(lines.iter().map(|line| encode(&Vec::from_iter(line.split(' ')))));
        match random.below(18) {
            _ if !self.has_series => (Asked::Creation, encoded(&CREATION)),
            _ if self.is_recovering => (Asked::Totals, encoded(&[TOTALS])),
            0..4 => (Asked::Totals, encoded(&[TOTALS])),
            4..6 => (Asked::Listing, encoded(&LISTING)),
            6..9 => (Asked::Change, encoded(&[*random.pick(&MOVES)])),
            9 => {
                let from_ms = random.below(self.time_ms + 1);
                let [one, other] = ["first", "second"].map(|key| format!("TS.DEL {key} {from_ms} {}", from_ms + 80));
                (Asked::Change, encoded(&["MULTI", &one, &other, "EXEC"]))
            }
            10..12 => (Asked::Change, self.merge(random)),
            _ => (Asked::Change, encoded(&[&self.add(random)])),
        }
    }
}

fn check(asked: Asked, replies: &[Reply]) -> Result<(), &'static str> {
    let rows = |series: &Reply| if let Reply::Array(parts) = series { parts.last().cloned() } else { None };
    match (asked, replies) {
        (Asked::Totals, [first, second, sums]) if rows(first) == rows(second) && rows(first) == rows(sums) => Ok(()),
        (Asked::Totals, _) => Err("time series have different totals"),
        (Asked::Listing, [Reply::Array(listed), guest, visitor]) => {
            let existing =
                [("guest", guest), ("visitor", visitor)].into_iter().filter(|(_, count)| **count == Reply::Integer(1));
            let is_exact = existing.map(|(name, _)| Reply::bulk_static(name)).eq(listed.iter().cloned());
            if is_exact { Ok(()) } else { Err("the index of labels is wrong") }
        }
        (Asked::Change, _) if !replies.iter().any(|reply| matches!(reply, Reply::Error(_))) => Ok(()),
        _ => Err("a sampler got an invalid reply"),
    }
}

impl Errand for Sample {
    fn ask(&mut self, now: Moment, random: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        let (asked, requests) = self.draw(random);
        (self.asked, self.asked_at, self.owed) = (asked, now, 1 + requests.len());
        ([select(DB), requests.concat()].concat(), 0)
    }

    fn answered(&mut self, now: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        let checked = match reply {
            Reply::Error(text) if refusal(text).is_some() || text.starts_with(b"EXECABORT ") => return Ok(()),
            Reply::Error(text) if recorder.dates.explain(text, self.asked_at, now) => return Ok(()),
            Reply::Status(_) if self.owed > 0 => return Ok(()),
            Reply::Array(_) if self.asked == Asked::Creation => Ok(()),
            Reply::Array(replies) => check(self.asked, replies),
            Reply::Error(text) if !text.ends_with(b"already exists") && !text.ends_with(b"no such key") => {
                Err("a sampler's command has failed")
            }
            _ if self.asked == Asked::Change => Ok(()),
            _ => Err("a sampler got an invalid reply"),
        };
        (self.has_series, self.is_done) = (true, self.is_recovering && self.asked == Asked::Totals);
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
