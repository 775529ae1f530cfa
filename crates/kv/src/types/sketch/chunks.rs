//! The chunks in which SCANDUMP and LOADCHUNK move a Bloom or cuckoo filter. [`FilterHeader`] describes them.

use dstore_rdb::FilterHeader;
use dstore_resp::Reply;

use super::{PagedArray, count};
use crate::eval::stop::Stop;

/// The reply of SCANDUMP. Behind the last chunk, it has the iterator 0 and `end`.
pub(crate) fn scan(header: &FilterHeader, array: &PagedArray<'_>, iterator: i64, end: Reply) -> Result<Reply, Stop> {
    let span = u64::try_from(iterator).ok().and_then(|iterator| header.chunk_at(iterator.checked_sub(1)?));
    Ok(Reply::Array(match span {
        _ if iterator == 0 => vec![Reply::Integer(FilterHeader::ITERATOR), Reply::Bulk(header.encode().into())],
        Some(span) => vec![count(span.end + 1), Reply::Bulk(array.to_vec(span)?.into())],
        None => vec![Reply::Integer(0), end],
    }))
}

/// Why a chunk does not fit into a filter.
pub(crate) enum Misfit {
    /// It begins in no sub-filter.
    Offset,
    /// It ends behind its sub-filter.
    Length,
}

/// The offset at which a chunk with this iterator begins.
pub(crate) fn offset_of(header: &FilterHeader, iterator: i64, chunk: &[u8]) -> Result<u64, Misfit> {
    let len = chunk.len() as u64;
    let offset = u64::try_from(iterator).ok().and_then(|end| end.checked_sub(len + 1)).ok_or(Misfit::Offset)?;
    let sub_filter = header.sub_filter_at(offset).ok_or(Misfit::Offset)?;
    if offset + len > sub_filter.end { Err(Misfit::Length) } else { Ok(offset) }
}
