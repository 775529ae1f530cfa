//! [`FrozenSnapshots`]: keeps the local and remote engine snapshots behind each [`SharedSnapshot`] for as long as a
//! search uses it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use dstore_kv::ViewError;
use dstore_range::eval::{IoMode, OverlayView};
use dstore_range::metadata_span;
use dstore_storage::{Caching, Engine};
use dstore_transaction::KeySet;
use dstore_transaction::messages::{Assumptions, TransactionName};

use super::EngineSnapshot;
use super::data::ClusterView;
use super::job::PassOutcome;
use super::metadata::MetadataLockScope;
use super::remote::fetches::Fetches;
use super::sources::{EvaluationInputs, MISSING_SOURCE_MESSAGE};
use crate::evaluation::{EvaluationRequest, EvaluationStatus, SharedSnapshot};

struct FrozenSnapshot {
    users: Weak<SharedSnapshot>,
    /// The transaction that took this snapshot. Other nodes keep their parts of the snapshot under this name.
    name: TransactionName,
    /// The state of each range when the snapshot was taken. It includes no records fetched from other nodes.
    sources: EvaluationInputs,
    data: EngineSnapshot,
}

/// The data of the cross-range snapshots that this node's searches share, by snapshot id.
#[derive(Default)]
pub(super) struct FrozenSnapshots(BTreeMap<u64, FrozenSnapshot>);

impl FrozenSnapshots {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the snapshots that transaction `name` pinned on other nodes must stay pinned after it ends, because searches share them.
    pub(super) fn needs_snapshots_pinned_by(&self, name: TransactionName) -> bool {
        self.0.values().any(|frozen| frozen.name == name)
    }

    /// Takes a cross-range snapshot for searches to share. The transaction counts as having read all keys that the snapshot covers. It pins
    /// snapshots of the remote ranges first, and then takes the local engine snapshot.
    pub(super) fn create_snapshot(
        &mut self,
        snapshot: &Arc<SharedSnapshot>,
        request: &EvaluationRequest,
        (bare, engine): (EvaluationInputs, &impl Engine),
        fetches: &Fetches,
    ) -> Result<PassOutcome, ViewError> {
        let (sources, local) = (
            bare.clone().with_fetched_records(request, fetches),
            OverlayView::of_all_ranges(engine, IoMode::NonBlocking),
        );
        let data = ClusterView::new(&local, &sources);
        // Leaders must log the snapshot's time: searches use it to decide which keys have expired.
        let assumptions = Assumptions { needs_time: true, ..sources.assumptions().clone() };
        // Any search or script may use the snapshot, so all scripts, functions and indexes count as read.
        let mut reads = KeySet::code();
        reads.join(&snapshot.keys);
        let shares = sources.partition_by_range(&reads, Vec::new()).expect(MISSING_SOURCE_MESSAGE);
        let extent = if snapshot.keys.meets(&metadata_span().into()) {
            MetadataLockScope::All
        } else {
            MetadataLockScope::Nothing
        };
        let pass = data.classify_evaluation_outcome(
            Ok(sources.with_participants(Box::default(), shares, &assumptions, extent, &data)),
            0,
        )?;
        if matches!(pass, PassOutcome::Evaluated(EvaluationStatus::Done(_))) {
            let (users, data) = (Arc::downgrade(snapshot), engine.freeze(Caching::Keep).into());
            self.0.insert(snapshot.number, FrozenSnapshot { users, name: request.name, sources: bare, data });
        }
        Ok(pass)
    }

    /// Prepares a search to read the shared `snapshot`. Returns the state of each range in that snapshot, and this node's storage snapshot.
    pub(super) fn open(
        &self,
        snapshot: &SharedSnapshot,
        (request, is_long): (&EvaluationRequest, bool),
        fetches: &mut Fetches,
    ) -> (EvaluationInputs, EngineSnapshot) {
        let frozen = &self.0[&snapshot.number];
        fetches.share_pinned_snapshots(frozen.name, request.name, is_long);
        (frozen.sources.clone().with_fetched_records(request, fetches), frozen.data.clone())
    }

    /// Drops the snapshots that no search uses, also at the remote leaders.
    #[inline]
    pub(super) fn drop_unused(&mut self, fetches: &mut Fetches) {
        for (_, frozen) in self.0.extract_if(.., |_, frozen| frozen.users.strong_count() == 0) {
            fetches.end_evaluation(frozen.name);
        }
    }
}
