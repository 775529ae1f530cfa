//! [`LeaseReader`]: serves simple reads directly on an I/O thread, from the record cache, while the range's leader
//! holds a [lease](crate::replica::leases).
//!
//! It never blocks and never writes. A read that it cannot serve at once goes to the event loop.

use std::sync::Arc;

use bytes::Bytes;
use dstore_cache::{Cached, Pinned};
use dstore_kv::{Cursors, Meter, Mode};
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_storage::layout::key;
use dstore_storage::{Engine, RangeId};
use dstore_wire::{Command, Now};

use super::hot_keys::HotKeySampler;
use crate::eval::Evaluator;
use crate::eval::ownership::Ownership;
use crate::eval::view::OverlayView;
use crate::pool::NodeResources;
use crate::replica::leases::{Lease, Leases};

/// Maximum bytes that one command may read on an I/O thread. The limit is small, because the event loop cannot apply log entries until the
/// read ends.
const READ_BYTES_MAX: u64 = 128 << 10;

/// Maximum arguments of a command served on an I/O thread. Kept small, because the read blocks the event loop from
/// applying log entries.
const LEASE_READ_ARGS_MAX: usize = 256;

/// Serves cached reads on an I/O thread under the leader lease, bypassing the event loop.
pub struct LeaseReader<E> {
    engine: Cached<E>,
    leases: Arc<Leases>,
    pool: NodeResources,
    /// The cursor table that the evaluator requires. Stays empty, since no command served here uses a cursor.
    cursors: Cursors,
    /// Chooses which reads to sample for the load and hot-key statistics. The range that owns the key keeps the counts.
    sampler: HotKeySampler,
    /// The version of the users by which the next read was admitted.
    users_version: u64,
}

/// Whether a [`LeaseReader`] may serve the command: its first argument is a key, and its reply depends only on its
/// keys' records and on the time.
pub fn is_lease_readable(spec: &CommandSpec) -> bool {
    use CommandId::*;
    matches!(spec.id, Get | MGet | StrLen | GetRange | GetBit | Exists | Type | Ttl | PTtl | ExpireTime | PExpireTime)
        || matches!(spec.id, HGet | HMGet | HGetAll | HKeys | HVals | HLen | HStrLen | HExists)
        || matches!(spec.id, SIsMember | SMIsMember | SCard | SMembers | LLen | LIndex | LRange | XLen)
        || matches!(spec.id, ZCard | ZScore | ZMScore | ZRank | ZRevRank | ZRange | ZRevRange | ZRangeByScore | ZCount)
}

impl<E: Engine> LeaseReader<E> {
    /// Creates the lease reader of one I/O thread.
    pub fn new(engine: Cached<E>, pool: NodeResources, leases: Arc<Leases>) -> LeaseReader<E> {
        LeaseReader {
            engine,
            leases,
            pool,
            cursors: Cursors::new(0),
            sampler: HotKeySampler::default(),
            users_version: 0,
        }
    }

    /// Names the version of the users that have admitted the following reads. A range with newer users serves none of them.
    #[inline]
    pub fn set_users_version(&mut self, version: u64) {
        self.users_version = version;
    }

    /// Serves a [simple read](is_lease_readable), or returns `None` if the event loop must serve it. The command must have arrived before
    /// `now`. A range id in the result means that the read was sampled for the load statistics: the caller must pass the command to that
    /// range's [`record_lease_read`](crate::Range::record_lease_read).
    ///
    /// `confirmed` is a range whose leadership a round has confirmed that was [requested](crate::Range::request_round) after the command
    /// had arrived.
    pub fn read(
        &mut self,
        now: Now,
        command: &Command,
        confirmed: Option<RangeId>,
    ) -> Option<(Reply, Option<RangeId>)> {
        let first_key =
            key::encode_buf(command.db, command.args.get(1).filter(|_| command.args.len() <= LEASE_READ_ARGS_MAX)?);
        // Pin the cached data first, then load the lease. Otherwise the lease could be older than the data.
        let data = self.engine.try_pin()?;
        let (reply, range) = self.leases.with_lease_for(&first_key, |lease| {
            if lease.needs_round && confirmed != Some(lease.range) {
                return None;
            }
            let reply = evaluate(now, command, &data, lease, &mut self.cursors)?;
            if self.users_version < lease.settings.state.shared.user_changes {
                return None;
            }
            if let Some(uses) = &lease.settings.state.uses {
                uses.note_command(
                    lease.verdict.corrected_wall_clock_ms(now, lease.last_stamp),
                    command.db,
                    command.spec,
                    &command.args,
                );
            }
            Some((reply, lease.range))
        })?;
        drop(data);
        if !self.pool.replies.is_small(reply.bytes_len()) {
            return None;
        }
        mark!(ReadOnThread);
        Some((reply, self.sampler.should_sample().then_some(range)))
    }

    /// The range that has the keys of a [simple read](is_lease_readable), if this node leads it and can serve the read after a round of
    /// heartbeats.
    pub fn range_to_confirm(&self, spec: &CommandSpec, args: &[Bytes], db: u8) -> Option<RangeId> {
        let first_key = key::encode_buf(db, args.get(1).filter(|_| args.len() <= LEASE_READ_ARGS_MAX)?);
        let further_keys = if matches!(spec.id, CommandId::MGet | CommandId::Exists) { &args[2..] } else { &[] };
        self.leases.with_lease_for(&first_key, |lease| {
            let owns_keys = |ownership: &Arc<Ownership>| {
                ownership.contains_key(&first_key)
                    && further_keys.iter().all(|name| ownership.contains_key(&key::encode_buf(db, name)))
            };
            (lease.needs_round && lease.ownership.as_ref().is_none_or(owns_keys)).then_some(lease.range)
        })
    }
}

fn evaluate(now: Now, command: &Command, data: &Pinned<'_>, lease: &Lease, cursors: &mut Cursors) -> Option<Reply> {
    if now.mono >= lease.until || lease.pauses.clone().detect_wall_clock_jump(now) {
        mark!(ThreadFindsLeaseEnded);
        return None;
    }
    let view = &OverlayView::of_snapshot(lease.range, data).restricted_to(lease.ownership.as_deref());
    let (meter, now_ms) = (&Meter::new(READ_BYTES_MAX), lease.verdict.corrected_wall_clock_ms(now, lease.last_stamp));
    if let (CommandId::Get, [_, name]) = (command.spec.id, &command.args[..])
        && !lease.settings.state.shared.events.has_misses()
    {
        return dstore_kv::get_plain(view, meter, (command.db, name), now_ms.max(lease.applied.ms())).ok()?;
    }
    let mode = Mode::Read { applied: lease.applied };
    let outcome = Evaluator::new(now_ms, &lease.settings, cursors, meter).evaluate_command(command, view, mode).ok()?;
    // Falls back to the event loop, where errors are counted and keyspace events are published.
    (!outcome.needs_time && outcome.messages.is_empty() && !matches!(outcome.reply, Reply::Error(_)))
        .then_some(outcome.reply)
}
