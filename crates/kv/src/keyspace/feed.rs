//! KV.WATCH: an ordered feed of changes to keys with a prefix, for clients that disconnect and return.
//!
//! ```text
//!  KV.WATCH config: ────────────────────> [version, []]       from now on changes are kept
//!  KV.WATCH config: FROM version BLOCK 0 ─> [version, [change, ...]]   what came since; ask on from there
//! ```
//!
//! Changes are stored as records of the range ([`feed`]), in the entry that makes them. So every leader has them, and
//! snapshots include them. They are kept for [`HISTORY_MS`]; a feed without requests for that long ends. There are at
//! most [`FEEDS_MAX`], since every write is compared with them.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::layout::feed::{self, Feed, What};
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::{Stamp, key};
use dstore_storage::{Direction, WriteOp};

use crate::eval::change::Change;
use crate::eval::context::Mode;
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::eval::view::View;
use crate::keyspace::versions::version_reply;

/// How long changes are kept.
pub(crate) const HISTORY_MS: u64 = 3_600_000;

/// Maximum time that a client waits, so that it asks again before its feed ends.
pub(crate) const WAIT_MS_MAX: u64 = HISTORY_MS / 4;

/// A request is recorded in its feed if the last recorded one is older than this.
pub const FEED_RENEWAL_MS: u64 = HISTORY_MS / 4;

/// Maximum number of watched prefixes.
const FEEDS_MAX: usize = 1_000;

/// Maximum number of them that a key may begin with.
const NESTED_MAX: usize = 16;

/// Default and maximum number of changes per reply.
const COUNT: usize = 100;
const COUNT_MAX: usize = 10_000;

/// A request of KV.WATCH.
pub(crate) struct Request {
    from: Option<u64>,
    count: usize,
    pub(crate) block_ms: Option<u64>,
}

impl Request {
    pub(crate) fn parse(args: &[Bytes]) -> Result<Request, Stop> {
        let mut request = Request { from: None, count: COUNT, block_ms: None };
        for pair in args.get(2..).unwrap_or_default().chunks(2) {
            let [option, value] = pair else { return Err(Stop::error(errors::SYNTAX)) };
            let number = parse_i64(value).and_then(|number| u64::try_from(number).ok());
            let number = number.ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
            match option.to_ascii_lowercase().as_slice() {
                b"from" => request.from = Some(number),
                b"count" => request.count = (number as usize).clamp(1, COUNT_MAX),
                b"block" => request.block_ms = Some(if number == 0 { WAIT_MS_MAX } else { number.min(WAIT_MS_MAX) }),
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        if request.block_ms.is_some() && request.from.is_none() {
            return Err(Stop::error("ERR BLOCK needs FROM: ask without both first, which says from where on"));
        }
        Ok(request)
    }
}

/// The version behind FROM in a valid KV.WATCH.
pub fn feed_cursor(args: &[Bytes]) -> Option<u64> {
    Request::parse(args).ok()?.from
}

/// `KV.WATCH prefix [FROM version] [COUNT n] [BLOCK ms]`
pub(crate) fn watch(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let request = Request::parse(command.args)?;
    let prefix = &command.args[1];
    if prefix.len() > evaluation.context.limits.pattern_bytes_max {
        return Err(Stop::own(OwnError::PatternSize, "ERR the prefix is too long"));
    }
    let Mode::Write { .. } = evaluation.context.mode else { return Err(Stop::NeedsTime) };
    let at = feed::feed_key(&key::encode_prefix(evaluation.context.db, prefix));
    let now_ms = evaluation.time_ms();
    let known = match evaluation.view.get(&at)? {
        Some(record) => Some(
            Feed::decode(&record).ok_or(ViewError::Corrupt { key: at.clone(), reason: CorruptReason::Collection })?,
        ),
        None => None,
    };
    let Some(from) = request.from else {
        if known.is_none() && count(evaluation.view)? >= FEEDS_MAX {
            return Err(Stop::own(
                OwnError::FeedCount,
                format!(
                    "ERR {FEEDS_MAX} prefixes are watched, which is the maximum; one that no client asks for ends after an hour"
                ),
            ));
        }
        if known.is_none() && nested(evaluation.view, &at)? > NESTED_MAX {
            return Err(Stop::own(
                OwnError::FeedCount,
                format!("ERR {NESTED_MAX} watched prefixes may begin with each other: each stores the changes again"),
            ));
        }
        let version = evaluation.next_version();
        let feed = known.unwrap_or(Feed { id: version, from: version, asked_ms: 0 });
        let record = Feed { asked_ms: now_ms, ..feed }.encode();
        evaluation.changes.push(Change::Sub { key: at, record: Some(record) });
        return Ok(answer(version, Vec::new()));
    };
    let Some(known) = known.filter(|feed| feed.from <= from) else {
        return Err(Stop::error(
            "GONE changes since this version are not kept; read the keys again, and begin anew without FROM",
        ));
    };
    if known.asked_ms + FEED_RENEWAL_MS < now_ms {
        let record = Feed { asked_ms: now_ms, ..known }.encode();
        evaluation.changes.push(Change::Sub { key: at, record: Some(record) });
    }
    let (mut room, mut fits) = (ReplyRoom::new(evaluation), Ok(()));
    let (mut last, mut changes) = (from, Vec::new());
    let (start, end) = (feed::change_key(known.id, from.saturating_add(1)), feed::change_key(known.id, u64::MAX));
    evaluation.view.scan(&start..&end, Direction::Forward, &mut |key, record| {
        if let (Some(version), Some(change)) = (feed::version_of(key), feed::decode_change(record)) {
            last = version;
            fits = room.take(record.len());
            changes.push(described(version, change));
        }
        let wants_more = changes.len() < request.count || !feed::is_last_of_version(key);
        if fits.is_ok() && wants_more { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    fits?;
    if changes.is_empty() && request.block_ms.is_some() {
        return Ok(Reply::NullArray);
    }
    Ok(answer(last, changes))
}

/// The number of watched prefixes.
fn count(view: &dyn View) -> Result<usize, ViewError> {
    let (all, mut count) = (feed::feeds(), 0);
    view.scan(&all.start..&all.end, Direction::Forward, &mut |_, _| {
        count += 1;
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

/// How many watched prefixes, with this one, a key may begin with.
fn nested(view: &dyn View, new: &Bytes) -> Result<usize, ViewError> {
    let (all, mut prefixes) = (feed::feeds(), vec![new.clone()]);
    view.scan(&all.start..&all.end, Direction::Forward, &mut |key, _| {
        prefixes.push(Bytes::copy_from_slice(key));
        ControlFlow::Continue(())
    })?;
    prefixes.sort_unstable();
    let (mut open, mut most) = (Vec::<&Bytes>::new(), 0);
    for prefix in &prefixes {
        while open.last().is_some_and(|outer| !prefix.starts_with(outer)) {
            open.pop();
        }
        open.push(prefix);
        most = most.max(open.len());
    }
    Ok(most)
}

fn answer(version: u64, changes: Vec<Reply>) -> Reply {
    Reply::Array(vec![version_reply(version), Reply::Array(changes)])
}

fn described(version: u64, (what, name, value): (What, &[u8], &[u8])) -> Reply {
    let (word, value) = match what {
        What::Written => {
            ("set", value.split_first().map_or(Reply::Null, |(_, value)| Reply::Bulk(Bytes::copy_from_slice(value))))
        }
        What::Removed => ("del", Reply::Null),
        What::Emptied => ("flush", Reply::Null),
    };
    Reply::Array(vec![
        version_reply(version),
        Reply::bulk_static(word),
        Reply::Bulk(Bytes::copy_from_slice(name)),
        value,
    ])
}

/// The feeds of a range, as its leader maintains them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Feeds {
    /// Each prefix with the id of its feed, in order.
    all: Vec<(Bytes, u64)>,
    /// The lengths of the prefixes.
    lengths: BTreeSet<usize>,
}

impl Feeds {
    /// Reads the existing feeds.
    ///
    /// # Errors
    /// If the view fails.
    pub fn read(view: &dyn View) -> Result<Feeds, ViewError> {
        let (span, mut all) = (feed::feeds(), Vec::new());
        view.scan(&span.start..&span.end, Direction::Forward, &mut |key, record| {
            all.extend(Feed::decode(record).map(|feed| (Bytes::copy_from_slice(feed::prefix_of(key)), feed.id)));
            ControlFlow::Continue(())
        })?;
        let lengths = all.iter().map(|(prefix, _)| prefix.len()).collect();
        Ok(Feeds { all, lengths })
    }

    /// Whether there are no feeds.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether an operation creates, changes or ends a feed.
    #[inline]
    pub fn is_changed_by(op: &WriteOp) -> bool {
        let (WriteOp::Put { key, .. } | WriteOp::Delete { key }) = op else { return false };
        key.first_chunk() == Some(&feed::feeds().start)
    }

    /// Adds the records for the feeds to the effects of a piece of work, with versions from `first_version` on. Returns
    /// the number of versions used, and the prefixes with new changes in the form of keys.
    pub fn add(&self, effects: &mut Vec<WriteOp>, first_version: u64) -> (u64, Vec<Bytes>) {
        let (mut version, mut called) = (first_version, Vec::new());
        for at in 0..effects.len() {
            let Some((data_key, change)) = change_of(&effects[at]) else { continue };
            for (prefix, id) in self.concerned(&data_key) {
                effects.push(WriteOp::Put { key: feed::change_key(*id, version), value: change.clone() });
                version += 1;
                let name = key::named_like(prefix);
                if !called.contains(&name) {
                    called.push(name);
                }
            }
        }
        (version - first_version, called)
    }

    /// The most records that the change of one key can get: the length of the longest chain of prefixes that contain each other.
    pub fn records_per_key_max(&self) -> u64 {
        self.all.iter().map(|(prefix, _)| self.containing(prefix).count() as u64).max().unwrap_or(0)
    }

    /// The records for a flush of the database, or all, whose span has this start; each with its prefix in the form of a key.
    pub fn flushes(&self, start: &[u8], version: u64) -> impl Iterator<Item = (WriteOp, Bytes)> {
        self.all.iter().filter(move |(prefix, _)| prefix.starts_with(start)).map(move |(prefix, id)| {
            let value = feed::encode_change(What::Emptied, b"", b"");
            (WriteOp::Put { key: feed::change_key(*id, version), value }, key::named_like(prefix))
        })
    }

    /// The feeds of the prefixes that a data key begins with. If it stands for a whole database, all feeds in it.
    fn concerned<'a>(&'a self, data_key: &'a [u8]) -> impl Iterator<Item = &'a (Bytes, u64)> {
        let whole = if data_key.len() <= 2 { &self.all[..] } else { &[] };
        let exact = self.containing(data_key).filter(|_| whole.is_empty());
        whole.iter().filter(|(prefix, _)| prefix.starts_with(data_key)).chain(exact)
    }

    /// The feeds of the prefixes that a data key begins with.
    fn containing<'a>(&'a self, data_key: &'a [u8]) -> impl Iterator<Item = &'a (Bytes, u64)> {
        self.lengths.range(..=data_key.len()).filter_map(|length| {
            let found = self.all.binary_search_by(|(prefix, _)| prefix[..].cmp(&data_key[..*length]));
            found.ok().map(|at| &self.all[at])
        })
    }
}

/// The key that a head record belongs to.
fn named(data_key: &Bytes) -> Option<key::UserKey<'_>> {
    key::decode(data_key).ok().filter(|name| name.sub.is_empty())
}

/// The data key that an operation changes, and the feed's record of it. None if it is not the head of a key.
fn change_of(op: &WriteOp) -> Option<(Bytes, Bytes)> {
    match op {
        WriteOp::Put { key: data_key, value } => {
            let (name, head) = (named(data_key)?, Head::decode(value).ok()?);
            let is_whole = head.kind == Kind::String && head.chunked.is_none();
            // A leading byte distinguishes an empty value from none.
            let value = if is_whole { [b"=", &head.value(value)[..]].concat() } else { Vec::new() };
            Some((data_key.clone(), feed::encode_change(What::Written, &name.key, &value)))
        }
        WriteOp::Delete { key: data_key } => {
            Some((data_key.clone(), feed::encode_change(What::Removed, &named(data_key)?.key, b"")))
        }
        WriteOp::DeleteRange { start, .. } => {
            let is_database = start.len() <= 2 && key::is_users(start);
            is_database.then(|| (start.clone(), feed::encode_change(What::Emptied, b"", b"")))
        }
    }
}

/// Removes up to `max` records that are outdated at `now`, and feeds without requests.
///
/// # Errors
/// If the view fails.
pub fn sweep_feeds(view: &dyn View, now: Stamp, max: usize) -> Result<Vec<WriteOp>, ViewError> {
    let (all, mut feeds) = (feed::feeds(), Vec::new());
    view.scan(&all.start..&all.end, Direction::Forward, &mut |key, record| {
        feeds.extend(Feed::decode(record).map(|feed| (Bytes::copy_from_slice(key), feed)));
        ControlFlow::Continue(())
    })?;
    let mut ops = Vec::new();
    for (at, known) in feeds {
        let is_unwanted = known.asked_ms + HISTORY_MS < now.ms();
        // Versions start with the time of their entry.
        let until = if is_unwanted { u64::MAX } else { now.with_ms(now.ms().saturating_sub(HISTORY_MS)).as_u64() };
        let (start, end) = (feed::change_key(known.id, 0), feed::change_key(known.id, until));
        let (mut last, mut is_all) = (None, true);
        view.scan(&start..&end, Direction::Forward, &mut |key, _| {
            is_all = ops.len() < max;
            if !is_all {
                return ControlFlow::Break(());
            }
            last = feed::version_of(key);
            ops.push(WriteOp::Delete { key: Bytes::copy_from_slice(key) });
            ControlFlow::Continue(())
        })?;
        if is_unwanted && is_all {
            ops.push(WriteOp::Delete { key: at });
        } else if let Some(last) = last {
            ops.push(WriteOp::Put { key: at, value: Feed { from: last.max(known.from), ..known }.encode() });
        }
    }
    Ok(ops)
}
