//! The leader's side of KV.WATCH when the key space is split: creates change feeds, reports their latest version, and blocks their
//! readers until a change arrives.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_kv::{FEED_RENEWAL_MS, ViewError};
use dstore_storage::layout::feed::{self, Feed};
use dstore_storage::layout::{Stamp, key, local};
use dstore_storage::{Engine, WriteOp};
use dstore_transaction::KeySet;
use dstore_transaction::messages::{FeedWait, Grant, Part, Subject, Verdict};
use dstore_wire::Now;

use super::proposals::Proposals;
use super::steps::Response;
use crate::blocking::WakeCondition;
use crate::concurrency::{ConcurrencyManager, RemoteWait};
use crate::context::Context;
use crate::eval::view::IoMode;
use crate::format::feeds::{LocalFeeds, prefix_span};
use crate::replica::Replica;

/// Creates or renews the `KV.WATCH` change feeds that a validated transaction requests. The feeds miss no change after the transaction's
/// timestamp, because validation has shown that their keys are unchanged since then. If the transaction fails, the feeds expire after an
/// hour without readers.
pub(super) fn create_or_renew_change_feeds(
    now: Now,
    part: &Part,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    replica: &mut Replica<impl Engine>,
) -> Result<(), ViewError> {
    if part.feeds.is_empty() {
        return Ok(());
    }
    proposals.advance_clock_past(now, Stamp::from_u64(part.assumptions.end()), replica);
    for prefix in part.feeds.iter().filter(|prefix| key::is_users(prefix) && prefix.len() >= 2) {
        // Skip a feed that covers keys of a prepared transaction: its Prepare reserved log space only for the feeds that existed then. A
        // correct coordinator never requests such a feed.
        if proposals.expect_ownership().locked_keys().meets(&KeySet::from(prefix_span(prefix))) {
            continue;
        }
        let (known, from) = (read_feed(prefix, proposals, replica)?, part.assumptions.stamp);
        let id = proposals.reserve_versions(now, 1, replica);
        let feed = known.map_or(Feed { id, from, asked_ms: 0 }, |known| Feed { from: from.min(known.from), ..known });
        put_feed(now, prefix, feed, proposals, replica);
        if known.is_none_or(|known| from < known.from) {
            // Invalidate earlier reads of this prefix, which may have found no change feed (GONE).
            concurrency.invalidate_span(proposals.next_command_timestamp(now, replica), prefix_span(prefix));
        }
    }
    proposals.reload_feeds(replica)
}

/// Tells a reader where the change feed for `prefix` ends: no acknowledged change has a higher version than the one returned. Also keeps
/// the feed from expiring, by renewing it at most once every `FEED_RENEWAL_MS`.
pub(super) fn renew_feed_and_report_version(
    now: Now,
    prefix: &Bytes,
    proposals: &mut Proposals,
    replica: &mut Replica<impl Engine>,
) -> Result<Response, ViewError> {
    let date_ms = replica.corrected_wall_clock_ms(now);
    if let Some(feed) =
        read_feed(prefix, proposals, replica)?.filter(|feed| date_ms.saturating_sub(feed.asked_ms) > FEED_RENEWAL_MS)
    {
        put_feed(now, prefix, feed, proposals, replica);
    }
    Ok(Response::IfLeading(Verdict::Granted(Grant { changed_at: proposals.last_version(), date_ms })))
}

/// Makes a `KV.WATCH` reader wait for the next change to the keys with its prefix. Responds with a conflict if waiting would be wrong,
/// because the prefix has no change feed any more, or already has changes after the reader's cursor.
pub(super) fn wait_for_feed(
    subject: Subject,
    FeedWait { prefix, cursor }: &FeedWait,
    proposals: &Proposals,
    concurrency: &mut ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) -> Result<Response, ViewError> {
    let feeds = LocalFeeds { view: &proposals.view(IoMode::Blocking, context.replica), range: context.replica.id() };
    let Some(feed) = feeds.feed_for_prefix(prefix)? else { return Ok(Response::Now(Verdict::CONFLICT)) };
    let mut has_news = false;
    feeds.scan_changes(feed.id, cursor.saturating_add(1)..u64::MAX, &mut |_, _| {
        has_news = true;
        ControlFlow::Break(())
    })?;
    if has_news {
        return Ok(Response::Now(Verdict::CONFLICT));
    }
    let token = context.scheduler.next_token();
    let wait =
        RemoteWait { keys: vec![key::named_like(prefix)], kind: WakeCondition::Feed, home: None, claim_interval: None };
    concurrency.block_remote_client(context.now.mono, (context.now.mono, token), subject, wait);
    Ok(Response::Nothing)
}

fn read_feed(prefix: &[u8], proposals: &Proposals, replica: &Replica<impl Engine>) -> Result<Option<Feed>, ViewError> {
    LocalFeeds { view: &proposals.view(IoMode::Blocking, replica), range: replica.id() }.feed_for_prefix(prefix)
}

/// Writes a change feed's state to the Raft log, with its last access time set to now.
fn put_feed(now: Now, prefix: &[u8], feed: Feed, proposals: &mut Proposals, replica: &mut Replica<impl Engine>) {
    proposals.propose_entry_if_half_full(replica);
    let value = Feed { asked_ms: proposals.next_command_timestamp(now, replica).ms(), ..feed }.encode();
    let key = local::feed_key(replica.id(), &feed::feed_key(prefix));
    proposals.append_internal_op(now, WriteOp::Put { key, value }, replica);
}
