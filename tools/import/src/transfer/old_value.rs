//! [`OldValue`]: a value of the earlier state, in the forms in which it is compared and written.

use std::path::Path;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use dstore_rdb::{Element, VectorSetElement, VectorSetHeader};
use dstore_resp::Reply;

use super::{OldKey, Past, ValueType};
use crate::command::Key;
use crate::connection::string;
use crate::digest::Digest;
use crate::module_value::ModuleValue;
use crate::pieces::{Pieces, Sink};
use crate::vector_set::{Batch, Elements};

/// Every node accepts arguments of this size.
pub(super) const VALUE_BYTES_MIN: usize = 1 << 20;
/// An upper bound on the length of any string that a node stores.
pub(super) const STRING_BYTES_MAX: usize = 1 << 30;
/// The size of the pieces of a long string.
const PIECE_BYTES: usize = 256 << 10;
/// A vector set with records of this size fits into one payload.
const SMALL_VECTORS_BYTES: u64 = 16 << 10;

/// Reads one key of the earlier state as a DUMP payload, as commands, or as a digest.
pub(super) struct OldValue<'a> {
    pub(super) past: &'a dyn Past,
    pub(super) key: &'a Key,
    pub(super) old: OldKey,
}

impl OldValue<'_> {
    fn ask(&self, name: &str, args: &[&[u8]]) -> anyhow::Result<Option<Bytes>> {
        match self.past.call(self.key.database, &self.key.command(name, args).args)? {
            Reply::Null => Ok(None),
            Reply::Parts(parts) => Ok(Some(parts.concat().into())),
            reply => string(&reply).map(Some),
        }
    }

    /// Whether the value is too large for one payload of `payload_bytes_max`, and so needs several commands.
    pub(super) fn is_large(&self, payload_bytes_max: usize) -> bool {
        self.old.bytes
            > if self.old.value_type == ValueType::VectorSet { SMALL_VECTORS_BYTES } else { payload_bytes_max as u64 }
    }

    /// The RESTORE payload of a small value. None if the value is gone, as when all its fields have expired.
    pub(super) fn payload(&self) -> anyhow::Result<Option<Bytes>> {
        // DUMP of a vector set would build an HNSW graph.
        if self.old.value_type == ValueType::VectorSet { self.ask("KV.VDUMP", &[b"0"]) } else { self.ask("DUMP", &[]) }
    }

    fn module_value(&self) -> anyhow::Result<Option<ModuleValue>> {
        let Some(payload) = self.payload()? else { return Ok(None) };
        // The RDB version and the checksum follow the value.
        let (value, _) = payload.split_last_chunk::<10>().context("a payload is cut short")?;
        ModuleValue::read(value, STRING_BYTES_MAX)?.context("a value has an unknown form").map(Some)
    }

    fn vectors_from(&self, first: u64) -> anyhow::Result<Option<Elements>> {
        Ok(self.ask("KV.VDUMP", &[first.to_string().as_bytes()])?.map(|payload| {
            let mut elements = Elements::new(STRING_BYTES_MAX);
            elements.feed(&mut payload.into());
            elements
        }))
    }

    pub(super) fn digest(&self, now_ms: i64) -> anyhow::Result<Digest> {
        let mut digest = Digest::new(now_ms, |ms| ms);
        match self.old.value_type {
            ValueType::String => {
                if let Some(text) = self.ask("GET", &[])? {
                    digest.add(Element::String(text[..].into()));
                }
            }
            ValueType::Collection(_) => {
                self.past.each_element(self.key.database, &self.key.name, &mut |element| {
                    digest.add(element);
                    Ok(())
                })?;
            }
            ValueType::Document | ValueType::Suggestions => {
                if let Some(value) = self.module_value()? {
                    digest.add_module_value(&value);
                }
            }
            ValueType::VectorSet => {
                while let Some(mut elements) = self.vectors_from(digest.vectors())? {
                    digest.add_vectors(&mut elements)?;
                }
            }
        }
        Ok(digest)
    }

    /// Passes the commands to `sink` that create the value as the new key `to`, without its deadline.
    pub(super) fn pieces(&self, to: &Key, directory: &Path, sink: &mut Sink<'_>) -> anyhow::Result<()> {
        match self.old.value_type {
            ValueType::String => {
                let text = self.ask("GET", &[])?.unwrap_or_default();
                sink(to.command("APPEND", &[b""]))?;
                text.chunks(PIECE_BYTES).try_for_each(|piece| sink(to.command("APPEND", &[piece])))
            }
            ValueType::Collection(kind) => {
                let mut pieces = Pieces::new(to, kind, directory, STRING_BYTES_MAX)?;
                let extras = self
                    .past
                    .each_element(self.key.database, &self.key.name, &mut |element| pieces.add(element, sink))?;
                pieces.finish(extras, sink)
            }
            ValueType::Document | ValueType::Suggestions => match self.module_value()? {
                Some(ModuleValue::Document(text)) => sink(to.command("JSON.SET", &[b"$", &text])),
                Some(ModuleValue::Suggestions(all)) => {
                    all.iter().flat_map(|suggestion| suggestion.commands(to)).try_for_each(sink)
                }
                None => Ok(()),
            },
            ValueType::VectorSet => self.vector_pieces(to, sink),
        }
    }

    fn vector_pieces(&self, to: &Key, sink: &mut Sink<'_>) -> anyhow::Result<()> {
        let (mut batch, mut count, mut is_created) = (None, 0, false);
        let mut send = |payload: Vec<u8>| {
            let is_first = !std::mem::replace(&mut is_created, true);
            sink(if is_first {
                to.command("RESTORE", &[b"0", &payload])
            } else {
                to.command("KV.VRESTORE", &[&payload])
            })
        };
        let mut add = |header: &VectorSetHeader, element: VectorSetElement| {
            batch.get_or_insert_with(|| Batch::new(header, VALUE_BYTES_MIN)).add(element)
        };
        while let Some(mut elements) = self.vectors_from(count)? {
            while let Some((header, element)) = elements.next()? {
                count += 1;
                add(header, element).map_or(Ok(()), &mut send)?;
            }
        }
        let Some(mut batch) = batch else { bail!("a vector set has no elements") };
        send(batch.take())
    }
}
