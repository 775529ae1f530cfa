//! Transfers vector sets of any size. [`VectorSetDecoder`] decodes a set incrementally, and [`VectorElementBatch`] packs its elements into
//! small payloads for RESTORE or KV.VRESTORE.

use anyhow::bail;
use dstore_rdb::{ModuleName, RdbError, VectorSetElement, VectorSetHeader, VectorSetReader, VectorSetWriter};
use dstore_resp_client::Unusable;
use dstore_resp_client::reply::parse_optional_string;

use super::{Availability, Pages, ValueType, WHOLE};
use crate::command::Key;
use crate::digest::Digest;
use crate::encoded::{EncodedValue, ValueConverter, ValueForm, unsupported_module_message};
use crate::old_value::{ALWAYS_ACCEPTED_ARGUMENT_BYTES, STRING_BYTES_MAX};
use crate::pages::{CopyDestination, PageReader};
use crate::pieces::CommandSink;
use crate::rdb_format::RdbFormat;
use crate::target::PROBE_KEY;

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

pub(super) const TYPE: ValueType = ValueType {
    has_independent_pieces: true,
    // DUMP builds an HNSW graph.
    has_slow_dump: true,
    pages: Pages::Own { digest: digest_pages, copy: copy_pages },
    dump: ("KV.VDUMP", &[b"0"]),
    small_bytes_max: Some(SMALL_SET_BYTES_MAX),
    availability: Some(Availability {
        plural: "vector sets",
        probe: &["VCARD", PROBE_KEY],
        format: RdbFormat::Redis88,
        needs_search: false,
        left_out: "they hold vector sets (--for redis)",
        loaded_by: None,
    }),
    ..WHOLE
};

/// Reads some elements, from the one with the number `first` on. None behind the last one.
fn read_page(pages: &mut PageReader<'_>, key: &Key, first: u64) -> anyhow::Result<Option<VectorSetDecoder>> {
    let reply = pages.run_unpaged_command(&key.build_command("KV.VDUMP", &[first.to_string().as_bytes()]))?;
    Ok(parse_optional_string(&reply)?.map(|payload| {
        let mut elements = VectorSetDecoder::new(STRING_BYTES_MAX);
        elements.feed(&mut payload.into());
        elements
    }))
}

fn digest_pages(pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    while let Some(mut elements) = read_page(pages, key, digest.vector_count())? {
        digest.add_vectors(&mut elements)?;
    }
    Ok(())
}

/// The commands that it makes are for DSTORE only, because the payloads have no graph.
fn copy_pages(pages: &mut PageReader<'_>, key: &Key, to: CopyDestination<'_, '_>) -> anyhow::Result<()> {
    let (mut commands, mut count) = (VectorSetCommands::new(to.key, ALWAYS_ACCEPTED_ARGUMENT_BYTES), 0);
    while let Some(mut elements) = read_page(pages, key, count)? {
        while let Some((header, element)) = elements.next_element()? {
            count += 1;
            commands.add(header, element, to.sink)?;
        }
    }
    if count == 0 {
        bail!(Unusable::new("a vector set has no elements"));
    }
    commands.finish(to.sink)?.finish_as_pieces(to.key, to.sink)
}

/// Converts an encoded vector set, without its HNSW graph.
pub(crate) fn convert(
    to: &ValueConverter<'_>,
    value: &mut EncodedValue<'_, '_>,
    sink: &mut CommandSink<'_>,
) -> anyhow::Result<ValueForm> {
    let mut elements = VectorSetDecoder::new(to.string_bytes_max);
    let mut commands = VectorSetCommands::new(to.key, to.value_bytes_max);
    elements.feed(value.reader.value_bytes());
    loop {
        match elements.next_element() {
            Ok(Some((header, element))) => commands.add(header, element, sink)?,
            Ok(None) => {
                if !value.advance()? {
                    return commands.finish(sink);
                }
                elements.feed(value.reader.value_bytes());
            }
            Err(_) => return value.skip(unsupported_module_message(ModuleName::VECTOR_SET)).map(ValueForm::Refused),
        }
    }
}

/// Turns elements into the commands that create a set: a RESTORE, and KV.VRESTORE for the elements that exceed its payload.
struct VectorSetCommands<'a> {
    key: &'a Key,
    value_bytes_max: usize,
    batch: Option<VectorElementBatch>,
    is_created: bool,
}

impl<'a> VectorSetCommands<'a> {
    fn new(key: &'a Key, value_bytes_max: usize) -> VectorSetCommands<'a> {
        VectorSetCommands { key, value_bytes_max, batch: None, is_created: false }
    }

    fn add(
        &mut self,
        header: &VectorSetHeader,
        element: VectorSetElement,
        sink: &mut CommandSink<'_>,
    ) -> anyhow::Result<()> {
        let batch = self.batch.get_or_insert_with(|| VectorElementBatch::new(header, self.key, self.value_bytes_max));
        let Some(payload) = batch.add(element) else { return Ok(()) };
        if std::mem::replace(&mut self.is_created, true) {
            return sink(self.key.build_command("KV.VRESTORE", &[&payload]));
        }
        // Delete first, so that a failed RESTORE leaves no old set to append to.
        sink(self.key.build_command("DEL", &[]))?;
        sink(self.key.build_command("RESTORE", &[b"0", &payload]))
    }

    fn finish(mut self, sink: &mut CommandSink<'_>) -> anyhow::Result<ValueForm> {
        match self.batch.as_mut().map(VectorElementBatch::take_payload) {
            None => Ok(ValueForm::Empty),
            Some(payload) if !self.is_created => Ok(ValueForm::Payload(payload)),
            Some(payload) => sink(self.key.build_command("KV.VRESTORE", &[&payload])).map(|()| ValueForm::Pieces),
        }
    }
}

/// An incremental decoder of the elements of one vector set.
pub(crate) struct VectorSetDecoder {
    bytes: Vec<u8>,
    /// How many bytes at the start of `bytes` have already been decoded.
    read: usize,
    /// The parser for the vector set's elements; `None` until the set's header has been received in full.
    reader: Option<VectorSetReader>,
    string_bytes_max: usize,
}

impl VectorSetDecoder {
    /// A decoder that rejects strings longer than `string_bytes_max`.
    pub(crate) fn new(string_bytes_max: usize) -> VectorSetDecoder {
        VectorSetDecoder { bytes: Vec::new(), read: 0, reader: None, string_bytes_max }
    }

    /// Moves the next bytes of the value into the decoder.
    pub(crate) fn feed(&mut self, bytes: &mut Vec<u8>) {
        self.bytes.drain(..std::mem::take(&mut self.read));
        self.bytes.append(bytes);
    }

    /// Decodes the next element, and returns it with the set's header. Returns `None` if the decoder needs more input, or if the set has no
    /// more elements.
    pub(crate) fn next_element(&mut self) -> Result<Option<(&VectorSetHeader, VectorSetElement)>, RdbError> {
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
struct VectorElementBatch {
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
    fn new(header: &VectorSetHeader, key: &Key, value_bytes_max: usize) -> VectorElementBatch {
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
    fn add(&mut self, element: VectorSetElement) -> Option<Vec<u8>> {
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
    fn take_payload(&mut self) -> Vec<u8> {
        let payload = VectorSetWriter::unlinked(&self.header, &std::mem::take(&mut self.elements));
        self.header.projection = None;
        self.bytes = 0;
        payload
    }
}
