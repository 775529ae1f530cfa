//! The output of `dstore cluster operations`: unfinished range splits, range merges, replica moves and node removals. It also lists the
//! transactions that are *in doubt*: prepared, but without a known outcome.

use dstore_config::terminal::{aligned, printable};
use dstore_node::{Cut, Operation, Operations, PartInDoubt};
use serde_json::{Value, json};

use super::ranges::{escape, format_key};

/// Formats the operations and in-doubt transactions as JSON.
pub(super) fn to_json(all: &Operations) -> Value {
    let key = |key: &Cut| json!({ "db": key.db, "key": escape(&key.name) });
    let operation = |it: &Operation| {
        json!({
            "kind": it.kind,
            "ranges": it.ranges,
            "key": it.key.as_ref().map(key),
            "nodes": format_node_ids(&it.nodes),
            "age_seconds": it.age_s,
            "cancelled": it.is_cancelled,
            "waits_for_range": it.waits_for,
        })
    };
    let part = |it: &PartInDoubt| {
        json!({
            "transaction": it.transaction,
            "range": it.range,
            "ranges": it.ranges,
            "age_seconds": it.age_s,
            "keys": Vec::from_iter(it.keys.iter().map(key)),
            "more_keys": it.has_more_keys,
        })
    };
    json!({
        "operations": Vec::from_iter(all.operations.iter().map(operation)),
        "in_doubt": Vec::from_iter(all.in_doubt.iter().map(part)),
        "in_doubt_count": all.in_doubt_count,
        "silent_nodes": format_node_ids(&all.silent),
    })
}

/// Formats the output of `dstore cluster operations`: one table of unfinished splits, merges, moves and removals, and one of in-doubt
/// transactions.
pub(super) fn format_tables(all: &Operations) -> String {
    let operations = all.operations.iter().map(operation_row);
    let parts = all.in_doubt.iter().map(in_doubt_row);
    let mut sections = vec![
        format_table(
            ["operation", "ranges", "key or nodes", "age", "state"],
            operations,
            "no split, merge, move or removal is in progress",
        ),
        format_table(
            ["transaction in doubt", "its ranges", "age", "in range", "locks"],
            parts,
            "no transaction is known to be in doubt",
        ),
    ];
    if all.in_doubt_count > all.in_doubt.len() as u64 {
        sections.push(format!("these are the oldest {} of {}", all.in_doubt.len(), all.in_doubt_count));
    }
    if !all.silent.is_empty() {
        sections.push(format!("no report from these nodes: {}", format_node_ids(&all.silent).join(", ")));
    }
    sections.join("\n\n")
}

fn format_table(head: [&str; 5], rows: impl Iterator<Item = [String; 5]>, if_empty: &str) -> String {
    let rows = Vec::from_iter([head.map(str::to_owned)].into_iter().chain(rows));
    if rows.len() == 1 { if_empty.to_owned() } else { aligned(&rows).trim_end().to_owned() }
}

fn operation_row(it: &Operation) -> [String; 5] {
    let state = match (it.is_cancelled, it.waits_for) {
        (true, Some(range)) => format!("cancelled; ends when range {range} has a leader"),
        (true, None) => "cancelled".to_owned(),
        (false, Some(range)) => format!("waits for range {range}, which has no leader"),
        (false, None) => "running".to_owned(),
    };
    let subject = it.key.as_ref().map_or_else(|| format_node_ids(&it.nodes).join(","), quote_key);
    [printable(&it.kind).into_owned(), format_range_ids(&it.ranges), subject, format!("{} s", it.age_s), state]
}

fn in_doubt_row(it: &PartInDoubt) -> [String; 5] {
    let keys = Vec::from_iter(it.keys.iter().map(quote_key).chain(it.has_more_keys.then(|| "...".to_owned())));
    let id = printable(&it.transaction).into_owned();
    [id, format_range_ids(&it.ranges), format!("{} s", it.age_s), it.range.to_string(), keys.join(" ")]
}

/// Quotes a key for display. Control characters and quotes are escaped, so the key cannot inject terminal sequences or
/// look like two keys.
fn quote_key(key: &Cut) -> String {
    format_key(u8::try_from(key.db).unwrap_or(u8::MAX), &escape(&key.name).replace('"', "\\x22"))
}

fn format_range_ids(ranges: &[u64]) -> String {
    if ranges.is_empty() { "-".to_owned() } else { Vec::from_iter(ranges.iter().map(u64::to_string)).join(",") }
}

fn format_node_ids(nodes: &[u64]) -> Vec<String> {
    nodes.iter().map(|node| format!("{node:016x}")).collect()
}
