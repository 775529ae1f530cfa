//! Audits the indexes of a replica. After every log entry, each section agrees with its documents, and each record has its manifest.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use bytes::Bytes;
use dstore_kv::{Limits, View, ViewError, Visitor, check_indexes};
use dstore_storage::Direction;
use dstore_storage::layout::index::{self, SectionId};
use dstore_storage::layout::key;
use dstore_storage::layout::library::catalog;

use crate::machine::Machine;
use crate::replica::Replica;

/// Returns the first inconsistency in the indexes of a machine's replica.
pub(crate) fn audit_indexes(replica: &Replica, machine: &Machine) -> Result<(), String> {
    // Manifests come first. The other keys of a section go on where that of its manifest ends.
    let mut sections = Vec::new();
    for (key, name) in replica.records.iter().filter_map(|(key, _)| Some((key, index::mirrored(key)?))) {
        if SectionId::of_manifest(key).is_some() {
            sections.push(name);
        } else if !sections.iter().any(|section| name.starts_with(section)) {
            return Err(format!("a record belongs to no section: {}", key.escape_ascii()));
        }
    }
    if sections.is_empty() {
        return Ok(());
    }
    let definitions = machine.records(&catalog::SPAN.start[..]..&catalog::SPAN.end[..]);
    let (records, all) = (Records(replica.records.iter().cloned().chain(definitions).collect()), key::user_span());
    let span = replica.shape.as_ref().map_or_else(|| all.start.into()..all.end.into(), |shape| shape.span.clone());
    let found = check_indexes(&records, &span, &Limits::default()).map_err(|error| error.to_string())?;
    found.first().map_or(Ok(()), |wrong| Err(format!("an index differs from its documents\n    {wrong:?}")))
}

/// Whether a node knows of no work that is left for its indexes, and has never had to repair one.
pub(crate) fn are_at_rest(machine: &Machine) -> bool {
    machine.node_status().is_none_or(|status| {
        status.stats.sections_rebuilt == 0 && status.indexes.iter().all(|index| index.backlog == 0 && !index.is_filling)
    })
}

struct Records(BTreeMap<Bytes, Bytes>);

impl View for Records {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        assert_eq!(direction, Direction::Forward, "documents are read in order");
        let from = self.0.range::<[u8], _>((Bound::Included(span.start), Bound::Unbounded));
        _ = from.take_while(|(key, _)| key[..] < *span.end).try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        Err(ViewError::NotHere)
    }
}
