//! FT.PROFILE: runs a search command, and returns its result with its cost. Commands have no access to a clock, so the cost is given as
//! counts, such as the number of documents read.

use std::cell::Cell;

use bytes::Bytes;
use dstore_resp::{CommandId, ProtocolVersion, Reply};

use crate::arguments::Arguments;
use crate::budget::Budget;
use crate::collector::partial_result::{CorpusStatistics, PartialResult, VectorSearchStats};
use crate::commands::{aggregate, hybrid};
use crate::documents::fields::FieldsToLoad;
use crate::documents::{DocumentVisitor, Documents};
use crate::error::{Error, refuse};
use crate::index::IndexDefinition;
use crate::segment::{PageSource, Segment, SegmentCache};

/// FT.PROFILE, with Redis 8's reply format.
///
/// # Errors
///
/// If the arguments are invalid, or the profiled command fails.
pub fn profile(
    index: &IndexDefinition,
    args: &[Bytes],
    protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    let (id, args) = profiled_command(args)?;
    let counted = ProfiledDocuments::new(documents);
    let command = match id {
        CommandId::FtSearch => crate::commands::search::search,
        CommandId::FtHybrid if hybrid::hybrid_cursor_options(args).is_none() => hybrid::hybrid,
        CommandId::FtAggregate if aggregate::cursor_options(args).is_none() => aggregate::aggregate,
        _ => return refuse("FT.PROFILE does not support cursor"),
    };
    let results = command(index, args, protocol, &counted)?;
    let entry = |name, value| (Reply::Simple(name), value);
    let step =
        |name, count| Reply::Map(vec![entry("Type", Reply::Simple(name)), entry("Counter", Reply::Integer(count))]);
    let scanned = step("SCAN", counted.visited.get());
    let iterators = match counted.vector_search_stats() {
        None => scanned,
        Some(work) => Reply::Map(vec![
            entry("Type", Reply::Simple("VECTOR")),
            entry("Counter", Reply::Integer(work.rows as i64)),
            entry("Vector search mode", Reply::Simple(work.profile_mode_name())),
            entry("Lists scanned", Reply::Integer(work.lists as i64)),
            entry("Child iterator", scanned),
        ]),
    };
    let shard = Reply::Map(vec![
        entry("Iterators profile", iterators),
        entry("Result processors profile", Reply::Array(vec![step("Loader", counted.loaded.get())])),
        entry("Segments", Reply::Integer(documents.segments()?.len() as i64 + counted.other_segments.get())),
    ]);
    let profile =
        Reply::Map(vec![entry("Shards", Reply::Array(vec![shard])), entry("Coordinator", Reply::Map(Vec::new()))]);
    Ok(match protocol {
        ProtocolVersion::Resp2 => Reply::Array(vec![results, profile]),
        ProtocolVersion::Resp3 => Reply::Map(vec![entry("Results", results), entry("Profile", profile)]),
    })
}

/// The command that FT.PROFILE runs, with its arguments.
pub(crate) fn profiled_command(args: &[Bytes]) -> Result<(CommandId, &[Bytes]), Error> {
    let mut args = Arguments::new(args);
    let command = if args.accept("SEARCH") {
        CommandId::FtSearch
    } else if args.accept("AGGREGATE") {
        CommandId::FtAggregate
    } else if args.accept("HYBRID") {
        CommandId::FtHybrid
    } else {
        return refuse("No `SEARCH`, `AGGREGATE` or `HYBRID` provided");
    };
    args.accept("LIMITED");
    if args.accept("QUERY") { Ok((command, args.rest())) } else { refuse("The QUERY keyword is expected") }
}

/// Counts the documents that a command reads.
pub(crate) struct ProfiledDocuments<'a> {
    documents: &'a dyn Documents,
    visited: Cell<i64>,
    loaded: Cell<i64>,
    /// The number of segments that other nodes have read.
    other_segments: Cell<i64>,
    vectors: Cell<Option<VectorSearchStats>>,
    other_vectors: Cell<Option<VectorSearchStats>>,
}

impl<'a> ProfiledDocuments<'a> {
    pub(crate) fn new(documents: &'a dyn Documents) -> ProfiledDocuments<'a> {
        let (visited, loaded, other_segments, vectors, other_vectors) = Default::default();
        ProfiledDocuments { documents, visited, loaded, other_segments, vectors, other_vectors }
    }

    /// The vector search counters, summed over all nodes.
    pub(crate) fn vector_search_stats(&self) -> Option<VectorSearchStats> {
        self.vectors.get().into_iter().chain(self.other_vectors.get()).reduce(VectorSearchStats::plus)
    }
}

impl Budget for ProfiledDocuments<'_> {
    fn spend(&self, work: usize) -> Result<(), Error> {
        self.documents.spend(work)
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.documents.hold(bytes)
    }

    fn release(&self, bytes: usize) {
        self.documents.release(bytes);
    }
}

impl PageSource for ProfiledDocuments<'_> {
    fn cache(&self) -> &SegmentCache {
        self.documents.cache()
    }

    fn page(&self, section: usize, file: u64, number: u32) -> Result<Option<Bytes>, Error> {
        self.documents.page(section, file, number)
    }
}

impl Documents for ProfiledDocuments<'_> {
    fn segments(&self) -> Result<&[Segment], Error> {
        self.documents.segments()
    }

    fn visit(&self, each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.documents.visit(&mut |document| {
            self.visited.update(|count| count + 1);
            each(document)
        })
    }

    fn load(&self, key: &[u8], each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.loaded.update(|count| count + 1);
        self.documents.load(key, each)
    }

    fn load_fields(&self, key: &[u8], fields: &FieldsToLoad, each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.loaded.update(|count| count + 1);
        self.documents.load_fields(key, fields, each)
    }

    fn exchange(&self, own: &dyn Fn() -> CorpusStatistics) -> Result<Option<PartialResult>, Error> {
        Ok(self.documents.exchange(own)?.inspect(|partial_result| {
            self.other_segments.set(partial_result.segments.into());
            self.other_vectors.set(partial_result.vectors);
        }))
    }

    fn orders_ties_by_key(&self) -> bool {
        self.documents.orders_ties_by_key()
    }

    fn shard_rows(&self, address: &Bytes) -> Result<Bytes, Error> {
        self.documents.shard_rows(address)
    }

    fn note(&self, work: VectorSearchStats) {
        self.vectors.set(Some(self.vectors.get().unwrap_or_default().plus(work)));
    }
}
