//! [`Cursors`]: the rows of aggregations that clients read page by page, with FT.CURSOR.
//!
//! A range answers `FT.AGGREGATE ... WITHCURSOR` with all rows. So all pages show the data of one moment, and only this node has them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use dstore_acl::User;
use dstore_raft::Time;
use dstore_resp::{CommandId, ProtocolVersion, Reply, encode, parse_i64};
use dstore_wire::Command;

use crate::reply::{OrError, fail};
use crate::shares::{self, Holding};

/// The limits for all cursors of a node together. Its users have [shares] of both.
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
    /// Only this user may read the rows, and only with the rights that have chosen them.
    user: Arc<User>,
    version: ProtocolVersion,
    rows: Rows,
    bytes: usize,
    page_rows: usize,
    idle_max: Duration,
    read_at: Time,
}

/// An encoded reply `[page, 0]`, in pieces. Decoded rows would take several times the memory, and much time of the loop.
#[derive(Debug)]
struct Rows {
    /// The reply before the array of rows.
    before: Bytes,
    /// In RESP2, this array begins with the number of results.
    total: Bytes,
    unread: Bytes,
    unread_count: usize,
    /// The page behind the array.
    behind: Bytes,
}

/// Reads the first line of an encoded value. Returns its type, its number or 0, and its length.
fn first_line(encoded: &[u8]) -> Option<(u8, usize, usize)> {
    let (kind, text) = encoded[..encoded.iter().position(|byte| *byte == b'\r')?].split_first()?;
    let number = parse_i64(text).and_then(|number| u32::try_from(number).ok()).unwrap_or(0);
    Some((*kind, number as usize, text.len() + 3)).filter(|(.., len)| *len <= encoded.len())
}

/// Takes so many encoded values from the front.
fn take_values(encoded: &mut Bytes, mut count: usize) -> Option<Bytes> {
    let mut end = 0;
    while count > 0 {
        let (kind, number, len) = first_line(encoded.get(end..)?)?;
        match kind {
            b'$' | b'=' if encoded[end + 1] != b'-' => end += number + 2,
            b'*' | b'~' => count += number,
            b'%' => count += 2 * number,
            _ => {}
        }
        end += len;
        count -= 1;
    }
    (end <= encoded.len()).then(|| encoded.split_to(end))
}

impl Rows {
    /// None if the reply has no rows, because it is an error.
    fn of(whole: &Bytes) -> Option<Rows> {
        let mut rest = whole.slice_ref(whole.strip_prefix(b"*2\r\n")?.strip_suffix(b":0\r\n")?);
        let (kind, _, len) = first_line(&rest)?;
        if kind == b'%' {
            rest.advance(len);
            while take_values(&mut rest, 1)? != "+results\r\n" {
                take_values(&mut rest, 1)?;
            }
        }
        let (before, (_, count, len)) = (whole.slice(..whole.len() - rest.len() - ":0\r\n".len()), first_line(&rest)?);
        rest.advance(len);
        let totals = usize::from(kind == b'*');
        let (total, unread_count) = (take_values(&mut rest, totals)?, count.checked_sub(totals)?);
        Some(Rows { before, total, unread: take_values(&mut rest, unread_count)?, unread_count, behind: rest })
    }

    /// The rows of both halves of a hybrid search, each with its bytes. They are copied, since one may outlive the other.
    fn of_halves(mut map: Bytes) -> Option<[(Rows, usize); 2]> {
        let (.., len) = first_line(&map)?;
        map.advance(len);
        let mut next = || {
            take_values(&mut map, 1)?;
            let half = Bytes::copy_from_slice(&take_values(&mut map, 1)?);
            Some((Rows::of(&half)?, half.len()))
        };
        Some([next()?, next()?])
    }

    /// Takes the next page. With the last one, the id in the reply is 0.
    fn read(&mut self, rows_max: usize, id: u64) -> Reply {
        let count = rows_max.min(self.unread_count);
        let rows = take_values(&mut self.unread, count).expect("they were counted");
        self.unread_count -= count;
        let array = format!("*{}\r\n", count + usize::from(!self.total.is_empty()));
        let id = format!(":{}\r\n", if self.unread_count == 0 { 0 } else { id });
        Reply::Encoded(
            [&self.before, array.as_bytes(), &self.total, &rows, &self.behind, id.as_bytes()].concat().into(),
        )
    }
}

impl Cursors {
    /// The seed must differ between nodes and starts, so that the id of another's cursor is unknown here.
    pub(crate) fn new(seed: u64) -> Cursors {
        Cursors { all: BTreeMap::new(), last_id: seed % IDS }
    }

    /// Takes the reply to an aggregation or a hybrid search, and keeps its rows if the command asks for a cursor.
    /// An aggregation then returns its first page, and a hybrid search a cursor for each of its halves.
    pub(crate) fn open(&mut self, now: Time, user: &Arc<User>, command: &Command, reply: Reply) -> OrError {
        let is_hybrid = command.spec.id == CommandId::FtHybrid;
        let options_of = if is_hybrid { dstore_search::hybrid_cursor_options } else { dstore_search::cursor_options };
        let Some(options) = options_of(&command.args[2..]) else { return Ok(reply) };
        if reply.bytes_len() > BYTES_MAX {
            return too_many_bytes();
        }
        let mut whole = Vec::with_capacity(reply.bytes_len());
        encode(&reply, command.version, &mut whole);
        let (bytes, page_rows) = (whole.capacity(), options.count.max(1));
        let (version, idle_max) = (command.version, Duration::from_millis(options.idle_ms_max).min(IDLE_MAX));
        let cursor =
            |rows, bytes| Cursor { user: user.clone(), version, rows, bytes, page_rows, idle_max, read_at: now };
        if is_hybrid {
            let Some(halves) = Rows::of_halves(whole.into()) else { return Ok(reply) };
            let ids =
                self.insert(user, halves.map(|(rows, bytes)| cursor(rows, bytes)))?.map(|id| Reply::Integer(id as i64));
            return Ok(Reply::Map(["SEARCH", "VSIM"].map(Reply::Simple).into_iter().zip(ids).collect()));
        }
        let Some(rows) = Rows::of(&whole.into()).filter(|rows| rows.unread_count > page_rows) else {
            return Ok(reply);
        };
        let [id] = self.insert(user, [cursor(rows, bytes)])?;
        Ok(self.all.get_mut(&id).expect("it was just inserted").rows.read(page_rows, id))
    }

    /// Adds all of the cursors or none, and returns their ids.
    fn insert<const COUNT: usize>(&mut self, user: &User, cursors: [Cursor; COUNT]) -> OrError<[u64; COUNT]> {
        self.make_room(user, COUNT, cursors.iter().map(|cursor| cursor.bytes).sum())?;
        Ok(cursors.map(|cursor| {
            self.last_id = self.last_id % IDS + 1;
            self.all.insert(self.last_id, cursor);
            self.last_id
        }))
    }

    /// Makes room for `count` cursors of a user, by ending those of users that hold more. If it fails, no cursor ends.
    fn make_room(&mut self, user: &User, count: usize, bytes: usize) -> OrError<()> {
        let mut by_age = Vec::from_iter(&self.all);
        by_age.sort_by_key(|(_, cursor)| cursor.read_at);
        let held =
            by_age.iter().map(|(id, cursor)| Holding { id: **id, user: cursor.user.name(), amount: cursor.bytes });
        let Some(for_bytes) = shares::make_room(held.clone(), user.name(), bytes, BYTES_MAX) else {
            return too_many_bytes();
        };
        let for_bytes = BTreeSet::from_iter(for_bytes);
        let rest = held.filter(|cursor| !for_bytes.contains(&cursor.id)).map(|cursor| Holding { amount: 1, ..cursor });
        let Some(for_count) = shares::make_room(rest, user.name(), count, CURSORS_MAX) else {
            return fail("Too many cursors allocated for index");
        };
        for id in for_bytes.iter().chain(&for_count) {
            self.all.remove(id);
        }
        Ok(())
    }

    /// Drops the cursors of users that were changed or deleted. No client can read these any more.
    pub(crate) fn retain_users(&mut self, is_current: impl Fn(&Arc<User>) -> bool) {
        self.all.retain(|_, cursor| is_current(&cursor.user));
    }

    /// `FT.CURSOR READ index id [COUNT n]`, `FT.CURSOR DEL index id` and `FT.CURSOR GC index id`
    pub(crate) fn command(&mut self, now: Time, user: &Arc<User>, Command { args, version, .. }: &Command) -> OrError {
        let expired = self.expire(now);
        let Some(id) = parse_i64(&args[3]).map(i64::cast_unsigned) else { return fail("Bad cursor ID") };
        let cursor = self.all.get_mut(&id).filter(|cursor| cursor.user == *user);
        match (args[1].to_ascii_uppercase().as_slice(), cursor) {
            (b"READ", None) => fail("Cursor not found"),
            (b"READ", Some(cursor)) if cursor.version != *version => {
                fail("ERR the cursor was opened in another protocol")
            }
            (b"READ", Some(cursor)) => {
                cursor.page_rows = page_rows(&args[4..])?.unwrap_or(cursor.page_rows);
                cursor.read_at = now;
                let page = cursor.rows.read(cursor.page_rows, id);
                if cursor.rows.unread_count == 0 {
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

fn too_many_bytes<T>() -> OrError<T> {
    fail(format!("ERR the cursors of a node may hold {} MiB; ask for fewer rows or fields", BYTES_MAX >> 20))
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
