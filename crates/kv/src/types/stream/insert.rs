//! Inserts an entry before or between the entries of a stream, which XADD cannot do.

use bytes::Bytes;
use dstore_call::Limits;
use dstore_rdb::{Entry, StreamEntry, StreamId, StreamNode, StreamNodeBuf};

use super::Stream;
use super::last::Last;
use crate::eval::evaluation::Evaluation;
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;

/// The alternating names and values of an entry.
pub(super) fn fields_of(entry: &StreamEntry<'_>) -> Vec<Bytes> {
    let texts = entry.fields.clone().flat_map(|(name, value)| [name, value]);
    texts.map(|text| Bytes::copy_from_slice(&text.text())).collect()
}

/// Appends an entry to the last of `nodes`, or to a new node if that one is full.
fn append(nodes: &mut Vec<StreamNodeBuf>, id: StreamId, fields: &[Bytes], limits: &Limits) {
    let pairs = fields.as_chunks::<2>().0.iter().map(|pair| (&pair[0][..], &pair[1][..]));
    let bytes = fields.iter().map(Bytes::len).sum();
    if nodes.last().is_none_or(|node| Last::of(node.as_node()).is_full(limits, bytes)) {
        nodes.push(StreamNodeBuf::new(id, pairs.clone().map(|(name, _)| Entry::from(name))));
    }
    nodes.last_mut().expect("there is a node by now").push(id, pairs);
}

/// The nodes that replace `node` when it gets one more entry.
fn with_entry(node: Option<StreamNode<'_>>, id: StreamId, fields: &[Bytes], limits: &Limits) -> Vec<StreamNodeBuf> {
    let mut nodes = Vec::new();
    let Some(node) = node.filter(|node| node.last_id() >= Some(id)) else {
        nodes.extend(node.map(StreamNodeBuf::from));
        append(&mut nodes, id, fields, limits);
        return nodes;
    };
    // The marks of deleted entries are dropped, since one of them may have this id.
    let mut entries = Vec::from_iter(node.entries().map(|entry| (entry.id, fields_of(&entry))));
    entries.insert(entries.partition_point(|(other, _)| *other < id), (id, fields.to_vec()));
    for (id, fields) in &entries {
        append(&mut nodes, *id, fields, limits);
    }
    nodes
}

impl<'a> Stream<'a> {
    /// Adds an entry with any id that the stream does not have. `fields` are alternating names and values.
    pub(super) fn insert(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        id: StreamId,
        fields: &[Bytes],
    ) -> Result<(), Stop> {
        let replaced = self.node_of(id)?;
        let is_at_end = replaced == self.last.as_ref().map(Last::first_id);
        if is_at_end {
            self.flush(evaluation)?;
        }
        let record = replaced.map(|first_id| self.node(first_id)).transpose()?;
        let node = replaced.zip(record.as_ref()).map(|(first_id, record)| StreamNode::trusted(first_id, record));
        let nodes = with_entry(node, id, fields, evaluation.context.limits);

        if replaced.is_none_or(|first_id| first_id == self.first_node) {
            self.first_node = nodes[0].as_node().first_id();
        }
        if is_at_end {
            self.last = nodes.last().map(|node| Last::of(node.as_node()));
        }
        self.nodes += nodes.len() as u64 - u64::from(replaced.is_some());
        *self.found.get_mut() = None;
        let records = self.records_mut(evaluation);
        if let Some(first_id) = replaced {
            records.remove(Table::Nodes, &first_id.to_bytes());
        }
        for node in nodes {
            records.put(Table::Nodes, &node.as_node().first_id().to_bytes(), node.into_bytes().into());
        }

        let totals = &mut self.totals;
        totals.first_id = if totals.entries == 0 { id } else { totals.first_id.min(id) };
        totals.last_id = totals.last_id.max(id);
        totals.entries += 1;
        totals.added = totals.added.saturating_add(1);
        Ok(())
    }
}
