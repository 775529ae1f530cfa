//! Encodes a snapshot in the Prometheus text format.

use std::fmt::Error;

use dstore_node::{DataInCache, DatabaseCounts, DatabaseOverview, Databases, IndexOverview, Reason, reason_name};
use dstore_resp::Kind;
use dstore_storage::PowerHistogram;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet, text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};

use super::snapshot::{RangeSnapshot, Snapshot};

/// The content type of the metrics.
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Encodes all metrics of a snapshot. Each name begins with `dstore_`.
pub(crate) fn encode(snapshot: &Snapshot) -> String {
    let mut registry = Registry::with_prefix("dstore");
    registry.register_collector(Box::new(Metrics(snapshot.clone())));
    let mut page = String::new();
    text::encode(&mut page, &registry).expect("writing to a String cannot fail");
    page
}

#[derive(Debug)]
struct Metrics(Snapshot);

impl Collector for Metrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let mut page = Page(encoder);
        let snapshot = &self.0;
        process(&mut page, snapshot)?;
        upgrade(&mut page, snapshot)?;
        clients(&mut page, snapshot)?;
        receipts(&mut page, snapshot)?;
        databases(&mut page, &snapshot.databases)?;
        indexes(&mut page, snapshot)?;
        backups(&mut page, snapshot)?;
        archives(&mut page, &snapshot.backups)?;
        times(&mut page, snapshot)?;
        transactions(&mut page, snapshot)?;
        placement(&mut page, snapshot)?;
        raft(&mut page, snapshot)
    }
}

fn process(page: &mut Page<'_>, snapshot: &Snapshot) -> Result<(), Error> {
    let who = [("version", snapshot.version), ("cluster", &*snapshot.cluster), ("node", &*snapshot.node)];
    page.gauges("node_info", "Always 1: who the node is", None, [(who, 1)])?;
    page.gauge("ready", "1 when clients can be sent here", None, u64::from(snapshot.readiness().is_ok()))?;
    page.gauge("uptime", "Since the node began to serve", Some(Unit::Seconds), snapshot.uptime_s)?;
    page.gauge("incarnation", "How often the node was started", None, snapshot.incarnation)?;
    page.gauge("memory_resident", "Resident memory of the process", Some(Unit::Bytes), snapshot.resident_bytes)?;
    page.gauge("cache_used", "Memory that the cache of records uses", Some(Unit::Bytes), snapshot.cache_used_bytes)?;
    page.gauge("cache_limit", "Memory that it may use now", Some(Unit::Bytes), snapshot.cache_limit_bytes)?;
    let states = DataInCache::EVERY
        .map(DataInCache::name)
        .map(|state| ([("state", state)], u64::from(snapshot.data_in_cache == state)));
    page.gauges(
        "data_in_cache",
        "How much of the data the cache of records has: the current state is 1",
        None,
        states,
    )?;
    let seconds = |us: u64| us as f64 / 1e6;
    let modes =
        [([("mode", "user")], seconds(snapshot.cpu_user_us)), ([("mode", "system")], seconds(snapshot.cpu_system_us))];
    page.counters("cpu", "Processor time of the process", Some(Unit::Seconds), modes)
}

fn upgrade(page: &mut Page<'_>, snapshot: &Snapshot) -> Result<(), Error> {
    page.gauge("feature_level", "The feature level of the cluster", None, snapshot.feature_level.into())?;
    page.gauge("upgrade_open", "1 until an upgrade is final", None, snapshot.upgrade_open.into())
}

fn clients(page: &mut Page<'_>, snapshot: &Snapshot) -> Result<(), Error> {
    page.gauge("clients", "Clients connected", None, snapshot.clients)?;
    let help = "Clients closed because all together took too much memory";
    page.counter("clients_closed", help, None, snapshot.clients_closed_total)?;
    let help = "TLS handshakes of clients that failed";
    page.counter("tls_handshakes_failed", help, None, snapshot.tls_handshakes_failed_total)?;
    let expiry = snapshot.certificates.labelled().map(|(label, at)| ([("certificate", label)], at));
    page.gauges("tls_certificate_expiry", "When it expires, since 1970", Some(Unit::Seconds), expiry)?;
    page.gauge("requests_held", "Requests that wait for a leader to take them", None, snapshot.requests_held)?;
    page.counter("connections", "Clients accepted", None, snapshot.connections_total)?;
    page.counter("commands", "Commands executed, those inside of EXEC included", None, snapshot.commands_total)?;
    page.counter("command_errors", "Replies that were errors", None, snapshot.errors_total)?;
    page.gauge("keys", "Keys in all databases", None, snapshot.keys)?;
    page.counter("expired_keys", "Expired keys removed", None, snapshot.expired_keys_total)?;
    let help = "Batches and sweeps that waited for the disk while the loop went on";
    page.counter("rehearsals", help, None, snapshot.rehearsals_total)?;
    page.counter("proposed_entries", "Log entries proposed", None, snapshot.entries_total)?;
    page.counter("proposed", "Payload of the log entries proposed", Some(Unit::Bytes), snapshot.entry_bytes_total)
}

fn receipts(page: &mut Page<'_>, snapshot: &Snapshot) -> Result<(), Error> {
    page.gauge("receipts", "Receipts of KV.ONCE in the cluster", None, snapshot.receipts)?;
    page.gauge("receipts_size", "Their size", Some(Unit::Bytes), snapshot.receipts_bytes)?;
    page.gauge("receipts_limit", "The setting receipts-max-bytes", Some(Unit::Bytes), snapshot.receipts_limit_bytes)?;
    let help = "Repeated requests of the node's clients that a receipt has answered";
    page.counter("receipts_replayed", help, None, snapshot.receipts_replayed_total)
}

fn databases(page: &mut Page<'_>, Databases { used, shared }: &Databases) -> Result<(), Error> {
    let used: Vec<(String, _)> = used.iter().map(|database| (database.db.to_string(), database)).collect();
    let mut counter = |name, help, value: fn(&DatabaseCounts) -> u64| {
        let values = used.iter().map(|(db, it)| ([("db", &**db)], value(&it.own_counts)));
        page.counters(name, help, None, values)
    };
    counter("database_hits", "Keys that reads of the node's clients have found", |it| it.hits)?;
    counter("database_misses", "Keys that reads of the node's clients have not found", |it| it.misses)?;
    counter("database_evicted_keys", "Keys that the node has evicted", |it| it.evicted)?;
    counter("database_evicted_keys_in_use", "Evicted keys that were read within the last minute", |it| {
        it.evicted_in_use
    })?;
    counter("database_expired_keys", "Expired keys that the node has removed", |it| it.expired)?;
    let mut gauge = |name, help, unit, value: fn(&DatabaseOverview) -> Option<u64>| {
        page.gauges(name, help, unit, used.iter().filter_map(|(db, it)| Some(([("db", &**db)], value(it)?))))
    };
    gauge("database_keys", "Keys of the database in the cluster", None, |it| Some(it.keys))?;
    gauge("database_expiring_keys", "Keys of the database with an expiry", None, |it| Some(it.expiring_keys))?;
    gauge("database_size", "Size of the database, as maxmemory counts it", Some(Unit::Bytes), |it| it.bytes)?;
    gauge("database_full", "1 if it is at its limit, and nothing can be evicted", None, |it| {
        Some(it.quota.is_full.into())
    })?;
    let limited = used.iter().filter(|(_, it)| !it.is_shared && it.quota.bytes_max > 0);
    let limits = limited.map(|(db, it)| ([("db", &**db), ("policy", &*it.quota.policy)], it.quota.bytes_max));
    page.gauges("database_limit", "The database's own limit, from maxmemory-db", Some(Unit::Bytes), limits)?;
    if let Some(bytes) = shared.bytes {
        page.gauge("shared_size", "Size of the databases that share maxmemory", Some(Unit::Bytes), bytes)?;
    }
    let limit = (shared.bytes_max > 0).then_some(([("policy", &*shared.policy)], shared.bytes_max));
    page.gauges("shared_limit", "The setting maxmemory", Some(Unit::Bytes), limit)
}

fn indexes(page: &mut Page<'_>, snapshot: &Snapshot) -> Result<(), Error> {
    let help = "Memory that the cache of segments uses";
    page.gauge("index_cache_used", help, Some(Unit::Bytes), snapshot.segment_cache_bytes)?;
    let help = "Sections of indexes that the node has found damaged or wrong";
    page.counter("index_rebuilds", help, None, snapshot.sections_rebuilt_total)?;
    // The metrics need no password, so an index has only its number of INFO.
    let indexes = Vec::from_iter(snapshot.indexes.iter().enumerate().map(|(number, it)| (number.to_string(), it)));
    let mut gauge = |name, help, unit, value: fn(&IndexOverview) -> u64| {
        page.gauges(name, help, unit, indexes.iter().map(|(label, it)| ([("index", &**label)], value(it))))
    };
    gauge("index_documents", "Documents in the segments of the index", None, |it| it.documents)?;
    gauge("index_size", "Size of the segments of the index", Some(Unit::Bytes), |it| it.bytes)?;
    gauge("index_segments", "Segments of the index", None, |it| it.segments)?;
    gauge("index_backlog", "Writes that are not in the segments yet", None, |it| it.backlog)?;
    gauge("index_filling", "1 while existing documents are being indexed", None, |it| it.is_filling.into())
}

fn backups(page: &mut Page<'_>, snapshot: &Snapshot) -> Result<(), Error> {
    page.age("backup_age", "Age of the last complete backup", snapshot.backup_age_s)?;
    page.gauge("archive_gaps", "Reported gaps in the archive", None, snapshot.archive_gaps)?;
    page.age("archive_gap_age", "Time since the last gap in the archive has ended", snapshot.archive_gap_age_s)?;
    page.age("archive_age", "Time since the reported end of the archive", snapshot.archive_age_s)
}

fn archives(page: &mut Page<'_>, backups: &dstore_node::BackupStatus) -> Result<(), Error> {
    let (bytes, seconds) = (|| Some(Unit::Bytes), || Some(Unit::Seconds));
    let failures = backups.archives.iter().filter(|archive| !archive.state.failure.is_empty()).count();
    page.gauge("archive_failures", "Archives whose archiver reports a failure", None, failures as u64)?;
    if backups.backup_to.is_some() {
        let is_run = backups.own_archive().is_some_and(|own| own.node.is_some());
        page.gauge("archive_lease_held", "1 while some node runs the backups of backup_to", None, u64::from(is_run))?;
    }
    if let Some(ms) = backups.earliest_ms() {
        page.gauge("archive_earliest_timestamp", "The earliest restorable time, since 1970", seconds(), ms / 1000)?;
    }
    page.counter(
        "archive_log_given_up",
        "Times that the node stopped keeping its log for an archive",
        None,
        backups.given_up_total,
    )?;
    if let Some(ms) = backups.archives.iter().filter_map(|archive| Some(archive.given_up?.since_ms)).min() {
        let help =
            "While the node does not keep its log for an archive: the time from which that may lack writes, since 1970";
        page.gauge("archive_log_given_up_timestamp", help, seconds(), ms / 1000)?;
    }
    let Some(log) = backups.log else { return Ok(()) };
    page.gauge("archive_log_entries", "Log entries that are kept only for an archive", None, log.entries)?;
    page.gauge("archive_log_limit", "Size up to which the log may grow for an archive", bytes(), log.bytes_max)?;
    page.age("archive_log_left", "Time until the node stops keeping its log, if no archive advances", log.left_s)
}

fn times(page: &mut Page<'_>, snapshot: &Snapshot) -> Result<(), Error> {
    let kinds = Kind::ALL.map(|kind| ([("kind", kind.name())], &snapshot.command_us[kind as usize]));
    page.times("command", "From a command's arrival to its reply, without the wait of blocked commands", kinds)?;
    let help = "From the proposal of log entries to their commit, while the node led";
    page.time("commit", help, &snapshot.commit_us)?;
    let help = "The part of the log's syncs for which its writer waited for a processor";
    page.counter("sync_run_delay", help, Some(Unit::Seconds), snapshot.sync_run_delay_us as f64 / 1e6)?;
    page.time("sync", "Duration of fdatasync of the log", &snapshot.sync_us)
}

fn transactions(page: &mut Page<'_>, snapshot: &Snapshot) -> Result<(), Error> {
    let Some(status) = snapshot.transactions else { return Ok(()) };
    page.gauge("ranges", "Ranges of user data with a replica here", None, snapshot.user_ranges().count() as u64)?;
    let led = snapshot.user_ranges().filter(|range| range.role == "leader").count();
    page.gauge("ranges_led", "Ranges of user data that the node leads", None, led as u64)?;
    page.counter("range_splits", "Splits that the node has applied", None, snapshot.splits_total)?;
    page.counter("range_merges", "Merges that the node has applied", None, snapshot.merges_total)?;
    let ranges: Vec<(String, _)> = snapshot.ranges.iter().map(|range| (range.range.to_string(), range)).collect();
    let each = |value: fn(&RangeSnapshot) -> Option<u64>| {
        ranges.iter().filter_map(move |(label, range)| Some(([("range", &**label)], value(range)?)))
    };
    page.gauges("range_keys", "Keys in the range", None, each(|range| range.keys))?;
    page.gauges("range_size", "Their size, as maxmemory counts it", Some(Unit::Bytes), each(|range| range.bytes))?;
    page.counter("transaction_commits", "Transactions across ranges that wrote", None, status.counts.commits)?;
    page.counter("transaction_reads", "Transactions across ranges that only read", None, status.counts.reads)?;
    page.counter("transaction_conflicts", "Attempts that met a conflict", None, status.counts.conflicts)?;
    page.counter("transaction_recoveries", "Transactions that the node took over", None, status.counts.recoveries)?;
    page.counter("transaction_guests", "Requests that the node took as their home", None, status.counts.guests)?;
    page.gauge("transactions_open", "Transactions whose clients wait", None, status.open)?;
    page.gauge("transactions_waiting", "Transactions that wait for a hold", None, status.waiting)?;
    page.gauge("transactions_prepared", "Prepared parts in the ranges that the node leads", None, status.prepared)
}

fn placement(page: &mut Page<'_>, snapshot: &Snapshot) -> Result<(), Error> {
    let Some(placement) = &snapshot.placement else { return Ok(()) };
    page.gauge("placement_paused", "1 while the planner is paused", None, u64::from(placement.paused))?;
    page.gauge("placement_ranges", "Ranges with keys in the cluster", None, placement.ranges)?;
    page.gauge("placement_ranges_short", "Ranges with too few live copies", None, placement.ranges_short)?;
    page.gauge("placement_ranges_leaderless", "Ranges without a known leader", None, placement.ranges_leaderless)?;
    let crossing = placement.crossings.percent;
    page.gauge(
        "placement_crossing_percent",
        "Share of the cluster's commands that need several ranges",
        None,
        crossing,
    )?;
    let moving = |reason| placement.notable.iter().filter(|range| range.reason == Some(reason)).count() as u64;
    let reasons = (0..).map_while(|number| Reason::try_from(number).ok()).map(reason_name);
    page.gauges("placement_ranges_moving", "Ranges that move", None, reasons.map(|it| ([("reason", it)], moving(it))))?;
    let lag_s = placement.second_site.as_ref().and_then(|site| site.lag_seconds);
    page.age("second_site_lag", "Age of the oldest write that the second site may lack", lag_s)?;
    let is_lower_bound = placement.second_site.as_ref().is_some_and(|site| site.lag_is_lower_bound);
    let help = "1 while the second site may lack older writes than its lag says, or its lag is unknown";
    page.gauge("second_site_lag_is_lower_bound", help, None, is_lower_bound.into())?;
    let own = placement.node(&snapshot.node).cloned().unwrap_or_default();
    page.gauge("placement_assigned", "Size of the replicas assigned to the node", Some(Unit::Bytes), own.bytes)?;
    page.gauge("placement_share", "The node's equal part of all replicas", Some(Unit::Bytes), own.share_bytes)
}

fn raft(page: &mut Page<'_>, snapshot: &Snapshot) -> Result<(), Error> {
    page.gauge("log_size", "The log's files on disk", Some(Unit::Bytes), snapshot.log_bytes)?;
    page.gauge("log_entries", "Entries in the log's files", None, snapshot.log_entries)?;
    page.gauge("disk_free", "Room on the disk", Some(Unit::Bytes), snapshot.disk_free_bytes.unwrap_or(0))?;
    let levels = ["ample", "low", "critical"];
    let space = levels.map(|level| ([("level", level)], u64::from(snapshot.disk_space == level)));
    page.gauges("disk_space", "1 for the level that the room on the disk is at", None, space)?;
    page.gauge("disk_stalled", "1 while writes to the disk stand still", None, u64::from(snapshot.disk_stalled))?;
    let help = "1 while they stand still for lack of processor time";
    page.gauge("log_writer_starved", help, None, u64::from(snapshot.log_writer_starved))?;
    let refused = u64::from(snapshot.growth_refused.is_some());
    page.gauge("growth_refused", "1 while the node refuses growth as the leader of user data", None, refused)?;
    let ranges: Vec<(String, _)> = snapshot.ranges.iter().map(|range| (range.range.to_string(), range)).collect();
    let mut each = |name, help, value: fn(&RangeSnapshot) -> u64| {
        let values = ranges.iter().map(|(label, range)| ([("range", &**label)], value(range)));
        page.gauges(name, help, None, values)
    };
    each("raft_is_leader", "1 where the node leads the range", |range| u64::from(range.role == "leader"))?;
    each("raft_has_leader", "1 where a leader is known", |range| u64::from(range.leader.is_some()))?;
    each("raft_term", "Term of the range", |range| range.term)?;
    each("raft_commit_index", "Entry up to which the range is decided, as the node knows", |range| range.commit)?;
    each("raft_applied_index", "Entry up to which the range is applied", |range| range.applied)?;
    each("raft_last_index", "Last entry of the log", |range| range.last)?;
    each("raft_durable_index", "Last entry of the log that is on the disk", |range| range.durable)?;
    each("raft_begin_index", "Entry after which the log begins", |range| range.log_begin)?;
    let help = "Replicas of the range that were found to differ";
    each("replicas_differing", help, |range| range.replicas_differing.len() as u64)?;
    let peers = snapshot.members.iter().map(|member| {
        let labels = [("node", &*member.node), ("address", &*member.peer_address)];
        (labels, u64::from(member.connected))
    });
    page.gauges("peer_connected", "1 where there is a connection to the node", None, peers)
}

/// The powers of two, in microseconds, that end the first and the last bucket of a histogram: 32 us and 17 s.
const BUCKETS: std::ops::RangeInclusive<usize> = 5..=24;

fn encode_time(mut encoder: MetricEncoder<'_>, histogram: &PowerHistogram) -> Result<(), Error> {
    let mut buckets: Vec<(f64, u64)> =
        BUCKETS.map(|power| ((1_u64 << power) as f64 / 1e6, histogram.buckets[power])).collect();
    buckets[0].1 += histogram.buckets[..*BUCKETS.start()].iter().sum::<u64>();
    buckets.push((f64::INFINITY, histogram.buckets[BUCKETS.end() + 1..].iter().sum()));
    encoder.encode_histogram::<NoLabelSet>(histogram.sum as f64 / 1e6, histogram.count, &buckets, None)
}

/// Adds metrics to the output. Values are integers or floats.
struct Page<'a>(DescriptorEncoder<'a>);

impl Page<'_> {
    fn gauge(&mut self, name: &str, help: &str, unit: Option<Unit>, value: u64) -> Result<(), Error> {
        let encoder = self.0.encode_descriptor(name, help, unit.as_ref(), MetricType::Gauge)?;
        ConstGauge::new(value).encode(encoder)
    }

    /// Adds a gauge of seconds that has no sample while the age is unknown.
    fn age(&mut self, name: &str, help: &str, age_s: Option<u64>) -> Result<(), Error> {
        let encoder = self.0.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
        age_s.map_or(Ok(()), |age_s| ConstGauge::new(age_s).encode(encoder))
    }

    fn counter(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        value: impl EncodeCounterValue,
    ) -> Result<(), Error> {
        let encoder = self.0.encode_descriptor(name, help, unit.as_ref(), MetricType::Counter)?;
        ConstCounter::new(value).encode(encoder)
    }

    fn gauges<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        values: impl IntoIterator<Item = (L, u64)>,
    ) -> Result<(), Error> {
        let mut encoder = self.0.encode_descriptor(name, help, unit.as_ref(), MetricType::Gauge)?;
        for (labels, value) in values {
            ConstGauge::new(value).encode(encoder.encode_family(&labels)?)?;
        }
        Ok(())
    }

    /// Adds a histogram of microseconds, as seconds.
    fn time(&mut self, name: &str, help: &str, histogram: &PowerHistogram) -> Result<(), Error> {
        encode_time(self.0.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?, histogram)
    }

    /// The same with labels.
    fn times<'h, L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (L, &'h PowerHistogram)>,
    ) -> Result<(), Error> {
        let mut encoder = self.0.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
        values.into_iter().try_for_each(|(labels, histogram)| encode_time(encoder.encode_family(&labels)?, histogram))
    }

    fn counters<L: EncodeLabelSet, V: EncodeCounterValue>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        values: impl IntoIterator<Item = (L, V)>,
    ) -> Result<(), Error> {
        let mut encoder = self.0.encode_descriptor(name, help, unit.as_ref(), MetricType::Counter)?;
        for (labels, value) in values {
            ConstCounter::new(value).encode(encoder.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::snapshot::sample;
    use super::*;

    #[test]
    fn replicas_that_differ_are_counted_for_their_range() {
        let mut snapshot = sample();
        snapshot.ranges[1].replicas_differing.push("0000000000000003".to_owned());
        let expected = "dstore_replicas_differing{range=\"0\"} 0\ndstore_replicas_differing{range=\"1\"} 1\n";
        assert!(encode(&snapshot).contains(expected));
    }

    #[test]
    fn counters_of_databases_are_the_nodes_own_and_each_limit_is_shown_once() {
        let page = encode(&sample());
        for line in [
            "dstore_database_hits_total{db=\"1\"} 7",
            "dstore_database_evicted_keys_in_use_total{db=\"1\"} 1",
            "dstore_database_size_bytes{db=\"0\"} 90",
            "dstore_database_limit_bytes{db=\"1\",policy=\"allkeys-lru\"} 500",
            "dstore_database_full{db=\"1\"} 0",
            "dstore_shared_size_bytes 90",
            "dstore_shared_limit_bytes{policy=\"noeviction\"} 1000",
        ] {
            assert!(page.lines().any(|it| it == line), "{line} is missing in\n{page}");
        }
        assert!(!page.contains("dstore_database_limit_bytes{db=\"0\""), "{page}");
    }

    #[test]
    fn an_index_has_a_number_and_no_name() {
        let page = encode(&sample());
        assert!(page.contains("dstore_index_documents{index=\"0\"} 5\n") && !page.contains("idx"), "{page}");
    }

    #[test]
    fn a_page_names_types_and_units() {
        let page = encode(&sample());
        let expected = [
            "# HELP dstore_commands Commands executed, those inside of EXEC included\n# TYPE dstore_commands counter\n\
             dstore_commands_total 12\n",
            "# UNIT dstore_cpu_seconds seconds\n",
            "dstore_cpu_seconds_total{mode=\"user\"} 1.5\n",
            "dstore_ready 1\n",
            "dstore_raft_term{range=\"1\"} 7\n",
            "dstore_raft_is_leader{range=\"1\"} 0\n",
            "dstore_memory_resident_bytes 0\n",
            "dstore_peer_connected{node=\"0000000000000003\",address=\"10.0.0.3:7379\"} 0\n",
            "# TYPE dstore_command_seconds histogram\n",
            "dstore_command_seconds_sum{kind=\"write\"} 40.00311\n",
            "dstore_command_seconds_count{kind=\"write\"} 4\n",
            "dstore_command_seconds_bucket{le=\"0.000032\",kind=\"write\"} 1\n",
            "dstore_command_seconds_bucket{le=\"0.000128\",kind=\"write\"} 2\n",
            "dstore_command_seconds_bucket{le=\"16.777216\",kind=\"write\"} 3\n",
            "dstore_command_seconds_bucket{le=\"+Inf\",kind=\"write\"} 4\n",
            "dstore_commit_seconds_count 0\n",
            "dstore_node_info{version=\"0.1.0\",",
        ];
        for part in expected {
            assert!(page.contains(part), "{part} is missing in\n{page}");
        }
        assert!(page.ends_with("# EOF\n"));
    }

    #[test]
    fn every_metric_has_a_help_text_and_the_prefix_and_is_documented() {
        let page = encode(&sample());
        let documentation = include_str!("../../../docs/reference/metrics.md");
        for line in page.lines().filter(|line| *line != "# EOF") {
            let words: Vec<&str> = line.splitn(4, ' ').collect();
            if line.starts_with('#') {
                assert!(words[2].starts_with("dstore_") && words.len() == 4 && !words[3].is_empty(), "{line}");
            } else {
                let series = line.split(['{', ' ']).next().unwrap();
                let of_histogram = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| series.strip_suffix(suffix));
                let name = of_histogram.unwrap_or(series);
                assert!(
                    documentation.contains(&format!("`{name}`")),
                    "docs/reference/metrics.md says nothing of {name}"
                );
            }
        }
    }
}
