//! Lists, splits and merges a cluster's ranges, by sending `KV.SHARDING` to any node.
//!
//! Splits and merges run asynchronously in the cluster. The client polls, and reports success only once the affected
//! ranges have leaders.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use dstore_client::link::{ClusterConnection, RETRY_TIMEOUT};
use dstore_client::placement::abbreviate_node_ids;
use dstore_config::terminal::{aligned, printable};
use dstore_node::{MERGE_DECLINED, RangeState};
use dstore_resp::Reply;
use dstore_resp_client::Target;
use indicatif::{HumanBytes, HumanCount};
use serde::Serialize;

/// The shortest and the longest pause between checks of whether a range split or merge has finished.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The maximum number of retries of a merge that the cluster has declined. Retries are few and spaced apart, because each attempt may block
/// requests to both ranges.
const MERGE_RETRIES_MAX: u32 = 5;
const MERGE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// An existing or proposed range boundary: the first key of the right-hand range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SplitKey {
    /// The number of the Redis database.
    pub db: u8,
    /// The key's name.
    pub key: Vec<u8>,
}

/// A range of user data, as listed by `KV.SHARDING RANGES`.
#[derive(Debug, Serialize)]
pub(crate) struct Range {
    id: u64,
    start: String,
    start_db: u8,
    /// The range's exclusive end key, escaped; none for the last range.
    end: Option<String>,
    end_db: Option<u8>,
    bytes: u64,
    keys: u64,
    leader: Option<String>,
    replicas: Vec<String>,
    state: String,
    /// The range's placement and load; none if the key space is not split.
    #[serde(flatten)]
    placed: Option<RangePlacement>,
}

/// A range's replica assignment and load, as the placement planner sees them.
#[derive(Debug, Serialize)]
struct RangePlacement {
    /// The ids of the nodes with a non-voting replica.
    learners: Vec<String>,
    /// The ids of the nodes that should hold the range's replicas. During a move, these differ from the nodes that hold them now.
    assigned: Vec<String>,
    /// Why the range is being moved; none if it is not moving.
    reason: Option<String>,
    reads_per_second: u64,
    writes_per_second: u64,
}

/// Escapes a key for display: bytes that are not printable UTF-8 become `\xNN`. [`unescape`] is the inverse.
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

/// Parses a key from the command line: `\xNN` is one byte, and all other characters are literal.
///
/// # Errors
///
/// A `\x` is not followed by two hexadecimal digits.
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

/// Quotes an escaped key for display, and adds its database unless that is 0.
pub(crate) fn format_key(db: u8, escaped: &str) -> String {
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
            [Reply::Array(learners), Reply::Array(assigned), reason, reads, writes, ..] => Some(RangePlacement {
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

    /// The range's id.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// The ids of the nodes with a replica.
    pub(crate) fn replicas(&self) -> &[String] {
        &self.replicas
    }

    /// Whether the range overlaps the key space of database `db`.
    pub(crate) fn overlaps_db(&self, db: u8) -> bool {
        let end = self.end_db.zip(self.end.as_deref());
        self.start_db <= db && end.is_none_or(|end| end > (db, ""))
    }

    /// The range's inclusive start key.
    pub(crate) fn start_key(&self) -> SplitKey {
        SplitKey { db: self.start_db, key: unescape(self.start.as_bytes()).expect("`escape` has made the text") }
    }
}

/// Formats the ranges as a table. `addresses` maps node ids to client addresses.
pub(crate) fn format_table(ranges: &[Range], addresses: &BTreeMap<String, String>) -> String {
    let head = ["range", "start", "end", "keys", "size", "commands/s", "leader", "address", "replicas", "state"];
    let head = head.map(str::to_owned);
    let row = |range: &Range| {
        let rate = range.placed.as_ref().map(|placed| placed.reads_per_second + placed.writes_per_second);
        let reason = range.placed.as_ref().and_then(|placed| placed.reason.as_ref());
        [
            range.id.to_string(),
            format_key(range.start_db, &range.start),
            range.end_db.zip(range.end.as_ref()).map_or("-".to_owned(), |(db, end)| format_key(db, end)),
            HumanCount(range.keys).to_string(),
            HumanBytes(range.bytes).to_string(),
            rate.map_or("-".to_owned(), |rate| HumanCount(rate).to_string()),
            range.leader.clone().unwrap_or("-".to_owned()),
            range.leader.as_ref().and_then(|leader| addresses.get(leader)).cloned().unwrap_or("-".to_owned()),
            abbreviate_node_ids(&range.replicas),
            reason.map_or_else(|| range.state.clone(), |reason| format!("{} ({reason})", range.state)),
        ]
    };
    aligned(&Vec::from_iter([head].into_iter().chain(ranges.iter().map(row))))
}

/// A client for `KV.SHARDING`, which lists, splits and merges ranges.
pub(crate) struct ShardingClient {
    link: ClusterConnection,
}

impl ShardingClient {
    /// Connects to the first node that answers.
    ///
    /// # Errors
    ///
    /// No node is reachable, or authentication fails.
    pub(crate) fn connect(target: Target) -> anyhow::Result<ShardingClient> {
        Ok(ShardingClient { link: ClusterConnection::connect(target)? })
    }

    /// The underlying connection, for commands other than `KV.SHARDING`.
    pub(crate) fn connection(&mut self) -> &mut ClusterConnection {
        &mut self.link
    }

    fn call_kv_sharding(&mut self, args: &[&[u8]]) -> anyhow::Result<Reply> {
        self.link.call_with_retries(&[&[&b"KV.SHARDING"[..]], args].concat(), args != [b"RANGES"])
    }

    /// Lists the ranges of user data, in key order.
    ///
    /// # Errors
    ///
    /// No node answers, or the user is refused.
    pub(crate) fn fetch_ranges(&mut self) -> anyhow::Result<Vec<Range>> {
        let Reply::Array(rows) = self.call_kv_sharding(&[b"RANGES"])? else {
            bail!("the node's answer is no list of ranges")
        };
        rows.iter().map(Range::parse).collect::<Option<_>>().context("the node tells of a malformed range")
    }

    /// Enables sharding, which allows the cluster to split ranges.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn enable_sharding(&mut self) -> anyhow::Result<String> {
        self.poll_until_done(&[b"ENABLE"])
    }

    /// Splits a range at a key, and waits until both halves serve.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn split(&mut self, split_key: &SplitKey) -> anyhow::Result<String> {
        let done = self.poll_until_done(&[b"SPLIT", split_key.db.to_string().as_bytes(), &split_key.key])?;
        self.wait_until_serving(split_key).map(|()| done)
    }

    /// Merges the two ranges that meet at a key, and waits until the merged range serves.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn merge(&mut self, split_key: &SplitKey) -> anyhow::Result<String> {
        let existed = self.has_range_starting_at(split_key)?;
        self.try_merge_once(split_key, existed)
    }

    /// Merges the two ranges that meet at `split_key`. Retries if the cluster declines the merge, because the cause may be as brief as one
    /// slow fsync.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster keeps refusing. The message also lists the unreachable nodes.
    pub(crate) fn merge_with_retries(&mut self, split_key: &SplitKey) -> anyhow::Result<String> {
        let mut result = self.merge(split_key);
        for _ in 0..MERGE_RETRIES_MAX {
            if !result.as_ref().is_err_and(|error| format!("{error:#}").contains(MERGE_DECLINED)) {
                break;
            }
            std::thread::sleep(MERGE_RETRY_INTERVAL);
            result = self.try_merge_once(split_key, true);
        }
        result.map_err(|error| self.explain_merge_failure(split_key, error))
    }

    fn try_merge_once(&mut self, split_key: &SplitKey, existed: bool) -> anyhow::Result<String> {
        let done = match self.poll_until_done(&[b"MERGE", split_key.db.to_string().as_bytes(), &split_key.key]) {
            // The boundary is gone despite the error: the reply to an earlier attempt was lost, or another client has
            // merged the ranges.
            Err(_) if existed && self.link.is_open() && !self.has_range_starting_at(split_key)? => {
                "the ranges are merged".to_owned()
            }
            done => done?,
        };
        self.wait_until_serving(split_key).map(|()| done)
    }

    /// Extends the error of a failed range merge with the list of unreachable nodes, which may be the cause. Leaves the error unchanged if
    /// the ranges have merged after all.
    fn explain_merge_failure(&mut self, split_key: &SplitKey, error: anyhow::Error) -> anyhow::Error {
        if !self.link.is_open() || !self.has_range_starting_at(split_key).unwrap_or(false) {
            return error;
        }
        let mut silent = Vec::new();
        for (node, address) in self.link.fetch_client_addresses() {
            if !self.link.responds_to_ping(&address) {
                silent.push(format!("node {node} at {address}"));
            }
        }
        if silent.is_empty() { error } else { anyhow!("{error:#}; no answer from {}", printable(&silent.join(", "))) }
    }

    fn has_range_starting_at(&mut self, split_key: &SplitKey) -> anyhow::Result<bool> {
        Ok(self.fetch_ranges()?.iter().any(|range| range.start_key() == *split_key))
    }

    /// Waits until the ranges on both sides of `split_key` have leaders and have finished their split or merge. A timeout is an error only
    /// if one of them has no leader, because a range already serves requests during the final cleanup.
    fn wait_until_serving(&mut self, split_key: &SplitKey) -> anyhow::Result<()> {
        let until = Instant::now() + RETRY_TIMEOUT;
        loop {
            let ranges = self.fetch_ranges()?;
            let first = ranges.partition_point(|range| range.start_key() < *split_key).saturating_sub(1);
            let mut beside = ranges[first..].iter().take_while(|range| range.start_key() <= *split_key);
            let settled = [RangeState::Active, RangeState::Moving].map(RangeState::name);
            if beside.clone().all(|range| settled.contains(&&*range.state)) {
                return Ok(());
            } else if Instant::now() >= until {
                let Some(range) = beside.find(|range| range.leader.is_none()) else { return Ok(()) };
                bail!("the change is made, but range {} has no leader: see `dstore cluster status`", range.id);
            }
            std::thread::sleep(BACKOFF_MIN * 5);
        }
    }

    fn poll_until_done(&mut self, args: &[&[u8]]) -> anyhow::Result<String> {
        let (mut plan, mut pause) = (None::<String>, BACKOFF_MIN);
        loop {
            match self
                .call_kv_sharding(&Vec::from_iter(args.iter().copied().chain(plan.as_ref().map(String::as_bytes))))?
            {
                Reply::Bulk(done) => return Ok(String::from_utf8_lossy(&done).into_owned()),
                Reply::Integer(number) => plan = (number != 0).then(|| number.to_string()),
                other => bail!("the node has answered {other:?}"),
            }
            std::thread::sleep(pause);
            pause = (pause * 3 / 2).min(BACKOFF_MAX);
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
