//! Lists, splits and merges the ranges of a cluster, as a user of it: with `KV.SHARDING`, at any node.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use dstore_client::link::{Link, SILENCE_MAX};
use dstore_client::placement::short_names;
use dstore_config::terminal::{aligned, printable};
use dstore_import::Target;
use dstore_node::{MERGE_DECLINED, RangeState};
use dstore_resp::Reply;
use indicatif::{HumanBytes, HumanCount};
use serde::Serialize;

/// The first and the longest pause between two requests about one change.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Each attempt at a merge may hold up requests for its keys, so there are few, and a pause between them.
const MERGE_RETRIES: u32 = 5;
const MERGE_PAUSE: Duration = Duration::from_secs(1);

/// A key in a database, at which a range begins or may begin.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cut {
    /// The database.
    pub db: u8,
    /// The key.
    pub key: Vec<u8>,
}

/// A range with keys of clients.
#[derive(Debug, Serialize)]
pub(crate) struct Range {
    id: u64,
    start: String,
    start_db: u8,
    /// None for the last range.
    end: Option<String>,
    end_db: Option<u8>,
    bytes: u64,
    keys: u64,
    leader: Option<String>,
    replicas: Vec<String>,
    state: String,
    /// None if the key space is not cut.
    #[serde(flatten)]
    placed: Option<Placed>,
}

/// What the planner knows of a range.
#[derive(Debug, Serialize)]
struct Placed {
    /// Those of its replicas that do not vote.
    learners: Vec<String>,
    /// The nodes that it should be on.
    assigned: Vec<String>,
    /// Why it moves; none if it does not.
    reason: Option<String>,
    reads_per_second: u64,
    writes_per_second: u64,
}

/// A key as text, from which [`unescape`] makes the key again. Bytes that are no printable UTF-8 become `\xNN`.
pub(crate) fn escape(key: &[u8]) -> String {
    let mut text = String::new();
    let hex = |text: &mut String, bytes: &[u8]| bytes.iter().for_each(|byte| _ = write!(text, "\\x{byte:02x}"));
    for chunk in key.utf8_chunks() {
        let valid = chunk.valid();
        for (at, letter) in valid.char_indices() {
            let piece = &valid[at..at + letter.len_utf8()];
            let is_plain = printable(piece) == piece && !valid[at..].starts_with("\\x");
            if is_plain { text.push(letter) } else { hex(&mut text, piece.as_bytes()) }
        }
        hex(&mut text, chunk.invalid());
    }
    text
}

/// The key that an argument names: `\xNN` is a byte, and all else stands for itself.
///
/// # Errors
///
/// A `\xNN` is mistyped, and would name another key.
pub(crate) fn unescape(mut text: &[u8]) -> Result<Vec<u8>, &'static str> {
    let digit = |byte: Option<&u8>| {
        let digit = byte.and_then(|byte| char::from(*byte).to_digit(16));
        digit.map(|digit| digit as u8).ok_or("\\x needs two hexadecimal digits; write \\x5c for a backslash")
    };
    let mut key = Vec::new();
    while let [first, rest @ ..] = text {
        let (byte, rest) = match text.strip_prefix(b"\\x") {
            Some(digits) => (digit(digits.first())? * 16 + digit(digits.get(1))?, &digits[2..]),
            None => (*first, rest),
        };
        key.push(byte);
        text = rest;
    }
    Ok(key)
}

/// A key in a table or a sentence.
pub(crate) fn describe(db: u8, escaped: &str) -> String {
    if db == 0 { format!("\"{escaped}\"") } else { format!("\"{escaped}\" (db {db})") }
}

impl Range {
    fn parse(row: &Reply) -> Option<Range> {
        let Reply::Array(row) = row else { return None };
        let [id, start_db, start, end_db, end, bytes, keys, leader, Reply::Array(replicas), state, more @ ..] =
            &row[..]
        else {
            return None;
        };
        let number =
            |reply: &Reply| if let Reply::Integer(number) = reply { u64::try_from(*number).ok() } else { None };
        let db = |reply: &Reply| u8::try_from(number(reply)?).ok();
        let text = |reply: &Reply| if let Reply::Bulk(bytes) = reply { Some(escape(bytes)) } else { None };
        let texts = |replies: &[Reply]| replies.iter().map(text).collect::<Option<Vec<_>>>();
        let placed = match more {
            [Reply::Array(learners), Reply::Array(assigned), reason, reads, writes, ..] => Some(Placed {
                learners: texts(learners)?,
                assigned: texts(assigned)?,
                reason: text(reason),
                reads_per_second: number(reads)?,
                writes_per_second: number(writes)?,
            }),
            _ => None,
        };
        Some(Range {
            id: number(id)?,
            start: text(start)?,
            start_db: db(start_db)?,
            end: text(end),
            end_db: db(end_db),
            bytes: number(bytes)?,
            keys: number(keys)?,
            leader: text(leader),
            replicas: texts(replicas)?,
            state: text(state)?,
            placed,
        })
    }

    /// Its id.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// The ids of the nodes with a replica.
    pub(crate) fn replicas(&self) -> &[String] {
        &self.replicas
    }

    /// Whether it can have keys of a database.
    pub(crate) fn reaches(&self, db: u8) -> bool {
        let end = self.end_db.zip(self.end.as_deref());
        self.start_db <= db && end.is_none_or(|end| end > (db, ""))
    }

    /// Its first key.
    pub(crate) fn start(&self) -> Cut {
        Cut { db: self.start_db, key: unescape(self.start.as_bytes()).expect("`escape` has made the text") }
    }
}

/// The ranges for people. `addresses` has those of the nodes, by their ids.
pub(crate) fn table(ranges: &[Range], addresses: &BTreeMap<String, String>) -> String {
    let head = ["range", "start", "end", "keys", "size", "commands/s", "leader", "address", "replicas", "state"];
    let head = head.map(str::to_owned);
    let row = |range: &Range| {
        let rate = range.placed.as_ref().map(|placed| placed.reads_per_second + placed.writes_per_second);
        let reason = range.placed.as_ref().and_then(|placed| placed.reason.as_ref());
        [
            range.id.to_string(),
            describe(range.start_db, &range.start),
            range.end_db.zip(range.end.as_ref()).map_or("-".to_owned(), |(db, end)| describe(db, end)),
            HumanCount(range.keys).to_string(),
            HumanBytes(range.bytes).to_string(),
            rate.map_or("-".to_owned(), |rate| HumanCount(rate).to_string()),
            range.leader.clone().unwrap_or("-".to_owned()),
            range.leader.as_ref().and_then(|leader| addresses.get(leader)).cloned().unwrap_or("-".to_owned()),
            short_names(&range.replicas),
            reason.map_or_else(|| range.state.clone(), |reason| format!("{} ({reason})", range.state)),
        ]
    };
    aligned(&Vec::from_iter([head].into_iter().chain(ranges.iter().map(row))))
}

/// See the [module](self).
pub(crate) struct Sharding {
    link: Link,
}

impl Sharding {
    /// Connects to the first node that answers.
    ///
    /// # Errors
    ///
    /// No node answers, or the user is refused.
    pub(crate) fn connect(target: Target) -> anyhow::Result<Sharding> {
        Ok(Sharding { link: Link::connect(target)? })
    }

    /// The connection, for other commands.
    pub(crate) fn link(&mut self) -> &mut Link {
        &mut self.link
    }

    fn ask(&mut self, args: &[&[u8]]) -> anyhow::Result<Reply> {
        self.link.ask(&[&[&b"KV.SHARDING"[..]], args].concat(), args != [b"RANGES"])
    }

    /// The ranges with keys of clients, in the order of these.
    ///
    /// # Errors
    ///
    /// No node answers, or the user is refused.
    pub(crate) fn ranges(&mut self) -> anyhow::Result<Vec<Range>> {
        let Reply::Array(rows) = self.ask(&[b"RANGES"])? else { bail!("the node's answer is no list of ranges") };
        rows.iter().map(Range::parse).collect::<Option<_>>().context("the node tells of a malformed range")
    }

    /// Gives the consent to splits.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn enable(&mut self) -> anyhow::Result<String> {
        self.until_done(&[b"ENABLE"])
    }

    /// Makes a cut.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn split(&mut self, cut: &Cut) -> anyhow::Result<String> {
        let done = self.until_done(&[b"SPLIT", cut.db.to_string().as_bytes(), &cut.key])?;
        self.wait_settled(cut).map(|()| done)
    }

    /// Removes a cut.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn merge(&mut self, cut: &Cut) -> anyhow::Result<String> {
        let existed = self.has_cut(cut)?;
        self.remove_cut(cut, existed)
    }

    /// The same, with further attempts: one slow sync is enough for the cluster to give a merge up.
    ///
    /// # Errors
    ///
    /// As of [`Sharding::merge`], with the nodes that do not answer.
    pub(crate) fn merge_with_retries(&mut self, cut: &Cut) -> anyhow::Result<String> {
        let mut result = self.merge(cut);
        for _ in 0..MERGE_RETRIES {
            if !result.as_ref().is_err_and(|error| format!("{error:#}").contains(MERGE_DECLINED)) {
                break;
            }
            std::thread::sleep(MERGE_PAUSE);
            result = self.remove_cut(cut, true);
        }
        result.map_err(|error| self.name_silent_nodes(cut, error))
    }

    fn remove_cut(&mut self, cut: &Cut, existed: bool) -> anyhow::Result<String> {
        let done = match self.until_done(&[b"MERGE", cut.db.to_string().as_bytes(), &cut.key]) {
            // The first reply was lost, or another has removed the cut, so the request found nothing to do.
            Err(_) if existed && self.link.is_open() && !self.has_cut(cut)? => "the ranges are merged".to_owned(),
            done => done?,
        };
        self.wait_settled(cut).map(|()| done)
    }

    /// Adds the nodes that do not answer to the error of a merge, if the cluster has kept the cut.
    fn name_silent_nodes(&mut self, cut: &Cut, error: anyhow::Error) -> anyhow::Error {
        if !self.link.is_open() || !self.has_cut(cut).unwrap_or(false) {
            return error;
        }
        let mut silent = Vec::new();
        for (node, address) in self.link.addresses() {
            if !self.link.is_up(&address) {
                silent.push(format!("node {node} at {address}"));
            }
        }
        if silent.is_empty() { error } else { anyhow!("{error:#}; no answer from {}", printable(&silent.join(", "))) }
    }

    fn has_cut(&mut self, cut: &Cut) -> anyhow::Result<bool> {
        Ok(self.ranges()?.iter().any(|range| range.start() == *cut))
    }

    /// Waits until the ranges on both sides of a key have leaders and have cleaned up. They serve during a cleanup, so a long one is left to them.
    fn wait_settled(&mut self, cut: &Cut) -> anyhow::Result<()> {
        let until = Instant::now() + SILENCE_MAX;
        loop {
            let ranges = self.ranges()?;
            let first = ranges.partition_point(|range| range.start() < *cut).saturating_sub(1);
            let mut beside = ranges[first..].iter().take_while(|range| range.start() <= *cut);
            let settled = [RangeState::Active, RangeState::Moving].map(RangeState::name);
            if beside.clone().all(|range| settled.contains(&&*range.state)) {
                return Ok(());
            } else if Instant::now() >= until {
                let Some(range) = beside.find(|range| range.leader.is_none()) else { return Ok(()) };
                bail!("the change is made, but range {} has no leader: see `dstore cluster status`", range.id);
            }
            std::thread::sleep(PAUSE_MIN * 5);
        }
    }

    fn until_done(&mut self, args: &[&[u8]]) -> anyhow::Result<String> {
        let (mut plan, mut pause) = (None::<String>, PAUSE_MIN);
        loop {
            match self.ask(&Vec::from_iter(args.iter().copied().chain(plan.as_ref().map(String::as_bytes))))? {
                Reply::Bulk(done) => return Ok(String::from_utf8_lossy(&done).into_owned()),
                Reply::Integer(number) => plan = (number != 0).then(|| number.to_string()),
                other => bail!("the node has answered {other:?}"),
            }
            std::thread::sleep(pause);
            pause = (pause * 3 / 2).min(PAUSE_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_and_other_bytes_are_escaped() {
        assert_eq!(escape("user:7 \"größe\" a\\b".as_bytes()), "user:7 \"größe\" a\\b");
        assert_eq!(escape(b"\0\n\xff\x1b[2J\\x41"), "\\x00\\x0a\\xff\\x1b[2J\\x5cx41");
    }

    #[test]
    fn a_mistyped_escape_is_refused() {
        for text in ["\\x", "a\\x4", "\\xzz", "\\x4\\x41", "\\x+4"] {
            assert!(unescape(text.as_bytes()).is_err(), "{text}");
        }
    }

    #[test]
    fn every_key_comes_back_from_its_text() {
        let bytes = [b'\\', b'x', b'4', 0, 0xc3, 0xa4, 0xff];
        for number in 0..bytes.len().pow(5) {
            let key: Vec<u8> = (0..5).map(|place| bytes[number / bytes.len().pow(place) % bytes.len()]).collect();
            assert_eq!(unescape(escape(&key).as_bytes()), Ok(key));
        }
    }
}
