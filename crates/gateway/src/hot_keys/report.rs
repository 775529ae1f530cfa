//! The reply of HOTKEYS GET: the sum of what the nodes have counted.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_resp::{HASH_SLOTS, Reply};
use dstore_wire::channels::{HotKeysTold, Ranking};

use super::sketch::heaviest;

fn number(figure: u64) -> Reply {
    Reply::Integer(i64::try_from(figure).unwrap_or(i64::MAX))
}

/// Adds up the latest tracking. A node that has missed its START may still have the figures of an earlier one.
pub(crate) fn report(nodes: &[HotKeysTold]) -> Reply {
    let Some(latest) = nodes.iter().max_by_key(|told| told.started_us) else { return Reply::Null };
    let nodes = || nodes.iter().filter(|told| told.started_us == latest.started_us);
    let sum = |figure: fn(&HotKeysTold) -> u64| nodes().map(figure).fold(0, u64::saturating_add);
    let all_slots = Reply::Array(vec![number(0), number(u64::from(HASH_SLOTS) - 1)]);
    let mut fields = vec![
        ("tracking-active", number(nodes().any(|told| told.is_active).into())),
        ("sample-ratio", number(latest.sample.into())),
        ("selected-slots", Reply::Array(vec![all_slots])),
        ("all-commands-all-slots-us", number(sum(|told| told.all_us))),
        ("net-bytes-all-commands-all-slots", number(sum(|told| told.all_bytes))),
        ("collection-start-time-unix-ms", number(latest.started_us / 1000)),
        ("collection-duration-ms", number(nodes().map(|told| told.duration_ms).max().unwrap_or(0))),
    ];
    if latest.by_time.is_some() {
        fields.push(("total-cpu-time-user-ms", number(sum(|told| told.user_us) / 1000)));
        fields.push(("total-cpu-time-sys-ms", number(sum(|told| told.system_us) / 1000)));
    }
    if latest.by_bytes.is_some() {
        fields.push(("total-net-bytes", number(sum(|told| told.by_bytes.as_ref().map_or(0, |ranking| ranking.total)))));
    }
    if latest.by_time.is_some() {
        fields.push(("by-cpu-time-us", top(nodes().filter_map(|told| told.by_time.as_ref()), latest.count)));
    }
    if latest.by_bytes.is_some() {
        fields.push(("by-net-bytes", top(nodes().filter_map(|told| told.by_bytes.as_ref()), latest.count)));
    }
    Reply::Array(vec![Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk_static(name), value)).collect())])
}

/// The heaviest keys of several nodes together. Names and figures alternate in one array, also in RESP3.
fn top<'a>(rankings: impl Iterator<Item = &'a Ranking>, count: u32) -> Reply {
    let mut sums: BTreeMap<&Bytes, u64> = BTreeMap::new();
    for (name, figure) in rankings.flat_map(|ranking| ranking.names.iter().zip(&ranking.figures)) {
        let sum = sums.entry(name).or_default();
        *sum = sum.saturating_add(*figure);
    }
    let keys = heaviest(sums.into_iter(), count as usize);
    Reply::Array(keys.flat_map(|(name, figure)| [Reply::Bulk(name), number(figure)]).collect())
}
