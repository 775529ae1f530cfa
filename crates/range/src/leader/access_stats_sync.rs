//! [`AccessStatsSync`]: sends the leader's key access statistics (for LRU and LFU) to a new or restarted replica.
//!
//! Replicas learn of each access soon after it happens. A replica that was absent has missed accesses, and would evict the wrong keys
//! if it became the leader.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_kv::KnownUses;
use dstore_raft::{NodeId, PeerStatus};
use dstore_storage::{Caching, Engine};

use crate::context::Context;
use crate::eval::view::OverlayView;
use crate::executor::uses::{ACCESS_STATS_KEYS_MAX, send_access_stats};
use crate::format::spans::METADATA_RANGE;
use crate::job::{JobOutput, Token};

/// The progress of sending key access statistics to the replicas that lack them.
#[derive(Debug, Default)]
pub(super) struct AccessStatsSync {
    /// The replicas that already have the leader's key access statistics, or are receiving them now. `None` until `start_next_scan` first
    /// lists the replicas.
    informed: Option<BTreeSet<NodeId>>,
    /// The replicas that are being sent the key access statistics. Sending continues at the key `next`.
    listeners: Vec<NodeId>,
    next: Bytes,
    running: Option<Token>,
}

impl AccessStatsSync {
    /// Notes that a disconnected node needs the key access statistics again, because it may be restarting and would then lose them.
    pub(super) fn handle_peer_disconnected(&mut self, peer: NodeId) {
        self.informed.iter_mut().for_each(|informed| _ = informed.remove(&peer));
        self.listeners.retain(|listener| *listener != peer);
    }

    /// Starts a background job that reads the access statistics of the next group of keys, if a replica needs them. Called once per
    /// periodic sweep for expired keys, which limits the sending rate.
    pub(super) fn start_next_scan(&mut self, context: &mut Context<'_, impl Engine>) {
        let uses = context.executor.settings().state.uses.as_ref().filter(|_| context.replica.id() != METADATA_RANGE);
        let Some(uses) = uses.filter(|_| self.running.is_none()).cloned() else { return };
        if self.listeners.is_empty() {
            let is_heard = |peer: &PeerStatus| {
                peer.matched.0 > 0 && context.now.mono.since(peer.heard_at) < context.election_timeout()
            };
            let heard =
                BTreeSet::from_iter(context.replica.raft().status().peers.into_iter().filter(is_heard).map(|it| it.id));
            let before = self.informed.replace(heard.clone());
            self.listeners = before.map(|before| heard.difference(&before).copied().collect()).unwrap_or_default();
            self.next = Bytes::new();
        }
        if self.listeners.is_empty() {
            return;
        }
        let (state, token, from) = (context.replica.state(), context.scheduler.next_token(), self.next.clone());
        let (data, owner, now_ms) = (
            state.engine().freeze(Caching::Pass),
            state.range_and_spans().clone(),
            context.replica.corrected_wall_clock_ms(context.now),
        );
        self.running = Some(token);
        context.scheduler.spawn_job(owner.range, token, move || {
            let view = OverlayView::of_snapshot(owner.range, &*data);
            let (known, next) = dstore_kv::known_uses((&view, &owner), (&uses, now_ms), &from, ACCESS_STATS_KEYS_MAX)?;
            Ok(JobOutput::Uses(known, next))
        });
    }

    /// Sends the key access statistics that a background job has read to the replicas that lack them. Does nothing unless `token`
    /// identifies the current job.
    pub(super) fn send_scanned_stats(
        &mut self,
        token: Token,
        (known, next): (KnownUses, Option<Bytes>),
        context: &mut Context<'_, impl Engine>,
    ) {
        if self.running.take_if(|running| *running == token).is_some() {
            mark!(MemberBriefed);
            send_access_stats(
                context.replica.corrected_wall_clock_ms(context.now),
                known.into_iter(),
                &self.listeners,
                context.scheduler,
            );
            match next {
                Some(next) => self.next = next,
                None => self.listeners.clear(),
            }
        }
    }
}
