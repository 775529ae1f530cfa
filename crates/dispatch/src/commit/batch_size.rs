//! [`BatchSizeLimit`]: how many requests the next batch may take.
//!
//! A large batch is cheap for each request, but meets more conflicts and takes longer. So the limit falls steeply when that shows, and
//! grows by one with each success.

use super::clients::{BatchClient, BatchFailure};
use super::context::Context;
use super::queue::QueueId;
use crate::evaluation::Regroup;

/// The maximum number of requests that are batched into one transaction.
pub(super) const BATCH_REQUESTS_MAX: usize = 256;

/// Conflicts do not shrink the limit below this. Smaller batches cost more than they save; heavily contended requests are forwarded to
/// the contended key's leader instead.
pub(super) const BATCH_REQUESTS_MIN: usize = 8;

/// A reserving batch was too large if more than one in this many of its requests found a key taken.
const REQUESTS_PER_TOLERATED_TAKEN_KEY: usize = 5;

/// A reserving batch was too large if it took more than this part of the request timeout. Its requests may need several attempts.
const BATCHES_PER_REQUEST_TIMEOUT_MIN: u32 = 4;

/// The limit on the requests in the batches of one queue, or in those that are gathered without a queue.
#[derive(Debug)]
pub(super) struct BatchSizeLimit(usize);

impl Default for BatchSizeLimit {
    fn default() -> BatchSizeLimit {
        BatchSizeLimit(BATCH_REQUESTS_MAX)
    }
}

impl BatchSizeLimit {
    pub(super) fn get(&self) -> usize {
        self.0
    }

    /// Adapts the limit to the way in which `batch` has ended.
    pub(super) fn adapt(&mut self, batch: &BatchClient, context: &Context<'_>) {
        let half = batch.members.len().div_ceil(2);
        let (took, target) =
            (context.now.since(batch.began), context.request_timeout / BATCHES_PER_REQUEST_TIMEOUT_MIN);
        let is_too_large = batch.queue == Some(QueueId::Reserving)
            && (took > target || batch.taken_count() * REQUESTS_PER_TOLERATED_TAKEN_KEY > batch.size);
        // A batch far below the limit says little about it.
        let is_telling = batch.size > (2 * BATCH_REQUESTS_MIN).min(self.0 / 2);
        self.0 = match &batch.failure {
            Some(BatchFailure::RunUnbatched | BatchFailure::Regroup(Regroup::TooMany))
                if batch.queue.is_none() || half >= BATCH_REQUESTS_MIN =>
            {
                self.0.min(half.max(1))
            }
            Some(BatchFailure::Refused(_)) if batch.queue.is_none() => self.0.min(half.max(BATCH_REQUESTS_MIN)),
            _ if is_too_large && is_telling => {
                let in_time = (batch.size as f64 * target.div_duration_f64(took.max(target))) as usize;
                let free = batch.size - batch.taken_count();
                self.0.min(in_time).min(free).min(batch.size * 3 / 4).max(BATCH_REQUESTS_MIN)
            }
            None if !is_too_large => (self.0 + 1).min(BATCH_REQUESTS_MAX),
            _ => self.0,
        };
    }
}
