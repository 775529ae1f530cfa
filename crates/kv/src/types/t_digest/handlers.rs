//! The implementation of each command for t-digests.

use dstore_resp::CommandId;

use super::commands;
use crate::eval::evaluation::Handler;

pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::TDigestAdd => commands::add,
        CommandId::TDigestByRank | CommandId::TDigestByRevRank => commands::by_rank,
        CommandId::TDigestCdf => commands::cdf,
        CommandId::TDigestCreate => commands::create,
        CommandId::TDigestInfo => commands::info,
        CommandId::TDigestMax | CommandId::TDigestMin => commands::extreme,
        CommandId::TDigestMerge => commands::merge,
        CommandId::TDigestQuantile => commands::quantile,
        CommandId::TDigestRank | CommandId::TDigestRevRank => commands::rank,
        CommandId::TDigestReset => commands::reset,
        CommandId::TDigestTrimmedMean => commands::trimmed_mean,
        _ => return None,
    })
}
