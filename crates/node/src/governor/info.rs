//! INFO: Redis's sections and fields, so that existing tools work, plus `dstore_` fields and a `raft` section. Figures
//! are for this node, except the key counts, which are for the cluster. Fields of Redis features that do not exist here
//! have the constant value of a Redis that does not use them.

use std::fmt::Write;
use std::net::SocketAddr;
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_gateway::{Figures, Neighbour, REDIS_VERSION, Replication, Surroundings};
use dstore_kv::Shared;
use dstore_range::{ORDERED_MESSAGES, SYSTEM_RANGE};
use dstore_resp::{CommandId, CommandSpec, Reply, help};
use dstore_storage::layout::library::{self, Table};
use dstore_storage::layout::{key, local};
use dstore_storage::{Direction, Engine, EngineError, LogIndex, RangeId, Reader};
use dstore_wire::messages::{Awaited, NodeRecord};
use dstore_wire::{DATABASES, Now};

use super::Governor;
use crate::NodeError;
use crate::status::NodeStatus;

/// INFO counts at most this many records of the expiry index. Bounds how long it blocks the loop.
const EXPIRES_MAX: usize = 10_000;
/// INFO counts up to this many scripts.
const SCRIPTS_MAX: usize = 10_000;

/// The sections in order: (name, shown by default, shown by `all`).
const SECTIONS: &[(&str, bool, bool)] = &[
    ("server", true, true),
    ("clients", true, true),
    ("memory", true, true),
    ("persistence", true, true),
    ("stats", true, true),
    ("replication", true, true),
    ("raft", true, true),
    ("cpu", true, true),
    ("modules", true, false),
    ("commandstats", false, true),
    ("errorstats", true, true),
    ("latencystats", false, true),
    ("cluster", true, true),
    ("keyspace", true, true),
];

/// Keys with an expiry in one database, as far as they were counted.
#[derive(Clone, Copy, Debug, Default)]
struct Expires {
    keys: u64,
    left_ms: u128,
}

/// The data that INFO prints.
struct Report<'a> {
    clients: &'a Figures<'a>,
    now: Now,
    started_us: u64,
    engine: Vec<(&'static str, String)>,
    status: NodeStatus,
    inflight_bytes: usize,
    /// The size of the data that `maxmemory` limits, as far as this node knows it.
    data_bytes: u64,
    peak_bytes: u64,
    shared: Shared,
    expires: [Expires; DATABASES as usize],
    /// The numbers of stored scripts and functions.
    scripts: [usize; 2],
    /// The other members that are up.
    others: Vec<Neighbour>,
}

impl<E: Engine> Surroundings for Governor<E> {
    fn describe(&self, now: Now, command: CommandId, args: &[Bytes], clients: &Figures<'_>) -> Reply {
        let described = match command {
            CommandId::Info => self.info(now, args, clients),
            _ => self.memory(command, clients),
        };
        described.unwrap_or_else(|error| {
            let reply = Reply::error(format!("ERR the data cannot be read: {error}"));
            self.fail(error);
            reply
        })
    }

    fn refuses(&self, range: RangeId, command: &CommandSpec) -> Option<String> {
        self.ranges.get(range)?.refuses(command)
    }

    fn neighbours(&self, on_tls_port: bool) -> Vec<Neighbour> {
        let keys = self.ranges.iter().find(|here| here.id() != SYSTEM_RANGE);
        let leader = keys.and_then(|here| here.leader()).map(|(leader, _)| leader.0);
        let members = self.roster.all().filter(|record| !record.is_removed());
        let own = self.own_record();
        let neighbour = |record: &NodeRecord| {
            let record = if record.node == own.node { &own } else { record };
            // For this node, the address that a client has reached is better than that for peers, unless that is a name.
            let is_useful = record.node != own.node || has_public_name(&own.peer_address);
            let peer_address = if is_useful { &*record.peer_address } else { "" };
            let client_address = reachable(record.address_for_client(on_tls_port), peer_address);
            Neighbour { node: record.node, client_address, leads: leader == Some(record.node) }
        };
        members.map(neighbour).collect()
    }

    fn shared(&self) -> Shared {
        let mut of_clients = self.ranges.iter().filter(|here| here.id() != SYSTEM_RANGE);
        of_clients.next().map_or_else(Shared::default, |here| here.shared().clone())
    }

    fn user_changes(&self) -> Option<u64> {
        let here = self.ranges.iter().find(|here| here.id() != SYSTEM_RANGE)?;
        (here.applied().position.index > LogIndex(0)).then(|| here.shared().user_changes)
    }

    fn replication(&self, range: RangeId) -> Replication {
        let Some(here) = self.ranges.get(range) else { return Replication::default() };
        let serves = here.serving().is_some();
        let matched = || here.status().peers.iter().map(|peer| peer.matched.0).collect();
        Replication {
            majority: here.members().voters().len() as u64 / 2,
            last: here.last_index().0,
            matched: serves.then(matched),
        }
    }

    fn working_on(&self, now: Now, awaited: &Awaited) -> Awaited {
        let here = self.ranges.get(RangeId(awaited.range));
        here.map(|here| here.working_on(now, self.identity.node.0, awaited)).unwrap_or_default()
    }

    fn orders_messages(&self) -> bool {
        self.level >= ORDERED_MESSAGES
    }
}

/// Whether the host of an address is a name that other machines may know.
fn has_public_name(address: &str) -> bool {
    address.parse::<SocketAddr>().is_err() && !address.starts_with("localhost:")
}

/// The address to reach a node at. A node that listens on all addresses is reached at the host of its peer address.
fn reachable(client_address: &str, peer_address: &str) -> String {
    let everywhere = client_address.parse::<SocketAddr>().ok().filter(|address| address.ip().is_unspecified());
    match (everywhere, peer_address.rsplit_once(':')) {
        (Some(address), Some((host, _))) => format!("{host}:{}", address.port()),
        _ => client_address.to_owned(),
    }
}

impl<E: Engine> Governor<E> {
    /// INFO [section ...]
    fn info(&self, now: Now, args: &[Bytes], clients: &Figures<'_>) -> Result<Reply, NodeError> {
        let asked: Vec<String> =
            args[1..].iter().map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()).collect();
        let has = |wanted: &str| asked.iter().any(|name| name == wanted);
        let (everything, all) = (has("everything"), has("all"));
        let default = asked.is_empty() || has("default");
        let report = self.report(now, clients)?;
        let mut text = String::new();
        for (section, shown, in_all) in SECTIONS {
            if !(everything || (all && *in_all) || (default && *shown) || has(section)) {
                continue;
            }
            if !text.is_empty() {
                text.push_str("\r\n");
            }
            for line in section_lines(section, &report) {
                // Writing to a String cannot fail.
                let _ = write!(text, "{line}\r\n");
            }
        }
        Ok(Reply::Text(Bytes::from(text)))
    }

    fn report<'a>(&self, now: Now, clients: &'a Figures<'a>) -> Result<Report<'a>, NodeError> {
        let mut status = self.status()?;
        for member in status.members.iter_mut().filter(|_| clients.on_tls_port) {
            if let Some(record) = self.roster.get(member.node) {
                member.client_address = record.address_for_client(true).to_owned();
            }
        }
        let engine = self.engine.stats();
        Ok(Report {
            clients,
            now,
            started_us: self.started_us,
            engine: vec![
                ("data_disk_bytes", engine.disk_bytes.to_string()),
                ("data_unflushed_bytes", engine.unflushed_bytes.to_string()),
                ("data_memory_bytes", engine.memory_bytes.to_string()),
                ("data_in_cache", status.cache.data.name().to_owned()),
                ("cache_used_bytes", status.cache.bytes.to_string()),
                ("cache_limit_bytes", status.cache.bytes_max.to_string()),
                ("data_compaction_pending_bytes", engine.compaction_pending_bytes.to_string()),
                ("data_writes_refused_busy", engine.busy_total.to_string()),
            ],
            inflight_bytes: self.ranges.load().inflight_bytes,
            data_bytes: self.ranges.iter().filter_map(|here| here.data_bytes()).sum(),
            peak_bytes: self.note_peak(status.usage.resident_bytes),
            shared: Surroundings::shared(self),
            expires: self.expires(now)?,
            scripts: [self.count(Table::Scripts)?, self.count(Table::Functions)?],
            others: Surroundings::neighbours(self, clients.on_tls_port)
                .into_iter()
                .filter(|other| self.news.linked.contains(&other.node))
                .collect(),
            status,
        })
    }

    /// Updates and returns the highest resident memory seen.
    fn note_peak(&self, resident_bytes: u64) -> u64 {
        self.peak_bytes.set(self.peak_bytes.get().max(resident_bytes));
        self.peak_bytes.get()
    }

    /// MEMORY, except MEMORY USAGE, which is evaluated over the data.
    fn memory(&self, command: CommandId, clients: &Figures<'_>) -> Result<Reply, NodeError> {
        let text = |text: String| Reply::Text(Bytes::from(text));
        let waiting = clients.waiting_bytes + self.ranges.load().inflight_bytes;
        Ok(match command {
            CommandId::MemoryDoctor => text(format!(
                "Memory is bounded: {waiting} bytes of requests and writes are under way, of \
                 {} at most. See INFO memory, and the limits in the configuration.\n",
                self.limits.inflight_bytes_max
            )),
            CommandId::MemoryPurge => Reply::OK,
            CommandId::MemoryMallocStats => {
                text("The allocator of this node tells nothing; see INFO memory.\n".to_owned())
            }
            CommandId::MemoryStats => self.memory_stats(waiting, clients)?,
            _ => help(CommandId::Memory),
        })
    }

    /// MEMORY STATS: Redis's fields that mean something here.
    fn memory_stats(&self, waiting: usize, clients: &Figures<'_>) -> Result<Reply, NodeError> {
        let status = self.status()?;
        let resident = status.usage.resident_bytes;
        let keys: u64 = status.keys.iter().sum();
        let data = self.engine.stats().memory_bytes;
        let fields = [
            ("peak.allocated", self.peak_bytes.get().max(resident)),
            ("total.allocated", resident),
            ("startup.allocated", 0),
            ("replication.backlog", 0),
            ("clients.slaves", 0),
            ("clients.normal", clients.client_bytes as u64),
            ("aof.buffer", waiting as u64),
            ("overhead.total", resident.saturating_sub(data)),
            ("keys.count", keys),
            ("dataset.bytes", data),
        ];
        let field =
            |(name, value): (&'static str, u64)| (Reply::bulk_static(name), Reply::Integer(value.cast_signed()));
        Ok(Reply::Map(fields.into_iter().map(field).collect()))
    }

    /// Counts the keys with an expiry, soonest first.
    fn expires(&self, now: Now) -> Result<[Expires; DATABASES as usize], NodeError> {
        let mut expires = [Expires::default(); DATABASES as usize];
        self.walk_expiry(&mut |deadline_ms, data_key| {
            let Ok(decoded) = key::decode(data_key) else { return ControlFlow::Continue(()) };
            // A longer data key is left from a deleted value, not a key of its own.
            if let Some(of_db) = expires.get_mut(usize::from(decoded.db)).filter(|_| decoded.sub.is_empty()) {
                of_db.keys += 1;
                of_db.left_ms += u128::from(deadline_ms.saturating_sub(now.wall_ms()));
            }
            ControlFlow::Continue(())
        })?;
        Ok(expires)
    }

    /// Counts the records of a table, up to [`SCRIPTS_MAX`].
    fn count(&self, table: Table) -> Result<usize, EngineError> {
        let span = library::span(table);
        let mut cursor = self.engine.scan(&span.start..&span.end, Direction::Forward)?;
        let mut count = 0;
        while count < SCRIPTS_MAX && cursor.entry().is_some() {
            count += 1;
            cursor.advance()?;
        }
        Ok(count)
    }

    fn walk_expiry(&self, visit: &mut dyn FnMut(u64, &[u8]) -> ControlFlow<()>) -> Result<(), EngineError> {
        let mut left = EXPIRES_MAX;
        for range in self.ranges.ids().into_iter().filter(|range| *range != SYSTEM_RANGE) {
            let span = local::expiry_span(range);
            let mut cursor = self.engine.scan(&span.start..&span.end, Direction::Forward)?;
            while let Some((deadline_ms, data_key)) = cursor.entry().and_then(|(key, _)| local::decode_expiry(key))
                && left > 0
                && visit(deadline_ms, data_key).is_continue()
            {
                left -= 1;
                cursor.advance()?;
            }
        }
        Ok(())
    }
}

fn section_lines(section: &str, report: &Report<'_>) -> Vec<String> {
    let usage = &report.status.usage;
    let title = |title: &str| vec![format!("# {title}")];
    let seconds = |us: u64| format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    let with = |mut lines: Vec<String>, more: &[String]| {
        lines.extend_from_slice(more);
        lines
    };
    match section {
        "server" => server_lines(report),
        "clients" => vec![
            "# Clients".to_owned(),
            format!("connected_clients:{}", report.clients.clients),
            "cluster_connections:0".to_owned(),
            format!("maxclients:{}", report.clients.facts.clients_max),
            "client_recent_max_input_buffer:0".to_owned(),
            "client_recent_max_output_buffer:0".to_owned(),
            format!("blocked_clients:{}", report.clients.blocked),
            format!("tracking_clients:{}", report.clients.tracking[0]),
            format!("pubsub_clients:{}", report.clients.listeners),
            "clients_in_timeout_table:0".to_owned(),
        ],
        "memory" => memory_lines(report),
        "persistence" => persistence_lines(report),
        "stats" => stats_lines(report),
        "replication" => replication_lines(report),
        "raft" => raft_lines(report),
        "cpu" => vec![
            "# CPU".to_owned(),
            format!("used_cpu_sys:{}", seconds(usage.system_us)),
            format!("used_cpu_user:{}", seconds(usage.user_us)),
            "used_cpu_sys_children:0.000000".to_owned(),
            "used_cpu_user_children:0.000000".to_owned(),
        ],
        "modules" => title("Modules"),
        "commandstats" => with(title("Commandstats"), &report.clients.command_lines),
        "errorstats" => with(title("Errorstats"), &report.clients.error_lines),
        "latencystats" => with(title("Latencystats"), &report.clients.latency_lines),
        "cluster" => with(title("Cluster"), &["cluster_enabled:0".to_owned()]),
        _ => keyspace_lines(report),
    }
}

fn server_lines(report: &Report<'_>) -> Vec<String> {
    let (facts, now) = (report.clients.facts, report.now);
    let uptime = now.wall_us.saturating_sub(report.started_us) / 1_000_000;
    let mut lines = vec![
        "# Server".to_owned(),
        format!("redis_version:{REDIS_VERSION}"),
        "redis_git_sha1:00000000".to_owned(),
        "redis_git_dirty:0".to_owned(),
        "redis_build_id:0".to_owned(),
        "redis_mode:standalone".to_owned(),
        format!("dstore_version:{}", facts.version),
        format!("dstore_node_id:{}", facts.node_id),
        format!("os:{}", std::env::consts::OS),
        format!("arch_bits:{}", usize::BITS),
        "monotonic_clock:POSIX clock_gettime".to_owned(),
        "multiplexing_api:epoll".to_owned(),
        format!("process_id:{}", facts.pid),
        "process_supervised:no".to_owned(),
        // The node id, padded to the forty digits that tools expect.
        format!("run_id:{:0>40}", facts.node_id),
        format!("tcp_port:{}", facts.port),
        format!("server_time_usec:{}", now.wall_us),
        format!("uptime_in_seconds:{uptime}"),
        format!("uptime_in_days:{}", uptime / 86_400),
        "hz:10".to_owned(),
        "configured_hz:10".to_owned(),
        format!("lru_clock:{}", (now.wall_us / 1_000_000) & 0xff_ffff),
        "executable:".to_owned(),
        "config_file:".to_owned(),
        "io_threads_active:0".to_owned(),
    ];
    lines.extend(facts.listeners.iter().enumerate().map(|(place, (name, address))| {
        format!("listener{place}:name={name},bind={},port={}", address.ip(), address.port())
    }));
    lines
}

/// Formats bytes as Redis does: `1.50M`.
fn human(bytes: u64) -> String {
    const UNITS: [(&str, u64); 4] = [("T", 1 << 40), ("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)];
    match UNITS.iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.2}{name}", bytes as f64 / *unit as f64),
        None => format!("{bytes}B"),
    }
}

fn memory_lines(report: &Report<'_>) -> Vec<String> {
    let resident = report.status.usage.resident_bytes;
    let peak = report.peak_bytes;
    let percent = if peak == 0 { 0.0 } else { resident as f64 * 100.0 / peak as f64 };
    vec![
        "# Memory".to_owned(),
        format!("used_memory:{resident}"),
        format!("used_memory_human:{}", human(resident)),
        format!("used_memory_rss:{resident}"),
        format!("used_memory_rss_human:{}", human(resident)),
        format!("used_memory_peak:{peak}"),
        format!("used_memory_peak_human:{}", human(peak)),
        format!("used_memory_peak_perc:{percent:.2}%"),
        format!("used_memory_dataset:{}", report.data_bytes),
        "used_memory_lua:0".to_owned(),
        "used_memory_scripts:0".to_owned(),
        format!("number_of_cached_scripts:{}", report.scripts[0]),
        format!("number_of_functions:{}", report.scripts[1]),
        format!("maxmemory:{}", report.shared.data_bytes_max),
        format!("maxmemory_human:{}", human(report.shared.data_bytes_max)),
        format!("maxmemory_policy:{}", report.shared.policy.name()),
        "mem_fragmentation_ratio:1.00".to_owned(),
        "mem_not_counted_for_evict:0".to_owned(),
        "mem_clients_slaves:0".to_owned(),
        format!("mem_clients_normal:{}", report.clients.client_bytes),
        format!("mem_aof_buffer:{}", report.inflight_bytes),
        "mem_allocator:jemalloc".to_owned(),
        "active_defrag_running:0".to_owned(),
        "lazyfree_pending_objects:0".to_owned(),
        "lazyfreed_objects:0".to_owned(),
        format!("dstore_inflight_bytes:{}", report.inflight_bytes),
    ]
}

fn persistence_lines(report: &Report<'_>) -> Vec<String> {
    let constant = [
        "# Persistence",
        "loading:0",
        "async_loading:0",
        "current_cow_size:0",
        "rdb_changes_since_last_save:0",
        "rdb_bgsave_in_progress:0",
        "rdb_last_bgsave_status:ok",
        "rdb_last_bgsave_time_sec:-1",
        "rdb_current_bgsave_time_sec:-1",
        "aof_enabled:1",
        "aof_rewrite_in_progress:0",
        "aof_rewrite_scheduled:0",
        "aof_last_rewrite_time_sec:-1",
        "aof_current_rewrite_time_sec:-1",
        "aof_last_bgrewrite_status:ok",
        "aof_last_write_status:ok",
    ];
    let mut lines: Vec<String> = constant.map(str::to_owned).into();
    // An acknowledged write is on disk, so nothing is newer than the last save.
    lines.push(format!("rdb_last_save_time:{}", report.now.wall_us / 1_000_000));
    lines.push(format!("aof_current_size:{}", report.status.log.bytes));
    lines.push(format!("dstore_log_bytes:{}", report.status.log.bytes));
    let disk = &report.status.disk;
    lines.push(format!("dstore_disk_space:{}", disk.space));
    lines.extend(disk.free_bytes.map(|bytes| format!("dstore_disk_free_bytes:{bytes}")));
    lines.push(format!("dstore_disk_stalled:{}", u8::from(disk.stalled)));
    lines.push(format!("dstore_growth_refused:{}", u8::from(disk.refuses.is_some())));
    lines.extend(report.engine.iter().map(|(name, value)| format!("dstore_{name}:{value}")));
    lines
}

fn stats_lines(report: &Report<'_>) -> Vec<String> {
    let (stats, counts) = (&report.status.stats, report.clients.counts);
    let mut lines = vec![
        "# Stats".to_owned(),
        format!("total_connections_received:{}", counts.connections),
        format!("total_commands_processed:{}", counts.commands),
        format!("instantaneous_ops_per_sec:{}", report.clients.per_second),
        format!("total_error_replies:{}", counts.errors),
        format!("expired_keys:{}", stats.expired_keys),
        format!("evicted_keys:{}", stats.evicted_keys),
        format!("dstore_rehearsals:{}", stats.rehearsals),
        format!("keyspace_hits:{}", report.clients.hits),
        format!("keyspace_misses:{}", report.clients.misses),
        format!("dstore_log_entries:{}", stats.entries),
        format!("dstore_log_entry_bytes:{}", stats.entry_bytes),
        format!("dstore_slowlog_slower_than_usec:{}", report.clients.slow_log_slower_us),
    ];
    let [channels, patterns, shard_channels] = report.clients.channels;
    let [_, tracked, copies, prefixes] = report.clients.tracking;
    lines.extend([
        format!("tracking_total_keys:{tracked}"),
        format!("tracking_total_items:{copies}"),
        format!("tracking_total_prefixes:{prefixes}"),
        format!("pubsub_channels:{channels}"),
        format!("pubsub_patterns:{patterns}"),
        format!("pubsubshard_channels:{shard_channels}"),
    ]);
    let zero = [
        "rejected_connections",
        "sync_full",
        "sync_partial_ok",
        "sync_partial_err",
        "evicted_clients",
        "latest_fork_usec",
        "total_forks",
        "migrate_cached_sockets",
        "unexpected_error_replies",
    ];
    lines.extend(zero.map(|name| format!("{name}:0")));
    lines
}

fn replication_lines(report: &Report<'_>) -> Vec<String> {
    // Clients look here for the node that takes writes: every node does.
    let offset = report.status.user_range().map_or(0, |range| range.applied);
    let mut lines =
        vec!["# Replication".to_owned(), "role:master".to_owned(), format!("connected_slaves:{}", report.others.len())];
    for (at, other) in report.others.iter().enumerate() {
        let (host, port) = other.client_address.rsplit_once(':').unwrap_or_default();
        let host = host.trim_matches(['[', ']']);
        lines.push(format!("slave{at}:ip={host},port={port},state=online,offset={offset},lag=0"));
    }
    lines.extend([
        "master_failover_state:no-failover".to_owned(),
        format!("master_replid:{:0>40}", report.clients.facts.node_id),
        format!("master_replid2:{:0>40}", 0),
        format!("master_repl_offset:{offset}"),
        "second_repl_offset:-1".to_owned(),
        "repl_backlog_active:0".to_owned(),
        "repl_backlog_size:0".to_owned(),
        "repl_backlog_first_byte_offset:0".to_owned(),
        "repl_backlog_histlen:0".to_owned(),
    ]);
    lines
}

fn keyspace_lines(report: &Report<'_>) -> Vec<String> {
    let used = report.status.keys.iter().enumerate().filter(|(_, keys)| **keys > 0);
    let lines = used.map(|(db, keys)| {
        let Expires { keys: expires, left_ms } = report.expires[db];
        let avg_ttl = left_ms.checked_div(u128::from(expires)).unwrap_or(0);
        format!("db{db}:keys={keys},expires={},avg_ttl={avg_ttl}", expires.min(*keys))
    });
    std::iter::once("# Keyspace".to_owned()).chain(lines).collect()
}

fn raft_lines(report: &Report<'_>) -> Vec<String> {
    let status = &report.status;
    let mut lines = vec![
        "# Raft".to_owned(),
        format!("raft_cluster:{}", status.cluster),
        format!("raft_node:{:016x}", status.node),
    ];
    if let Some(range) = status.user_range() {
        let leader = range.leader.map(|leader| format!("{leader:016x}")).unwrap_or_default();
        lines.extend([
            format!("raft_role:{}", range.role),
            format!("raft_term:{}", range.term),
            format!("raft_leader:{leader}"),
            format!("raft_serving:{}", u8::from(range.is_serving)),
            format!("raft_commit:{}", range.commit),
            format!("raft_applied:{}", range.applied),
            format!("raft_last:{}", range.last),
            format!("raft_log_entries:{}", range.last - range.begin),
        ]);
    }
    lines.push(format!("raft_log_bytes:{}", report.status.log.bytes));
    lines.push(format!("raft_members:{}", status.members.len()));
    for (at, member) in status.members.iter().enumerate() {
        let (peer, client) = (&member.peer_address, &member.client_address);
        let part = member.part.name();
        let snapshot = if member.is_receiving_snapshot { ",snapshot=1" } else { "" };
        let leaving = if member.is_leaving { ",leaving=1" } else { "" };
        let node = member.node;
        lines
            .push(format!("raft_member{at}:id={node:016x},peer={peer},client={client},part={part}{snapshot}{leaving}"));
    }
    let removed: Vec<String> = status.removed.iter().map(|node| format!("{node:016x}")).collect();
    lines.push(format!("raft_removed:{}", removed.join(",")));
    lines
}
