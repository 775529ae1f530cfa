//! The checks before a live export writes anything, and the warnings about what the target will lack.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_integer, parse_number, parse_strings};
use dstore_resp_client::{
    Connection, FIRST_CONNECT_TIMEOUT, Target, cluster_time_ms, has_error_code, info_field, is_permanent_error,
    source_time_ms,
};
use dstore_transfer::command::{Command, Key, format_key_name};
use dstore_transfer::rdb_format::DOWNGRADE_WARNING;
use dstore_transfer::scan::{KeyspaceScan, delete_selected_keys};
use dstore_transfer::selection::Selection;

use super::capabilities::TargetCapabilities;
use super::options::ExportOptions;
use super::progress::ExportOperator;
use super::search::read_other_names;
use super::writes::send_write;
use crate::applier::CHECKPOINT_KEY;
use crate::definitions::SEARCH_LEFT_OUT_MESSAGE;
use crate::write_pause::PauseScope;

/// How far the target's clock may be ahead of the cluster's. Keys expire early by that time.
const TARGET_CLOCK_AHEAD_MS_MAX: i64 = 2_000;
/// The maximum number of users that a message names.
const USERS_SHOWN_MAX: usize = 20;

/// Fails if the target is a node of the cluster, under any address. It also fails quickly if an address or a password is wrong.
pub(super) fn check_different_servers(options: &ExportOptions) -> anyhow::Result<()> {
    let ours = read_cluster_id(&options.cluster)?.context("--connect does not name a DSTORE cluster")?;
    let theirs = read_cluster_id(&options.target).map_err(|error| {
        let lacks_password = has_error_code(&error, "NOAUTH");
        error.context(if lacks_password { "the target needs --target-password-file" } else { "the target" })
    })?;
    ensure!(theirs != Some(ours), "the target is a node of the cluster that is exported");
    Ok(())
}

/// Makes the first connection to a side. Its timeout is short, because a Redis without TLS never answers a TLS handshake.
fn read_cluster_id(side: &Target) -> anyhow::Result<Option<String>> {
    let dial = side.dial.clone();
    let side = Target { dial: Arc::new(move |address, _| dial(address, FIRST_CONNECT_TIMEOUT)), ..side.clone() };
    let info = side.connect_within(FIRST_CONNECT_TIMEOUT)?.call_text(&["INFO", "all"])?;
    Ok(info_field(&info, "raft_cluster").map(str::to_owned))
}

/// Fails if the export must not begin. Otherwise tells the operator what will not be copied.
pub(super) fn check_and_warn(
    options: &ExportOptions,
    cluster: &mut Connection,
    target: &mut Connection,
    capabilities: &TargetCapabilities,
    operator: &mut dyn ExportOperator,
) -> anyhow::Result<()> {
    // An unfinished import has postponed the cluster's expiry times, and its source may be this very target.
    ensure!(
        cluster.run_with_retries(0, |client| client.call(&["EXISTS", CHECKPOINT_KEY]))? == Reply::Integer(0),
        "an import into the cluster is not finished: complete it, or give it up with dstore import --restore-deadlines"
    );
    let (selection, cluster_databases) = (&options.selection, cluster.count_cluster_databases()?);
    for (from, to) in selection.named_databases() {
        ensure!(from < cluster_databases, "the cluster has no database {from}");
        ensure!(to < capabilities.databases, "the target has no database {to}");
    }
    match (options.deletes_existing, selection.is_everything()) {
        (true, _) => {}
        (false, true) => check_empty(target, capabilities)?,
        (false, false) => check_no_selected_data(target, capabilities, selection)?,
    }
    capabilities.values.check_no_harmful_values(cluster, selection)?;
    let mut lines = describe_missing_features(cluster, capabilities, selection)?;
    lines.extend(find_missing_users(cluster, target)?);
    if capabilities.is_dstore && !options.copies_receipts {
        lines.push("not copied: the receipts of KV.ONCE. The target executes a repeated request again".to_owned());
    } else if !capabilities.is_dstore
        && info_field(&cluster.info("stats")?, "dstore_receipts").is_some_and(|it| it != "0")
    {
        lines.push("not copied: the cluster's receipts of KV.ONCE, a command that the target lacks".to_owned());
    }
    for name in ["notify-keyspace-events", "maxmemory-policy"] {
        if let Some((ours, _)) =
            cluster.config_get(name)?.zip(target.config_get(name)?).filter(|(one, other)| one != other)
        {
            lines.push(format!(
                "not copied: the setting {name}, which is \"{}\" in the cluster",
                format_key_name(&ours)
            ));
        }
    }
    let clock_warning = target_clock_ahead_warning(cluster, target)?;
    // The comparison cannot tell a key that has expired early from one that has expired. A switch waits for the clocks instead.
    if let Some(why) = clock_warning.as_ref().filter(|_| !options.follows) {
        bail!("{why}");
    }
    let warnings = [memory_warning(target)?, clock_warning];
    lines.extend(warnings.into_iter().flatten().map(|warning| format!("warning: {warning}")));
    if options.follows {
        lines.extend(pause_warning(options, cluster)?);
    }
    lines.iter().for_each(|line| operator.tell(line));
    Ok(())
}

/// A message if the switch will not pause writes, or lacks a right that can be granted meanwhile.
/// Fails if the cluster has no such pause.
fn pause_warning(options: &ExportOptions, cluster: &mut Connection) -> anyhow::Result<Option<String>> {
    if !options.pauses {
        return Ok(Some("the switch will pause no writes. It will ask you to stop the writers".to_owned()));
    }
    let scope = options.pause_scope();
    match scope.pause_for(cluster, Duration::ZERO) {
        Err(error) if has_error_code(&error, "NOPERM") => Ok(Some(format!(
            "warning: the cluster refuses the pause that the switch needs ({}). Grant the right before the switch",
            error.root_cause()
        ))),
        Err(error) if is_permanent_error(&error) => {
            let advice = match scope {
                PauseScope::AllKeys => "Give --pause none",
                PauseScope::SomeKeys(_) => "Give --pause all or --pause none, or finalize its upgrade from 0.2.0",
            };
            bail!("the cluster refuses the pause that the switch needs ({}). {advice}", error.root_cause())
        }
        tried => tried.map(|()| None),
    }
}

fn check_empty(target: &mut Connection, capabilities: &TargetCapabilities) -> anyhow::Result<()> {
    // DSTORE's INFO may lag, and only Redis's shows databases beyond the cluster's.
    let listed: u64 = target.fetch_key_counts_by_database()?.iter().map(|(_, keys)| keys).sum();
    let keys = count_keys(target, 0..capabilities.databases)?.max(if capabilities.is_dstore { 0 } else { listed });
    let libraries = target.fetch_libraries()?.unwrap_or_default().len();
    let indexes = target.fetch_search_index_names()?.len();
    ensure!(
        keys == 0 && libraries == 0 && indexes == 0,
        "the target is not empty: it has {keys} keys, {libraries} function libraries and {indexes} search indexes. --existing delete \
         deletes them"
    );
    if capabilities.is_dstore {
        let dictionaries = read_other_names(target)?.unwrap_or_default().dictionaries.len();
        ensure!(
            dictionaries == 0,
            "the target is not empty: it has {dictionaries} dictionaries. --existing delete deletes them"
        );
    }
    Ok(())
}

fn check_no_selected_data(
    target: &mut Connection,
    capabilities: &TargetCapabilities,
    selection: &Selection,
) -> anyhow::Result<()> {
    const ADVICE: &str = "--existing delete deletes all that is selected there";
    let mut scan = KeyspaceScan::new(0..capabilities.databases, &selection.at_destination());
    while let Some((database, mut names)) = scan.next_key_page(target)? {
        if let Some(name) = names.pop() {
            bail!("the target has selected keys already, such as {}. {ADVICE}", Key { database, name });
        }
    }
    let has_indexes = selection.takes_search() && !target.fetch_search_index_names()?.is_empty();
    ensure!(!has_indexes, "the target has search indexes already. {ADVICE}");
    Ok(())
}

/// Deletes the target's keys, as far as they are selected. Its libraries and indexes go when the cluster's are copied.
pub(super) fn delete_existing_data(
    target: &mut Connection,
    capabilities: &TargetCapabilities,
    selection: &Selection,
) -> anyhow::Result<()> {
    if selection.is_everything() {
        return send_write(target, &Command::new(0, &[b"FLUSHALL", b"ASYNC"]));
    }
    delete_selected_keys(target, 0..capabilities.databases, &selection.at_destination())
}

/// The number of a cluster's selected keys. None with patterns, because it counts only all keys of a database.
pub(super) fn count_all_keys(cluster: &mut Connection, selection: &Selection) -> anyhow::Result<Option<u64>> {
    if selection.has_patterns() {
        return Ok(None);
    }
    let databases = 0..cluster.count_cluster_databases()?;
    count_keys(cluster, databases.filter(|database| selection.destination(*database).is_some())).map(Some)
}

/// The number of a server's keys in some databases.
pub(super) fn count_keys(server: &mut Connection, databases: impl Iterator<Item = u64>) -> anyhow::Result<u64> {
    let count = |database| server.run_with_retries(database, |client| parse_integer(&client.call(&["DBSIZE"])?));
    databases.map(count).map(|count| count.map(i64::cast_unsigned)).sum()
}

fn describe_missing_features(
    cluster: &mut Connection,
    capabilities: &TargetCapabilities,
    selection: &Selection,
) -> anyhow::Result<Vec<String>> {
    let (mut lines, mut missing) = (Vec::new(), capabilities.values.describe_missing_types());
    missing.extend((!capabilities.has_search).then_some("search indexes"));
    if !missing.is_empty() {
        lines.push(format!("the target cannot hold: {}. Any of these will be named, and left out", missing.join(", ")));
    }
    if !capabilities.values.has_stream_extras() {
        lines.push(DOWNGRADE_WARNING.to_owned());
    }
    if selection.destination(0).is_some() && !selection.takes_search() {
        lines.push(SEARCH_LEFT_OUT_MESSAGE.to_owned());
    }
    if selection.named_databases().next().is_some() {
        return Ok(lines);
    }
    let cluster_databases = cluster.count_cluster_databases()?;
    // A cluster that has lost its settings can have keys in databases that SELECT refuses.
    if let Some((database, _)) =
        cluster.fetch_key_counts_by_database()?.iter().rfind(|(it, _)| *it >= cluster_databases)
    {
        bail!(
            "the cluster has keys in database {database}, but only {cluster_databases} databases: raise them with CONFIG SET databases"
        );
    }
    if capabilities.databases < cluster_databases {
        let (databases, keys) =
            (capabilities.databases, count_keys(cluster, capabilities.databases..cluster_databases)?);
        let mut line =
            format!("the target has only {databases} databases, and the cluster has {keys} keys in the others");
        if keys > 0 {
            let place = if capabilities.is_dstore { "by CONFIG SET" } else { "in its configuration" };
            line +=
                &format!(". Give it `databases {cluster_databases}` {place}, and export again with --existing delete");
        }
        lines.push(line);
    }
    Ok(lines)
}

/// A message about the users that the operator must create in the target, if there may be any.
pub(super) fn find_missing_users(cluster: &mut Connection, target: &mut Connection) -> anyhow::Result<Option<String>> {
    let users =
        |side: &mut Connection| side.call_if_supported(&["ACL", "USERS"])?.as_ref().map(parse_strings).transpose();
    let Some(mut missing) = users(cluster)? else {
        return Ok(Some("not copied: any ACL users of the cluster, which refuses ACL USERS".to_owned()));
    };
    let theirs = users(target)?.unwrap_or_default();
    missing.retain(|name| name != "default" && !theirs.contains(name));
    let names = Vec::from_iter(missing.iter().take(USERS_SHOWN_MAX).map(|name| format_key_name(name))).join(", ");
    let message = format!("not copied: {} ACL users ({names}). Create them in the target from ACL LIST", missing.len());
    Ok((!missing.is_empty()).then_some(message))
}

fn memory_warning(target: &mut Connection) -> anyhow::Result<Option<String>> {
    let limit = info_field(&target.info("memory")?, "maxmemory").and_then(|text| parse_number::<u64>(text.as_bytes()));
    Ok(limit.filter(|bytes| *bytes > 0).map(|bytes| {
        format!("the target's maxmemory is {} MiB. The export fails if the target fills up", bytes.div_ceil(1 << 20))
    }))
}

/// A message if the target's clock is so far ahead that it would expire keys that the cluster still has.
pub(super) fn target_clock_ahead_warning(
    cluster: &mut Connection,
    target: &mut Connection,
) -> anyhow::Result<Option<String>> {
    // The target's clock is read first, so that a delay cannot make it seem further ahead.
    let lead_ms =
        target.run_with_retries(0, source_time_ms)?.saturating_sub(cluster.run_with_retries(0, cluster_time_ms)?);
    Ok((lead_ms > TARGET_CLOCK_AHEAD_MS_MAX).then(|| {
        format!(
            "the target's clock is {} s ahead of the cluster's, so keys would expire early. Set the clocks",
            lead_ms / 1000
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dstore_resp_client::{Dial, ErrorReply, Login};

    #[test]
    fn the_first_connection_has_a_short_timeout() {
        let dial: Dial = Arc::new(|_, timeout| Err(ErrorReply::new(format!("NOAUTH within {timeout:?}")).into()));
        let side = Target { addresses: vec!["target".to_owned()], login: Login::default(), dial };
        assert_eq!(read_cluster_id(&side).unwrap_err().root_cause().to_string(), "NOAUTH within 10s");
    }
}
