//! Transfers vector sets of any size. [`VectorSetDecoder`] decodes a set incrementally, and [`VectorElementBatch`] packs its elements into
//! small payloads for RESTORE or KV.VRESTORE.

use std::path::Path;

use anyhow::bail;
use bytes::Bytes;
use dstore_rdb::{RdbError, VectorSetElement, VectorSetHeader, VectorSetReader, VectorSetWriter};
use dstore_resp::Reply;
use dstore_resp_client::Unusable;

use super::ValueTypeTransferOps;
use crate::command::Key;
use crate::digest::Digest;
use crate::old_value::{ALWAYS_ACCEPTED_ARGUMENT_BYTES, BackedUpValue, STRING_BYTES_MAX};
use crate::pages::{CopyDestination, PageReader};
use crate::pieces::CommandSink;

/// The limits on the vector set elements in one RESTORE or KV.VRESTORE payload. Payloads must be small, because each one is written as a
/// single Raft log entry.
const PAYLOAD_ELEMENTS_MAX: usize = 256;
const PAYLOAD_BYTES_MAX: usize = 512 << 10;
/// An upper bound on an element's size in a payload, without its strings and graph links.
const ELEMENT_OVERHEAD_BYTES: usize = 64;
/// The most postings that an element's attributes get in the set's attribute index. Each is a record that repeats the set's key.
const ELEMENT_POSTINGS_MAX: usize = 64;
/// The approximate size of a posting in a log entry, without the set's key.
const POSTING_OVERHEAD_BYTES: usize = 32;
/// A vector set whose stored size is at most this fits into one RESTORE payload.
const SMALL_SET_BYTES_MAX: u64 = 16 << 10;

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: None,
    has_pages: true,
    digest_pages,
    copy_pages,
    digest_old: digest_old_value,
    small_bytes_max: Some(SMALL_SET_BYTES_MAX),
    // Avoid DUMP, which builds an HNSW graph.
    payload: |value| value.run_read_command("KV.VDUMP", &[b"0"]),
    pieces: emit_create_commands,
};

fn digest_pages(pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    while let Reply::Bulk(payload) =
        pages.run_unpaged_command(&key.build_command("KV.VDUMP", &[digest.vector_count().to_string().as_bytes()]))?
    {
        let mut elements = VectorSetDecoder::new(usize::MAX);
        elements.feed(&mut payload.into());
        digest.add_vectors(&mut elements)?;
    }
    Ok(())
}

/// The commands that it makes are for DSTORE only, because the payloads have no graph.
fn copy_pages(pages: &mut PageReader<'_>, key: &Key, to: CopyDestination<'_, '_>) -> anyhow::Result<()> {
    let mut dump_from = |first: u64| -> anyhow::Result<Option<VectorSetDecoder>> {
        let reply = pages.run_unpaged_command(&key.build_command("KV.VDUMP", &[first.to_string().as_bytes()]))?;
        Ok(if let Reply::Bulk(payload) = reply { Some(decoder_of(payload)) } else { None })
    };
    emit_restore_commands(&mut dump_from, to.key, to.sink)
}

fn digest_old_value(value: &BackedUpValue<'_>, digest: &mut Digest) -> anyhow::Result<()> {
    while let Some(mut elements) = dump_vectors_from(value, digest.vector_count())? {
        digest.add_vectors(&mut elements)?;
    }
    Ok(())
}

fn dump_vectors_from(value: &BackedUpValue<'_>, first: u64) -> anyhow::Result<Option<VectorSetDecoder>> {
    Ok(value.run_read_command("KV.VDUMP", &[first.to_string().as_bytes()])?.map(decoder_of))
}

fn decoder_of(payload: Bytes) -> VectorSetDecoder {
    let mut elements = VectorSetDecoder::new(STRING_BYTES_MAX);
    elements.feed(&mut payload.into());
    elements
}

fn emit_create_commands(
    value: &BackedUpValue<'_>,
    to: &Key,
    _: &Path,
    sink: &mut CommandSink<'_>,
) -> anyhow::Result<()> {
    emit_restore_commands(&mut |first| dump_vectors_from(value, first), to, sink)
}

/// Makes the commands that create a vector set. `dump_from` runs KV.VDUMP from a position on.
fn emit_restore_commands(
    dump_from: &mut dyn FnMut(u64) -> anyhow::Result<Option<VectorSetDecoder>>,
    to: &Key,
    sink: &mut CommandSink<'_>,
) -> anyhow::Result<()> {
    let (mut batch, mut count, mut is_created) = (None, 0, false);
    let mut send = |payload: Vec<u8>| {
        let is_first = !std::mem::replace(&mut is_created, true);
        sink(if is_first {
            to.build_command("RESTORE", &[b"0", &payload])
        } else {
            to.build_command("KV.VRESTORE", &[&payload])
        })
    };
    let mut add = |header: &VectorSetHeader, element: VectorSetElement| {
        batch.get_or_insert_with(|| VectorElementBatch::new(header, to, ALWAYS_ACCEPTED_ARGUMENT_BYTES)).add(element)
    };
    while let Some(mut elements) = dump_from(count)? {
        while let Some((header, element)) = elements.next_element()? {
            count += 1;
            add(header, element).map_or(Ok(()), &mut send)?;
        }
    }
    let Some(mut batch) = batch else { bail!(Unusable::new("a vector set has no elements")) };
    send(batch.take_payload())
}

/// An incremental decoder of the elements of one vector set.
pub struct VectorSetDecoder {
    bytes: Vec<u8>,
    /// How many bytes at the start of `bytes` have already been decoded.
    read: usize,
    /// The parser for the vector set's elements; `None` until the set's header has been received in full.
    reader: Option<VectorSetReader>,
    string_bytes_max: usize,
}

impl VectorSetDecoder {
    /// A decoder that rejects strings longer than `string_bytes_max`.
    pub fn new(string_bytes_max: usize) -> VectorSetDecoder {
        VectorSetDecoder { bytes: Vec::new(), read: 0, reader: None, string_bytes_max }
    }

    /// Moves the next bytes of the value into the decoder.
    pub fn feed(&mut self, bytes: &mut Vec<u8>) {
        self.bytes.drain(..std::mem::take(&mut self.read));
        self.bytes.append(bytes);
    }

    /// Decodes the next element, and returns it with the set's header. Returns `None` if the decoder needs more input, or if the set has no
    /// more elements.
    pub fn next_element(&mut self) -> Result<Option<(&VectorSetHeader, VectorSetElement)>, RdbError> {
        let mut rest = &self.bytes[self.read..];
        if self.reader.is_none() {
            self.reader = none_if_truncated(VectorSetReader::new(&mut rest, self.string_bytes_max))?;
        }
        let Some(reader) = &mut self.reader else { return Ok(None) };
        let element = none_if_truncated(reader.next(&mut rest))?.flatten();
        self.read = self.bytes.len() - rest.len();
        Ok(element.map(|element| (reader.header(), element)))
    }
}

fn none_if_truncated<T>(result: Result<T, RdbError>) -> Result<Option<T>, RdbError> {
    if matches!(result, Err(RdbError::Cut)) { Ok(None) } else { result.map(Some) }
}

/// Vector set elements that are collected for one RESTORE or KV.VRESTORE payload.
pub struct VectorElementBatch {
    /// The vector set's header, which goes into every payload. Only the first payload needs the projection matrix, so the matrix is removed
    /// once that payload is encoded.
    header: VectorSetHeader,
    elements: Vec<VectorSetElement>,
    /// The size of the payload, and of the postings that it makes the cluster write.
    bytes: usize,
    bytes_max: usize,
    /// The size of one posting, with the set's key.
    posting_bytes: usize,
}

impl VectorElementBatch {
    /// An empty batch for the set at `key`, in a cluster that accepts arguments of up to `value_bytes_max`.
    pub fn new(header: &VectorSetHeader, key: &Key, value_bytes_max: usize) -> VectorElementBatch {
        let bytes = header.projection.as_ref().map_or(0, |(_, matrix)| matrix.len());
        VectorElementBatch {
            header: header.clone(),
            elements: Vec::new(),
            bytes,
            bytes_max: PAYLOAD_BYTES_MAX.min(value_bytes_max / 2),
            posting_bytes: key.name.len() + POSTING_OVERHEAD_BYTES,
        }
    }

    /// Adds a vector set element. If the current payload has no room for it, returns that payload, and starts the next one with the
    /// element.
    pub fn add(&mut self, element: VectorSetElement) -> Option<Vec<u8>> {
        // The shortest source of a posting is an array's item, such as `1,`.
        let postings = ELEMENT_POSTINGS_MAX.min(element.attributes.len() / 2);
        let strings_bytes = element.name.len() + element.attributes.len() + element.vector.len();
        let bytes = strings_bytes + ELEMENT_OVERHEAD_BYTES + postings * self.posting_bytes;
        let is_full = self.bytes + bytes > self.bytes_max || self.elements.len() == PAYLOAD_ELEMENTS_MAX;
        let payload = (is_full && !self.elements.is_empty()).then(|| self.take_payload());
        self.bytes += bytes;
        self.elements.push(element);
        payload
    }

    /// Encodes the collected elements as a payload, and empties the batch.
    pub fn take_payload(&mut self) -> Vec<u8> {
        let payload = VectorSetWriter::unlinked(&self.header, &std::mem::take(&mut self.elements));
        self.header.projection = None;
        self.bytes = 0;
        payload
    }
}
