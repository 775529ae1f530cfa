//! [`FrozenSnapshots`]: keeps the local data and the remote pins of each [shared snapshot](SharedSnapshot) for as long as a search uses it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use dstore_kv::ViewError;
use dstore_range::eval::{IoMode, OverlayView};
use dstore_range::metadata_span;
use dstore_storage::{Caching, Engine};
use dstore_transaction::KeySet;
use dstore_transaction::messages::{Assumptions, TransactionName};

use super::FrozenEngine;
use super::data::AllData;
use super::job::Pass;
use super::metadata::Extent;
use super::remote::fetches::Fetches;
use super::sources::{HAVE_ALL_KEYS, Sources};
use crate::evaluation::{Evaluated, EvaluationRequest, SharedSnapshot};

struct FrozenSnapshot {
    users: Weak<SharedSnapshot>,
    /// The transaction whose fetches have pinned the remote ranges.
    name: TransactionName,
    /// The range states of the snapshot, without fetched records.
    sources: Sources,
    data: FrozenEngine,
}

/// The data of this node's shared snapshots, by their numbers.
#[derive(Default)]
pub(super) struct FrozenSnapshots(BTreeMap<u64, FrozenSnapshot>);

impl FrozenSnapshots {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the pins of this transaction must outlast its evaluation.
    pub(super) fn need_pins_of(&self, name: TransactionName) -> bool {
        self.0.values().any(|frozen| frozen.name == name)
    }

    /// Takes a shared snapshot, in a pass that counts as a read of its keys. The local data is frozen only once the remote ranges are pinned.
    pub(super) fn freeze(
        &mut self,
        snapshot: &Arc<SharedSnapshot>,
        request: &EvaluationRequest,
        (bare, engine): (Sources, &impl Engine),
        fetches: &Fetches,
    ) -> Result<Pass, ViewError> {
        let (sources, local) =
            (bare.clone().with_fetched(request, fetches), OverlayView::of_node(engine, IoMode::NonBlocking));
        let data = AllData::new(&local, &sources);
        // The leaders must log the snapshot's time, because the searches may find keys expired.
        let assumptions = Assumptions { needs_time: true, ..sources.assumptions().clone() };
        // Any search or script may use the snapshot, so all scripts, functions and indexes count as read.
        let mut reads = KeySet::code();
        reads.join(&snapshot.keys);
        let shares = sources.share(&reads, Vec::new()).expect(HAVE_ALL_KEYS);
        let extent = if snapshot.keys.meets(&metadata_span().into()) { Extent::All } else { Extent::Nothing };
        let pass = data.judge(Ok(sources.with_parts(Box::default(), shares, &assumptions, extent, &data)), 0)?;
        if matches!(pass, Pass::Evaluated(Evaluated::Done(_))) {
            let (users, data) = (Arc::downgrade(snapshot), engine.freeze(Caching::Keep).into());
            self.0.insert(snapshot.number, FrozenSnapshot { users, name: request.name, sources: bare, data });
        }
        Ok(pass)
    }

    /// The sources and the local data for a pass of a search.
    pub(super) fn open(
        &self,
        snapshot: &SharedSnapshot,
        (request, is_long): (&EvaluationRequest, bool),
        fetches: &mut Fetches,
    ) -> (Sources, FrozenEngine) {
        let frozen = &self.0[&snapshot.number];
        fetches.share_pins(frozen.name, request.name, is_long);
        (frozen.sources.clone().with_fetched(request, fetches), frozen.data.clone())
    }

    /// Drops the snapshots that no search uses, and releases their pins.
    #[inline]
    pub(super) fn tidy(&mut self, fetches: &mut Fetches) {
        for (_, frozen) in self.0.extract_if(.., |_, frozen| frozen.users.strong_count() == 0) {
            fetches.end(frozen.name);
        }
    }
}
