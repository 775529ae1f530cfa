//! Preflight checks of the source and the cluster: replication roles, clocks, permissions, users and functions.

use anyhow::{Context, ensure};
use dstore_resp::{DATABASES, DatabaseCount};
use dstore_resp_client::reply::{find_named_field, parse_integer, parse_number, parse_string, parse_strings};
use dstore_resp_client::{Connection, cluster_time_ms, info_field, source_time_ms};
use dstore_transfer::command::{Command, format_key_name};

use crate::applier::CHECKPOINT_KEY;
use crate::options::Options;
use crate::progress::DoubtKind;
use crate::report::ImportReport;

/// Settings that change what the same commands do, and that the operator chooses for the cluster.
const COMPARED_SETTINGS: [&str; 2] = ["notify-keyspace-events", "maxmemory-policy"];

/// The channel on which Sentinels find each other, at every server that they watch.
pub(crate) const SENTINEL_CHANNEL: &str = "__sentinel__:hello";
/// The message that tells the operator to stop Sentinel before the cutover. Pausing writes also blocks Sentinel's PUBLISH and the PING
/// after it, so Sentinel would consider the source down and fail over.
pub(crate) const SENTINEL_BLOCKS_CUTOVER_MESSAGE: &str = "Sentinel watches the source, and would promote a replica while writes are held back. \
    For the switch, stop all Sentinels, or send SENTINEL REMOVE to each";
/// How far the cluster's clock may be ahead of the source's, in milliseconds. Imported keys expire early by the difference between the
/// clocks.
const CLUSTER_CLOCK_AHEAD_MS_MAX: i64 = 2_000;
/// Maximum number of users that a message lists.
const USERS_SHOWN_MAX: usize = 20;

/// The source's current replication offset.
pub(crate) fn fetch_replication_offset(source: &mut Connection) -> anyhow::Result<u64> {
    let offset = info_field(&source.info("replication")?, "master_repl_offset").and_then(|offset| offset.parse().ok());
    offset.context("the source does not say how much it has sent")
}

/// Returns a message for the operator if pausing this source would not stop all writes. That happens if the source is a replica, or if
/// Sentinel monitors the source and would fail over during the pause. Without `pauses`, only a replica counts, since it may lag.
pub(crate) fn replica_or_sentinel_warning(source: &mut Connection, pauses: bool) -> anyhow::Result<Option<String>> {
    let info = source.info("replication")?;
    if let (Some(host), Some(port)) = (info_field(&info, "master_host"), info_field(&info, "master_port")) {
        return Ok(Some(format!(
            "the source is a replica, and cannot hold back the writes of its primary. For the switch, end this import and start it with \
             the primary, {host}:{port}"
        )));
    }
    if !pauses {
        return Ok(None);
    }
    let is_watched = match source.call_if_supported(&["PUBSUB", "NUMSUB", SENTINEL_CHANNEL])? {
        Some(reply) => parse_integer(find_named_field(&reply, SENTINEL_CHANNEL)?)? > 0,
        None => {
            let clients = source
                .call_if_supported(&["CLIENT", "LIST", "TYPE", "pubsub"])?
                .and_then(|reply| parse_string(&reply).ok());
            String::from_utf8_lossy(&clients.unwrap_or_default()).contains(" name=sentinel-")
        }
    };
    Ok(is_watched.then(|| SENTINEL_BLOCKS_CUTOVER_MESSAGE.to_owned()))
}

/// A message if the cluster's clock is so far ahead that it would expire keys that the source still has.
pub(crate) fn cluster_clock_ahead_warning(
    source: &mut Connection,
    cluster: &mut Connection,
) -> anyhow::Result<Option<String>> {
    // Read the cluster's clock first, so that a delay cannot make it seem further ahead.
    let lead_ms =
        cluster.run_with_retries(0, cluster_time_ms)?.saturating_sub(source.run_with_retries(0, source_time_ms)?);
    let message = || {
        format!(
            "the cluster's clock is {} s ahead of the source's, so keys would expire early. Set the clocks",
            lead_ms / 1000
        )
    };
    Ok((lead_ms > CLUSTER_CLOCK_AHEAD_MS_MAX).then(message))
}

/// Checks that the source permits the commands needed to compare its keys with the cluster's. Returns the name of the first denied command,
/// or `None` if all are allowed.
pub(crate) fn find_denied_compare_command(source: &mut Connection) -> anyhow::Result<Option<&'static str>> {
    let mut needed = vec![["SCAN", "0"], ["PTTL", CHECKPOINT_KEY], ["EXISTS", CHECKPOINT_KEY]];
    if source.fetch_key_counts_by_database()?.iter().any(|(database, _)| *database != 0) {
        needed.push(["SELECT", "0"]);
    }
    // DUMP is the last, because an import by SCAN can do without it.
    needed.push(["DUMP", CHECKPOINT_KEY]);
    for command in needed {
        if source.call_if_supported(&command)?.is_none() {
            return Ok(Some(command[0]));
        }
    }
    Ok(None)
}

/// A message about the users that the source has, or may have, and the cluster lacks.
pub(crate) fn find_missing_users(source: &mut Connection, cluster: &mut Connection) -> anyhow::Result<Option<String>> {
    let Some(theirs) = source.call_if_supported(&["ACL", "USERS"])? else {
        // Users came with Redis 6.
        let is_older = info_field(&source.info("server")?, "redis_version")
            .is_some_and(|it| it.starts_with("4.") || it.starts_with("5."));
        return Ok((!is_older).then(|| "not copied: any ACL users of the source, which refuses ACL USERS".to_owned()));
    };
    let ours =
        cluster.call_if_supported(&["ACL", "USERS"])?.as_ref().map(parse_strings).transpose()?.unwrap_or_default();
    let mut missing = parse_strings(&theirs)?;
    missing.retain(|name| name != "default" && !ours.contains(name));
    let names = missing.iter().take(USERS_SHOWN_MAX).map(|name| format_key_name(name)).collect::<Vec<_>>().join(", ");
    let count = missing.len();
    Ok((count > 0).then(|| {
        format!(
            "not copied: {count} ACL users of the source ({names}). Save its ACL LIST to a file, \
             and run: dstore convert --users FILE | redis-cli -h NODE -x KV.LOADUSERS"
        )
    }))
}

/// Commands that load the libraries of functions which the cluster lacks.
pub(crate) fn missing_function_load_commands(
    source: &mut Connection,
    cluster: &mut Connection,
) -> anyhow::Result<Vec<Command>> {
    let (theirs, ours) =
        (source.fetch_libraries()?.unwrap_or_default(), cluster.fetch_libraries()?.unwrap_or_default());
    let missing = theirs.iter().filter(|(name, code)| ours.get(*name) != Some(code)).map(|(_, code)| code);
    Ok(missing.map(|code| Command::new(0, &[b"FUNCTION", b"LOAD", b"REPLACE", code])).collect())
}

/// Tells the operator if the source has cached scripts, or settings that differ from the cluster's. An import copies neither.
pub(crate) fn report_uncopied_scripts_and_config(
    source: &mut Connection,
    cluster: &mut Connection,
    report: &ImportReport,
) -> anyhow::Result<()> {
    let info = source.info("default")?;
    if info_field(&info, "number_of_cached_scripts").is_some_and(|count| count != "0") {
        report.print_message(
            "not copied: the cache of scripts. Clients get NOSCRIPT and load them again, as after a restart",
        );
    }
    let theirs = source.config_get("databases")?.and_then(|count| parse_number::<u64>(&count)).unwrap_or(0);
    if theirs > u64::from(DATABASES) && theirs > cluster.count_cluster_databases()? {
        report.print_message(&format!(
            "warning: the source has {theirs} databases, and the import adds only as many as its keys need. If clients select \
             empty ones too, run CONFIG SET databases {} on the cluster",
            theirs.min(DatabaseCount::MAX.get() as u64)
        ));
    }
    for name in COMPARED_SETTINGS {
        if let Some(value) = source.config_get(name)?
            && cluster.config_get(name)?.is_some_and(|ours| ours != value)
        {
            // An import by SCAN asks the operator to turn these events on.
            let note = if name == "notify-keyspace-events" {
                ". It matters only if applications subscribe to events"
            } else {
                ""
            };
            report.print_message(&format!(
                "not copied: the setting {name}, which is \"{}\" at the source{note}",
                format_key_name(&value)
            ));
        }
    }
    Ok(())
}

/// Fails if the cluster evicts, unless the operator accepts that. It is for imports without a comparison, which would not notice.
pub(crate) fn check_eviction_is_accepted(
    options: &Options,
    cluster: &mut Connection,
    report: &ImportReport,
) -> anyhow::Result<()> {
    if cluster.has_eviction_enabled()? {
        let what = "the cluster evicts keys at its maxmemory, also imported ones";
        ensure!(
            options.accepts_eviction,
            "{what}. Set maxmemory, and the sizes in maxmemory-db, to 0 until the import is over, or add --allow-eviction"
        );
        report.record_doubt(DoubtKind::Eviction, what);
    }
    Ok(())
}

/// For an import that compares all keys at its end, and so notices an eviction.
pub(crate) fn warn_of_eviction(cluster: &mut Connection, report: &ImportReport) -> anyhow::Result<()> {
    if cluster.has_eviction_enabled()? {
        report.print_message("warning: the cluster evicts keys at its maxmemory, also imported ones. Set maxmemory to 0, and the sizes in maxmemory-db, until the import is over");
    }
    Ok(())
}
