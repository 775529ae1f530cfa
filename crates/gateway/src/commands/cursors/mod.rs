//! [`Cursors`]: the rows of aggregations that clients read page by page, with FT.CURSOR.
//!
//! `FT.AGGREGATE ... WITHCURSOR` computes all rows at once, so all pages show the data of one moment. A small result comes whole, and stays
//! in this node's memory. Of a large one only the first page comes. The rest is in a [spool](dstore_wire::spool), and a read blocks its
//! session until enough blocks have arrived.

mod rows;
mod spooled;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_acl::User;
use dstore_dispatch::SpoolTransport;
use dstore_raft::Time;
use dstore_resp::{CommandId, ProtocolVersion, Reply, encode, parse_i64};
use dstore_wire::spool::{SPOOL_BLOCK_BYTES, SPOOL_BYTES_MAX, SpoolBlock, SpoolHandle, SpoolRequest};
use dstore_wire::{Command, SessionId, planted};
use prost::Message as _;

use self::rows::Rows;
use self::spooled::SpooledRows;
use crate::reply::{OrError, fail};
use crate::session::Session;
use crate::shares::{self, Holding};

/// The limits for all cursors of a node together. Its users have [shares] of both, and of the spools' size.
const CURSORS_MAX: usize = 1024;
const BYTES_MAX: usize = 32 << 20;

/// A page from a spool ends early at this size, or while all buffered blocks together exceed `BYTES_MAX`.
const PAGE_BYTES_MAX: usize = 16 << 20;
/// The limit for all buffered blocks together. Only huge rows reach it, since a page cannot end within a row.
const BUFFERED_BYTES_MAX: usize = 3 * BYTES_MAX;

/// A read asks again for a block after this time.
pub(crate) const BLOCK_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A read fails if no block arrives for this long. The cursor stays open.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(3);

const NOT_FOUND: &str = "Cursor not found";

/// A cursor that nobody reads ends after this time, as in Redis.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// Ids stay below this number, so that JavaScript reads them exactly.
const IDS: u64 = 1 << 52;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Cursors {
    all: BTreeMap<u64, Cursor>,
    last_id: u64,
    /// The sessions whose reads wait for a block, each with its cursor.
    readers: BTreeMap<SessionId, u64>,
    /// The spools that this node has not released yet.
    leased: BTreeSet<SpoolHandle>,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

#[derive(Debug)]
struct Cursor {
    /// Only this user may read the rows, and only with the rights that have chosen them.
    user: Arc<User>,
    version: ProtocolVersion,
    rows: Rows,
    spooled: Option<SpooledRows>,
    bytes: usize,
    page_rows: usize,
    idle_max: Duration,
    /// When the cursor was last read, or got a block.
    read_at: Time,
}

impl Cursor {
    fn memory_bytes(&self) -> usize {
        self.spooled.as_ref().map_or(0, SpooledRows::buffered_bytes).max(self.bytes)
    }

    fn spool_bytes(&self) -> usize {
        self.spooled.as_ref().map_or(0, |spooled| (spooled.handle.bytes as usize).min(SPOOL_BYTES_MAX))
    }
}

impl Cursors {
    /// The seed must differ between nodes and starts, so that the id of another's cursor is unknown here.
    pub(crate) fn new(seed: u64) -> Cursors {
        Cursors {
            all: BTreeMap::new(),
            last_id: seed % IDS,
            readers: BTreeMap::new(),
            leased: BTreeSet::new(),
            #[cfg(feature = "planted")]
            planted: None,
        }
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
        let cursor = |rows, bytes| Cursor {
            user: user.clone(),
            version,
            rows,
            spooled: None,
            bytes,
            page_rows,
            idle_max,
            read_at: now,
        };
        if is_hybrid {
            let Some(halves) = Rows::of_halves(whole.into()) else { return Ok(reply) };
            let ids =
                self.insert(user, halves.map(|(rows, bytes)| cursor(rows, bytes)))?.map(|id| Reply::Integer(id as i64));
            return Ok(Reply::Map(["SEARCH", "VSIM"].map(Reply::Simple).into_iter().zip(ids).collect()));
        }
        let cursor = match Rows::of(&whole.into()) {
            Some((rows, Some(handle))) => {
                let handle = SpoolHandle::decode(handle).or_else(|_| fail(NOT_FOUND))?;
                self.leased.insert(handle);
                Cursor { spooled: Some(SpooledRows::new(handle)), ..cursor(rows, SPOOL_BLOCK_BYTES) }
            }
            Some((rows, None)) if rows.unread_count >= page_rows => cursor(rows, bytes),
            Some((_, None)) | None => return Ok(reply),
        };
        let [id] = self.insert(user, [cursor])?;
        Ok(self.all.get_mut(&id).expect("it was just inserted").rows.read(page_rows, id))
    }

    /// Adds all of the cursors or none, and returns their ids.
    fn insert<const COUNT: usize>(&mut self, user: &User, cursors: [Cursor; COUNT]) -> OrError<[u64; COUNT]> {
        self.make_room(user, &cursors)?;
        Ok(cursors.map(|cursor| {
            self.last_id = self.last_id % IDS + 1;
            self.all.insert(self.last_id, cursor);
            self.last_id
        }))
    }

    /// Makes room for the `new` cursors of a user, by ending those of users that hold more. If it fails, no cursor ends.
    fn make_room(&mut self, user: &User, new: &[Cursor]) -> OrError<()> {
        let (mut by_age, mut evicted) = (Vec::from_iter(&self.all), BTreeSet::new());
        by_age.sort_by_key(|(_, cursor)| cursor.read_at);
        let mut fits = |amount_of: fn(&Cursor) -> usize, capacity| {
            let held = by_age.iter().map(|(id, cursor)| Holding {
                id: **id,
                user: cursor.user.name(),
                amount: amount_of(cursor),
            });
            let held = held.filter(|cursor| cursor.amount > 0 && !evicted.contains(&cursor.id));
            shares::make_room(held, user.name(), new.iter().map(amount_of).sum(), capacity)
                .map(|ids| evicted.extend(ids))
                .is_some()
        };
        if !fits(Cursor::memory_bytes, BYTES_MAX) {
            return too_many_bytes();
        } else if !fits(Cursor::spool_bytes, SPOOL_BYTES_MAX) {
            return fail(format!(
                "ERR the cursors of a node may have {} GiB of temporary files",
                SPOOL_BYTES_MAX >> 30
            ));
        } else if !fits(|_| 1, CURSORS_MAX) {
            return fail("Too many cursors allocated for index");
        }
        for id in evicted {
            self.all.remove(&id);
        }
        Ok(())
    }

    /// Drops the cursors of users that were changed or deleted. No client can read these any more.
    pub(crate) fn retain_users(&mut self, is_current: impl Fn(&Arc<User>) -> bool) {
        self.all.retain(|_, cursor| is_current(&cursor.user));
    }

    /// `FT.CURSOR READ index id [COUNT n]`, `FT.CURSOR DEL index id` and `FT.CURSOR GC index id`
    ///
    /// None if the read needs a block: see [`Cursors::poll_read`]. Within EXEC a read cannot wait, and `reader` is `None`.
    pub(crate) fn command(
        &mut self,
        now: Time,
        user: &Arc<User>,
        reader: Option<SessionId>,
        Command { args, version, .. }: &Command,
    ) -> OrError<Option<Reply>> {
        let expired = self.expire(now);
        let Some(id) = parse_i64(&args[3]).map(i64::cast_unsigned) else { return fail("Bad cursor ID") };
        if planted!(self, ForgetCursor) {
            self.all.clear();
        }
        let cursor = self.all.get_mut(&id).filter(|cursor| cursor.user == *user);
        match (args[1].to_ascii_uppercase().as_slice(), cursor) {
            (b"READ", None) => fail(NOT_FOUND),
            (b"READ", Some(cursor)) if cursor.version != *version => {
                fail("ERR the cursor was opened in another protocol")
            }
            (b"READ", Some(cursor)) => {
                cursor.page_rows = page_rows(&args[4..])?.unwrap_or(cursor.page_rows);
                cursor.read_at = now;
                let page = self.take_page(id)?;
                self.readers.extend(reader.filter(|_| page.is_none()).map(|reader| (reader, id)));
                Ok(page)
            }
            (b"DEL", None) => fail("Cursor does not exist"),
            (b"DEL", Some(_)) => {
                self.all.remove(&id);
                Ok(Some(Reply::OK))
            }
            (b"GC", _) => Ok(Some(Reply::Integer(expired as i64))),
            _ => fail("Unknown subcommand"),
        }
    }

    /// Takes the next page of a cursor; none if it needs a block. As in Redis, a full page leaves the cursor open even if no row follows.
    fn take_page(&mut self, id: u64) -> OrError<Option<Reply>> {
        let buffered = self.buffered_bytes();
        let Some(Cursor { rows, spooled, page_rows, .. }) = self.all.get_mut(&id) else { return fail(NOT_FOUND) };
        let (page, next_id) = if let Some(spooled) = spooled {
            let Some((encoded, count)) =
                spooled.take(*page_rows, spooled.buffered_bytes() >= PAGE_BYTES_MAX || buffered > BYTES_MAX)
            else {
                if buffered > BUFFERED_BYTES_MAX && spooled.buffered_bytes() > SPOOL_BLOCK_BYTES {
                    self.all.remove(&id);
                    return too_many_bytes();
                }
                return Ok(None);
            };
            let next_id = if spooled.unread_count == 0 && count < *page_rows { 0 } else { id };
            (rows.page(&encoded, count, next_id), next_id)
        } else {
            if planted!(self, SkipCursorRow) {
                rows.read(1, id);
            }
            let next_id = if rows.unread_count < *page_rows { 0 } else { id };
            (rows.read(*page_rows, next_id), next_id)
        };
        if next_id == 0 {
            self.all.remove(&id);
        }
        Ok(Some(page))
    }

    /// Returns the reply to a session's waiting read, or else asks for the next block. Call it again when that block has arrived, or after
    /// `BLOCK_RETRY_INTERVAL`.
    pub(crate) fn poll_read(&mut self, now: Time, reader: SessionId, transport: &mut SpoolTransport) -> Option<Reply> {
        let id = self.readers.remove(&reader).expect("a blocked session has its read");
        if let reply @ Some(_) = self.take_page(id).unwrap_or_else(Some) {
            return reply;
        }
        let cursor = &self.all[&id];
        if now.since(cursor.read_at) >= BLOCK_TIMEOUT {
            return Some(Reply::error("TRYAGAIN the node with the rows of this cursor does not answer"));
        }
        transport.send(cursor.spooled.as_ref().expect("only a spool has blocks").next_request());
        self.readers.insert(reader, id);
        None
    }

    /// Asks for the next block that the reads in a session's MULTI need, and returns whether its EXEC must wait. Call it again as
    /// [`Cursors::poll_read`].
    pub(crate) fn prefetch(&mut self, now: Time, session: &Session, transport: &mut SpoolTransport) -> bool {
        let awaited = self.readers.remove(&session.id());
        if self.leased.is_empty() || self.buffered_bytes() > BYTES_MAX {
            return false;
        }
        for (id, rows) in self.queued_reads(session) {
            let Some(Cursor { spooled: Some(spooled), read_at, .. }) = self.all.get_mut(&id) else { continue };
            if spooled.has_rows(rows) {
                continue;
            } else if awaited != Some(id) {
                *read_at = now;
            } else if now.since(*read_at) >= BLOCK_TIMEOUT {
                return false;
            }
            transport.send(spooled.next_request());
            self.readers.insert(session.id(), id);
            return true;
        }
        false
    }

    /// Whether a read in a session's MULTI needs rows that [`Cursors::prefetch`] could not load.
    pub(crate) fn lacks_queued_rows(&mut self, session: &Session) -> bool {
        !self.leased.is_empty()
            && self.queued_reads(session).into_iter().any(|(id, rows)| {
                let spooled = self.all.get_mut(&id).and_then(|cursor| cursor.spooled.as_mut());
                spooled.is_some_and(|spooled| !spooled.has_rows(rows))
            })
    }

    /// How many rows a session's MULTI will read from each cursor.
    fn queued_reads(&self, session: &Session) -> BTreeMap<u64, usize> {
        let (mut totals, mut page_sizes) = (BTreeMap::<u64, usize>::new(), BTreeMap::new());
        for (spec, args) in session.transaction.multi().into_iter().flat_map(|multi| multi.commands()) {
            if spec.id == CommandId::FtCursor
                && args[1].eq_ignore_ascii_case(b"READ")
                && let Some(id) = parse_i64(&args[3]).map(i64::cast_unsigned)
                && let Some(cursor) = self.all.get(&id).filter(|cursor| cursor.user == *session.user())
                && let Ok(count) = page_rows(&args[4..])
            {
                let page_size = page_sizes.entry(id).or_insert(cursor.page_rows);
                *page_size = count.unwrap_or(*page_size);
                let total = totals.entry(id).or_default();
                *total = total.saturating_add(*page_size);
            }
        }
        totals
    }

    fn buffered_bytes(&self) -> usize {
        self.all.values().flat_map(|cursor| &cursor.spooled).map(SpooledRows::buffered_bytes).sum()
    }

    /// Gives a block to its cursor, or ends the cursor if its spool is gone. Returns the sessions that wait for the cursor.
    pub(crate) fn handle_block(&mut self, now: Time, block: &SpoolBlock) -> Vec<SessionId> {
        let awaits = |cursor: &Cursor| cursor.spooled.as_ref().is_some_and(|spooled| spooled.awaits(block));
        let Some((&id, Cursor { spooled: Some(spooled), read_at, .. })) =
            self.all.iter_mut().find(|(_, cursor)| awaits(cursor))
        else {
            return Vec::new();
        };
        spooled.append_block(&block.bytes);
        *read_at = now;
        if block.bytes.is_empty() {
            self.all.remove(&id);
        }
        self.readers.iter().filter(|(_, cursor)| **cursor == id).map(|(reader, _)| *reader).collect()
    }

    /// Once a second: forgets closed sessions and idle cursors, renews the spools of the other cursors, and releases all other spools.
    pub(crate) fn tick(&mut self, now: Time, is_waiting: impl Fn(SessionId) -> bool, transport: &mut SpoolTransport) {
        self.readers.retain(|reader, _| is_waiting(*reader));
        self.expire(now);
        let used = self.all.values().flat_map(|cursor| &cursor.spooled).map(|spooled| spooled.handle).collect();
        for spool in std::mem::replace(&mut self.leased, used) {
            transport.send(SpoolRequest { spool, block: None, releases: !self.leased.contains(&spool) });
        }
        transport.tick();
    }

    /// Drops the cursors that were idle for too long, and counts them.
    fn expire(&mut self, now: Time) -> usize {
        let is_being_read = |id: &u64| self.readers.values().any(|cursor| cursor == id);
        self.all.extract_if(.., |id, cursor| now.since(cursor.read_at) > cursor.idle_max && !is_being_read(id)).count()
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
