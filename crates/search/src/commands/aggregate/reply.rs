//! Encodes an aggregation's rows as a RESP2 or RESP3 reply.

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use super::plan::Plan;
use super::row::Row;
use crate::budget::Budget;
use crate::error::Error;
use crate::expression::Value;
use crate::numbers::format_number;

/// The per-row memory overhead: a slot in a growing vector, and the RESP3 wrapper map.
pub(super) const ROW_OVERHEAD_BYTES: usize = 6 * size_of::<Reply>();

/// Converts a row to a map of its properties, and charges the memory to `budget`. The values move, so their size costs no work here.
pub(super) fn row_reply(mut row: Row, plan: &Plan<'_>, budget: &dyn Budget) -> Result<Reply, Error> {
    let properties = plan.columns.properties();
    budget.spend(20 * properties.len())?;
    let mut pairs = Vec::from_iter(properties.iter().filter_map(|(name, slot)| {
        let value = row.take(*slot)?;
        Some((name.clone(), value))
    }));
    if let Some(Value::Map(fields)) = plan.whole_hash.and_then(|slot| row.take(slot)) {
        pairs.extend(fields.into_iter().filter(|(name, _)| !plan.columns.has(name)));
    }
    budget.spend(30 * pairs.len())?;
    budget.hold(pairs.iter().map(|(name, value)| size_of::<Reply>() + name.len() + value.bytes_len()).sum())?;
    budget.hold(ROW_OVERHEAD_BYTES)?;
    map_reply(pairs, budget)
}

fn map_reply(pairs: Vec<(Bytes, Value)>, budget: &dyn Budget) -> Result<Reply, Error> {
    budget.spend(50)?;
    let mut map = Vec::with_capacity(pairs.len());
    for (name, value) in pairs {
        map.push((Reply::Bulk(name), value_reply(value, budget)?));
    }
    Ok(Reply::Map(map))
}

fn value_reply(value: Value, budget: &dyn Budget) -> Result<Reply, Error> {
    Ok(match value {
        Value::Null => Reply::Null,
        Value::Number(number) => {
            let text = format_number(number);
            budget.spend(30 * text.len())?;
            budget.hold(text.capacity())?;
            Reply::Bulk(text.into())
        }
        Value::Text(text) | Value::Printed(_, text) => Reply::Bulk(text),
        Value::List(items) => {
            Reply::Array(items.into_iter().map(|item| value_reply(item, budget)).collect::<Result<_, _>>()?)
        }
        Value::Map(pairs) => map_reply(pairs, budget)?,
    })
}

/// Wraps a row as RESP3 replies list it.
pub(super) fn frame_row(row: Reply) -> Reply {
    Reply::Map(vec![(Reply::Simple("extra_attributes"), row), (Reply::Simple("values"), Reply::Array(Vec::new()))])
}

pub(crate) fn rows_reply(total: usize, mut rows: Vec<Reply>, protocol: ProtocolVersion) -> Reply {
    let total = Reply::Integer(total as i64);
    if protocol == ProtocolVersion::Resp2 {
        rows.insert(0, total);
        return Reply::Array(rows);
    }
    let empty = |name| (Reply::Simple(name), Reply::Array(Vec::new()));
    Reply::Map(vec![
        empty("attributes"),
        (Reply::Simple("total_results"), total),
        (Reply::Simple("format"), Reply::Simple("STRING")),
        (Reply::Simple("results"), Reply::Array(rows.into_iter().map(frame_row).collect())),
        empty("warning"),
    ])
}
