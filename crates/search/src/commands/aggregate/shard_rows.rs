//! The encoding of the rows that shards send to an aggregation's coordinator, and [`ShardRows`], which reads them one page at a time.
//!
//! A row is a list of slots, so both nodes must lay out a request's rows alike. A change of that layout needs a feature level.

use bytes::{Buf as _, Bytes};
use prost::Message as _;

use super::row::Row;
use crate::documents::Documents;
use crate::error::Error;
use crate::expression::Value;

#[derive(Clone, Copy, Debug, prost::Enumeration)]
enum ValueKind {
    Missing = 0,
    Null = 1,
    Number = 2,
    Text = 3,
    List = 4,
    Map = 5,
    Printed = 6,
}

#[derive(prost::Message)]
struct EncodedValue {
    #[prost(enumeration = "ValueKind", tag = 1)]
    kind: i32,
    #[prost(fixed64, tag = 2)]
    number_bits: u64,
    #[prost(bytes = "bytes", tag = 3)]
    text: Bytes,
    /// The slots of a row, the items of a list or map, or the value behind a printed text.
    #[prost(message, repeated, tag = 4)]
    items: Vec<EncodedValue>,
    /// The name of an item in a map.
    #[prost(bytes = "bytes", tag = 5)]
    name: Bytes,
}

impl EncodedValue {
    fn new(value: &Value) -> EncodedValue {
        let empty = |kind: ValueKind| EncodedValue { kind: kind.into(), ..EncodedValue::default() };
        match value {
            Value::Null => empty(ValueKind::Null),
            Value::Number(number) => EncodedValue { number_bits: number.to_bits(), ..empty(ValueKind::Number) },
            Value::Text(text) => EncodedValue { text: text.clone(), ..empty(ValueKind::Text) },
            Value::List(items) => {
                EncodedValue { items: items.iter().map(EncodedValue::new).collect(), ..empty(ValueKind::List) }
            }
            Value::Map(pairs) => {
                let items =
                    pairs.iter().map(|(name, value)| EncodedValue { name: name.clone(), ..EncodedValue::new(value) });
                EncodedValue { items: items.collect(), ..empty(ValueKind::Map) }
            }
            Value::Printed(value, text) => {
                EncodedValue { text: text.clone(), items: vec![EncodedValue::new(value)], ..empty(ValueKind::Printed) }
            }
        }
    }

    fn into_value(self) -> Option<Value> {
        let (kind, mut items) = (self.kind(), self.items.into_iter());
        Some(match kind {
            ValueKind::Missing => return None,
            ValueKind::Null => Value::Null,
            ValueKind::Number => Value::Number(f64::from_bits(self.number_bits)),
            ValueKind::Text => Value::Text(self.text),
            ValueKind::List => Value::List(items.filter_map(EncodedValue::into_value).collect()),
            ValueKind::Map => Value::Map(
                items.filter_map(|mut item| Some((std::mem::take(&mut item.name), item.into_value()?))).collect(),
            ),
            ValueKind::Printed => Value::Printed(items.next()?.into_value()?.into(), self.text),
        })
    }
}

/// Encodes one page. The rows must have keys, and be sorted by them.
pub(super) fn encode_rows(rows: Vec<Row>) -> Bytes {
    let mut page = Vec::new();
    for row in rows {
        let items = row.slots().iter().map(|slot| slot.as_ref().map(EncodedValue::new).unwrap_or_default()).collect();
        EncodedValue { items, ..EncodedValue::default() }.encode_length_delimited(&mut page).expect("a vector grows");
    }
    page.into()
}

pub(super) fn damaged_rows_error() -> Error {
    Error::Refused("ERR another node has sent invalid rows for the aggregation".into())
}

/// The rows of all remote shards, in key order.
pub(super) struct ShardRows<'a> {
    addresses: std::slice::Iter<'a, Bytes>,
    /// The rest of the current page, behind `next`.
    unread: Bytes,
    next: Option<Row>,
    documents: &'a dyn Documents,
}

impl<'a> ShardRows<'a> {
    pub(super) fn new(addresses: &'a [Bytes], documents: &'a dyn Documents) -> ShardRows<'a> {
        ShardRows { addresses: addresses.iter(), unread: Bytes::new(), next: None, documents }
    }

    /// Takes the next row, unless its key is `end` or greater.
    pub(super) fn next_before(&mut self, end: Option<&[u8]>) -> Result<Option<Row>, Error> {
        if self.next.is_none() {
            while self.unread.is_empty() {
                let Some(address) = self.addresses.next() else { return Ok(None) };
                self.unread = self.documents.shard_rows(address)?;
            }
            // Decoding from a slice copies the texts, so that a buffered row does not keep its whole page in memory.
            let mut rest = &self.unread[..];
            let row = EncodedValue::decode_length_delimited(&mut rest).map_err(|_| damaged_rows_error())?;
            self.unread.advance(self.unread.len() - rest.len());
            self.documents.spend(100 * row.items.len())?;
            self.next = Some(row.items.into_iter().map(EncodedValue::into_value).collect());
        }
        Ok(self.next.take_if(|row| end.is_none() || row.key() < end).map(Row::without_key))
    }
}
