//! [`PerDatabase`] and [`DatabaseSet`]: values and sets for up to 256 databases. Both cost a cluster only as much as the databases that
//! it uses.

use std::ops::{BitOr, Index, IndexMut, Sub};

use dstore_resp::{DATABASES, DatabaseCount};
use smallvec::SmallVec;

const INLINE: usize = DATABASES as usize;

/// A value for each database, by default a number. It stores the first 16 without an allocation, and grows when a later one is written.
#[derive(Debug)]
pub struct PerDatabase<T = u64>(SmallVec<[T; INLINE]>);

impl<T: Copy + Default + PartialEq> PerDatabase<T> {
    /// The value of a database; the default if it was never written.
    #[inline]
    pub fn get(&self, db: u8) -> T {
        self.0.get(usize::from(db)).copied().unwrap_or_default()
    }

    /// The value of a database, to change it.
    #[inline]
    pub fn get_mut(&mut self, db: u8) -> &mut T {
        if usize::from(db) >= self.0.len() {
            self.grow_to(db);
        }
        &mut self.0[usize::from(db)]
    }

    #[cold]
    fn grow_to(&mut self, db: u8) {
        self.0.resize(usize::from(db) + 1, T::default());
    }

    /// The values of the first 16 databases, and of further ones up to the last that does not have the default. Messages carry this form.
    #[inline]
    pub fn values(&self) -> &[T] {
        let further = self.0[INLINE..].iter().rposition(|value| *value != T::default()).map_or(0, |last| last + 1);
        &self.0[..INLINE + further]
    }

    /// The databases of [`PerDatabase::values`].
    pub fn count(&self) -> DatabaseCount {
        DatabaseCount::up_to((self.values().len() - 1) as u8)
    }

    /// Those values, each with its database.
    pub fn iter(&self) -> impl Iterator<Item = (u8, T)> {
        self.values().iter().enumerate().map(|(db, value)| (db as u8, *value))
    }

    /// Converts each value. `convert` must turn the default into the default.
    pub fn map<U: Copy + Default + PartialEq>(&self, convert: impl Fn(T) -> U) -> PerDatabase<U> {
        self.values().iter().copied().map(convert).collect()
    }

    /// Combines each value with that of `other`. `combine` must keep a value if the other is the default.
    #[inline]
    pub fn merge(&mut self, other: &PerDatabase<T>, combine: impl Fn(T, T) -> T) {
        if other.0.len() > self.0.len() {
            self.0.resize(other.0.len(), T::default());
        }
        for (own, other) in self.0.iter_mut().zip(&other.0) {
            *own = combine(*own, *other);
        }
    }

    /// Gives these databases the default.
    pub fn clear(&mut self, databases: DatabaseSet) {
        for db in databases.iter() {
            let Some(value) = self.0.get_mut(usize::from(db)) else { break };
            *value = T::default();
        }
    }
}

impl PerDatabase {
    /// The sum over all databases.
    pub fn total(&self) -> u64 {
        self.0.iter().copied().fold(0, u64::saturating_add)
    }
}

impl<T: Copy + Default> Default for PerDatabase<T> {
    #[inline]
    fn default() -> PerDatabase<T> {
        PerDatabase(SmallVec::from_buf([T::default(); INLINE]))
    }
}

impl<T: Copy> Clone for PerDatabase<T> {
    #[inline]
    fn clone(&self) -> PerDatabase<T> {
        // A derived clone would copy the values one by one.
        PerDatabase(self.0[..].try_into().map_or_else(|_| SmallVec::from_slice(&self.0), SmallVec::from_buf))
    }
}

impl<T: Copy + Default + PartialEq> PartialEq for PerDatabase<T> {
    #[inline]
    fn eq(&self, other: &PerDatabase<T>) -> bool {
        self.values() == other.values()
    }
}

impl<T: Copy + Default + Eq> Eq for PerDatabase<T> {}

/// Takes the values from database 0 on. Missing ones are the default, and those beyond the last database are ignored.
impl<T: Copy + Default> FromIterator<T> for PerDatabase<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> PerDatabase<T> {
        let mut values = SmallVec::from_iter(values.into_iter().take(DatabaseCount::MAX.get()));
        values.resize(values.len().max(INLINE), T::default());
        PerDatabase(values)
    }
}

impl Index<u8> for PerDatabase {
    type Output = u64;

    #[inline]
    fn index(&self, db: u8) -> &u64 {
        self.0.get(usize::from(db)).unwrap_or(&0)
    }
}

impl IndexMut<u8> for PerDatabase {
    #[inline]
    fn index_mut(&mut self, db: u8) -> &mut u64 {
        self.get_mut(db)
    }
}

/// A set of databases. Bit n of word w stands for database 64 w + n.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSet([u64; 4]);

impl DatabaseSet {
    /// No database.
    pub const NONE: DatabaseSet = DatabaseSet([0; 4]);

    /// One database.
    #[inline]
    pub fn of(db: u8) -> DatabaseSet {
        let mut set = DatabaseSet::NONE;
        set.0[usize::from(db / 64)] = 1 << (db % 64);
        set
    }

    /// All databases of a cluster that has so many.
    #[inline]
    pub fn all(count: DatabaseCount) -> DatabaseSet {
        DatabaseSet([0, 64, 128, 192].map(|first| {
            let members = count.get().saturating_sub(first) as u32;
            1_u64.checked_shl(members).map_or(u64::MAX, |next| next - 1)
        }))
    }

    /// The set whose databases are all below 16, with a bit for each.
    pub fn from_low_bits(bits: u16) -> DatabaseSet {
        DatabaseSet([bits.into(), 0, 0, 0])
    }

    /// A bit for each of its databases below 16.
    pub fn low_bits(self) -> u16 {
        self.0[0] as u16
    }

    /// Whether a database is in it.
    #[inline]
    pub fn has(&self, db: u8) -> bool {
        self.0[usize::from(db / 64)] >> (db % 64) & 1 != 0
    }

    /// Whether it has no database.
    #[inline]
    pub fn is_empty(self) -> bool {
        self == DatabaseSet::NONE
    }

    /// Whether it shares a database with `other`.
    #[inline]
    pub fn overlaps(self, other: DatabaseSet) -> bool {
        self - other != self
    }

    /// Its databases, ascending.
    pub fn iter(mut self) -> impl Iterator<Item = u8> {
        std::iter::from_fn(move || {
            let (at, word) = self.0.iter_mut().enumerate().find(|(_, word)| **word != 0)?;
            let bit = word.trailing_zeros();
            *word &= *word - 1;
            Some(at as u8 * 64 + bit as u8)
        })
    }

    /// The sum of their numbers.
    pub fn sum(self, numbers: &PerDatabase) -> u64 {
        numbers.iter().filter(|(db, _)| self.has(*db)).fold(0, |sum, (_, more)| sum.saturating_add(more))
    }
}

impl BitOr for DatabaseSet {
    type Output = DatabaseSet;

    #[inline]
    fn bitor(self, other: DatabaseSet) -> DatabaseSet {
        DatabaseSet(std::array::from_fn(|at| self.0[at] | other.0[at]))
    }
}

impl Sub for DatabaseSet {
    type Output = DatabaseSet;

    #[inline]
    fn sub(self, other: DatabaseSet) -> DatabaseSet {
        DatabaseSet(std::array::from_fn(|at| self.0[at] & !other.0[at]))
    }
}

impl FromIterator<DatabaseSet> for DatabaseSet {
    fn from_iter<I: IntoIterator<Item = DatabaseSet>>(sets: I) -> DatabaseSet {
        sets.into_iter().fold(DatabaseSet::NONE, BitOr::bitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_holds_any_of_the_databases() {
        for last in 0..=u8::MAX {
            let (all, one) = (DatabaseSet::all(DatabaseCount::up_to(last)), DatabaseSet::of(last));
            assert!(all.iter().eq(0..=last) && (all - one).iter().eq(0..last));
            assert!(all.has(last) && all.overlaps(one) && !(all - one).overlaps(one));
        }
    }

    #[test]
    fn numbers_grow_with_the_databases_in_use() {
        let mut numbers = PerDatabase::<u64>::default();
        (numbers[3], numbers[255]) = (1, 2);
        assert_eq!((numbers.values().len(), numbers.total(), numbers.iter().last()), (256, 3, Some((255, 2))));
        assert_eq!(DatabaseSet::of(255).sum(&numbers.clone()), 2);
        numbers.clear(DatabaseSet::of(255));
        assert_eq!((numbers.values().len(), numbers[200]), (16, 0));
        assert_eq!(numbers, PerDatabase::from_iter([0, 0, 0, 1]));
    }
}
