//! Collectors accumulate a query's matches: into a top-k heap, or into the partial result of one shard (key range).

pub(crate) mod partial_result;
pub(crate) mod top_k;
