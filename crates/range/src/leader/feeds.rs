//! A leader's share of KV.WATCH when the key space is cut: it begins feeds, tells how far they go, and wakes their readers.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_kv::{FEED_RENEWAL_MS, ViewError};
use dstore_storage::layout::feed::{self, Feed};
use dstore_storage::layout::{Stamp, key, local};
use dstore_storage::{Engine, WriteOp};
use dstore_transaction::messages::{FeedWait, Grant, Part, Subject, Verdict};
use dstore_transaction::{HoldState, KeySet};
use dstore_wire::Now;

use super::Leader;
use super::blocked::RemoteWait;
use super::steps::Response;
use crate::eval::view::IoMode;
use crate::format::feeds::{LocalFeeds, span_of};
use crate::replica::Replica;
use crate::scheduler::Scheduler;

/// Stands for the kind of key if a blocked client waits for a feed.
pub(super) const FEED_KIND: u32 = u32::MAX;

impl Leader {
    /// Begins or prolongs the feeds of a part that is current. It has read their keys, so no change behind its stamp is missing.
    /// If the transaction fails, they end after an hour like any feed without readers.
    pub(super) fn keep_feeds(
        &mut self,
        now: Now,
        part: &Part,
        replica: &mut Replica<impl Engine>,
    ) -> Result<(), ViewError> {
        if part.feeds.is_empty() {
            return Ok(());
        }
        self.proposals.pass(now, Stamp::from_u64(part.basis.end()), replica);
        for prefix in part.feeds.iter().filter(|prefix| key::is_users(prefix) && prefix.len() >= 2) {
            // A prepared part has reserved room for the feeds that it has found. No correct coordinator adds one.
            if self.proposals.shard().0.locked().meets(&KeySet::from(span_of(prefix))) {
                continue;
            }
            let (known, from) = (self.feed(prefix, replica)?, part.basis.stamp);
            let id = self.proposals.reserve(now, 1, replica);
            let feed =
                known.map_or(Feed { id, from, asked_ms: 0 }, |known| Feed { from: from.min(known.from), ..known });
            self.put_feed(now, prefix, feed, replica);
            if known.is_none_or(|known| from < known.from) {
                // A draft over an earlier state may have answered GONE.
                self.proposals.outdate(now, span_of(prefix), replica);
            }
        }
        self.proposals.read_feeds(replica)
    }

    /// Tells a version that no acknowledged change lies behind. The reader keeps the feed alive.
    pub(super) fn feed_end(
        &mut self,
        now: Now,
        prefix: &Bytes,
        replica: &mut Replica<impl Engine>,
    ) -> Result<Response, ViewError> {
        let date_ms = replica.date_ms(now);
        if let Some(feed) =
            self.feed(prefix, replica)?.filter(|feed| date_ms.saturating_sub(feed.asked_ms) > FEED_RENEWAL_MS)
        {
            self.put_feed(now, prefix, feed, replica);
        }
        let end = Verdict::Granted(Grant { changed_at: self.proposals.last_version(), date_ms });
        Ok(if replica.is_latest(now, self.proposals.term()) { Response::Now(end) } else { Response::AfterCommit(end) })
    }

    /// Puts a reader among the blocked clients, unless the feed has news for it.
    pub(super) fn wait_for_feed(
        &mut self,
        now: Now,
        subject: Subject,
        FeedWait { prefix, cursor }: &FeedWait,
        replica: &Replica<impl Engine>,
        scheduler: &mut Scheduler,
    ) -> Result<Response, ViewError> {
        let feeds = LocalFeeds { view: &self.proposals.view(IoMode::Blocking, replica), range: replica.id() };
        let Some(feed) = feeds.feed(prefix)? else { return Ok(Response::Now(Verdict::CONFLICT)) };
        let mut has_news = false;
        feeds.changes(feed.id, cursor.saturating_add(1)..u64::MAX, &mut |_, _| {
            has_news = true;
            ControlFlow::Break(())
        })?;
        if has_news {
            return Ok(Response::Now(Verdict::CONFLICT));
        }
        let token = scheduler.next_token();
        self.blocked.block_remote(
            (now.mono, token),
            subject,
            RemoteWait { keys: vec![key::named_like(prefix)], kind: FEED_KIND, home: None },
        );
        self.holds.set(now.mono, subject, HoldState::Blocked(token));
        Ok(Response::Nothing)
    }

    fn feed(&self, prefix: &[u8], replica: &Replica<impl Engine>) -> Result<Option<Feed>, ViewError> {
        LocalFeeds { view: &self.proposals.view(IoMode::Blocking, replica), range: replica.id() }.feed(prefix)
    }

    /// Logs a feed as asked for now.
    fn put_feed(&mut self, now: Now, prefix: &[u8], feed: Feed, replica: &mut Replica<impl Engine>) {
        self.proposals.make_room_for_cleanup(replica);
        let value = Feed { asked_ms: self.proposals.stamp(now, replica).ms(), ..feed }.encode();
        let key = local::feed_key(replica.id(), &feed::feed_key(prefix));
        self.proposals.put(now, WriteOp::Put { key, value }, replica);
    }
}
