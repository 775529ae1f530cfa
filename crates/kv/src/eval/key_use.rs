//! When and how often keys were used: a node's [`UseTable`], and each range's [`UseRecorder`], which writes to it.
//!
//! The table is of bounded size and knows keys only by their hash. When it is full, the key with the least use gives way. Such a key
//! then counts as used once, at its last write, which its version tells. An entry outlives its key, as in TinyLFU (Einziger,
//! Friedman and Manes, 2017). So a key that was evicted and comes back keeps the uses that it has earned.
//!
//! Any thread may record a use. Two at the same moment may count as one.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use dstore_call::Limits;
use dstore_resp::{CommandId, CommandSpec, Group};
use dstore_storage::layout::key;

/// A key may be in one of so many slots, which lie side by side.
const WAYS: usize = 8;

/// The first table takes 512 KiB. Each later one is four times as large.
const SLOTS_MIN: usize = 1 << 16;
const TABLES_MAX: usize = 8;

/// A slot has 16 bits of the key's hash, the time of the last use in ticks, and the use count. A count of 0 marks a free slot.
const TICK_BITS: u32 = 30;
const COUNT_BITS: u32 = 18;
const COUNT_MAX: u32 = (1 << COUNT_BITS) - 1;

/// Times are rounded down to this. They wrap around after 198 days.
const TICK_MS: u64 = 16;

/// A use up to a minute ahead comes from a peer's faster clock, and is not 198 days old.
const AHEAD_TICKS_MAX: u64 = 60_000 / TICK_MS;

/// Other replicas hear of a key's uses at most once in this time.
pub const USES_TOLD_EVERY_MS: u64 = 16 * TICK_MS;

/// Keys that may wait for that, in one range. Further keys are told after their next use.
const UNTOLD_MAX: usize = 1 << 16;

/// With `lfu-decay-time 0`, counts are halved once in ten years.
const HALF_LIFE_MS_MAX: u64 = 10 * 365 * 86_400_000;

/// The counter of a new key in OBJECT FREQ.
const FREQUENCY_OF_NEW: u64 = 5;

/// Names a key in the table. It is the same on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// That of the key with this head record.
    pub fn of(data_key: &[u8]) -> KeyHash {
        KeyHash(xxhash_rust::xxh3::xxh3_64(data_key))
    }

    fn fingerprint(self) -> u64 {
        self.0 >> (TICK_BITS + COUNT_BITS)
    }
}

/// What is known of a key's uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Use {
    /// The date of the last one.
    pub at_ms: u64,
    /// Their number as of that date; at least 1.
    pub count: u32,
}

impl Use {
    /// The count at a later date. It is halved whenever the date passes a multiple of the half-life.
    fn count_at(self, now_ms: u64, half_life_ms: u64) -> u32 {
        let halvings = (now_ms / half_life_ms).saturating_sub(self.at_ms / half_life_ms);
        self.count >> halvings.min(COUNT_BITS.into())
    }

    /// About the date at which the count will have decayed to one use. Keys with a later date are used more often.
    ///
    /// Counts within a factor of four rank alike, so the last use decides between them. With exact counts, a key that has become
    /// popular would have to overtake those that were popular before.
    pub(crate) fn forgotten_ms(self, half_life_ms: u64) -> u64 {
        let halvings = match self.count {
            ..3 => self.count.ilog2(),
            count => 2 + 2 * (count / 3).ilog(4),
        };
        self.at_ms + half_life_ms * u64::from(halvings)
    }

    /// The logarithmic counter that Redis would have on average after so many uses.
    pub(crate) fn frequency(self, now_ms: u64, limits: &Limits) -> u64 {
        let half_life_ms = half_life_ms(limits);
        let count = self.count_at(now_ms, half_life_ms);
        if count == 0 {
            return FREQUENCY_OF_NEW
                .saturating_sub(now_ms.saturating_sub(self.forgotten_ms(half_life_ms)) / half_life_ms);
        }
        let hits_needed = |steps: u64| steps + limits.lfu_log_factor * steps * (steps - 1) / 2;
        let steps = (1..=u64::from(u8::MAX) - FREQUENCY_OF_NEW).take_while(|steps| hits_needed(*steps) < count.into());
        FREQUENCY_OF_NEW + steps.last().unwrap_or(0)
    }

    fn unpack(slot: u64, now_ms: u64) -> Option<Use> {
        let (count, now) = (slot as u32 & COUNT_MAX, now_ms / TICK_MS);
        let age = now.wrapping_sub(slot >> COUNT_BITS) % (1 << TICK_BITS);
        let age = if age >= (1 << TICK_BITS) - AHEAD_TICKS_MAX { 0 } else { age };
        (count > 0).then(|| Use { at_ms: now.saturating_sub(age) * TICK_MS, count })
    }

    fn pack(self, key: KeyHash) -> u64 {
        let tick = self.at_ms / TICK_MS % (1 << TICK_BITS);
        key.fingerprint() << (TICK_BITS + COUNT_BITS) | tick << COUNT_BITS | u64::from(self.count.clamp(1, COUNT_MAX))
    }
}

fn half_life_ms(limits: &Limits) -> u64 {
    match limits.lfu_decay_time {
        0 => HALF_LIFE_MS_MAX,
        minutes => minutes.saturating_mul(60_000).min(HALF_LIFE_MS_MAX),
    }
}

/// When and how often a node's keys were used, in bounded memory. It takes none before the first use.
#[derive(Debug, Default)]
pub struct UseTable {
    /// A smaller table stays when a larger one replaces it, since other threads may still read it.
    tables: [OnceLock<Box<[AtomicU64]>>; TABLES_MAX],
    current: AtomicUsize,
}

impl UseTable {
    /// Grows until it has two slots for each of so many keys, or takes `bytes_max`. Only one thread may call this.
    pub fn make_room(&self, keys: u64, bytes_max: usize) {
        let slots = |table: usize| SLOTS_MIN << (2 * table);
        let fits = |table: usize| (0..=table).map(slots).sum::<usize>() * size_of::<AtomicU64>() <= bytes_max;
        let current = self.current.load(Relaxed);
        let larger = (current + 1..TABLES_MAX).take_while(|table| fits(*table) && (slots(table - 1) as u64) < 2 * keys);
        let Some(table) = larger.last() else { return };
        // A slot lacks the further bits of the hash, so it is copied to each place that they could name.
        let copies = self.slots().iter().cycle().take(slots(table)).map(|slot| AtomicU64::new(slot.load(Relaxed)));
        self.tables[table].get_or_init(|| copies.collect());
        self.current.store(table, Release);
    }

    fn slots(&self) -> &[AtomicU64] {
        self.tables[self.current.load(Acquire)].get_or_init(|| (0..SLOTS_MIN).map(|_| AtomicU64::new(0)).collect())
    }

    fn ways(&self, key: KeyHash) -> &[AtomicU64] {
        let slots = self.slots();
        &slots[(key.0 as usize).wrapping_mul(WAYS) & (slots.len() - 1)..][..WAYS]
    }

    fn find(&self, now_ms: u64, key: KeyHash) -> Option<(&AtomicU64, Use)> {
        self.ways(key).iter().find_map(|slot| {
            let packed = slot.load(Relaxed);
            (KeyHash(packed).fingerprint() == key.fingerprint()).then(|| Some((slot, Use::unpack(packed, now_ms)?)))?
        })
    }

    fn update(&self, now_ms: u64, half_life_ms: u64, key: KeyHash, change: impl FnOnce(Option<Use>) -> Use) {
        let worth = |slot: &&AtomicU64| Use::unpack(slot.load(Relaxed), now_ms).map(|it| it.forgotten_ms(half_life_ms));
        let (slot, before) = self.find(now_ms, key).unzip();
        let slot = slot.or_else(|| self.ways(key).iter().min_by_key(worth)).expect("there are ways");
        slot.store(change(before).pack(key), Relaxed);
    }
}

/// Records the uses of one range's keys, and remembers those that the other replicas have not heard of.
#[derive(Debug)]
pub struct UseRecorder {
    table: Arc<UseTable>,
    half_life_ms: u64,
    /// None if it only looks keys up.
    untold: Option<Mutex<Vec<KeyHash>>>,
}

impl UseRecorder {
    /// Without `records`, it ignores uses, and only looks keys up.
    pub fn new(table: Arc<UseTable>, limits: &Limits, records: bool) -> UseRecorder {
        UseRecorder { table, half_life_ms: half_life_ms(limits), untold: records.then(Mutex::default) }
    }

    pub(crate) fn half_life_ms(&self) -> u64 {
        self.half_life_ms
    }

    /// Records a use of the key with this head record.
    pub fn note(&self, now_ms: u64, data_key: &[u8]) {
        let (Some(untold), key) = (&self.untold, KeyHash::of(data_key)) else { return };
        self.table.update(now_ms, self.half_life_ms, key, |before| {
            if before.is_none_or(|before| before.at_ms / USES_TOLD_EVERY_MS != now_ms / USES_TOLD_EVERY_MS) {
                let mut untold = untold.lock().unwrap_or_else(PoisonError::into_inner);
                if untold.len() < UNTOLD_MAX {
                    untold.push(key);
                }
            }
            Use { at_ms: now_ms, count: before.map_or(0, |before| before.count_at(now_ms, self.half_life_ms)) + 1 }
        });
    }

    /// Records a use of each key of a command, if Redis does. The commands that a script calls count instead of the script.
    pub fn note_command(&self, now_ms: u64, db: u8, spec: &'static CommandSpec, args: &[Bytes]) {
        use CommandId::*;
        let only_looks = matches!(spec.id, Exists | Type | Ttl | PTtl | ExpireTime | PExpireTime | MemoryUsage)
            || spec.parent == Some(Object);
        if !only_looks && !matches!(spec.id, Del | Unlink) && spec.group != Group::Scripting {
            spec.keys(args).for_each(|name| self.note(now_ms, &key::encode_buf(db, name)));
        }
    }

    /// Takes in what another replica knows of a key.
    pub fn merge(&self, now_ms: u64, key: KeyHash, told: Use) {
        let told = Use { at_ms: told.at_ms.min(now_ms), ..told };
        self.table.update(now_ms, self.half_life_ms, key, |own| {
            let own = own.unwrap_or(told);
            let at_ms = own.at_ms.max(told.at_ms);
            Use { at_ms, count: own.count_at(at_ms, self.half_life_ms).max(told.count_at(at_ms, self.half_life_ms)) }
        });
    }

    /// The keys that were used since the last call.
    pub fn take_untold(&self) -> Vec<KeyHash> {
        let untold = self.untold.as_ref().map(|untold| untold.lock().unwrap_or_else(PoisonError::into_inner));
        untold.map(|mut untold| std::mem::take(&mut *untold)).unwrap_or_default()
    }

    /// What the table has of a key.
    pub fn get(&self, now_ms: u64, key: KeyHash) -> Option<Use> {
        self.table.find(now_ms, key).map(|(_, known)| known)
    }
}

/// The uses of a key that was last written at this date. That write is a use too, whatever the table has.
pub(crate) fn use_of(uses: Option<&UseRecorder>, now_ms: u64, key: KeyHash, written_ms: u64) -> Use {
    let known = uses.and_then(|uses| uses.get(now_ms, key)).unwrap_or(Use { at_ms: 0, count: 1 });
    Use { at_ms: known.at_ms.max(written_ms), ..known }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON_MS: u64 = 1_800_000_000_000;

    fn recorder() -> UseRecorder {
        UseRecorder::new(Arc::default(), &Limits::default(), true)
    }

    fn count(uses: &UseRecorder, now_ms: u64, key: &[u8]) -> Option<u32> {
        uses.get(now_ms, KeyHash::of(key)).map(|known| known.count_at(now_ms, uses.half_life_ms))
    }

    #[test]
    fn a_count_is_halved_each_minute() {
        let uses = recorder();
        (0..8).for_each(|_| uses.note(NOON_MS, b"key"));
        assert_eq!(
            [0, 1, 2, 4].map(|minutes| count(&uses, NOON_MS + minutes * 60_000, b"key")),
            [8, 4, 2, 0].map(Some)
        );
        assert_eq!(count(&uses, NOON_MS, b"other"), None);
    }

    #[test]
    fn the_last_use_decides_between_similar_counts() {
        let score = |count, at_ms| Use { at_ms, count }.forgotten_ms(60_000);
        assert!(score(11, NOON_MS) < score(3, NOON_MS + 1_000));
        assert!(score(2, NOON_MS + 1_000) < score(3, NOON_MS) && score(11, NOON_MS + 1_000) < score(12, NOON_MS));
    }

    #[test]
    fn the_frequency_grows_as_in_redis() {
        // The table in redis.conf says 10, 18 and 142 for a hundred, a thousand and a hundred thousand hits.
        let frequency = |count| Use { at_ms: NOON_MS, count }.frequency(NOON_MS, &Limits::default());
        assert_eq!([1, 2, 100, 1_000, 100_000].map(frequency), [5, 6, 9, 19, 146]);
        assert_eq!(Use { at_ms: NOON_MS, count: 1 }.frequency(NOON_MS + 120_000, &Limits::default()), 3);
    }

    #[test]
    fn keys_that_are_used_often_stay_in_a_table_that_is_far_too_small() {
        let (uses, hot) = (recorder(), || (0..1_000_u32).map(u32::to_be_bytes));
        (0..3).for_each(|_| hot().for_each(|key| uses.note(NOON_MS, &key)));
        (0..10 * SLOTS_MIN as u64).for_each(|cold| uses.note(NOON_MS + 1_000, &cold.to_be_bytes()));
        assert!(hot().all(|key| count(&uses, NOON_MS + 1_000, &key) >= Some(3)));
        assert_eq!((uses.table.slots().len(), uses.take_untold().len()), (SLOTS_MIN, UNTOLD_MAX));
    }

    #[test]
    fn a_table_grows_within_its_memory_and_forgets_nothing() {
        let uses = recorder();
        (0..1_000_u32).for_each(|key| uses.note(NOON_MS, &key.to_be_bytes()));
        uses.table.make_room(SLOTS_MIN as u64 / 2, usize::MAX);
        assert_eq!(uses.table.slots().len(), SLOTS_MIN);
        uses.table.make_room(1 << 40, 4 << 20);
        assert_eq!(uses.table.slots().len(), 4 * SLOTS_MIN);
        assert!((0..1_000_u32).all(|key| count(&uses, NOON_MS, &key.to_be_bytes()) == Some(1)));
    }

    #[test]
    fn a_use_that_is_told_twice_or_from_a_fast_clock_counts_once_and_now() {
        let (uses, key) = (recorder(), KeyHash::of(b"key"));
        (0..2).for_each(|_| uses.merge(NOON_MS, key, Use { at_ms: u64::MAX, count: 7 }));
        assert_eq!(uses.get(NOON_MS, key), Some(Use { at_ms: NOON_MS, count: 7 }));
        assert_eq!(uses.get(NOON_MS - 1_600, key), Some(Use { at_ms: NOON_MS - 1_600, count: 7 }));
        assert_eq!(uses.take_untold(), []);
    }
}
