//! [`Cursors`]: the rows of aggregations that clients read page by page, with FT.CURSOR.
//!
//! A range answers `FT.AGGREGATE ... WITHCURSOR` with all rows. So all pages show the data of one moment, and only this node has them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{ProtocolVersion, Reply, parse_i64};
use dstore_wire::{Command, array_in};

use crate::reply::{OrError, fail};

/// The limits for all cursors of a node together.
const CURSORS_MAX: usize = 1024;
const BYTES_MAX: usize = 32 << 20;

/// A cursor that nobody reads ends after this time, as in Redis.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// Ids stay below this number, so that JavaScript reads them exactly.
const IDS: u64 = 1 << 52;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Cursors {
    all: BTreeMap<u64, Cursor>,
    last_id: u64,
}

#[derive(Debug)]
struct Cursor {
    /// Only this user may read the rows, which its rights have chosen.
    user: Bytes,
    version: ProtocolVersion,
    /// A page without rows.
    frame: Reply,
    rows: VecDeque<Reply>,
    bytes: usize,
    page_rows: usize,
    idle_max: Duration,
    read_at: Time,
}

/// The list that has the rows of a page, and the place of the first row.
fn rows_of(page: &mut Reply) -> Option<(&mut Vec<Reply>, usize)> {
    let is_results = |name: &Reply| matches!(name, Reply::Status(name) | Reply::Bulk(name) if name == "results");
    match page {
        Reply::Array(items) if !items.is_empty() => Some((items, 1)),
        Reply::Map(fields) => match fields.iter_mut().find(|(name, _)| is_results(name))? {
            (_, Reply::Array(rows)) => Some((rows, 0)),
            _ => None,
        },
        _ => None,
    }
}

impl Cursor {
    /// Takes the next page. With the last one, the id in the reply is 0.
    fn read(&mut self, id: u64) -> Reply {
        let mut page = self.frame.clone();
        let taken = self.rows.drain(..self.page_rows.min(self.rows.len()));
        rows_of(&mut page).expect("it had the rows").0.extend(taken.inspect(|row| self.bytes -= row.bytes_len()));
        Reply::Array(vec![page, Reply::Integer(if self.rows.is_empty() { 0 } else { id.cast_signed() })])
    }
}

impl Cursors {
    /// The seed must differ between nodes and starts, so that the id of another's cursor is unknown here.
    pub(crate) fn new(seed: u64) -> Cursors {
        Cursors { all: BTreeMap::new(), last_id: seed % IDS }
    }

    /// Takes the reply to an aggregation. If the command asks for a cursor, returns only the first page and keeps the others.
    pub(crate) fn open(&mut self, now: Time, user: &Bytes, command: &Command, reply: Reply) -> OrError {
        let Some(options) = dstore_search::cursor_options(&command.args[2..]) else { return Ok(reply) };
        let room = BYTES_MAX.saturating_sub(self.all.values().map(|cursor| cursor.bytes).sum());
        let too_large = || {
            fail(format!("ERR the cursors of a node may hold {} MiB; ask for fewer rows or fields", BYTES_MAX >> 20))
        };
        if reply.bytes_len() > BYTES_MAX {
            return too_large();
        }
        let Some(mut frame) = array_in(&reply, command.version).and_then(|parts| parts.into_iter().next()) else {
            return Ok(reply);
        };
        let Some(rows) = rows_of(&mut frame).map(|(items, first)| VecDeque::from(items.split_off(first))) else {
            return Ok(reply);
        };
        let mut cursor = Cursor {
            user: user.clone(),
            version: command.version,
            frame,
            bytes: rows.iter().map(Reply::bytes_len).sum(),
            rows,
            page_rows: options.count.max(1),
            idle_max: Duration::from_millis(options.idle_ms_max).min(IDLE_MAX),
            read_at: now,
        };
        self.last_id = self.last_id % IDS + 1;
        let page = cursor.read(self.last_id);
        if cursor.rows.is_empty() {
            return Ok(page);
        } else if cursor.bytes > room {
            return too_large();
        } else if self.all.len() >= CURSORS_MAX {
            return fail("Too many cursors allocated for index");
        }
        self.all.insert(self.last_id, cursor);
        Ok(page)
    }

    /// `FT.CURSOR READ index id [COUNT n]`, `FT.CURSOR DEL index id` and `FT.CURSOR GC index id`
    pub(crate) fn command(&mut self, now: Time, user: &Bytes, Command { args, version, .. }: &Command) -> OrError {
        let expired = self.expire(now);
        let Some(id) = parse_i64(&args[3]).map(i64::cast_unsigned) else { return fail("Bad cursor ID") };
        let cursor = self.all.get_mut(&id).filter(|cursor| cursor.user == user);
        match (args[1].to_ascii_uppercase().as_slice(), cursor) {
            (b"READ", None) => fail("Cursor not found"),
            (b"READ", Some(cursor)) if cursor.version != *version => {
                fail("ERR the cursor was opened in another protocol")
            }
            (b"READ", Some(cursor)) => {
                cursor.page_rows = page_rows(&args[4..])?.unwrap_or(cursor.page_rows);
                cursor.read_at = now;
                let page = cursor.read(id);
                if cursor.rows.is_empty() {
                    self.all.remove(&id);
                }
                Ok(page)
            }
            (b"DEL", None) => fail("Cursor does not exist"),
            (b"DEL", Some(_)) => {
                self.all.remove(&id);
                Ok(Reply::OK)
            }
            (b"GC", _) => Ok(Reply::Integer(expired as i64)),
            _ => fail("Unknown subcommand"),
        }
    }

    /// Drops the cursors that were idle for too long, and counts them.
    pub(crate) fn expire(&mut self, now: Time) -> usize {
        self.all.extract_if(.., |_, cursor| now.since(cursor.read_at) > cursor.idle_max).count()
    }
}

/// The option COUNT of a read, unless it is missing or 0.
fn page_rows(options: &[Bytes]) -> OrError<Option<usize>> {
    match options {
        [] => Ok(None),
        [word, count] if word.eq_ignore_ascii_case(b"COUNT") => match parse_i64(count) {
            Some(count @ 0..) => Ok((count > 0).then_some(count as usize)),
            _ => fail("Bad value for COUNT"),
        },
        _ => fail("Unknown argument"),
    }
}
