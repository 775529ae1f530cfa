//! Caches the decoded fields of recently written documents, which every search reads until they are in a segment.
//!
//! An entry is used only for the same head and the same bytes of the value, and only if one record holds the whole document and no field
//! has a deadline. So it is right in any view. A key and a version would not do: the writes of one transaction share their version.

use std::sync::{Arc, OnceLock};

use dstore_search::Document;
use dstore_storage::layout::head::Kind;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::reader::{Loaded, Reader};
use crate::eval::evaluation::Slot;
use crate::eval::stop::Stop;
use crate::eval::value::Record;

/// A document that takes more memory is not cached.
const ENTRY_BYTES_MAX: usize = 64 << 10;

/// The fields that an index covers in a document.
pub(super) struct CachedDocument {
    loaded: Loaded,
    /// See [`Document::text_length`].
    text_length: OnceLock<u32>,
    /// `None` if the document is not in the cache.
    source: Option<Source>,
}

/// All that the fields depend on, besides their head.
struct Source {
    fingerprint: [u8; 16],
    reply_bytes_max: usize,
    value: Vec<u8>,
}

impl CachedDocument {
    /// As [`Reader::load_covered`], but decodes only a document that is not in the cache.
    pub(super) fn load(reader: &Reader<'_, '_>, slot: Slot) -> Result<Option<Arc<CachedDocument>>, Stop> {
        let (context, fingerprint) = (&reader.evaluation.context, reader.index.fingerprint());
        let (cache, reply_bytes_max) = (&context.state.segments, context.limits.reply_bytes_max);
        let mut missed = None;
        if let Some(record) = slot.live().filter(|record| is_cacheable(record)) {
            let value = &record.packed(reader.evaluation.view)?[..];
            let name =
                (xxh3_128_with_seed(value, record.head.version) ^ u128::from_le_bytes(fingerprint)).to_le_bytes();
            // The hash is not cryptographic, so two documents may share it.
            let is_same = |it: &Source| {
                it.fingerprint == fingerprint && it.reply_bytes_max == reply_bytes_max && it.value == value
            };
            if let Some(cached) = cache.document::<CachedDocument>(name)
                && cached.loaded.head == record.head
                && cached.source.as_ref().is_some_and(is_same)
            {
                return Ok(Some(cached));
            }
            missed = Some((name, Source { fingerprint, reply_bytes_max, value: value.to_vec() }));
        }
        let Some(loaded) = reader.load_covered(slot)? else { return Ok(None) };
        let entry = missed.and_then(|(name, source)| {
            let bytes = size_of::<CachedDocument>() + source.value.len() + loaded.memory_bytes()?;
            (bytes <= ENTRY_BYTES_MAX).then_some(((name, bytes), source))
        });
        let (place, source) = entry.unzip();
        let document = Arc::new(CachedDocument { loaded, text_length: OnceLock::new(), source });
        if let Some((name, bytes)) = place {
            cache.insert_document(name, document.clone(), bytes);
        }
        Ok(Some(document))
    }

    pub(super) fn named<'a>(&'a self, key: &'a [u8]) -> Document<'a> {
        Document { text_length: Some(&self.text_length), ..self.loaded.named(key) }
    }
}

fn is_cacheable(record: &Record) -> bool {
    let is_one_record =
        record.head.generation.is_none() || (record.head.kind == Kind::Hash && record.head.chunked.is_some());
    is_one_record && record.head.members_expire_from_ms.is_none() && record.len() < ENTRY_BYTES_MAX
}
