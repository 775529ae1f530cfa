//! [`UnionIndex`]: finds the operands of a large union that a document can match, so that matching need not try them all.

use std::collections::BTreeMap;

use super::TermTable;
use crate::budget::Budget;
use crate::error::Error;
use crate::query::{Condition, Node};

/// A union with fewer operands has no index, because trying them all is as fast.
const OPERANDS_MIN: usize = 8;

/// The indexes of a query's large unions, by the addresses of their nodes.
#[derive(Default)]
pub(super) struct UnionIndexes(BTreeMap<usize, UnionIndex>);

impl UnionIndexes {
    /// Indexes the large unions in a subquery, and charges their memory to `budget`.
    pub(super) fn add_subtree(&mut self, node: &Node, budget: &dyn Budget) -> Result<(), Error> {
        if let Condition::Or(operands) = &node.condition
            && operands.len() >= OPERANDS_MIN
        {
            let index = UnionIndex::new(operands);
            let entries = index.by_probe.len() + index.unconditional.len();
            budget.spend(20 * entries)?;
            budget.hold(2 * (size_of::<UnionIndex>() + entries * size_of::<(usize, usize)>()))?;
            self.0.insert(std::ptr::from_ref(node).addr(), index);
        }
        node.children().iter().try_for_each(|child| self.add_subtree(child, budget))
    }

    pub(super) fn get(&self, node: &Node) -> Option<&UnionIndex> {
        self.0.get(&std::ptr::from_ref(node).addr())
    }
}

/// See the [module](self). Operands are named by their positions in the union.
pub(super) struct UnionIndex {
    /// Sorted pairs of a query leaf and an operand. An operand matches only documents that have a term of one of its leaves.
    by_probe: Vec<(usize, usize)>,
    /// The operands that can match a document without any term.
    unconditional: Vec<usize>,
}

impl UnionIndex {
    fn new(operands: &[Node]) -> UnionIndex {
        let (mut by_probe, mut unconditional, mut probes) = (Vec::new(), Vec::new(), Vec::new());
        for (at, operand) in operands.iter().enumerate() {
            if collect_required_probes(operand, &mut probes) {
                by_probe.extend(probes.drain(..).map(|probe| (probe, at)));
            } else {
                unconditional.push(at);
            }
        }
        by_probe.sort_unstable();
        UnionIndex { by_probe, unconditional }
    }

    /// The operands that the current document of `terms` can match, in ascending order.
    pub(super) fn possible_operands(&self, terms: &TermTable<'_>, budget: &dyn Budget) -> Result<Vec<usize>, Error> {
        let (mut operands, mut lookups) = (self.unconditional.clone(), 0);
        for probe in terms.present_probes() {
            let rest = &self.by_probe[self.by_probe.partition_point(|&(other, _)| other < probe)..];
            operands.extend(rest.iter().take_while(|&&(other, _)| other == probe).map(|&(_, operand)| operand));
            lookups += 1;
        }
        budget.spend(20 * lookups)?;
        operands.sort_unstable();
        operands.dedup();
        Ok(operands)
    }
}

/// Appends query leaves of which each match of `node` has at least one. Returns false, and appends nothing, if there are no such leaves.
fn collect_required_probes(node: &Node, probes: &mut Vec<usize>) -> bool {
    let before = probes.len();
    let has_leaves = match &node.condition {
        &Condition::TermSet(probe) => {
            probes.push(probe);
            true
        }
        Condition::And(children, _) => children.iter().any(|child| collect_required_probes(child, probes)),
        Condition::Or(children) => children.iter().all(|child| collect_required_probes(child, probes)),
        Condition::Nothing => true,
        Condition::Everything
        | Condition::Numeric { .. }
        | Condition::Geo { .. }
        | Condition::Shape { .. }
        | Condition::Near { .. }
        | Condition::Missing { .. }
        | Condition::Not(_)
        | Condition::Optional(_) => false,
    };
    if !has_leaves {
        probes.truncate(before);
    }
    has_leaves
}
