//! [`Policy`]: which keys are evicted when the data has reached `maxmemory`.

/// The values of Redis's `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// Evict nothing; refuse writes that grow the data.
    #[default]
    NoEviction,
    /// Any key.
    AllRandom,
    /// The least recently used key.
    AllLru,
    /// The least frequently used key.
    AllLfu,
    /// Any key with an expiry.
    VolatileRandom,
    /// The least recently used key with an expiry.
    VolatileLru,
    /// The least frequently used key with an expiry.
    VolatileLfu,
    /// The key that expires next.
    VolatileTtl,
}

impl Policy {
    const NAMES: [(Policy, &str); 8] = [
        (Policy::NoEviction, "noeviction"),
        (Policy::AllRandom, "allkeys-random"),
        (Policy::AllLru, "allkeys-lru"),
        (Policy::AllLfu, "allkeys-lfu"),
        (Policy::VolatileRandom, "volatile-random"),
        (Policy::VolatileLru, "volatile-lru"),
        (Policy::VolatileLfu, "volatile-lfu"),
        (Policy::VolatileTtl, "volatile-ttl"),
    ];

    /// Parses a policy name.
    pub fn named(name: &[u8]) -> Option<Policy> {
        Policy::NAMES.iter().find(|(_, known)| known.as_bytes().eq_ignore_ascii_case(name)).map(|(policy, _)| *policy)
    }

    /// The name used by Redis.
    pub fn name(self) -> &'static str {
        Policy::NAMES.iter().find(|(policy, _)| *policy == self).map_or("noeviction", |(_, name)| name)
    }

    /// Whether it depends on how often keys are used.
    pub fn counts_uses(self) -> bool {
        matches!(self, Policy::AllLfu | Policy::VolatileLfu)
    }

    /// Whether it depends on when keys were used.
    pub fn looks_at_use(self) -> bool {
        matches!(self, Policy::AllLru | Policy::VolatileLru) || self.counts_uses()
    }

    /// Whether only keys with an expiry are evicted.
    pub(crate) fn is_volatile(self) -> bool {
        matches!(self, Policy::VolatileRandom | Policy::VolatileLru | Policy::VolatileLfu | Policy::VolatileTtl)
    }
}
