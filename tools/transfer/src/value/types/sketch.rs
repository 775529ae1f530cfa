//! Sketches. They are read with DUMP and written with RESTORE. Only Bloom and cuckoo filters can be too large for that, and they move in the
//! chunks of SCANDUMP and LOADCHUNK.

use anyhow::bail;
use dstore_rdb::{FilterHeader, FilterValue, ModuleName, SketchValue, TDigestValue};
use dstore_resp::Reply;
use dstore_resp_client::Unusable;
use dstore_resp_client::reply::{parse_array, parse_integer, parse_string, unexpected_reply_error};

use super::ValueTypeTransferOps;
use crate::command::{Command, Key};
use crate::digest::Digest;
use crate::module_value::{ModuleDecodeResult, ModuleDecoder, ModuleValue};
use crate::old_value::BackedUpValue;
use crate::pages::PageReader;
use crate::pieces::CommandSink;

/// A filter is digested in blocks of this size. It divides the size of chunks, so their size does not change the digest.
const DIGESTED_BLOCK_BYTES: usize = 4 << 10;

/// For count-min sketches, top-k and t-digests. Its decoder also reads filters.
pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: Some(ModuleDecoder { matches_prefix: |start| SketchValue::name_of(start).is_some(), read: decode }),
    has_pages: false,
    digest_pages: |_, _, digest| {
        digest.set_unreadable();
        Ok(())
    },
    copy_pages: |_, _, _| bail!(Unusable::new("the sketch is too large for DUMP")),
    digest_old: |value, digest| value.digest_module_value(digest),
    small_bytes_max: None,
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: |value, to, _, sink| value.emit_module_value_commands(to, sink),
};

/// The operations for a filter with these commands.
macro_rules! filter_ops {
    ($commands:expr) => {
        ValueTypeTransferOps {
            has_pages: true,
            digest_pages: |pages, key, digest| $commands.digest(&mut reader_of_cluster(pages), key, digest),
            copy_pages: |pages, key, to| $commands.copy(&mut reader_of_cluster(pages), key, to.key, to.sink),
            digest_old: |value, digest| $commands.digest(&mut reader_of_backup(value), value.key, digest),
            pieces: |value, to, _, sink| $commands.copy(&mut reader_of_backup(value), value.key, to, sink),
            ..TRANSFER_OPS
        }
    };
}

pub(super) const BLOOM_TRANSFER_OPS: ValueTypeTransferOps = filter_ops!(ChunkCommands::BLOOM);
pub(super) const CUCKOO_TRANSFER_OPS: ValueTypeTransferOps = filter_ops!(ChunkCommands::CUCKOO);

/// Whether a value that begins with these bytes is a Bloom or cuckoo filter.
pub fn is_filter(start: &[u8]) -> bool {
    SketchValue::name_of(start).is_some_and(ModuleName::is_filter)
}

fn decode(value: &[u8], string_bytes_max: usize) -> ModuleDecodeResult {
    let bytes_max = if is_filter(value) { FilterHeader::BYTES_MAX as usize } else { string_bytes_max };
    Ok(SketchValue::decode(value, bytes_max).ok().map(|sketch| Box::new(sketch) as _))
}

/// Runs a read on a cluster or a backup.
type Reader<'a> = dyn FnMut(&Command) -> anyhow::Result<Reply> + 'a;
/// Receives a chunk of a filter with its iterator.
type ChunkSink<'a> = dyn FnMut(i64, &[u8]) -> anyhow::Result<()> + 'a;

fn reader_of_cluster(pages: &mut PageReader<'_>) -> impl FnMut(&Command) -> anyhow::Result<Reply> {
    |command| pages.run_unpaged_command(command)
}

fn reader_of_backup(value: &BackedUpValue<'_>) -> impl FnMut(&Command) -> anyhow::Result<Reply> {
    |command| value.past.call(command.database, &command.args)
}

/// The commands that read and write the chunks of one type of filter.
struct ChunkCommands {
    scan: &'static str,
    load: &'static str,
}

impl ChunkCommands {
    const BLOOM: ChunkCommands = ChunkCommands { scan: "BF.SCANDUMP", load: "BF.LOADCHUNK" };
    const CUCKOO: ChunkCommands = ChunkCommands { scan: "CF.SCANDUMP", load: "CF.LOADCHUNK" };

    fn read_chunks(&self, read: &mut Reader<'_>, key: &Key, sink: &mut ChunkSink<'_>) -> anyhow::Result<()> {
        let mut iterator = 0;
        loop {
            let reply = read(&key.build_command(self.scan, &[iterator.to_string().as_bytes()]))?;
            let [next, chunk] = parse_array(&reply)? else { return Err(unexpected_reply_error(&reply)) };
            iterator = parse_integer(next)?;
            if iterator == 0 {
                return Ok(());
            }
            sink(iterator, &parse_string(chunk)?)?;
        }
    }

    fn digest(&self, read: &mut Reader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
        self.read_chunks(read, key, &mut |iterator, chunk| {
            digest_chunk(iterator, chunk, digest);
            Ok(())
        })
    }

    fn copy(&self, read: &mut Reader<'_>, key: &Key, to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        self.read_chunks(read, key, &mut |iterator, chunk| self.load_chunk(iterator, chunk, to, sink))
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
