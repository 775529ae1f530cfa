//! [`Largest`]: the largest keys and prefixes of all databases, as the overview shows them.

use std::time::{Duration, Instant};

use dstore_node::Viewer;
use serde::Serialize;

use super::client::Failure;
use super::listing::Listed;
use super::tally::Sum;
use crate::pages::text::Text;

/// Users whose figures are kept. Beyond it, the oldest figures are dropped.
pub(super) const USERS_MAX: usize = 16;
/// The pause between two stretches of counting for a user, however many pages it has open.
const PAUSE: Duration = Duration::from_millis(700);
/// The figures of a user who has not looked for this long are dropped.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// Longer names are cut, since the page gets them every second.
const NAME_BYTES_MAX: usize = 256;

/// Fields of `/console/state`.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Largest {
    large_keys: Vec<LargeKey>,
    large_prefixes: Vec<LargePrefix>,
    large_count: Progress,
}

#[derive(Clone, Serialize)]
struct CutName {
    db: u8,
    name: Text,
    is_cut: bool,
}

impl CutName {
    fn new(db: u8, name: &[u8]) -> CutName {
        CutName { db, name: Text::of(&name[..name.len().min(NAME_BYTES_MAX)]), is_cut: name.len() > NAME_BYTES_MAX }
    }
}

#[derive(Clone, Serialize)]
struct LargePrefix {
    #[serde(flatten)]
    name: CutName,
    #[serde(flatten)]
    sum: Sum,
}

#[derive(Clone, Serialize)]
struct LargeKey {
    #[serde(flatten)]
    name: CutName,
    /// Its size in bytes.
    figure: u64,
}

#[derive(Clone, Default, Serialize)]
struct Progress {
    keys: u64,
    is_counted: bool,
    age_s: u64,
    error: Option<String>,
    /// Why nothing is counted for this user or browser.
    refusal: Option<&'static str>,
}

struct Entry {
    viewer: Viewer,
    largest: Largest,
    /// When `largest` was reported.
    reported: Instant,
    /// When the last stretch of counting ended.
    paused: Instant,
    /// Whether a stretch is under way. A user has one at a time.
    is_counting: bool,
}

/// The latest figures of each user.
#[derive(Default)]
pub(super) struct LargestByUser(Vec<Entry>);

impl LargestByUser {
    /// The figures of a user. If it is time to count on, calls `begin`, which says whether a report will follow.
    pub(super) fn get(&mut self, viewer: &Viewer, begin: impl FnOnce() -> bool) -> Largest {
        self.0.retain(|entry| entry.is_counting || entry.paused.elapsed() < IDLE_MAX);
        let Some(entry) = self.0.iter_mut().find(|entry| entry.viewer == *viewer) else {
            if self.0.len() == USERS_MAX {
                self.0.remove(0);
            }
            let (viewer, now) = (viewer.clone(), Instant::now());
            self.0.push(Entry {
                viewer,
                largest: Largest::default(),
                reported: now,
                paused: now,
                is_counting: begin(),
            });
            return Largest::default();
        };
        if !entry.is_counting && entry.paused.elapsed() >= PAUSE {
            entry.is_counting = begin();
        }
        let mut largest = entry.largest.clone();
        largest.large_count.age_s += entry.reported.elapsed().as_secs();
        largest
    }

    /// Takes in a stretch of counting. Complete figures stay until the next count is complete too.
    pub(super) fn report(&mut self, viewer: &Viewer, listed: Result<Listed, Failure>) {
        let Some(at) = self.0.iter().position(|entry| entry.viewer == *viewer) else { return };
        let now = Instant::now();
        let mut entry = Entry { paused: now, is_counting: false, ..self.0.remove(at) };
        match listed {
            Ok(listed) if listed.is_counted || !entry.largest.large_count.is_counted => {
                entry.largest = Largest::of(listed);
                entry.reported = now;
            }
            listed => entry.largest.large_count.error = listed.err().map(|failure| failure.1),
        }
        self.0.push(entry);
    }
}

impl Largest {
    /// No figures, for a reason that the page shows.
    pub(crate) fn refused(why: &'static str) -> Largest {
        Largest { large_count: Progress { refusal: Some(why), ..Progress::default() }, ..Largest::default() }
    }

    fn of(Listed { tally, is_counted, age_s, .. }: Listed) -> Largest {
        let keys =
            tally.large_keys.into_iter().map(|it| LargeKey { name: CutName::new(it.db, &it.name), figure: it.bytes });
        let prefixes =
            tally.large_prefixes.into_iter().map(|it| LargePrefix { name: CutName::new(it.db, &it.name), sum: it.sum });
        Largest {
            large_keys: keys.collect(),
            large_prefixes: prefixes.collect(),
            large_count: Progress { keys: tally.sum.keys, is_counted, age_s, error: None, refusal: None },
        }
    }
}
