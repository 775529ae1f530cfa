//! [`Quota`]: a limit for the size of some databases, and the policy that keeps it. `maxmemory-db` gives a database a quota of its
//! own; all others share `maxmemory`.

use std::fmt;

use dstore_resp::DatabaseCount;

use super::policy::Policy;
use super::tuning::parse_bytes;
use crate::eval::databases::{DatabaseSet, PerDatabase};

/// What counts as the size of no data at all. So a limit of 1 refuses every write, as in Redis: tests of applications rely on it.
const EMPTY_BYTES: u64 = 100;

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

    /// The number by which messages name the quota. The quotas of a cluster share no database, so their numbers differ.
    pub fn id(&self) -> u32 {
        match self.databases.low_bits() {
            0 => self.databases.iter().next().map_or(0, |first| u32::from(first) << u16::BITS),
            bits => bits.into(),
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
    /// Parses entries such as `1 4gb allkeys-lru 2 1gb noeviction`, for a cluster with `count` databases.
    pub(crate) fn parse(text: &[u8], count: DatabaseCount) -> Result<DatabaseQuotas, String> {
        let words = Vec::from_iter(text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()));
        let (entries, []) = words.as_chunks() else {
            return Err("each entry needs a database, a size and a policy, such as \"1 4gb allkeys-lru\"".to_owned());
        };
        let mut quotas: Vec<Quota> = Vec::new();
        for [db, bytes, policy] in entries {
            let db = std::str::from_utf8(db).ok().and_then(|db| count.database(db.parse::<u8>().ok()?));
            let db = db.ok_or_else(|| format!("a database must be a number from 0 to {}", count.last()))?;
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
        quotas.sort_by_key(|quota| quota.databases.iter().next());
        Ok(DatabaseQuotas(quotas))
    }

    /// The entries.
    #[inline]
    pub fn all(&self) -> &[Quota] {
        &self.0
    }

    /// The databases without an entry.
    pub(crate) fn others(&self, count: DatabaseCount) -> DatabaseSet {
        DatabaseSet::all(count) - self.0.iter().map(|quota| quota.databases).collect()
    }
}

impl fmt::Display for DatabaseQuotas {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry = |it: &Quota| Some(format!("{} {} {}", it.databases.iter().next()?, it.bytes_max, it.policy.name()));
        out.write_str(&Vec::from_iter(self.0.iter().filter_map(entry)).join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_may_come_in_any_order_and_spelling() {
        let count = DatabaseCount::default();
        let quotas = DatabaseQuotas::parse(b" 2 1GB NoEviction\t1  4mb allkeys-lru\r\n", count).unwrap();
        assert_eq!(quotas.to_string(), "1 4194304 allkeys-lru 2 1073741824 noeviction");
        assert_eq!(Vec::from_iter(quotas.others(count).iter().take(2)), [0, 3]);
        assert_eq!(DatabaseQuotas::parse(b"", count).unwrap().others(count), DatabaseSet::all(count));
    }

    #[test]
    fn further_databases_have_quotas_with_numbers_of_their_own() {
        let quotas =
            DatabaseQuotas::parse(b"255 1 noeviction 16 2 noeviction 3 3 noeviction", DatabaseCount::MAX).unwrap();
        assert_eq!(quotas.to_string(), "3 3 noeviction 16 2 noeviction 255 1 noeviction");
        assert_eq!(Vec::from_iter(quotas.all().iter().map(Quota::id)), [8, 16 << 16, 255 << 16]);
        assert_eq!(quotas.others(DatabaseCount::MAX).iter().count(), 253);
    }

    #[test]
    fn a_wrong_entry_is_named() {
        let error = |text: &str| DatabaseQuotas::parse(text.as_bytes(), DatabaseCount::default()).unwrap_err();
        assert!(error("1 4gb").starts_with("each entry needs"));
        assert_eq!(error("16 4gb noeviction"), "a database must be a number from 0 to 15");
        assert_eq!(error("1 much noeviction"), "the size of database 1 must be a memory value");
        assert!(error("1 4gb lru").starts_with("the policy of database 1 must be one of"));
        assert_eq!(error("1 1gb noeviction 1 2gb noeviction"), "database 1 has two entries");
    }
}
