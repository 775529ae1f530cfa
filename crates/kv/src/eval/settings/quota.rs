//! [`Quota`]: a limit for the size of some databases, and the policy that keeps it. `maxmemory-db` gives a database a quota of its
//! own; all others share `maxmemory`.

use std::fmt;
use std::ops::BitOr;

use dstore_call::DATABASES;

use super::policy::Policy;
use super::tuning::parse_bytes;

/// A number for each database.
pub type PerDatabase = [u64; DATABASES as usize];

/// What counts as the size of no data at all. So a limit of 1 refuses every write, as in Redis: tests of applications rely on it.
const EMPTY_BYTES: u64 = 100;

/// A set of databases. Bit n stands for database n.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSet(pub u16);

impl DatabaseSet {
    /// No database.
    pub const NONE: DatabaseSet = DatabaseSet(0);
    /// Every database.
    pub const ALL: DatabaseSet = DatabaseSet(u16::MAX >> (u16::BITS - DATABASES as u32));

    /// One database; none if there is no such database.
    #[inline]
    pub fn of(db: u8) -> DatabaseSet {
        DatabaseSet(1_u16.checked_shl(db.into()).unwrap_or(0))
    }

    /// Whether a database is in it.
    #[inline]
    pub fn has(self, db: u8) -> bool {
        self.0 & DatabaseSet::of(db).0 != 0
    }

    /// Whether it has no database.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Its databases, ascending.
    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..DATABASES).filter(move |db| self.has(*db))
    }

    /// The sum of their numbers. Missing numbers are 0.
    pub fn sum(self, numbers: &[u64]) -> u64 {
        (0..DATABASES).zip(numbers).filter(|(db, _)| self.has(*db)).fold(0, |sum, (_, more)| sum.saturating_add(*more))
    }
}

impl BitOr for DatabaseSet {
    type Output = DatabaseSet;

    fn bitor(self, other: DatabaseSet) -> DatabaseSet {
        DatabaseSet(self.0 | other.0)
    }
}

impl FromIterator<DatabaseSet> for DatabaseSet {
    fn from_iter<I: IntoIterator<Item = DatabaseSet>>(sets: I) -> DatabaseSet {
        sets.into_iter().fold(DatabaseSet::NONE, BitOr::bitor)
    }
}

/// A limit and an eviction policy for some databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// The databases whose sizes count together.
    pub databases: DatabaseSet,
    /// 0 for no limit.
    pub bytes_max: u64,
    /// What happens at the limit.
    pub policy: Policy,
}

impl Quota {
    /// By how many bytes its databases are too large, if all databases have these sizes and grow by `more`.
    pub fn excess(&self, sizes: &PerDatabase, more: u64) -> u64 {
        match self.bytes_max {
            0 => 0,
            bytes_max => self.databases.sum(sizes).saturating_add(EMPTY_BYTES + more).saturating_sub(bytes_max),
        }
    }

    /// Whether keys are ever evicted for it.
    pub fn evicts(&self) -> bool {
        self.bytes_max > 0 && self.policy != Policy::NoEviction
    }
}

/// The value of `maxmemory-db`: quotas of one database each, in the order of the databases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseQuotas(Vec<Quota>);

impl DatabaseQuotas {
    /// Parses entries such as `1 4gb allkeys-lru 2 1gb noeviction`.
    pub(crate) fn parse(text: &[u8]) -> Result<DatabaseQuotas, String> {
        let words = Vec::from_iter(text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()));
        let (entries, []) = words.as_chunks() else {
            return Err("each entry needs a database, a size and a policy, such as \"1 4gb allkeys-lru\"".to_owned());
        };
        let mut quotas: Vec<Quota> = Vec::new();
        for [db, bytes, policy] in entries {
            let db = std::str::from_utf8(db).ok().and_then(|db| db.parse().ok()).filter(|db| *db < DATABASES);
            let db = db.ok_or_else(|| format!("a database must be a number from 0 to {}", DATABASES - 1))?;
            if quotas.iter().any(|quota| quota.databases.has(db)) {
                return Err(format!("database {db} has two entries"));
            }
            quotas.push(Quota {
                databases: DatabaseSet::of(db),
                bytes_max: parse_bytes(bytes)
                    .ok_or_else(|| format!("the size of database {db} must be a memory value"))?,
                policy: Policy::named(policy).ok_or_else(|| {
                    format!("the policy of database {db} must be one of the following: {}", Policy::names())
                })?,
            });
        }
        quotas.sort_by_key(|quota| quota.databases.0);
        Ok(DatabaseQuotas(quotas))
    }

    /// The entries.
    #[inline]
    pub fn all(&self) -> &[Quota] {
        &self.0
    }

    /// The databases without an entry.
    pub(crate) fn others(&self) -> DatabaseSet {
        DatabaseSet(DatabaseSet::ALL.0 & !self.0.iter().map(|quota| quota.databases).collect::<DatabaseSet>().0)
    }
}

impl fmt::Display for DatabaseQuotas {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry = |it: &Quota| format!("{} {} {}", it.databases.0.trailing_zeros(), it.bytes_max, it.policy.name());
        out.write_str(&Vec::from_iter(self.0.iter().map(entry)).join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_may_come_in_any_order_and_spelling() {
        let quotas = DatabaseQuotas::parse(b" 2 1GB NoEviction\t1  4mb allkeys-lru\r\n").unwrap();
        assert_eq!(quotas.to_string(), "1 4194304 allkeys-lru 2 1073741824 noeviction");
        assert_eq!(Vec::from_iter(quotas.others().iter().take(2)), [0, 3]);
        assert_eq!(DatabaseQuotas::parse(b"").unwrap().others(), DatabaseSet::ALL);
    }

    #[test]
    fn a_wrong_entry_is_named() {
        let error = |text: &str| DatabaseQuotas::parse(text.as_bytes()).unwrap_err();
        assert!(error("1 4gb").starts_with("each entry needs"));
        assert_eq!(error("16 4gb noeviction"), "a database must be a number from 0 to 15");
        assert_eq!(error("1 much noeviction"), "the size of database 1 must be a memory value");
        assert!(error("1 4gb lru").starts_with("the policy of database 1 must be one of"));
        assert_eq!(error("1 1gb noeviction 1 2gb noeviction"), "database 1 has two entries");
    }
}
