//! File descriptors: the limit of this process, and its distribution among files, peers and clients.
//!
//! A node that cannot open a file must stop. So clients only get the descriptors that files do not need.

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::config::Config;

/// The engine may keep a table file open for so much of the node's memory. An open table pins a small part of that. Other tables are
/// reopened when they are read, which more than doubles the cost of the read.
const MEMORY_BYTES_PER_TABLE: usize = 128 << 10;

/// So many open tables are allowed with any memory. Further ones only get the descriptors that clients leave over.
const TABLES_USUAL: usize = 512;
const TABLES_MIN: usize = 64;

/// Everything else besides tables, the log, peers and clients: files being flushed, compacted or received with a
/// snapshot, locks, the ballast, monitoring connections, inherited descriptors.
const OTHERS: usize = 128;

/// A node does not start with room for fewer clients than this, unless it was configured for fewer.
const CLIENTS_MIN: usize = 16;

/// The distribution of the descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// Maximum number of clients.
    pub clients: usize,
    /// Maximum number of table files that the engine keeps open.
    pub tables: usize,
}

/// Raises the soft limit of open files to the hard limit and distributes it. Logs a warning if fewer than `clients_max`
/// clients fit.
///
/// # Errors
///
/// There are not enough descriptors.
pub fn share_out(config: &Config, peers: usize) -> anyhow::Result<Shares> {
    let limit = raise_limit();
    let shares = share_of(limit, config, peers).map_err(anyhow::Error::msg)?;
    if shares.clients < config.node.clients_max {
        tracing::warn!(
            "clients_max is {}, but the limit of {limit} open files (ulimit -n) has room for {} clients: more are refused",
            config.node.clients_max,
            shares.clients
        );
    }
    Ok(shares)
}

/// How many clients a node with this configuration could have, and the limit of open files that decides it.
///
/// # Errors
///
/// There are not enough descriptors for a node.
pub fn clients_possible(config: &Config) -> Result<(usize, usize), String> {
    let limit =
        getrlimit(Resource::Nofile).maximum.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    let shares = share_of(limit, config, config.cluster.peers.len())?;
    Ok((shares.clients, limit))
}

fn share_of(limit: usize, config: &Config, peers: usize) -> Result<Shares, String> {
    // The maximum size of the log: between two flushes it grows by half of log_bytes_max.
    let segments = (dstore_node::LOG_RETENTION_FLUSHES_MAX * config.node.log_bytes_max / 2)
        .div_ceil(config.node.log_segment_bytes)
        + 4;
    share(limit, config.node.clients_max, segments + peers, config.node.memory_bytes_max)
}

/// Raises the limit of open files. Returns the new one.
fn raise_limit() -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        let before = limit.current;
        limit.current = limit.maximum;
        if let Err(error) = setrlimit(Resource::Nofile, limit) {
            tracing::warn!("cannot raise the limit of open files to the hard one: {error}");
            limit.current = before;
        }
    }
    limit.current.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

/// Distributes `limit` descriptors, of which log and peers need `reserved`.
fn share(limit: usize, clients_max: usize, reserved: usize, memory_bytes: usize) -> Result<Shares, String> {
    let least = clients_max.min(CLIENTS_MIN);
    let needed = OTHERS + reserved + TABLES_MIN + least;
    if limit < needed {
        return Err(format!(
            "this process may open {limit} files; a node needs {needed}, for its data, log and peers and {least} clients: \
             raise the hard limit (ulimit -Hn, LimitNOFILE of systemd, --ulimit nofile of docker)"
        ));
    }
    let rest = limit - OTHERS - reserved;
    let tables_max = (memory_bytes / MEMORY_BYTES_PER_TABLE).max(TABLES_USUAL);
    let tables = rest.saturating_sub(clients_max).clamp((rest / 4).clamp(TABLES_MIN, TABLES_USUAL), tables_max);
    Ok(Shares { clients: clients_max.min(rest - tables), tables })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_what_the_files_leave_over() {
        assert_eq!(share(1 << 20, 10_000, 100, 64 << 20), Ok(Shares { clients: 10_000, tables: TABLES_USUAL }));
        assert_eq!(share(usize::MAX, 10_000, 100, 64 << 20), Ok(Shares { clients: 10_000, tables: TABLES_USUAL }));
        assert_eq!(share(1024, 10_000, 100, 64 << 20), Ok(Shares { clients: 597, tables: 199 }));
        assert_eq!(share(1024, 300, 100, 64 << 20), Ok(Shares { clients: 300, tables: 496 }));
    }

    #[test]
    fn more_memory_keeps_more_tables_open_but_takes_nothing_from_clients() {
        assert_eq!(share(1 << 20, 10_000, 100, 1 << 30), Ok(Shares { clients: 10_000, tables: 8192 }));
        assert_eq!(share(12_228, 10_000, 100, 1 << 30), Ok(Shares { clients: 10_000, tables: 2000 }));
        assert_eq!(share(8_228, 10_000, 100, 1 << 30), Ok(Shares { clients: 7_488, tables: TABLES_USUAL }));
    }

    #[test]
    fn all_shares_fit_into_the_limit_or_there_are_none() {
        for limit in 0..3000 {
            for clients_max in [1, CLIENTS_MIN, 500, 10_000] {
                match share(limit, clients_max, 50, 1 << 30) {
                    Ok(Shares { clients, tables }) => {
                        assert!(clients + tables + 50 + OTHERS <= limit, "{limit} {clients_max}");
                        assert!(
                            clients >= clients_max.min(CLIENTS_MIN) && tables >= TABLES_MIN,
                            "{limit} {clients_max}"
                        );
                    }
                    Err(_) => assert!(limit < 50 + OTHERS + TABLES_MIN + CLIENTS_MIN, "{limit} {clients_max}"),
                }
            }
        }
    }
}
