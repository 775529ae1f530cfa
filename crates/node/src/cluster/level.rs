//! [`FeatureLevel`]: which record formats the cluster may write, as this node knows it.
//!
//! A node stops when it reads a record format that its build does not know. So a new format is written only after the leader of the
//! system range has [raised](super::upgrade) the cluster's level. The level never falls. Before it rises, each
//! node *fences* its data directory: it durably marks it so that older programs refuse to open it.
//!
//! A cluster below [`LEVEL_MIN`] [migrates](super::migration) first. `docs/internals/node.md` lists the levels.

use dstore_range::{LEVEL_MAX, LEVEL_MIN, SYSTEM_RANGE, decode_level};
use dstore_storage::Reader;
use dstore_storage::layout::{local, system};
use dstore_wire::upgrade::{FENCED, Fenced, UpgradeRecord, UpgradeState, UpgradeStatus};
use dstore_wire::{NodeLimits, Now};

use super::level_20::first_level_max;
use super::migration::unapplied_level;
use super::rollback::has_taken_part;
use super::store::Store;
use crate::NodeError;
use crate::host::Host;
use crate::metadata::{self, USER_RANGE};
use crate::output::{Outbox, Output};

/// The highest level that this node supports.
pub(crate) fn supported(limits: &NodeLimits) -> u32 {
    limits.level_max.min(LEVEL_MAX)
}

/// The level in a node's copy of the system range; none while that copy is empty.
pub(crate) fn stored_level(data: &dyn Reader) -> Result<Option<u32>, NodeError> {
    Ok(match data.get(&system::level_key())? {
        Some(stored) => Some(decode_level(&stored)),
        // A cluster at level 0 has descriptors, but no level.
        None => metadata::scan(data, system::descriptors_span(), 1, |_, _| Some(0))?.pop(),
    })
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct FeatureLevel {
    /// The level in this node's copy of the system range; none while that copy is empty.
    stored: Option<u32>,
    /// The level until then. After a crash, the copy of an old cluster can be empty too.
    assumed: u32,
    /// Whether this node founds its cluster with restored data. The cluster then keeps the level of that data.
    is_restored: bool,
    /// The upgrade in this node's copy of the system range.
    upgrade: UpgradeRecord,
    /// The level that a program needs to open the data directory.
    fence: u32,
}

impl FeatureLevel {
    /// The level at a start. `founders` is their number, or 0 if this node has joined later.
    pub(super) fn open(founders: usize, host: &dyn Host, ranges: &impl Store) -> Result<FeatureLevel, NodeError> {
        let restored = ranges.data().get(&local::level_key(USER_RANGE))?.filter(|_| founders == 1);
        let assumed = match (unapplied_level(ranges.data(), ranges.log())?, &restored) {
            (Some(logged), _) if logged < LEVEL_MIN => logged,
            (_, Some(stored)) => decode_level(stored).max(LEVEL_MIN),
            _ if founders > 0 && !has_taken_part(ranges.log()) => {
                supported(ranges.limits()).min(first_level_max(ranges))
            }
            _ => LEVEL_MIN,
        };
        let mut level = FeatureLevel { assumed, is_restored: restored.is_some(), ..FeatureLevel::default() };
        level.refresh(ranges)?;
        level.maybe_fence(host, ranges);
        Ok(level)
    }

    /// The level at which this node writes. During a migration it is above the cluster's.
    #[inline]
    pub(super) fn current(&self) -> u32 {
        self.of_cluster().max(LEVEL_MIN)
    }

    /// Whether the cluster has yet to reach [`LEVEL_MIN`], as far as this node knows.
    #[inline]
    pub(crate) fn is_migrating(&self) -> bool {
        self.of_cluster() < LEVEL_MIN
    }

    #[inline]
    fn of_cluster(&self) -> u32 {
        self.stored.unwrap_or(self.assumed)
    }

    pub(super) fn is_restored(&self) -> bool {
        self.is_restored
    }

    pub(super) fn upgrade(&self) -> UpgradeRecord {
        self.upgrade
    }

    pub(super) fn fence(&self) -> u32 {
        self.fence
    }

    /// Reads this node's copy of the system range. Fails if this build does not support the cluster's level.
    pub(super) fn refresh(&mut self, ranges: &impl Store) -> Result<(), NodeError> {
        let data = ranges.data();
        self.stored = stored_level(data)?;
        self.upgrade = metadata::decode(data.get(&system::upgrade_key())?).unwrap_or_default();
        let level = self.of_cluster();
        if level > supported(ranges.limits()) { Err(NodeError::Level { level }) } else { Ok(()) }
    }

    /// Fences the data directory, if the cluster's level or a finalization calls for it. After a failure, the next call tries again.
    pub(super) fn maybe_fence(&mut self, host: &dyn Host, ranges: &impl Store) {
        let wanted = self.current().max(self.upgrade.target);
        if wanted <= self.fence || wanted > supported(ranges.limits()) {
            return;
        }
        match host.fence(wanted) {
            Ok(fence) => self.fence = fence,
            Err(error) => tracing::warn!("cannot record feature level {wanted} in the data directory: {error}"),
        }
    }

    /// Tells the system range's leader of the fence, while a finalization waits for it.
    pub(super) fn report_fence(&self, ranges: &impl Store, out: &mut Outbox) {
        if self.fence > self.of_cluster()
            && let Some(to) = ranges.leader(SYSTEM_RANGE).filter(|leader| *leader != ranges.me())
        {
            let body = FENCED.encode(&Fenced { level: self.fence });
            out.push_back(Output::Send { to, method: FENCED.number, body });
        }
    }

    pub(crate) fn status(&self, now: Now, limits: &NodeLimits) -> UpgradeStatus {
        let (level, level_max) = (self.of_cluster(), supported(limits));
        let state = if level == level_max || self.stored.is_none() {
            UpgradeState::None
        } else if self.upgrade.target.max(self.fence) > level {
            UpgradeState::Finalizing
        } else {
            UpgradeState::Open
        };
        let passed_ms = self.upgrade.since_ms.map_or(0, |since_ms| now.wall_ms().saturating_sub(since_ms));
        let finalizes_in_s = self.upgrade.delay_ms.map(|delay_ms| delay_ms.saturating_sub(passed_ms).div_ceil(1000));
        UpgradeStatus { state: state.into(), level, level_max, finalizes_in_s }
    }
}
