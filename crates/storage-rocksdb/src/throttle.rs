//! The rate of writes that lets compactions catch up, so that a long load slows down instead of stopping.
//!
//! RocksDB's own slowdown works only for writers that may block. It charges a refused write as if it had been delayed, so each retry
//! postpones the next, and no write succeeds until the compaction has ended. So its slowdown is set to begin only at its full stop, and
//! the node paces itself by [`write_rate_max`].

/// RocksDB refuses all writes with so many tables in level 0, or so many bytes that wait for compactions.
pub(crate) const LEVEL_0_TABLES_MAX: u64 = 64;
pub(crate) const PENDING_BYTES_MAX: u64 = 256 << 30;

/// Writes are paced from half of either limit on. A snapshot can add about 30 tables to level 0 at once.
const PACED_FROM_TABLES: u64 = LEVEL_0_TABLES_MAX / 2;

/// The rate begins here, and each further table multiplies it by this factor.
const FIRST_BYTES_PER_SECOND: f64 = (128 << 20) as f64;
const FACTOR_PER_TABLE: f64 = 0.8;

/// Bytes per second; `None` if compactions keep up.
pub(crate) fn write_rate_max(level_0_tables: u64, pending_bytes: u64) -> Option<u64> {
    let tables = level_0_tables.max(pending_bytes / (PENDING_BYTES_MAX / LEVEL_0_TABLES_MAX));
    let excess = tables.min(LEVEL_0_TABLES_MAX).checked_sub(PACED_FROM_TABLES)?;
    Some((FIRST_BYTES_PER_SECOND * FACTOR_PER_TABLE.powi(excess as i32)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_falls_with_the_backlog_but_never_to_zero() {
        assert_eq!(write_rate_max(31, 127 << 30), None);
        assert_eq!([write_rate_max(32, 0), write_rate_max(0, 128 << 30)], [Some(128 << 20); 2]);
        assert!((32..64).all(|tables| write_rate_max(tables + 1, 0) < write_rate_max(tables, 0)));
        assert!(matches!(write_rate_max(u64::MAX, u64::MAX), Some(100_000..200_000)));
    }
}
