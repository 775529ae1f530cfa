//! Which function evaluates each command on HyperLogLogs.

use dstore_resp::CommandId;

use super::{pfadd, pfcount, pfdebug, pfmerge, pfselftest};
use crate::eval::evaluation::Handler;

/// The implementation of a command on HyperLogLogs.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::PfAdd => pfadd,
        CommandId::PfCount => pfcount,
        CommandId::PfMerge => pfmerge,
        CommandId::PfDebug => pfdebug,
        CommandId::PfSelfTest => pfselftest,
        _ => return None,
    })
}
