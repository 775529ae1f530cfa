//! INFO: Redis's sections and fields, so that existing tools work, plus `dstore_` fields and a `raft` section. Figures
//! are for this node, except the counts and sizes of keys and the section `databases`, which are for the cluster.
//! Fields of Redis features that do not exist here
//! have the constant value of a Redis that does not use them.

use bytes::Bytes;
use dstore_cache::Accesses;
use dstore_gateway::{ClientStats, LocalNode};
use dstore_kv::{PerDatabase, Shared};
use dstore_raft::NodeId;
use dstore_resp::{CommandId, Reply, help};
use dstore_storage::layout::library::{self, Table, catalog};
use dstore_storage::{Engine, EngineStats};
use dstore_wire::Now;
use dstore_wire::channels::Expires;
use dstore_wire::databases::QuotaOverview;
use dstore_wire::indexes::IndexOverview;

use super::placement::placement;
use super::placement_text::{self, node_list};
use super::totals::Totals;
use super::view::NodeView;
use super::{NodeStatus, RangeStatus, expires, transactions};
use crate::cluster::store::Store;
use crate::metadata::USER_RANGE;
use crate::ranges::Ranges;
use crate::{NodeError, metadata};

/// INFO counts up to this many scripts.
const SCRIPTS_MAX: usize = 10_000;

/// The section that a cluster at feature level 20 may lack.
const TRANSACTIONS: &str = "Transactions";

type Lines = fn(&Info<'_>) -> Vec<String>;

/// The sections in order: (title, shown by default, shown by `all`, fields).
const SECTIONS: &[(&str, bool, bool, Lines)] = &[
    ("Server", true, true, server_lines),
    ("Clients", true, true, clients_lines),
    ("Memory", true, true, memory_lines),
    ("Persistence", true, true, persistence_lines),
    ("Stats", true, true, stats_lines),
    ("Replication", true, true, replication_lines),
    ("Raft", true, true, raft_lines),
    (TRANSACTIONS, true, true, |info| info.transactions.clone()),
    ("CPU", true, true, cpu_lines),
    ("Hotkeys", true, true, |info| info.clients.hot_key_lines.clone()),
    ("Modules", true, false, |info| info.clients.module_lines.clone()),
    ("Commandstats", false, true, |info| info.clients.command_lines.clone()),
    ("Errorstats", true, true, |info| info.clients.error_lines.clone()),
    ("Latencystats", false, true, |info| info.clients.latency_lines.clone()),
    ("Cluster", true, true, |_| vec!["cluster_enabled:0".to_owned()]),
    ("Databases", true, true, |info| info.status.databases.lines()),
    ("Keyspace", true, true, keyspace_lines),
];

/// The data that INFO prints.
struct Info<'a> {
    clients: &'a ClientStats<'a>,
    now: Now,
    uptime_s: u64,
    engine: EngineStats,
    accesses: Accesses,
    long_turns: Vec<(u64, u64)>,
    status: NodeStatus,
    inflight_bytes: usize,
    totals: Totals,
    first_range: RangeStatus,
    /// `used_memory`, and the highest value that INFO has seen.
    used_bytes: u64,
    peak_bytes: u64,
    shared: Shared,
    expires: PerDatabase<Expires>,
    /// The numbers of stored scripts and functions.
    scripts: [usize; 2],
    second_site: Vec<String>,
    transactions: Vec<String>,
}

/// INFO [section ...]
pub(super) fn info(
    node: &NodeView<'_, impl Engine>,
    now: Now,
    args: &[Bytes],
    clients: &ClientStats<'_>,
) -> Result<Reply, NodeError> {
    let has = |wanted: &str| args[1..].iter().any(|name| name.eq_ignore_ascii_case(wanted.as_bytes()));
    let (everything, all, default) = (has("everything"), has("all"), args.len() == 1 || has("default"));
    let mut info = collect(node, now, clients)?;
    if everything || all || default || has("keyspace") {
        info.expires = count_expires(now, node.ranges, clients)?;
    }
    let mut sections = Vec::new();
    for (title, by_default, in_all, lines) in SECTIONS {
        if *title == TRANSACTIONS && info.transactions.is_empty() {
            continue;
        }
        if everything || (all && *in_all) || (default && *by_default) || has(title) {
            sections.push(section(title, &lines(&info)));
        }
    }
    if everything || has("search") {
        sections.push(section("Search", &search_lines(node, &info, clients.sees_all_indexes)?));
    }
    // It has a line for each range of the cluster, so only its name brings it.
    if has("placement")
        && let Some(placement) = placement(node, now)?
    {
        sections.push(section("Placement", &placement_text::lines(&placement)));
    }
    Ok(Reply::Text(sections.join("\r\n").into()))
}

/// It reads the definitions of all indexes, so it is not shown by default.
fn search_lines(
    node: &NodeView<'_, impl Engine>,
    info: &Info<'_>,
    names_indexes: bool,
) -> Result<Vec<String>, NodeError> {
    let kinds = metadata::scan(node.ranges.engine(), catalog::SPAN, usize::MAX, |_, record| record.first().copied())?;
    let mut lines = vec![
        format!("search_number_of_indexes:{}", kinds.iter().filter(|&&kind| kind == catalog::INDEX).count()),
        format!("search_default_dialect:{}", info.shared.search_setting("search-default-dialect")),
        format!("search_minimal_term_prefix:{}", info.shared.search_setting("search-min-prefix")),
        "search_minimal_stem_length:4".to_owned(),
        format!("search_query_timeout_ms:{}", info.shared.search_setting("search-timeout")),
        format!("search_timeout_policy:{}", info.shared.search_setting("search-on-timeout")),
        format!("search_used_memory_indexes:{}", info.status.segment_cache_bytes),
        format!("dstore_index_rebuilds:{}", info.status.stats.sections_rebuilt),
    ];
    let indexes = if names_indexes { &info.status.indexes[..] } else { &[] };
    for (number, index @ IndexOverview { documents, bytes, segments, backlog, .. }) in indexes.iter().enumerate() {
        let (name, filling) = (index.label(), u8::from(index.is_filling));
        let figures = format!("documents={documents},bytes={bytes},segments={segments},backlog={backlog}");
        lines.push(format!("dstore_index{number}:name={name},{figures},filling={filling}"));
    }
    Ok(lines)
}

fn section(title: &str, lines: &[String]) -> String {
    lines.iter().fold(format!("# {title}\r\n"), |text, line| text + line + "\r\n")
}

fn collect<'a>(
    node: &NodeView<'_, impl Engine>,
    now: Now,
    clients: &'a ClientStats<'a>,
) -> Result<Info<'a>, NodeError> {
    let mut totals = Totals::of(node.ranges)?;
    if let Some(told) = node.ranges.key_space().measured_range().and_then(|range| clients.told.get(&range)) {
        totals.take_sizes(told);
    }
    let mut status = node.status(clients.dispatcher, now, &clients.counts.lookups, &totals)?;
    for member in status.members.iter_mut().filter(|_| clients.on_tls_port) {
        if let Some(record) = node.cluster.registry().get(NodeId(member.node)) {
            member.client_address = record.address_for_client(true).to_owned();
        }
    }
    node.process.record_memory(status.usage.resident_bytes);
    let scan = |table| metadata::scan(node.ranges.engine(), library::span(table), SCRIPTS_MAX, |_, _| Some(()));
    // Tools divide `used_memory` by `maxmemory`, so it must be the size that this limit bounds.
    let (used_bytes, peak_bytes) = match &status.databases.shared {
        QuotaOverview { bytes_max: 0, .. } => (status.usage.resident_bytes, node.process.peak_bytes()),
        QuotaOverview { bytes, .. } => (bytes.unwrap_or(0), node.process.record_data_size(bytes.unwrap_or(0))),
    };
    Ok(Info {
        clients,
        now,
        uptime_s: node.process.uptime_s(now),
        engine: node.ranges.engine().stats(),
        accesses: node.ranges.engine().accesses(),
        long_turns: node.process.host().long_turns(),
        inflight_bytes: node.ranges.load().inflight_bytes,
        totals,
        first_range: first_range(&status, node.ranges),
        used_bytes,
        peak_bytes,
        shared: node.shared(),
        expires: Default::default(),
        second_site: crate::cluster::far_lag::info_lines(now.mono, node.ranges),
        scripts: [scan(Table::Scripts)?.len(), scan(Table::Functions)?.len()],
        transactions: status
            .transactions
            .map_or_else(Vec::new, |status| transactions::lines(node, clients.dispatcher, now.mono, status)),
        status,
    })
}

/// The replica of the first range. A node without one poses as a follower that has what the leader has last reported.
fn first_range(status: &NodeStatus, ranges: &Ranges<impl Engine>) -> RangeStatus {
    let is_assigned = ranges.descriptors().assignment(USER_RANGE).is_some_and(|it| it.has(ranges.me()));
    // A learner's replica is not in use, but operators watch its own progress.
    let is_kept = |replica: &RangeStatus| replica.is_in_use || (is_assigned && replica.applied > 0);
    let own = status.ranges.iter().find(|replica| replica.range == USER_RANGE && is_kept(replica));
    own.cloned().unwrap_or_else(|| {
        let (term, index) = ranges.reports().get(USER_RANGE).map_or((0, 0), |it| (it.report.term, it.report.index));
        let leader = ranges.leader(USER_RANGE).map(|leader| leader.0);
        RangeStatus {
            role: "follower",
            term,
            leader,
            commit: index,
            applied: index,
            last: index,
            begin: index,
            ..RangeStatus::default()
        }
    })
}

/// MEMORY, except MEMORY USAGE, which is evaluated over the data.
pub(super) fn memory(
    node: &NodeView<'_, impl Engine>,
    now: Now,
    command: CommandId,
    clients: &ClientStats<'_>,
) -> Result<Reply, NodeError> {
    let text = |text: String| Reply::Text(Bytes::from(text));
    let waiting = clients.waiting_bytes + node.ranges.load().inflight_bytes;
    Ok(match command {
        CommandId::MemoryDoctor => text(format!(
            "Memory is bounded: {waiting} bytes of requests and writes are under way, of \
                 {} at most. See INFO memory, and the limits in the configuration.\n",
            node.ranges.resources().limits.inflight_bytes_max
        )),
        CommandId::MemoryPurge => Reply::OK,
        CommandId::MemoryMallocStats => text("The allocator of this node tells nothing; see INFO memory.\n".to_owned()),
        CommandId::MemoryStats => memory_stats(node, now, waiting, clients)?,
        _ => help(CommandId::Memory),
    })
}

/// MEMORY STATS: Redis's fields that mean something here.
fn memory_stats(
    node: &NodeView<'_, impl Engine>,
    now: Now,
    waiting: usize,
    clients: &ClientStats<'_>,
) -> Result<Reply, NodeError> {
    let status = node.status(clients.dispatcher, now, &clients.counts.lookups, &Totals::of(node.ranges)?)?;
    let resident = status.usage.resident_bytes;
    let keys = status.keys.total();
    let data = node.ranges.engine().stats().memory_bytes;
    let fields = [
        ("peak.allocated", node.process.peak_bytes().max(resident)),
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
    let field = |(name, value): (&'static str, u64)| (Reply::bulk_static(name), Reply::Integer(value.cast_signed()));
    Ok(Reply::Map(fields.into_iter().map(field).collect()))
}

/// Counts the keys with an expiry in this node's ranges, and adds what the leaders of the others have told.
fn count_expires(
    now: Now,
    ranges: &Ranges<impl Engine>,
    clients: &ClientStats<'_>,
) -> Result<PerDatabase<Expires>, NodeError> {
    let mut sums = PerDatabase::default();
    let mut budget = expires::Budget::for_ranges(ranges.locals().count());
    let is_told = |range| ranges.up_to_date(range).is_none() && clients.told.contains_key(&range);
    let mut add =
        |counts: &[Expires]| (0..=u8::MAX).zip(counts).for_each(|(db, more)| expires::add(sums.get_mut(db), *more));
    for replica in ranges.locals().filter(|replica| !is_told(replica.id())) {
        add(&expires::count(now, ranges.engine(), replica, &mut budget)?);
    }
    clients.told.iter().filter(|(range, _)| is_told(**range)).for_each(|(_, told)| add(&told.expires));
    Ok(sums)
}

fn clients_lines(info: &Info<'_>) -> Vec<String> {
    vec![
        format!("connected_clients:{}", info.clients.clients),
        "cluster_connections:0".to_owned(),
        format!("maxclients:{}", info.clients.facts.clients_max),
        "client_recent_max_input_buffer:0".to_owned(),
        "client_recent_max_output_buffer:0".to_owned(),
        format!("blocked_clients:{}", info.clients.blocked),
        format!("tracking_clients:{}", info.clients.tracking[0]),
        format!("pubsub_clients:{}", info.clients.listeners),
        "clients_in_timeout_table:0".to_owned(),
    ]
}

fn cpu_lines(info: &Info<'_>) -> Vec<String> {
    let (sys, user) = (info.status.usage.system_us, info.status.usage.user_us);
    let times = [("sys", sys), ("user", user), ("sys_children", 0), ("user_children", 0)];
    times.map(|(name, us)| format!("used_cpu_{name}:{}.{:06}", us / 1_000_000, us % 1_000_000)).into()
}

fn server_lines(info: &Info<'_>) -> Vec<String> {
    let (facts, now, uptime) = (info.clients.facts, info.now, info.uptime_s);
    let mut lines = vec![
        format!("redis_version:{}", dstore_resp::REDIS_VERSION),
        "redis_git_sha1:00000000".to_owned(),
        "redis_git_dirty:0".to_owned(),
        "redis_build_id:0".to_owned(),
        format!("redis_mode:{}", if info.clients.is_sentinel { "sentinel" } else { "standalone" }),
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
        format!("io_threads_active:{}", u8::from(facts.io_threads > 0)),
        format!("availability_zone:{}", facts.availability_zone()),
    ];
    lines.extend(facts.listeners.iter().enumerate().map(|(place, (name, address))| {
        format!("listener{place}:name={name},bind={},port={}", address.ip(), address.port())
    }));
    lines.extend(facts.cluster_secret_file.as_ref().map(|path| format!("dstore_cluster_secret_file:{path}")));
    let socket = facts.settings.iter().find(|(name, path)| *name == "unixsocket" && !path.is_empty());
    lines.extend(socket.map(|(_, path)| format!("listener{}:name=unix,bind={path}", facts.listeners.len())));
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

fn memory_lines(info: &Info<'_>) -> Vec<String> {
    let resident = info.status.usage.resident_bytes;
    let (used, peak) = (info.used_bytes, info.peak_bytes);
    let percent = if peak == 0 { 0.0 } else { used as f64 * 100.0 / peak as f64 };
    vec![
        format!("used_memory:{used}"),
        format!("used_memory_human:{}", human(used)),
        format!("used_memory_rss:{resident}"),
        format!("used_memory_rss_human:{}", human(resident)),
        format!("used_memory_peak:{peak}"),
        format!("used_memory_peak_human:{}", human(peak)),
        format!("used_memory_peak_perc:{percent:.2}%"),
        format!("used_memory_dataset:{}", info.totals.bytes),
        format!("total_system_memory:{}", info.clients.facts.system_memory_bytes),
        format!("total_system_memory_human:{}", human(info.clients.facts.system_memory_bytes)),
        "used_memory_lua:0".to_owned(),
        "used_memory_scripts:0".to_owned(),
        format!("number_of_cached_scripts:{}", info.scripts[0]),
        format!("number_of_functions:{}", info.scripts[1]),
        format!("maxmemory:{}", info.shared.data_bytes_max),
        format!("maxmemory_human:{}", human(info.shared.data_bytes_max)),
        format!("maxmemory_policy:{}", info.shared.policy.name()),
        "mem_fragmentation_ratio:1.00".to_owned(),
        "mem_not_counted_for_evict:0".to_owned(),
        "mem_clients_slaves:0".to_owned(),
        format!("mem_clients_normal:{}", info.clients.client_bytes),
        format!("mem_aof_buffer:{}", info.inflight_bytes),
        "mem_allocator:jemalloc".to_owned(),
        "active_defrag_running:0".to_owned(),
        "lazyfree_pending_objects:0".to_owned(),
        "lazyfreed_objects:0".to_owned(),
        format!("dstore_inflight_bytes:{}", info.inflight_bytes),
    ]
}

fn persistence_lines(info: &Info<'_>) -> Vec<String> {
    let constant = [
        "loading:0",
        "async_loading:0",
        "current_cow_size:0",
        "rdb_changes_since_last_save:0",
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
    lines.extend(info.status.backups.lines(info.now.wall_ms()));
    lines.push(format!("aof_current_size:{}", info.status.log.bytes));
    lines.push(format!("dstore_log_bytes:{}", info.status.log.bytes));
    let disk = &info.status.disk;
    lines.push(format!("dstore_disk_space:{}", disk.space));
    lines.extend(disk.free_bytes.map(|bytes| format!("dstore_disk_free_bytes:{bytes}")));
    lines.push(format!("dstore_disk_stalled:{}", u8::from(disk.stalled)));
    lines.push(format!("dstore_log_writer_starved:{}", u8::from(disk.is_writer_starved)));
    lines.push(format!("dstore_unconfirmed_copy:{}", u8::from(info.status.is_unconfirmed_copy)));
    lines.push(format!("dstore_time_ahead_ms:{}", info.status.time_ahead_ms));
    lines.push(format!("dstore_growth_refused:{}", u8::from(disk.refuses.is_some())));
    if let Some(gaps) = &info.status.backup_ages.gaps {
        lines.push(format!("dstore_archive_checked_ms:{}", gaps.checked_ms));
        lines.push(format!("dstore_archive_gaps:{}", gaps.count));
        for (at, gap) in gaps.named.iter().enumerate() {
            lines.push(format!("dstore_archive_gap{at}:from_ms={},to_ms={}", gap.from_ms, gap.to_ms));
        }
    }
    let (engine, cache) = (&info.engine, &info.status.cache);
    let long_turns = Vec::from_iter(info.long_turns.iter().map(|(ms, count)| format!("le_{ms}={count}")));
    lines.extend([
        format!("dstore_data_disk_bytes:{}", engine.disk_bytes),
        format!("dstore_data_unflushed_bytes:{}", engine.unflushed_bytes),
        format!("dstore_data_memory_bytes:{}", engine.memory_bytes),
        format!("dstore_data_in_cache:{}", cache.data.name()),
        format!("dstore_cache_used_bytes:{}", cache.bytes),
        format!("dstore_cache_limit_bytes:{}", cache.bytes_max),
        format!("dstore_data_compaction_pending_bytes:{}", engine.compaction_pending_bytes),
        format!("dstore_data_writes_refused_busy:{}", engine.busy_total),
        format!("dstore_records_read:{}", info.accesses.records_read),
        format!("dstore_records_written:{}", info.accesses.records_written),
        format!("dstore_iterators_opened:{}", info.accesses.iterators),
        format!("dstore_long_turns:{}", long_turns.join(",")),
    ]);
    lines
}

fn stats_lines(info: &Info<'_>) -> Vec<String> {
    let (stats, counts) = (&info.status.stats, &info.clients.counts);
    let traffic = info.clients.traffic_per_second;
    let mut lines = vec![
        format!("total_connections_received:{}", counts.connections),
        format!("total_commands_processed:{}", counts.commands),
        format!("total_net_input_bytes:{}", counts.traffic.input_bytes),
        format!("total_net_output_bytes:{}", counts.traffic.output_bytes),
        format!("io_threaded_commands_processed:{}", counts.thread_reads),
        format!("instantaneous_ops_per_sec:{}", info.clients.per_second),
        format!("instantaneous_input_kbps:{:.2}", traffic.input_bytes as f64 / 1024.0),
        format!("instantaneous_output_kbps:{:.2}", traffic.output_bytes as f64 / 1024.0),
        format!("total_error_replies:{}", counts.errors),
        format!("expired_keys:{}", stats.expired_keys),
        format!("evicted_keys:{}", stats.evicted_keys),
        format!("dstore_rehearsals:{}", stats.rehearsals),
        format!("dstore_receipts:{}", info.status.receipts.count),
        format!("dstore_receipts_bytes:{}", info.status.receipts.bytes),
        format!("dstore_receipts_replayed:{}", counts.replays),
        format!("keyspace_hits:{}", counts.lookups.hits.total()),
        format!("keyspace_misses:{}", counts.lookups.misses.total()),
        format!("dstore_log_entries:{}", stats.entries),
        format!("dstore_log_entry_bytes:{}", stats.entry_bytes),
        format!("dstore_slowlog_slower_than_usec:{}", info.clients.slow_log_slower_us),
    ];
    let [channels, patterns, shard_channels] = info.clients.channels;
    let [_, tracked, copies, prefixes] = info.clients.tracking;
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

fn replication_lines(info: &Info<'_>) -> Vec<String> {
    let offset = info.totals.applied;
    let (link, last_io) = if info.clients.is_cut_off { ("down", -1) } else { ("up", 0) };
    let mut lines = match &info.clients.replica_of {
        None => vec!["role:master".to_owned()],
        Some((host, port)) => vec![
            "role:slave".to_owned(),
            format!("master_host:{host}"),
            format!("master_port:{port}"),
            format!("master_link_status:{link}"),
            format!("master_last_io_seconds_ago:{last_io}"),
            "master_sync_in_progress:0".to_owned(),
            format!("slave_read_repl_offset:{offset}"),
            format!("slave_repl_offset:{offset}"),
            "slave_priority:100".to_owned(),
            "slave_read_only:0".to_owned(),
            "replica_announced:1".to_owned(),
        ],
    };
    lines.push(format!("connected_slaves:{}", info.clients.replicas.len()));
    for (at, (host, port)) in info.clients.replicas.iter().enumerate() {
        lines.push(format!("slave{at}:ip={host},port={port},state=online,offset={offset},lag=0"));
    }
    lines.extend([
        "master_failover_state:no-failover".to_owned(),
        format!("master_replid:{:040x}", info.status.cluster.0),
        format!("master_replid2:{:0>40}", 0),
        format!("master_repl_offset:{offset}"),
        "second_repl_offset:-1".to_owned(),
        "repl_backlog_active:0".to_owned(),
        "repl_backlog_size:0".to_owned(),
        "repl_backlog_first_byte_offset:0".to_owned(),
        "repl_backlog_histlen:0".to_owned(),
    ]);
    lines.extend_from_slice(&info.second_site);
    lines
}

fn keyspace_lines(info: &Info<'_>) -> Vec<String> {
    let used = info.status.keys.iter().filter(|(_, keys)| *keys > 0);
    let lines = used.map(|(db, keys)| {
        let Expires { keys: expires, left_ms } = info.expires.get(db);
        let avg_ttl = left_ms.checked_div(expires).unwrap_or(0);
        format!("db{db}:keys={keys},expires={},avg_ttl={avg_ttl}", expires.min(keys))
    });
    lines.collect()
}

fn upgrade_lines(info: &Info<'_>) -> Vec<String> {
    let upgrade = info.status.upgrade;
    let mut lines = vec![
        format!("raft_feature_level:{}", upgrade.level),
        format!("raft_feature_level_max:{}", upgrade.level_max),
        format!("raft_upgrade:{}", upgrade.state().name()),
    ];
    lines.extend(upgrade.finalizes_in_s.map(|seconds| format!("raft_upgrade_finalizes_in_seconds:{seconds}")));
    lines
}

fn raft_lines(info: &Info<'_>) -> Vec<String> {
    let status = &info.status;
    let mut lines = vec![format!("raft_cluster:{}", status.cluster), format!("raft_node:{:016x}", status.node)];
    lines.extend(upgrade_lines(info));
    let range = &info.first_range;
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
    if status.transactions.is_some() {
        lines.push(format!("raft_ranges:{}", status.user_ranges().count()));
        lines.push(format!("raft_ranges_led:{}", status.user_ranges().filter(|range| range.role == "leader").count()));
        lines.push(format!("raft_splits:{}", status.stats.splits));
        lines.push(format!("raft_merges:{}", status.stats.merges));
        lines.extend(status.user_ranges().enumerate().map(|(at, range)| range_line(at, range)));
    }
    lines.push(format!("raft_log_bytes:{}", info.status.log.bytes));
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

/// Names no key: INFO needs no right to read any.
fn range_line(at: usize, status: &RangeStatus) -> String {
    let RangeStatus { range, role, term, leader, commit, applied, share, state, voters, .. } = status;
    let leader = leader.map(|leader| format!("{leader:016x}")).unwrap_or_default();
    let (keys, bytes) = share.as_ref().map_or((0, 0), |share| (share.keys, share.bytes.unwrap_or(0)));
    format!(
        "raft_range{at}:id={range},role={role},term={term},leader={leader},commit={commit},applied={applied},\
         state={},keys={keys},bytes={bytes},voters={}",
        state.name(),
        node_list(voters)
    )
}
