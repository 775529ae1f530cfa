//! The tables for sketches. Most sketches keep no items, so their tables have parameters or estimates.

use super::client::{Client, Failure, checked, command};
use super::excerpt::{Excerpt, Limits};
use super::table::{Cell, Table, cells};

const QUANTILES: [&str; 9] = ["0", "0.01", "0.1", "0.25", "0.5", "0.75", "0.9", "0.99", "1"];

/// `words` are a command without its key.
fn call(client: &Client, key: &[u8], words: &[&[u8]]) -> Result<Excerpt, Failure> {
    checked(client.read(key, command(&[&[words[0], key], &words[1..]].concat()), Limits::PAGE)?)
}

fn text(bytes: &[u8]) -> Cell {
    Cell::of(&Excerpt::Text(bytes.to_vec().into(), bytes.len()))
}

fn pairs(columns: &'static [&'static str], reply: &Excerpt) -> Table {
    Table { columns, rows: reply.items().as_chunks::<2>().0.iter().map(|row| cells(row)).collect(), next: None }
}

/// The reply of an INFO command.
pub(super) fn parameters(client: &Client, info: &[u8], key: &[u8]) -> Result<Table, Failure> {
    Ok(pairs(&["Property", "Value"], &call(client, key, &[info])?))
}

/// What a command for several items answers about one.
pub(super) fn look_up(client: &Client, name: &[u8], key: &[u8], item: &[u8]) -> Result<Table, Failure> {
    let columns: &[&str] =
        if name.ends_with(b"EXISTS") { &["Item", "Probably there"] } else { &["Item", "Count, at most"] };
    Ok(Table { columns, rows: vec![vec![text(item), Cell::of(call(client, key, &[name, item])?.item(0))]], next: None })
}

/// The first page of the items of a top-k sketch.
pub(super) fn top_items(client: &Client, key: &[u8]) -> Result<Table, Failure> {
    Ok(pairs(&["Item", "Count"], &call(client, key, &[b"TOPK.LIST", b"WITHCOUNT"])?))
}

pub(super) fn quantiles(client: &Client, key: &[u8]) -> Result<Table, Failure> {
    let fractions = QUANTILES.map(str::as_bytes);
    let values = call(client, key, &[&[&b"TDIGEST.QUANTILE"[..]], &fractions[..]].concat())?;
    let rows = fractions.iter().zip(values.items()).map(|(fraction, value)| vec![text(fraction), Cell::of(value)]);
    Ok(Table { columns: &["Quantile", "Value"], rows: rows.collect(), next: None })
}
