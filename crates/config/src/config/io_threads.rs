//! The number of I/O threads.

use anyhow::ensure;

const IO_THREADS_MAX: usize = 64;

/// The default stops here: the cache's lock has no more shards, and one loop does all writes.
const DEFAULT_MAX: usize = 8;

/// The setting, or else a number for the cores that the process may use by its affinity and its cgroup.
pub(super) fn resolve(setting: Option<usize>) -> anyhow::Result<usize> {
    let threads = setting.unwrap_or_else(|| default_for(std::thread::available_parallelism().map_or(1, usize::from)));
    ensure!(threads <= IO_THREADS_MAX, "io_threads must be from 0 to {IO_THREADS_MAX}, not {threads}");
    Ok(threads)
}

/// Half of the cores: the loop, the log and RocksDB need the others. A single thread would only move the work.
fn default_for(cores: usize) -> usize {
    if cores < 4 { 0 } else { (cores / 2).min(DEFAULT_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_follows_the_cores() {
        assert_eq!([1, 2, 3, 4, 8, 16, 96].map(default_for), [0, 0, 0, 2, 4, 8, 8]);
        assert!(resolve(Some(65)).is_err());
    }
}
