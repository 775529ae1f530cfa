//! [`Copies`]: lets a message that was sent twice reach this node's subscribers once.
//!
//! A leader sends the messages of a MULTI when its entry is applied. They are not logged, and the leader may stop between the commit
//! and the sending. The next leader cannot know whether it did. So it sends copies when the gateway asks it for the result again.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_raft::Time;
use dstore_wire::Origin;
use dstore_wire::channels::Cause;

/// A connection is remembered for at least this long after its last message: many times the usual request timeout.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);
/// It is forgotten sooner if this many other connections have sent messages.
const CONNECTIONS_MAX: usize = 50_000;

/// What has arrived from one connection.
#[derive(Clone, Copy, Debug, Default)]
struct Arrived {
    /// The item and the place of its latest message.
    last: (u64, u64),
    /// The latest item of which a copy was delivered. A leader that was cut off may still send the originals.
    copied_item: u64,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Copies {
    recent: BTreeMap<Origin, Arrived>,
    /// The connections of the period before, which ended at `recent_since`.
    older: BTreeMap<Origin, Arrived>,
    recent_since: Time,
}

impl Copies {
    /// Notes a message. False if it must not be delivered, because it has been.
    pub(super) fn admit(&mut self, cause: &Cause) -> bool {
        if cause.place == 0 {
            return true;
        }
        if self.recent.len() >= CONNECTIONS_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        let origin = cause.origin();
        let arrived = self.recent.entry(origin).or_insert_with(|| self.older.remove(&origin).unwrap_or_default());
        let position = (cause.item, cause.place);
        let is_new = if cause.is_copy { position > arrived.last } else { cause.item > arrived.copied_item };
        if is_new && cause.is_copy {
            arrived.copied_item = cause.item;
        }
        arrived.last = arrived.last.max(position);
        is_new
    }

    /// Forgets the connections that have been silent for long.
    pub(super) fn tick(&mut self, now: Time) {
        if now.since(self.recent_since) >= REMEMBERED_FOR {
            (self.older, self.recent_since) = (std::mem::take(&mut self.recent), now);
        }
    }
}
