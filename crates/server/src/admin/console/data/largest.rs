//! [`Largest`]: the largest keys and prefixes of all databases, as the overview shows them.

use std::time::{Duration, Instant};

use dstore_node::Viewer;
use serde::Serialize;

use super::client::Failure;
use super::listing::Listed;
use super::tally::Prefix;
use super::text::Text;

/// Users whose figures are kept. Beyond it, the oldest figures are dropped.
const USERS_MAX: usize = 16;
/// The pause between two stretches of counting for a user, however many pages it has open.
const PAUSE: Duration = Duration::from_millis(700);
/// The figures of a user who has not looked for this long are dropped.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// Longer names are cut, since the page gets them every second.
const NAME_BYTES_MAX: usize = 256;

/// Fields of `/console/state`.
#[derive(Clone, Default, Serialize)]
pub struct Largest {
    large_keys: Vec<LargeKey>,
    large_prefixes: Vec<Prefix>,
    large_count: Progress,
}

#[derive(Clone, Serialize)]
struct LargeKey {
    db: u8,
    name: Text,
    is_cut: bool,
    /// Its size in bytes.
    figure: u64,
}

#[derive(Clone, Default, Serialize)]
struct Progress {
    keys: u64,
    is_counted: bool,
    age_s: u64,
    error: Option<String>,
}

struct Entry {
    viewer: Viewer,
    largest: Largest,
    /// When `largest` was reported.
    reported: Instant,
    /// When the last stretch of counting ended.
    paused: Instant,
}

/// The latest figures of each user.
#[derive(Default)]
pub(super) struct LargestByUser(Vec<Entry>);

impl LargestByUser {
    /// The figures of a user, and whether it is time to count on.
    pub(super) fn get(&mut self, viewer: &Viewer) -> (Largest, bool) {
        self.0.retain(|entry| entry.paused.elapsed() < IDLE_MAX);
        let Some(entry) = self.0.iter().find(|entry| entry.viewer == *viewer) else {
            return (Largest::default(), true);
        };
        let mut largest = entry.largest.clone();
        largest.large_count.age_s += entry.reported.elapsed().as_secs();
        (largest, entry.paused.elapsed() >= PAUSE)
    }

    /// Takes in a stretch of counting. Complete figures stay until the next count is complete too.
    pub(super) fn report(&mut self, viewer: Viewer, listed: Result<Listed, Failure>) {
        let now = Instant::now();
        let mut entry = match self.0.iter().position(|entry| entry.viewer == viewer) {
            Some(at) => Entry { paused: now, ..self.0.remove(at) },
            None => Entry { viewer, largest: Largest::default(), reported: now, paused: now },
        };
        match listed {
            Ok(listed) if listed.is_counted || !entry.largest.large_count.is_counted => {
                entry.largest = Largest::of(listed);
                entry.reported = now;
            }
            listed => entry.largest.large_count.error = listed.err().map(|failure| failure.1),
        }
        if self.0.len() == USERS_MAX {
            self.0.remove(0);
        }
        self.0.push(entry);
    }
}

impl Largest {
    fn of(Listed { tally, is_counted, age_s, .. }: Listed) -> Largest {
        let keys = tally.large_keys.iter().map(|key| LargeKey {
            db: key.db,
            name: Text::of(&key.name[..key.name.len().min(NAME_BYTES_MAX)]),
            is_cut: key.name.len() > NAME_BYTES_MAX,
            figure: key.bytes,
        });
        Largest {
            large_keys: keys.collect(),
            large_prefixes: tally.large_prefixes,
            large_count: Progress { keys: tally.sum.keys, is_counted, age_s, error: None },
        }
    }
}
