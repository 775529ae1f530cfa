//! [`Listing`]: one level of the tree of keys, or the keys that match a pattern, with their counts and sizes.
//!
//! One walk finds the rows, and jumps over the keys of each prefix. So all rows are there at once, however many keys lie below them. A
//! second walk counts. Both advance only while a browser keeps asking.

use std::time::{Duration, Instant};

use dstore_kv::literal_prefix;
use dstore_node::Viewer;
use dstore_resp::glob_matches;
use dstore_storage::layout::key::prefix_successor;
use serde::{Deserialize, Serialize};

use super::client::{Client, Failure};
use super::tally::{Sum, Tally, prefixes};
use super::walk::{Key, Walk};
use crate::pages::text::Text;

/// A page ends after so many rows, or so many bytes of their names.
const ROWS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 128 << 10;
/// Keys in the step after a jump. Each step without a jump takes twice as many.
const STEP_KEYS_MIN: u32 = 256;
/// After a step, the listing pauses as long as the step took, but at most this long.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// A listing is used for [`LASTS_TIMES`] as long as it took to make, and at least this long.
const LASTS_MIN: Duration = Duration::from_secs(3);
const LASTS_TIMES: u32 = 50;
/// Until its final count is delivered, a listing waits at least this long for the next request.
const WAITS_MIN: Duration = Duration::from_secs(30);

/// Which keys are listed.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Scope {
    /// None: all databases, without rows.
    db: Option<u8>,
    prefix: Text,
    /// A pattern takes the place of the prefix, and makes each key a row.
    pub(super) pattern: Option<Text>,
    /// Its first byte ends a level of the tree. The default is `:`.
    separator: Text,
    /// The first row of a later page. Only the keys of that page are counted then.
    from: Text,
}

impl Scope {
    fn prefixes<'a>(&self, name: &'a [u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        prefixes(name, self.prefix.len(), self.separator.first().copied().unwrap_or(b':'))
    }

    /// The prefix whose row stands for a key; none if the key has a row of its own.
    fn group_of<'a>(&self, name: &'a [u8]) -> Option<&'a [u8]> {
        self.prefixes(name).next().filter(|_| self.pattern.is_none())
    }

    fn has(&self, key: &Key) -> bool {
        // As for SCAN, a single star also matches the empty key.
        self.pattern.as_deref().is_none_or(|pattern| pattern == b"*" || glob_matches(pattern, &key.name))
    }
}

/// A key, or a prefix.
#[derive(Clone, Serialize)]
struct Row {
    name: Text,
    /// None for a prefix.
    #[serde(rename = "type")]
    kind: Option<&'static str>,
    #[serde(flatten)]
    sum: Sum,
    /// Whether `sum` is final.
    is_counted: bool,
}

/// A listing as far as it has come.
#[derive(Serialize)]
pub(super) struct Listed {
    rows: Vec<Row>,
    next: Option<Text>,
    #[serde(flatten)]
    pub(super) tally: Tally,
    pub(super) is_counted: bool,
    /// Seconds since the listing began.
    pub(super) age_s: u64,
}

/// See the [module](self).
#[derive(Clone)]
pub(super) struct Listing {
    scope: Scope,
    finder: Walk,
    step_keys: u32,
    /// In the order of their names.
    rows: Vec<Row>,
    next: Option<Text>,
    counter: Walk,
    tally: Tally,
    begun: Instant,
    advanced: Instant,
    worked: Duration,
    /// Whether a request has got the final count.
    is_delivered: bool,
}

impl Listing {
    pub(super) fn new(viewer: &Viewer, scope: Scope) -> Listing {
        let databases = viewer.databases().all().filter(|db| scope.db.is_none_or(|wanted| wanted == *db));
        let mut counter =
            Walk::new(viewer, databases, scope.pattern.as_deref().map_or(&scope.prefix[..], literal_prefix));
        counter.skip_to(Some(&scope.from));
        let mut finder = counter.clone();
        if scope.db.is_none() {
            finder.skip_to(None);
        }
        Listing {
            scope,
            finder,
            step_keys: STEP_KEYS_MIN,
            rows: Vec::new(),
            next: None,
            counter,
            tally: Tally::default(),
            begun: Instant::now(),
            advanced: Instant::now(),
            worked: Duration::ZERO,
            is_delivered: false,
        }
    }

    pub(super) fn is_outdated(&self) -> bool {
        let least = if self.is_delivered { LASTS_MIN } else { WAITS_MIN };
        self.advanced.elapsed() > least.max(self.worked * LASTS_TIMES)
    }

    pub(super) fn is_counted(&self) -> bool {
        let end = self.next.as_deref().filter(|_| !self.scope.from.is_empty());
        self.counter.position().is_none_or(|position| end.is_some_and(|end| position >= end))
    }

    /// Runs one KV.SIZES, and pauses.
    pub(super) fn step(&mut self, client: &Client) -> Result<(), Failure> {
        let begun = Instant::now();
        let result = if self.finder.position().is_some() {
            self.find_rows(client)
        } else {
            self.counter.step(client, u32::MAX).map(|keys| self.count(&keys))
        };
        let took = begun.elapsed().min(PAUSE_MAX);
        std::thread::sleep(took);
        if result.is_ok() {
            self.worked += took;
        }
        self.advanced = Instant::now();
        result
    }

    fn find_rows(&mut self, client: &Client) -> Result<(), Failure> {
        // Until the first jump, one walk serves both purposes.
        let also_counts = self.finder.position() == self.counter.position();
        let keys = self.finder.step(client, self.step_keys)?;
        for key in &keys {
            if self.next.is_none() && self.scope.has(key) {
                self.add_row(key);
            }
        }
        if also_counts {
            self.counter = self.finder.clone();
            self.count(&keys);
        }
        self.step_keys = self.step_keys.saturating_mul(2);
        if self.next.is_some() {
            self.finder.skip_to(None);
        } else if let Some(Row { name, kind: None, .. }) = self.rows.last()
            && self.finder.position().is_some_and(|position| position.starts_with(name))
        {
            self.finder.skip_to(prefix_successor(name).as_deref());
            self.step_keys = STEP_KEYS_MIN;
        }
        Ok(())
    }

    fn add_row(&mut self, key: &Key) {
        let group = self.scope.group_of(&key.name);
        let name = group.unwrap_or(&key.name);
        if self.rows.last().is_some_and(|last| *last.name == *name) {
            return;
        }
        if self.rows.len() == ROWS_MAX || self.rows.iter().map(|row| row.name.len()).sum::<usize>() > NAME_BYTES_MAX {
            self.next = Some(Text::of(name));
            return;
        }
        let mut row = Row { name: Text::of(name), kind: None, sum: Sum::default(), is_counted: group.is_none() };
        if group.is_none() {
            row.kind = Some(key.kind);
            row.sum.add(key);
        }
        self.rows.push(row);
    }

    fn count(&mut self, keys: &[Key]) {
        for key in keys.iter().filter(|key| self.scope.has(key)) {
            self.tally.add(key, self.scope.prefixes(&key.name));
            if let Some(group) = self.scope.group_of(&key.name)
                && let Ok(at) = self.rows.binary_search_by(|row| row.name[..].cmp(group))
            {
                self.rows[at].sum.add(key);
            }
        }
    }

    pub(super) fn deliver(&mut self) -> Listed {
        self.is_delivered = self.is_counted();
        let is_passed = |name: &[u8]| self.counter.position().is_none_or(|it| it > name && !it.starts_with(name));
        let row = |row: &Row| Row { is_counted: row.is_counted || is_passed(&row.name), ..row.clone() };
        Listed {
            rows: self.rows.iter().map(row).collect(),
            next: self.next.clone(),
            tally: self.tally.so_far(),
            is_counted: self.is_counted(),
            age_s: self.begun.elapsed().as_secs(),
        }
    }
}
