//! [`LeaseReader`]: answers simple reads on an I/O thread, from the cache and under a published [lease](crate::replica::leases).
//!
//! It never waits and changes nothing. Whatever it cannot answer at once goes to the loop.

use std::sync::Arc;

use dstore_cache::{Cached, Pinned};
use dstore_kv::{Cursors, Meter, Mode};
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_storage::layout::key;
use dstore_storage::{Engine, RangeId};
use dstore_wire::{Command, Now, planted};

use super::hot_keys::HotKeySampler;
use crate::eval::Evaluator;
use crate::eval::view::OverlayView;
use crate::pool::NodePool;
use crate::replica::leases::{Lease, Leases};

/// Maximum bytes that one command may read. The event loop cannot apply an entry during the read.
const READ_BYTES_MAX: u64 = 128 << 10;

/// Maximum arguments of a command, since the event loop cannot apply an entry during the read.
const ARGS_MAX: usize = 256;

/// Answers simple reads on an I/O thread.
pub struct LeaseReader<E> {
    engine: Cached<E>,
    leases: Arc<Leases>,
    pool: NodePool,
    /// Stays empty: no simple read has a cursor.
    cursors: Cursors,
    /// Only picks the reads to sample. Their ranges do the counting.
    sampler: HotKeySampler,
}

/// Whether a command's reply depends only on the records of its keys and on the time. Its first argument is a key.
pub fn is_simple_read(spec: &CommandSpec) -> bool {
    use CommandId::*;
    matches!(spec.id, Get | MGet | StrLen | GetRange | GetBit | Exists | Type | Ttl | PTtl | ExpireTime | PExpireTime)
        || matches!(spec.id, HGet | HMGet | HGetAll | HKeys | HVals | HLen | HStrLen | HExists)
        || matches!(spec.id, SIsMember | SMIsMember | SCard | SMembers | LLen | LIndex | LRange | XLen)
        || matches!(spec.id, ZCard | ZScore | ZMScore | ZRank | ZRevRank | ZRange | ZRevRange | ZRangeByScore | ZCount)
}

impl<E: Engine> LeaseReader<E> {
    /// Creates the reader of one thread.
    pub fn new(engine: Cached<E>, pool: NodePool, leases: Arc<Leases>) -> LeaseReader<E> {
        LeaseReader { engine, leases, pool, cursors: Cursors::new(0), sampler: HotKeySampler::default() }
    }

    /// Answers a [simple read](is_simple_read) that arrived before `now`; none if the event loop must answer it. For a sampled read,
    /// also returns its range: pass the command to that range's [`count_read`](crate::Range::count_read).
    pub fn read(&mut self, now: Now, command: &Command) -> Option<(Reply, Option<RangeId>)> {
        let first = key::encode_buf(command.db, command.args.get(1).filter(|_| command.args.len() <= ARGS_MAX)?);
        // The order matters: a lease that was loaded before the pin could describe an earlier state.
        let data = self.engine.try_pin()?;
        let (reply, range) = self.leases.with(&first, |lease| {
            let reply = evaluate(now, command, &data, lease, &mut self.cursors)?;
            if let Some(uses) = &lease.settings.state.uses {
                uses.note_command(
                    lease.verdict.date_ms(now, lease.last_stamp),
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
        Some((reply, self.sampler.is_next().then_some(range)))
    }
}

fn evaluate(now: Now, command: &Command, data: &Pinned<'_>, lease: &Lease, cursors: &mut Cursors) -> Option<Reply> {
    if (now.mono >= lease.until && !planted!(lease, ThreadReadsAfterLease)) || lease.pauses.clone().look(now) {
        mark!(ThreadFindsLeaseEnded);
        return None;
    }
    let view = &OverlayView::frozen(lease.range, data).within(lease.ownership.as_deref());
    let (meter, now_ms) = (&Meter::new(READ_BYTES_MAX), lease.verdict.date_ms(now, lease.last_stamp));
    if let (CommandId::Get, [_, name]) = (command.spec.id, &command.args[..])
        && !lease.settings.state.shared.events.has_misses()
    {
        return dstore_kv::get_plain(view, meter, (command.db, name), now_ms.max(lease.applied.ms())).ok()?;
    }
    let mode = Mode::Read { applied: lease.applied };
    let outcome = Evaluator::new(now_ms, &lease.settings, cursors, meter).one(command, view, mode).ok()?;
    // Errors and keyspace events are left to the event loop, where the gateway counts and publishes them.
    (!outcome.needs_time && outcome.messages.is_empty() && !matches!(outcome.reply, Reply::Error(_)))
        .then_some(outcome.reply)
}
