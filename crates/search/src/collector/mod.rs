//! Collectors keep what a command needs of its matches: the top k rows, or one range's partial result.

pub(crate) mod partial_result;
pub(crate) mod top_k;
