//! Sketches. They are read with DUMP and written with RESTORE. Only Bloom and cuckoo filters can be too large for that, and they move in the
//! chunks of SCANDUMP and LOADCHUNK.

use dstore_rdb::{FilterHeader, FilterValue, ModuleName, SketchValue, TDigestValue};
use dstore_resp_client::reply::{parse_array, parse_integer, parse_string, unexpected_reply_error};

use super::{Availability, Pages, ValueType, WHOLE};
use crate::command::Key;
use crate::digest::Digest;
use crate::module_value::{ModuleDecodeResult, ModuleDecoder, ModuleValue};
use crate::old_value::BackedUpValue;
use crate::pages::{CopyDestination, PageReader};
use crate::pieces::CommandSink;
use crate::rdb_format::RdbFormat;
use crate::target::PROBE_KEY;

/// A filter is digested in blocks of this size. It divides the size of chunks, so their size does not change the digest.
const DIGESTED_BLOCK_BYTES: usize = 4 << 10;

pub(super) const COUNT_MIN: ValueType = sketch("count-min sketches");
pub(super) const TOP_K: ValueType = sketch("top-k sketches");
pub(super) const T_DIGEST: ValueType = sketch("t-digests");

pub(super) const BLOOM: ValueType = ValueType {
    settings: &[
        ("bf", "bf-error-rate", "ERROR_RATE"),
        ("bf", "bf-initial-size", "INITIAL_SIZE"),
        ("bf", "bf-expansion-factor", ""),
    ],
    pages: Pages::Own {
        digest: |pages, key, digest| ChunkCommands::BLOOM.digest(pages, key, digest),
        copy: |pages, key, to| ChunkCommands::BLOOM.copy(pages, key, to),
    },
    ..sketch("Bloom filters")
};

pub(super) const CUCKOO: ValueType = ValueType {
    settings: &[
        ("bf", "cf-initial-size", ""),
        ("bf", "cf-bucket-size", ""),
        ("bf", "cf-max-iterations", ""),
        ("bf", "cf-expansion-factor", ""),
        ("bf", "cf-max-expansions", "CF_MAX_EXPANSIONS"),
    ],
    pages: Pages::Own {
        digest: |pages, key, digest| ChunkCommands::CUCKOO.digest(pages, key, digest),
        copy: |pages, key, to| ChunkCommands::CUCKOO.copy(pages, key, to),
    },
    ..sketch("cuckoo filters")
};

const fn sketch(plural: &'static str) -> ValueType {
    ValueType {
        module: Some(ModuleDecoder { matches_prefix: |start| SketchValue::name_of(start).is_some(), read: decode }),
        pages: Pages::None("the sketch is too large for DUMP"),
        payload_bytes,
        availability: Some(Availability {
            plural,
            // One module has all sketches. Valkey's module lacks this command, and its Bloom filters have another encoding.
            probe: &["CF.EXISTS", PROBE_KEY, "item"],
            format: RdbFormat::Redis74,
            needs_search: false,
            left_out: "they hold Bloom filters or other sketches (--for redis)",
            loaded_by: Some(
                "Bloom filters or other sketches: only Redis 8, or a Redis with RedisBloom, loads the file",
            ),
        }),
        ..WHOLE
    }
}

/// A sketch stores no pages of zeros, but its payload has them.
fn payload_bytes(value: &BackedUpValue<'_>) -> anyhow::Result<u64> {
    let usage = value.past.call(value.key.database, &["MEMORY".into(), "USAGE".into(), value.key.name.clone()])?;
    Ok(value.old.bytes.max(parse_integer(&usage)?.unsigned_abs()))
}

/// Whether a value that begins with these bytes is a Bloom or cuckoo filter.
pub(crate) fn is_filter(start: &[u8]) -> bool {
    SketchValue::name_of(start).is_some_and(ModuleName::is_filter)
}

fn decode(value: &[u8], string_bytes_max: usize) -> ModuleDecodeResult {
    let bytes_max = if is_filter(value) { FilterHeader::BYTES_MAX as usize } else { string_bytes_max };
    Ok(SketchValue::decode(value, bytes_max).ok().map(|sketch| Box::new(sketch) as _))
}

/// Receives a chunk of a filter with its iterator.
type ChunkSink<'a> = dyn FnMut(i64, &[u8]) -> anyhow::Result<()> + 'a;

/// The commands that read and write the chunks of one type of filter.
struct ChunkCommands {
    scan: &'static str,
    load: &'static str,
}

impl ChunkCommands {
    const BLOOM: ChunkCommands = ChunkCommands { scan: "BF.SCANDUMP", load: "BF.LOADCHUNK" };
    const CUCKOO: ChunkCommands = ChunkCommands { scan: "CF.SCANDUMP", load: "CF.LOADCHUNK" };

    fn read_chunks(&self, pages: &mut PageReader<'_>, key: &Key, sink: &mut ChunkSink<'_>) -> anyhow::Result<()> {
        let mut iterator = 0;
        loop {
            let reply = pages.run_unpaged_command(&key.build_command(self.scan, &[iterator.to_string().as_bytes()]))?;
            let [next, chunk] = parse_array(&reply)? else { return Err(unexpected_reply_error(&reply)) };
            iterator = parse_integer(next)?;
            if iterator == 0 {
                return Ok(());
            }
            sink(iterator, &parse_string(chunk)?)?;
        }
    }

    fn digest(&self, pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
        self.read_chunks(pages, key, &mut |iterator, chunk| {
            digest_chunk(iterator, chunk, digest);
            Ok(())
        })
    }

    fn copy(&self, pages: &mut PageReader<'_>, key: &Key, to: CopyDestination<'_, '_>) -> anyhow::Result<()> {
        self.read_chunks(pages, key, &mut |iterator, chunk| self.load_chunk(iterator, chunk, to.key, to.sink))
    }

    /// A new filter holds zeros, so a chunk of zeros needs no command.
    fn load_chunk(&self, iterator: i64, chunk: &[u8], to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        if chunk.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        sink(to.build_command(self.load, &[iterator.to_string().as_bytes(), chunk]))
    }
}

fn digest_chunk(iterator: i64, chunk: &[u8], digest: &mut Digest) {
    if iterator == FilterHeader::ITERATOR {
        return digest.add_module_value_part(chunk);
    }
    let offsets = (iterator.saturating_sub(chunk.len() as i64)..).step_by(DIGESTED_BLOCK_BYTES);
    for block in offsets.zip(chunk.chunks(DIGESTED_BLOCK_BYTES)) {
        digest.add_module_value_part(block);
    }
}

/// The chunks that SCANDUMP would give of a filter, each with its iterator. The header is not among them.
fn chunks_of(filter: &FilterValue) -> impl Iterator<Item = (i64, &[u8])> {
    let spans = std::iter::successors(filter.header.chunk_at(0), |span| filter.header.chunk_at(span.end));
    spans.map(|span| (span.end.cast_signed() + 1, &filter.bytes[span.start as usize..span.end as usize]))
}

impl ModuleValue for SketchValue {
    fn digest(&self, digest: &mut Digest) {
        match self {
            SketchValue::Filter(filter) => {
                digest_chunk(FilterHeader::ITERATOR, &filter.header.encode(), digest);
                for (iterator, chunk) in chunks_of(filter) {
                    digest_chunk(iterator, chunk, digest);
                }
            }
            // Redis counts its reads among the compressions.
            SketchValue::TDigest(value) => {
                let value = TDigestValue { compressions: 0, ..value.clone() };
                digest.add_module_value_part(SketchValue::TDigest(value).dump());
            }
            other => digest.add_module_value_part(other.dump()),
        }
    }

    fn pieces(&self, to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        let SketchValue::Filter(filter) = self else { return sink(to.build_command("RESTORE", &[b"0", &self.dump()])) };
        let commands = match filter.header {
            FilterHeader::Bloom(_) => ChunkCommands::BLOOM,
            FilterHeader::Cuckoo(_) => ChunkCommands::CUCKOO,
        };
        commands.load_chunk(FilterHeader::ITERATOR, &filter.header.encode(), to, sink)?;
        chunks_of(filter).try_for_each(|(iterator, chunk)| commands.load_chunk(iterator, chunk, to, sink))
    }

    fn needs_pieces(&self, payload_bytes_max: usize) -> bool {
        matches!(self, SketchValue::Filter(filter) if filter.bytes.len() >= payload_bytes_max)
    }
}
