//! [`Erasures`]: logs who flushes a database, and who deletes many keys.
//!
//! Deletions are added up by user, host and database, so a burst may come over many connections. Each *group* of names, such as
//! `tenant:42:`, has a sum of its own, so that the usual deletions of the same client do not hide it. Small groups share one sum.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::time::Duration;

use dstore_kv::{Erasure, ScriptCalls};
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec};
use dstore_storage::date::time;
use dstore_wire::{Done, Item, Now, Work};
use foldhash::fast::FixedState;

use crate::session::{ClientAddress, Session};

/// Fewer deletions are no burst.
const BURST_KEYS_MIN: u64 = 100;
/// A burst is logged after such a pause, or when it has lasted so long.
const PAUSE: Duration = Duration::from_secs(2);
const BURST_MAX: Duration = Duration::from_secs(60);
/// The number of sums for groups, and of shared ones.
const SUMS_MAX: usize = 1024;
/// The node's ordinary log has only bursts of so many keys.
const LARGE_KEYS_MIN: u64 = 1000;
/// In each interval, it has so many bursts at most, and one for each source and prefix. So routine deletions do not crowd out a mistake.
const LINES_MAX: usize = 60;
const LINES_INTERVAL: Duration = Duration::from_secs(600);

/// See the [module](self). The keys of both tables are hashes.
#[derive(Debug, Default)]
pub(crate) struct Erasures {
    groups: BTreeMap<u64, Sum>,
    shared: BTreeMap<u64, Sum>,
    lines: LineQuota,
}

/// Limits the bursts in the node's ordinary log.
#[derive(Debug, Default)]
struct LineQuota {
    /// When the interval began.
    since: Time,
    /// The hashes of the sources and prefixes that were logged in it.
    logged: Vec<u64>,
}

impl LineQuota {
    fn admits(&mut self, sum: &Sum) -> bool {
        if sum.last >= self.since + LINES_INTERVAL {
            *self = LineQuota { since: sum.last, logged: Vec::new() };
        }
        let id = FixedState::default().hash_one((sum.source, &sum.deleted.text));
        let is_admitted = sum.has(LARGE_KEYS_MIN) && self.logged.len() < LINES_MAX && !self.logged.contains(&id);
        if is_admitted {
            self.logged.push(id);
        }
        is_admitted
    }
}

/// The deletions of one source.
#[derive(Debug)]
struct Sum {
    /// The hash of user, host and database.
    source: u64,
    user: String,
    /// The address of the first connection.
    client: String,
    deleted: Erasure,
    /// When the first request arrived, in milliseconds since the Unix epoch.
    since_ms: u64,
    first: Time,
    last: Time,
}

impl Erasures {
    /// Whether [`Erasures::note_item`] can find anything in this work.
    #[inline]
    pub(crate) fn concern(work: &Work) -> bool {
        !matches!(work, Work::One(command) if !Erasure::is_possible(command.spec.id))
    }

    /// Takes in the outcome of an item; none if it is unknown whether the item was executed.
    #[inline(never)]
    pub(crate) fn note_item(&mut self, now: Now, session: &Session, item: &Item, outcome: Option<&Done>) {
        let replies = match (&item.work, outcome) {
            (_, None) => &[][..],
            (Work::One(_), Some(Done::Reply(reply))) => std::slice::from_ref(reply),
            (_, Some(Done::Block(Some(replies)))) => replies,
            _ => return,
        };
        let since_ms = now.wall_us.saturating_sub(now.mono.since(item.arrived).as_micros() as u64) / 1000;
        let remark = if outcome.is_some() { "" } else { " (outcome unknown)" };
        let mut flushes = Vec::new();
        for (at, command) in item.work.commands().iter().enumerate() {
            match Erasure::of(command.spec, &command.args, command.db, replies.get(at)) {
                Some(flush) if flush.keys.is_none() => flush.add_to(&mut flushes),
                Some(deleted) => {
                    self.count(now.mono, &session.client.address, session.user().name(), &deleted, since_ms)
                }
                None => {}
            }
        }
        for flush in &flushes {
            log_flush(session, flush, since_ms, remark);
        }
    }

    /// A session ends before it has taken the outcomes of these items.
    pub(crate) fn note_unanswered<'a>(
        &mut self,
        session: &Session,
        items: impl Iterator<Item = (&'a Item, Option<&'a Done>)>,
    ) {
        for (item, outcome) in items {
            self.note_item(Now { wall_us: session.client.active_us, mono: item.arrived }, session, item, outcome);
        }
    }

    /// Takes in what the scripts of a session have called.
    pub(crate) fn note_scripts(&mut self, now: Now, session: &Session, called: &ScriptCalls) {
        let since_ms = session.client.active_us / 1000;
        for erasure in &called.erased {
            match erasure.keys {
                Some(_) => self.count(now.mono, &session.client.address, session.user().name(), erasure, since_ms),
                None => log_flush(session, erasure, since_ms, " (in a script)"),
            }
        }
        // A leader of an older release only counts the calls. A script that was stopped has no erasures either.
        for count in called.counts.iter().filter(|count| called.erased.is_empty() && count.calls > count.failed) {
            if matches!(count.id, CommandId::FlushDb | CommandId::FlushAll | CommandId::SwapDb) {
                let text = CommandSpec::of(count.id).full_name.to_ascii_uppercase().into();
                let flush = Erasure { db: session.client.db, keys: None, text };
                log_flush(session, &flush, since_ms, " (in a script, outcome unknown)");
            }
        }
    }

    /// Adds deletions to their sum. Every DEL comes here, so only a new sum allocates.
    fn count(
        &mut self,
        now: Time,
        address: &ClientAddress,
        user: &[u8],
        deleted: &Erasure<impl AsRef<[u8]>>,
        since_ms: u64,
    ) {
        let source = FixedState::default().hash_one((user, address.host(), deleted.db));
        let group = FixedState::default().hash_one((source, group_of(deleted.text.as_ref())));
        let is_full = self.groups.len() >= SUMS_MAX;
        let known = match self.groups.get_mut(&group) {
            None if is_full && deleted.keys < Some(BURST_KEYS_MIN) => self.shared.get_mut(&source),
            known => known,
        };
        if let Some(sum) = known {
            return sum.add(deleted, since_ms, now);
        }
        let (user, client) = (String::from_utf8_lossy(user).into_owned(), address.remote.clone());
        let sum = Sum { source, user, client, deleted: deleted.owned(), since_ms, first: now, last: now };
        if is_full {
            self.end_group(sum);
        } else {
            self.groups.insert(group, sum);
        }
    }

    /// Logs a group if it is a burst, and otherwise adds it to the shared sum of its source.
    fn end_group(&mut self, sum: Sum) {
        if sum.has(BURST_KEYS_MIN) {
            sum.log(&mut self.lines);
        } else if let Some(shared) = self.shared.get_mut(&sum.source) {
            shared.add(&sum.deleted, sum.since_ms, sum.last);
        } else if self.shared.len() < SUMS_MAX {
            self.shared.insert(sum.source, sum);
        }
    }

    /// Logs the bursts that have ended by this time.
    pub(crate) fn tick(&mut self, now: Time) {
        let has_ended = |sum: &Sum, pause| now.since(sum.last) >= pause || now.since(sum.first) >= BURST_MAX;
        let keys_min = if self.groups.len() < SUMS_MAX { 0 } else { BURST_KEYS_MIN / 10 };
        for (group, sum) in std::mem::take(&mut self.groups) {
            if has_ended(&sum, PAUSE) || !sum.has(keys_min) {
                self.end_group(sum);
            } else {
                self.groups.insert(group, sum);
            }
        }
        for (source, sum) in std::mem::take(&mut self.shared) {
            // Groups arrive here one pause late.
            if !has_ended(&sum, 2 * PAUSE) {
                self.shared.insert(source, sum);
            } else if sum.has(BURST_KEYS_MIN) {
                sum.log(&mut self.lines);
            }
        }
    }
}

impl Sum {
    fn has(&self, keys: u64) -> bool {
        self.deleted.keys >= Some(keys)
    }

    fn add(&mut self, deleted: &Erasure<impl AsRef<[u8]>>, since_ms: u64, last: Time) {
        self.deleted.merge(deleted);
        self.since_ms = self.since_ms.min(since_ms);
        self.last = self.last.max(last);
    }

    fn log(&self, lines: &mut LineQuota) {
        let Sum { user, client, deleted: Erasure { db, keys, text }, since_ms, .. } = self;
        let (db, since, prefix) = (u64::from(*db), date(*since_ms), text.escape_ascii().to_string());
        tracing::info!(target: "audit", event = "deleted", client, user, db, since, keys, prefix);
        if let Some(keys) = keys
            && lines.admits(self)
        {
            let what = format!("deletion of {keys} keys with the prefix \"{prefix}\"");
            tracing::info!("{what} in database {db}: sent by user {} from {client} at {since}", user.escape_debug());
        }
    }
}

fn log_flush(session: &Session, flush: &Erasure, since_ms: u64, remark: &str) {
    let (client, user) = (session.client.address.remote.as_str(), String::from_utf8_lossy(session.user().name()));
    let (what, db, since) = (format!("{}{remark}", flush.text.escape_ascii()), u64::from(flush.db), date(since_ms));
    tracing::info!("{what} in database {db}: sent by user {} from {client} at {since}", user.escape_debug());
    tracing::info!(target: "audit", event = "flushed", client, user = &*user, db, since, what);
}

/// A name up to its second separator, or up to its only one.
fn group_of(name: &[u8]) -> &[u8] {
    let separators = name.iter().enumerate().filter(|(_, byte)| matches!(byte, b':' | b'/' | b'|' | b'.'));
    &name[..separators.take(2).last().map_or(0, |(at, _)| at + 1)]
}

/// A time in the form of the audit log.
fn date(ms: u64) -> String {
    time(ms).replace(' ', "T") + "Z"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delete(erasures: &mut Erasures, now: Time, client: &str, text: &str, keys: u64) {
        let address = ClientAddress { remote: client.to_owned(), local: String::new() };
        erasures.count(now, &address, b"ann", &Erasure { db: 0, keys: Some(keys), text }, 0);
    }

    #[test]
    fn a_burst_spans_the_connections_of_one_host_until_a_pause() {
        let (mut erasures, mut now) = (Erasures::default(), Time::from_millis(0));
        for port in 1..=5 {
            now = Time::from_millis(port * 1999);
            erasures.tick(now);
            delete(&mut erasures, now, &format!("a:{port}"), &format!("t:1:{port}"), 30);
        }
        delete(&mut erasures, now, "b:1", "t:1:6", 1);
        delete(&mut erasures, now, "a:1", "t:2:6", 1);
        let burst = erasures.groups.values().find(|sum| sum.has(BURST_KEYS_MIN)).unwrap();
        assert_eq!(burst.deleted, Erasure { db: 0, keys: Some(150), text: b"t:1:".to_vec() });
        erasures.tick(now + PAUSE);
        assert!(erasures.groups.is_empty());
    }

    #[test]
    fn deletions_beyond_the_last_group_are_counted_too() {
        let mut erasures = Erasures::default();
        for id in 0..SUMS_MAX + 7 {
            delete(&mut erasures, Time::from_millis(0), "a:1", &format!("user:{id}:cart"), 1);
        }
        assert_eq!(Vec::from_iter(erasures.shared.values().map(|sum| sum.deleted.keys)), [Some(7)]);
    }

    #[test]
    fn the_ordinary_log_has_few_bursts_and_none_twice() {
        let (mut erasures, now) = (Erasures::default(), Time::from_millis(0));
        let mut lines_after = |now: Time, id: usize, keys: u64| {
            delete(&mut erasures, now, "a:1", &format!("t:{id}:"), keys);
            erasures.tick(now + PAUSE);
            erasures.lines.logged.len()
        };
        assert_eq!(lines_after(now, 0, LARGE_KEYS_MIN - 1), 0);
        for id in (1..2 * LINES_MAX).flat_map(|id| [id, id]) {
            assert_eq!(lines_after(now, id, LARGE_KEYS_MIN), id.min(LINES_MAX));
        }
        assert_eq!(lines_after(now + LINES_INTERVAL, 1, LARGE_KEYS_MIN), 1);
    }

    #[test]
    fn small_groups_share_a_sum_and_the_sums_are_bounded() {
        let (mut erasures, now) = (Erasures::default(), Time::from_millis(0));
        for source in 0..2 * SUMS_MAX as u64 {
            for (name, since_ms) in [("user:1:cart", 9), ("user:2:cart", 7)] {
                let deleted = Erasure { db: 0, keys: Some(1), text: name.into() };
                erasures.end_group(Sum {
                    source,
                    user: String::new(),
                    client: String::new(),
                    deleted,
                    since_ms,
                    first: now,
                    last: now,
                });
            }
        }
        erasures.tick(now + PAUSE);
        let Sum { deleted, since_ms, .. } = &erasures.shared[&0];
        assert_eq!(
            (erasures.shared.len(), deleted.keys, &deleted.text[..], *since_ms),
            (SUMS_MAX, Some(2), &b"user:"[..], 7)
        );
        erasures.tick(now + 2 * PAUSE);
        assert!(erasures.shared.is_empty());
    }
}
