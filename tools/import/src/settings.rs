//! Gives the cluster the settings on which the source's applications and data depend, before any key arrives.
//!
//! Settings hold for the whole cluster. So the import changes them only in a cluster without keys, and otherwise names those that differ.

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::reply::{find_named_field, parse_array, parse_number, parse_string, parse_strings};
use dstore_resp_client::{Connection, is_permanent_error};
use dstore_transfer::command::format_key_name;
use dstore_transfer::{ModuleSetting, ValueType};

use crate::applier::TransactionApplier;
use crate::primaries::Primaries;
use crate::progress::DoubtKind;
use crate::report::ImportReport;

/// The settings that change what the commands of the search module do. Each type lists those of its own module.
const SEARCH_SETTINGS: [ModuleSetting; 6] = [
    ("search", "search-default-dialect", "DEFAULT_DIALECT"),
    ("search", "search-default-scorer", "DEFAULT_SCORER"),
    ("search", "search-bm25std-tanh-factor", "BM25STD_TANH_FACTOR"),
    ("search", "search-min-prefix", "MINPREFIX"),
    ("search", "search-max-search-results", "MAXSEARCHRESULTS"),
    ("search", "search-max-aggregate-results", "MAXAGGREGATERESULTS"),
];

/// Copies or compares the settings. The cluster's selected keys must have been deleted by now, if they are to be.
pub(crate) fn copy_settings(source: &mut Primaries, applier: &mut TransactionApplier) -> anyhow::Result<()> {
    let (report, is_empty, is_single) = (applier.report().clone(), applier.is_cluster_empty()?, !source.is_cluster());
    let (source, cluster) = (&mut source.members()[0].connection, applier.reader());
    let lacks = |what: String| report.record_doubt(DoubtKind::Settings, &what);
    let (settings, unreadable) = read_module_settings(source)?;
    for module in unreadable {
        lacks(format!(
            "the settings of the module {module} are not copied: the source refuses CONFIG GET or MODULE LIST"
        ));
    }
    for (name, value) in settings {
        let shown = format!("the setting {name}, which is \"{}\" at the source", format_key_name(&value));
        if cluster.config_get(name)?.is_some_and(|ours| is_same_value(&without_limit_as_minus_one(name, ours), &value))
        {
            continue;
        } else if !is_empty {
            lacks(format!("{shown}, is not copied, because the cluster has keys. Set it with CONFIG SET"));
        } else if let Some(refusal) = try_config_set(cluster, name, &value)? {
            lacks(format!("{shown}, is not copied: {refusal}"));
        } else {
            report.print_message(&format!("copied: {shown}"));
        }
    }
    copy_cluster_commands(is_single, is_empty, cluster, &report)
}

/// Makes CLUSTER answer or fail as at the source. Clients in cluster mode need it, and some programs name their keys differently if it
/// answers, so that they would not find those that they had.
fn copy_cluster_commands(
    is_single: bool,
    is_empty: bool,
    cluster: &mut Connection,
    report: &ImportReport,
) -> anyhow::Result<()> {
    let answers = cluster.config_get("cluster-commands")?.is_none_or(|value| value == "yes");
    let (wanted, done, difference) = match (is_single, answers) {
        (true, true) => (
            "no",
            "fails as at the source. That holds for all teams. For clients in cluster mode, run CONFIG SET cluster-commands yes",
            "CLUSTER answers here, unlike at the source. A program that probes for a Redis Cluster may look for other keys",
        ),
        (false, false) => (
            "yes",
            "answers as at the source",
            "CLUSTER fails here, unlike at the source, so clients in cluster mode cannot connect",
        ),
        (true, false) | (false, true) => return Ok(()),
    };
    if !is_empty {
        let what = format!("{difference}. CONFIG SET cluster-commands {wanted} changes that for all teams");
        // Nearly all applications of a single server work either way, but none of a Redis Cluster does.
        match is_single {
            true => report.print_message(&format!("warning: {what}")),
            false => report.record_doubt(DoubtKind::Settings, &what),
        }
    } else if let Some(refusal) = try_config_set(cluster, "cluster-commands", wanted.as_bytes())? {
        let what = format!("{difference}. CONFIG SET cluster-commands {wanted} was refused: {refusal}");
        report.record_doubt(DoubtKind::Settings, &what);
    } else {
        report.print_message(&format!("set: cluster-commands {wanted}, so CLUSTER {done}"));
    }
    Ok(())
}

/// Returns the cluster's refusal, if any.
fn try_config_set(cluster: &mut Connection, name: &str, value: &[u8]) -> anyhow::Result<Option<String>> {
    match cluster.run_with_retries(0, |client| client.call(&[b"CONFIG", &b"SET"[..], name.as_bytes(), value])) {
        Err(error) if is_permanent_error(&error) => Ok(Some(error.root_cause().to_string())),
        set => set.map(|_| None),
    }
}

/// The settings that the source shows, by their names in CONFIG; and its modules whose settings it does not show.
type ModuleSettings = (Vec<(&'static str, Bytes)>, Vec<&'static str>);

fn read_module_settings(source: &mut Connection) -> anyhow::Result<ModuleSettings> {
    let (info, list) = (source.info("modules")?, source.call_if_supported(&["MODULE", "LIST"])?);
    let (mut settings, mut unreadable) = (Vec::new(), Vec::new());
    let has_config = source.call_if_supported(&["CONFIG", "GET", "databases"])?.is_some();
    let all = Vec::from_iter(ValueType::all().flat_map(|(_, it)| it.settings).copied().chain(SEARCH_SETTINGS));
    for rows in all.chunk_by(|one, other| one.0 == other.0) {
        let (module, count) = (rows[0].0, settings.len());
        let is_loaded = info.contains(&format!("module:name={module},"));
        let arguments = list.as_ref().and_then(|list| find_module_arguments(list, module));
        for &(_, name, old_name) in rows {
            let mut value = if has_config { source.config_get(name)? } else { None };
            if value.is_none() && is_loaded && module == "search" {
                let reply = source.call_if_supported(&["FT.CONFIG", "GET", old_name])?;
                value = reply.and_then(|reply| parse_strings(parse_array(&reply).ok()?.first()?).ok()?.pop());
            }
            let value = value.or_else(|| find_argument(arguments.as_deref()?, old_name));
            settings.extend(value.map(|value| (name, without_limit_as_minus_one(name, value))));
        }
        // Since Redis 8, the arguments of a module are not all of its settings.
        let has_only_arguments = arguments.is_some() && (has_config || is_before_redis_8(source)?);
        if is_loaded && settings.len() == count && !has_only_arguments {
            unreadable.push(module);
        }
    }
    Ok((settings, unreadable))
}

fn is_before_redis_8(source: &mut Connection) -> anyhow::Result<bool> {
    Ok(source.info("server")?.contains("redis_version:7."))
}

/// The arguments of a module's `loadmodule`, from the reply to MODULE LIST. That has them since Redis 7.
fn find_module_arguments(list: &Reply, module: &str) -> Option<Vec<Bytes>> {
    let is_wanted =
        |entry: &&Reply| find_named_field(entry, "name").and_then(parse_string).is_ok_and(|name| name == module);
    find_named_field(parse_array(list).ok()?.iter().find(is_wanted)?, "args").and_then(parse_strings).ok()
}

fn find_argument(arguments: &[Bytes], name: &str) -> Option<Bytes> {
    let at =
        arguments.iter().position(|argument| !name.is_empty() && argument.eq_ignore_ascii_case(name.as_bytes()))?;
    arguments.get(at + 1).cloned()
}

/// Redis shows a limit on results that is lifted as `unlimited`, or as about 2^31.
fn without_limit_as_minus_one(name: &str, value: Bytes) -> Bytes {
    let is_lifted = value == "unlimited" || parse_number::<u64>(&value).is_some_and(|count| count >= i32::MAX as u64);
    if name.ends_with("-results") && is_lifted { "-1".into() } else { value }
}

/// Servers print the same word in either case, and the same fraction with more or fewer zeros.
fn is_same_value(one: &[u8], other: &[u8]) -> bool {
    one.eq_ignore_ascii_case(other) || parse_number::<f64>(one).is_some_and(|one| parse_number(other) == Some(one))
}
