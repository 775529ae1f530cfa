//! [`Stamp`]: the hybrid logical time of a log entry, and the base for the versions of its keys.

/// Hybrid-logical timestamp: milliseconds since the Unix epoch in the upper 44 bits, a counter in the lower 20.
///
/// Every entry of a range has a stamp, and stamps increase along the log. The n-th key written by an entry (from 0)
/// gets the *version* `stamp + n`. So an entry's stamp must be above the last version of the previous entry, as
/// [`Stamp::next`] ensures. 44 bits of milliseconds last until the year 2527. 20 bits count a million keys written
/// within one millisecond; beyond that the counter overflows into the time, which then runs slightly ahead.
///
/// Stamps never fall, so a wrong date can leave their time far ahead. An operator then resets the time, which begins a new *era*: its
/// stamps are above all earlier ones, and follow the date again. The eras from 1 on take the place of the years 2179 to 2248:
///
/// ```text
/// 011 | era - 1: 4 bits | milliseconds: 42 bits | counter: 15 bits
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp(u64);

/// The first stamp of era 1. The last era ends at 2^63, since clients get versions as signed integers.
const ERAS_START: u64 = 3 << 61;
const ERA_LOGICAL_BITS: u32 = 15;
/// Enough until the year 2109.
const ERA_MS_BITS: u32 = 42;
const ERA_SHIFT: u32 = ERA_MS_BITS + ERA_LOGICAL_BITS;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

impl Stamp {
    /// Lower than every entry's stamp.
    pub const ZERO: Stamp = Stamp(0);

    /// The last era.
    pub const ERA_MAX: u64 = 16;

    /// Bits of the logical counter in era 0.
    pub const LOGICAL_BITS: u32 = 20;

    /// The latest representable time.
    pub const MS_MAX: u64 = u64::MAX >> Self::LOGICAL_BITS;

    /// The first stamp of a millisecond in era 0. To compare it with stamps of a log, use [`Stamp::with_ms`].
    ///
    /// # Panics
    /// If `ms` is above [`Stamp::MS_MAX`], which is in the year 2527.
    pub fn from_ms(ms: u64) -> Stamp {
        assert!(ms <= Self::MS_MAX, "time {ms} ms does not fit a stamp");
        Stamp(ms << Self::LOGICAL_BITS)
    }

    /// Decodes a stored stamp.
    pub fn from_u64(raw: u64) -> Stamp {
        Stamp(raw)
    }

    /// The stored form; also the version of the first key written at this stamp.
    pub fn as_u64(self) -> u64 {
        self.0
    }

    /// The time in milliseconds since the Unix epoch. It falls only where a new era begins.
    #[inline]
    pub fn ms(self) -> u64 {
        if self.era() == 0 { self.0 >> Self::LOGICAL_BITS } else { (self.0 >> ERA_LOGICAL_BITS) % (1 << ERA_MS_BITS) }
    }

    /// The logical counter within the millisecond.
    pub fn counter(self) -> u64 {
        self.0 % (1 << if self.era() == 0 { Self::LOGICAL_BITS } else { ERA_LOGICAL_BITS })
    }

    /// How often the time was reset before this stamp.
    #[inline]
    pub fn era(self) -> u64 {
        let since_first = self.0.wrapping_sub(ERAS_START) >> ERA_SHIFT;
        if since_first < Self::ERA_MAX { since_first + 1 } else { 0 }
    }

    /// The lowest stamp of an era; none above [`Stamp::ERA_MAX`].
    pub fn first_of_era(era: u64) -> Option<Stamp> {
        match era {
            0 => Some(Stamp::ZERO),
            1..=Self::ERA_MAX => Some(Stamp(ERAS_START + ((era - 1) << ERA_SHIFT))),
            _ => None,
        }
    }

    /// The first stamp of a millisecond in this stamp's era. A time beyond the era's last day counts as that day, so that no date leads into
    /// the next era.
    #[inline]
    pub fn with_ms(self, ms: u64) -> Stamp {
        if self.era() == 0 {
            return Stamp(ms.min((ERAS_START >> Self::LOGICAL_BITS) - DAY_MS) << Self::LOGICAL_BITS);
        }
        Stamp(((self.0 >> ERA_SHIFT) << ERA_SHIFT) + (ms.min((1 << ERA_MS_BITS) - DAY_MS) << ERA_LOGICAL_BITS))
    }

    /// The stamp of the next entry: at or after `now_ms`, and above `last_used`, the last version assigned (or the last
    /// stamp if there was none). If the clock steps back, only the counter advances.
    pub fn next(last_used: u64, now_ms: u64) -> Stamp {
        let above = Stamp(last_used.checked_add(1).expect("stamps end in the year 2527"));
        above.with_ms(now_ms).max(above)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_follows_the_clock_and_never_goes_back() {
        let first = Stamp::next(0, 1_000);
        assert_eq!((first.ms(), first), (1_000, Stamp::from_ms(1_000)));
        let same_ms = Stamp::next(first.as_u64() + 2, 1_000);
        assert_eq!(same_ms.as_u64(), first.as_u64() + 3);
        let clock_stepped_back = Stamp::next(same_ms.as_u64(), 10);
        assert_eq!(clock_stepped_back.as_u64(), same_ms.as_u64() + 1);
        assert_eq!(clock_stepped_back.ms(), 1_000);
        assert_eq!(Stamp::next(clock_stepped_back.as_u64(), 1_001), Stamp::from_ms(1_001));
    }

    #[test]
    fn each_era_follows_the_date_above_all_earlier_stamps() {
        const DATE_MS: u64 = 1_800_000_000_000;
        let mut last = Stamp::next(0, u64::MAX);
        assert_eq!(last.era(), 0, "no date begins an era");
        for era in 1..=Stamp::ERA_MAX {
            let first = Stamp::next(Stamp::first_of_era(era).unwrap().as_u64(), DATE_MS);
            let second = Stamp::next(first.as_u64() + 6, DATE_MS - 1);
            assert!(first > last);
            assert_eq!((second.era(), second.ms(), second.counter()), (era, DATE_MS, 7));
            last = Stamp::next(second.as_u64(), u64::MAX);
            assert!(last.era() == era && i64::try_from(last.as_u64()).is_ok());
        }
        assert_eq!(Stamp::first_of_era(Stamp::ERA_MAX + 1), None);
        assert_eq!(Stamp::from_ms(Stamp::MS_MAX).ms(), Stamp::MS_MAX);
    }

    #[test]
    fn a_full_counter_carries_into_the_time() {
        let last_of_ms = Stamp::from_ms(8).as_u64() - 1;
        assert_eq!(Stamp::from_u64(last_of_ms).ms(), 7);
        assert_eq!(Stamp::next(last_of_ms, 7), Stamp::from_ms(8));
    }
}
