//! [`Atlas`]: what the leaders of all ranges have last told about them.
//!
//! All of it was true once, and may be outdated now. Spans may overlap or leave gaps while news is on its way.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_kv::PerDatabase;
use dstore_raft::{EntryId, NodeId, Time};
use dstore_range::{SYSTEM_RANGE, Shape};
use dstore_storage::{LogIndex, RangeId, Term};
use dstore_wire::placement::RangeNews;

/// More ranges than any cluster has: a peer that tells of more is faulty.
const SIGHTINGS_MAX: usize = 100_000;

/// The same for a range's size, and its counts and rates. Their sums must not overflow.
const BYTES_MAX: u64 = 1 << 46;
const COUNT_MAX: u64 = 1 << 40;

/// The latest news of one range.
#[derive(Debug)]
pub(crate) struct Sighting {
    pub(crate) leader: NodeId,
    pub(crate) news: RangeNews,
    /// None if the key space is not cut.
    pub(crate) shape: Option<Shape>,
    /// Whether that node still seems to lead it.
    pub(crate) is_current: bool,
    /// Since when this node knows of its term, and of its generation.
    pub(crate) led_since: Time,
    pub(crate) shaped_since: Time,
    pub(crate) heard_at: Time,
}

impl Sighting {
    /// The committed entry that the news describes.
    pub(crate) fn entry(&self) -> EntryId {
        EntryId::new(Term(self.news.term), LogIndex(self.news.index))
    }

    pub(crate) fn generation(&self) -> u64 {
        self.shape.as_ref().map_or(0, |shape| shape.generation)
    }

    /// The stored size of each database. A range without a shape stores none.
    pub(crate) fn database_bytes(&self) -> Option<PerDatabase> {
        self.shape.as_ref()?;
        // Until all nodes tell the size of each database, there is one limit for all, and any database will do.
        let whole = [self.news.bytes];
        let told = if self.news.database_bytes.is_empty() { &whole[..] } else { &self.news.database_bytes };
        Some(std::array::from_fn(|db| told.get(db).copied().unwrap_or(0)))
    }

    /// What the range adds to the size of the cluster.
    pub(crate) fn size(&self) -> PerDatabase {
        self.database_bytes().unwrap_or_default()
    }

    /// Whether this range has absorbed the other.
    fn supersedes(&self, other: &Sighting) -> bool {
        let shapes = self.shape.as_ref().zip(other.shape.as_ref()).filter(|_| self.news.range != other.news.range);
        shapes.is_some_and(|(own, other)| own.generation > other.generation && own.span.contains(&other.span.start))
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Atlas {
    sightings: BTreeMap<RangeId, Sighting>,
    /// Ranges with another leader, shape, size or set of voters since [`Atlas::take_changed`].
    changed: Vec<RangeId>,
}

impl Atlas {
    pub(crate) fn get(&self, id: RangeId) -> Option<&Sighting> {
        self.sightings.get(&id)
    }

    /// By the ids of their ranges.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Sighting> + Clone {
        self.sightings.values()
    }

    /// Takes in news, unless it is invalid or later news is known.
    pub(crate) fn learn(&mut self, now: Time, leader: NodeId, news: RangeNews) {
        let (id, shape) = (RangeId(news.range), news.shape.as_deref().and_then(Shape::decode));
        let is_sound = id != SYSTEM_RANGE
            && shape.is_some() == news.shape.is_some()
            && news.database_bytes.iter().chain([&news.bytes]).all(|bytes| *bytes < BYTES_MAX)
            && news.keys.len() <= dstore_wire::DATABASES.into()
            && news.keys.iter().chain([&news.reads, &news.writes]).all(|count| *count < COUNT_MAX);
        let mut new =
            Sighting { leader, news, shape, is_current: true, led_since: now, shaped_since: now, heard_at: now };
        let old = self.sightings.get(&id);
        let is_outdated = match old {
            Some(old) => old.entry() > new.entry(),
            None => self.sightings.len() >= SIGHTINGS_MAX || self.iter().any(|other| other.supersedes(&new)),
        };
        if !is_sound || is_outdated {
            return;
        }
        let same_term = old.filter(|old| old.news.term == new.news.term);
        let is_alike =
            |old: &Sighting| (&old.shape, &old.news.voters, old.size()) == (&new.shape, &new.news.voters, new.size());
        if !same_term.is_some_and(|old| old.is_current && is_alike(old)) {
            self.changed.push(id);
        }
        new.led_since = same_term.map_or(now, |old| old.led_since);
        match old.filter(|old| old.generation() == new.generation()) {
            Some(old) => new.shaped_since = old.shaped_since,
            None => self.forget(|other| new.supersedes(other)),
        }
        self.sightings.insert(id, new);
    }

    /// Forgets ranges that are gone.
    pub(crate) fn forget(&mut self, is_gone: impl Fn(&Sighting) -> bool) {
        self.sightings.retain(|id, sighting| {
            let is_gone = is_gone(sighting);
            self.changed.extend(is_gone.then_some(*id));
            !is_gone
        });
    }

    /// The leaders of these ranges are unknown again.
    pub(crate) fn doubt(&mut self, is_doubtful: impl Fn(&Sighting) -> bool) {
        for (id, sighting) in self.sightings.iter_mut().filter(|(_, it)| it.is_current && is_doubtful(it)) {
            sighting.is_current = false;
            self.changed.push(*id);
        }
    }

    /// The same for ranges without news for so long.
    pub(crate) fn expire(&mut self, now: Time, age_max: Duration) {
        self.doubt(|sighting| now.since(sighting.heard_at) > age_max);
    }

    #[inline]
    pub(crate) fn has_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(crate) fn take_changed(&mut self) -> Vec<RangeId> {
        std::mem::take(&mut self.changed)
    }
}
