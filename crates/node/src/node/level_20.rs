//! Lists the only range of an unsplit cluster for an operator. This file goes with level 20.

use dstore_resp::Reply;
use dstore_storage::Engine;
use dstore_wire::overview::PlacedRange;

use super::Node;
use crate::NodeError;
use crate::level_20::unsplit::estimate_bytes;
use crate::operator_calls::row;
use crate::status::RangeStatus;

/// A row ends with the range's state. The later columns come from the planner.
const COLUMNS: usize = 10;

impl<E: Engine> Node<E> {
    /// The rows of this node's own replicas, if no range is `placed`.
    pub(super) fn rows_without_placement(&self, placed: &[PlacedRange]) -> Result<Option<Vec<Vec<Reply>>>, NodeError> {
        if !placed.is_empty() {
            return Ok(None);
        }
        let mut rows = Vec::new();
        for RangeStatus { range, share, leader, replicas, state, .. } in self.status()?.ranges {
            let Some(mut share) = share else { continue };
            share.bytes = Some(share.bytes.map_or_else(|| estimate_bytes(self.ranges.engine()), Ok)?);
            let (range, leader, state) = (range.0, leader.unwrap_or(0), state.name().to_owned());
            let mut row = row(&PlacedRange { range, share, leader, voters: replicas, state, ..PlacedRange::default() });
            row.truncate(COLUMNS);
            rows.push(row);
        }
        Ok(Some(rows))
    }
}
