//! [`Erasures`]: logs who flushes a database, and who deletes many keys.
//!
//! Deletions are added up by user, host and database, so a burst may come over many connections. Each *group* of names, such as
//! `tenant:42:`, has a sum of its own, so that the usual deletions of the same client do not hide it. Small groups share one sum.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use dstore_kv::{Erasure, ScriptCalls};
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec};
use dstore_storage::date::time;
use dstore_wire::{Done, Item, Now, Work};

use crate::session::Session;

/// Fewer deletions are no burst.
const BURST_KEYS_MIN: u64 = 100;
/// A burst is logged after such a pause, or when it has lasted so long.
const PAUSE: Duration = Duration::from_secs(2);
const BURST_MAX: Duration = Duration::from_secs(60);
/// The number of sums for groups, and of shared ones.
const SUMS_MAX: usize = 1024;

/// See the [module](self). The keys of both tables are hashes.
#[derive(Debug, Default)]
pub(crate) struct Erasures {
    groups: BTreeMap<u64, Sum>,
    shared: BTreeMap<u64, Sum>,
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
        let mut erased = Vec::new();
        for (at, command) in item.work.commands().iter().enumerate() {
            if let Some(erasure) = Erasure::of(command.spec, &command.args, command.db, replies.get(at)) {
                erasure.add_to(&mut erased);
            }
        }
        let since_ms = now.wall_us.saturating_sub(now.mono.since(item.arrived).as_micros() as u64) / 1000;
        for erasure in erased {
            self.note(now.mono, session, erasure, since_ms, if outcome.is_some() { "" } else { " (outcome unknown)" });
        }
    }

    /// A session ends while these items are in flight.
    pub(crate) fn note_unanswered(&mut self, session: &Session, items: &[Item]) {
        for item in items {
            self.note_item(Now { wall_us: session.client.active_us, mono: item.arrived }, session, item, None);
        }
    }

    /// Takes in what the scripts of a session have called.
    pub(crate) fn note_scripts(&mut self, now: Now, session: &Session, called: &ScriptCalls) {
        let since_ms = session.client.active_us / 1000;
        for erasure in &called.erased {
            self.note(now.mono, session, erasure.clone(), since_ms, " (in a script)");
        }
        // A leader of an older release only counts the calls. A script that was stopped has no erasures either.
        for count in called.counts.iter().filter(|count| called.erased.is_empty() && count.calls > count.failed) {
            if matches!(count.id, CommandId::FlushDb | CommandId::FlushAll | CommandId::SwapDb) {
                let text = CommandSpec::of(count.id).full_name.to_ascii_uppercase().into();
                let flush = Erasure { db: session.client.db, keys: None, text };
                self.note(now.mono, session, flush, since_ms, " (in a script, outcome unknown)");
            }
        }
    }

    fn note(&mut self, now: Time, session: &Session, erasure: Erasure, since_ms: u64, remark: &str) {
        let (address, user) = (&session.client.address, String::from_utf8_lossy(session.user().name()));
        if erasure.keys.is_none() {
            let (client, db) = (address.remote.as_str(), u64::from(erasure.db));
            let (what, since) = (format!("{}{remark}", erasure.text.escape_ascii()), date(since_ms));
            tracing::info!("{what} in database {db}: sent by user {user} from {client} at {since}");
            tracing::info!(target: "audit", event = "flushed", client, user = &*user, db, since, what);
            return;
        }
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let source = hasher.hash_one((&user, address.host(), erasure.db));
        let group = hasher.hash_one((source, group_of(&erasure.text)));
        if let Some(sum) = self.groups.get_mut(&group) {
            sum.deleted.merge(&erasure);
            sum.last = now;
            return;
        }
        let (user, client) = (user.into_owned(), address.remote.clone());
        let sum = Sum { source, user, client, deleted: erasure, since_ms, first: now, last: now };
        if self.groups.len() < SUMS_MAX {
            self.groups.insert(group, sum);
        } else {
            self.end_group(sum);
        }
    }

    /// Logs a group if it is a burst, and otherwise adds it to the shared sum of its source.
    fn end_group(&mut self, sum: Sum) {
        if sum.has(BURST_KEYS_MIN) {
            sum.log();
        } else if let Some(shared) = self.shared.get_mut(&sum.source) {
            shared.deleted.merge(&sum.deleted);
            shared.since_ms = shared.since_ms.min(sum.since_ms);
            shared.last = shared.last.max(sum.last);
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
                sum.log();
            }
        }
    }
}

impl Sum {
    fn has(&self, keys: u64) -> bool {
        self.deleted.keys >= Some(keys)
    }

    fn log(&self) {
        let Sum { user, client, deleted: Erasure { db, keys, text }, since_ms, .. } = self;
        let (db, since, prefix) = (u64::from(*db), date(*since_ms), text.escape_ascii().to_string());
        tracing::info!(target: "audit", event = "deleted", client, user, db, since, keys, prefix);
    }
}

/// A name up to its second separator, or up to its only one.
fn group_of(name: &[u8]) -> &[u8] {
    let separators = name.iter().enumerate().filter(|(_, byte)| b":/|.".contains(byte));
    &name[..separators.take(2).last().map_or(0, |(at, _)| at + 1)]
}

/// A time in the form of the audit log.
fn date(ms: u64) -> String {
    time(ms).replace(' ', "T") + "Z"
}

#[cfg(test)]
mod tests {
    use super::*;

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
