//! All that a node does only for feature level 20, which is that of release 0.2.0. The release that no longer serves at that level
//! deletes this module.

pub(crate) mod founding;
pub(crate) mod unsplit;

use dstore_wire::Batch;
use dstore_wire::messages::NodeRecord;

const LEVEL: u32 = 20;

/// The version of the users by which a peer has admitted a batch. A peer at level 20 names none, which decodes as 0.
#[inline]
pub(crate) fn users_version(named: u64, peer: Option<&NodeRecord>) -> u64 {
    if named == 0 && peer.is_none_or(|peer| peer.level <= LEVEL) { Batch::ANY_USERS } else { named }
}

/// Why a cluster at this level cannot reset its time: programs at level 20 do not know the eras of timestamps.
pub(crate) fn objection_to_time_reset(level: u32) -> Option<&'static str> {
    (level <= LEVEL).then_some("the time can be reset once the upgrade is final: see `dstore cluster upgrade`")
}
