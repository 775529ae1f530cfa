//! [`ShardExecutor`]: executes the shard requests of distributed searches over a pinned snapshot, on another thread.

use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use dstore_kv::{Context, Cursors, Meter, Mode, ShardRequest, ShardResponse, View, ViewError, answer_shard_request};
use dstore_range::eval::{Granularity, RecordingView, Settings};
use dstore_storage::layout::Stamp;
use prost::Message as _;

/// The lowest memory limit for searching one range. The actual limit is `fetched_bytes_max` or this value, whichever is larger.
const SHARD_SEARCH_BUDGET_BYTES_MIN: usize = 4 << 20;

/// Searches one range on behalf of a search's coordinator.
#[derive(Clone)]
pub(crate) struct ShardExecutor {
    pub(crate) span: Range<Bytes>,
    pub(crate) settings: Arc<Settings>,
    /// A weak handle to the pinned snapshot. The search is cancelled when the snapshot is released.
    pub(crate) pin: Weak<()>,
}

impl ShardExecutor {
    pub(crate) fn execute_request(&self, encoded: Bytes, view: &dyn View) -> Result<ShardResponse, ViewError> {
        mark!(RangeSurveyed);
        let (shard_request, Settings { limits, state }) =
            (ShardRequest::decode(encoded).unwrap_or_default(), &*self.settings);
        let stamp = Stamp::from_ms(shard_request.time_ms.min(Stamp::MS_MAX));
        let goes_on = |_| self.pin.strong_count() > 0;
        let may_hold = |bytes| bytes <= limits.fetched_bytes_max.max(SHARD_SEARCH_BUDGET_BYTES_MIN);
        let context = Context {
            db: 0,
            mode: Mode::Write { stamp, ordinal: 0 },
            now_ms: stamp.ms(),
            limits: &limits.commands,
            state,
            cursors: &mut Cursors::new(0),
            meter: &Meter::in_portions(limits.portion_bytes_max, &goes_on).with_memory(&may_hold),
            user: None,
        };
        let view = RecordingView::new(view, Granularity::Key(stamp));
        let answer =
            answer_shard_request(shard_request, self.span.clone(), limits.portion_bytes_max as usize, &view, context)?;
        Ok(ShardResponse { first_deadline_ms: view.finish().earliest_expiry_ms(), ..answer })
    }
}
