//! ARINFO. Most of its figures describe Redis's memory. Here they are those of an array that Redis fills in ascending order.

use std::ops::ControlFlow;

use dstore_resp::Reply;

use super::commands::unsigned;
use super::{Array, BLOCK_BITS, Elements, SLICE_BITS, Span};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;

/// A slice with more elements is *dense*: it has room for each index of a window.
const SPARSE_COUNT_MAX: u64 = 10;
/// The least room in a sparse slice, and in the directory of blocks.
const ROOM_MIN: u64 = 4;

/// `ARINFO key [FULL]`
pub(super) fn arinfo(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let is_full = match &command.args[2..] {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"full") => true,
        _ => return Err(Stop::error(errors::SYNTAX)),
    };
    let Array { elements, cursor, .. } = Array::open(evaluation, &command.args[1])?;
    let last = elements.len.checked_sub(1).ok_or_else(|| Stop::error(errors::NO_SUCH_KEY))?;
    let (directory, blocks) = match last >> BLOCK_BITS {
        0 => ((last >> SLICE_BITS) + 1, 0),
        _ => (elements.blocks.max(ROOM_MIN), elements.blocks),
    };
    let mut fields = vec![
        ("count", unsigned(elements.count)),
        ("len", unsigned(elements.len)),
        ("next-insert-index", unsigned(if cursor == u64::MAX { 0 } else { cursor })),
        ("slices", unsigned(elements.slices)),
        ("directory-size", unsigned(directory.next_power_of_two())),
        ("super-dir-entries", unsigned(blocks)),
        ("slice-size", unsigned(1 << SLICE_BITS)),
    ];
    if is_full {
        let [dense, sparse] = count_slices(&elements)?;
        let ratio = |sum: u64, count: u64| Reply::Double(sum as f64 / count.max(1) as f64);
        fields.extend([
            ("dense-slices", unsigned(dense.slices)),
            ("sparse-slices", unsigned(sparse.slices)),
            ("avg-dense-size", ratio(dense.room, dense.slices)),
            ("avg-dense-fill", ratio(dense.elements, dense.room)),
            ("avg-sparse-size", ratio(sparse.room, sparse.slices)),
        ]);
    }
    Ok(Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk_static(name), value)).collect()))
}

/// Sums over the slices of one kind.
#[derive(Clone, Copy, Default)]
struct Totals {
    slices: u64,
    room: u64,
    elements: u64,
}

/// The totals of the dense and of the sparse slices.
fn count_slices(elements: &Elements<'_>) -> Result<[Totals; 2], Stop> {
    let mut totals = [Totals::default(); 2];
    let mut add = |window: u64, count: u64| {
        let is_sparse = count <= SPARSE_COUNT_MAX;
        let own = &mut totals[usize::from(is_sparse)];
        own.slices += 1;
        own.elements += count;
        own.room += match is_sparse {
            true => count.next_power_of_two().clamp(ROOM_MIN, SPARSE_COUNT_MAX),
            false => window.next_power_of_two(),
        };
    };
    if elements.count == elements.len {
        let counts =
            (0..elements.len).step_by(1 << SLICE_BITS).map(|start| (elements.len - start).min(1 << SLICE_BITS));
        counts.for_each(|count| add(count, count));
        return Ok(totals);
    }
    let (mut window, mut count) = (0..0, 0);
    elements.tree.each(Span::ALL.indexes, false, &mut |index, _| {
        if count > 0 && index >> SLICE_BITS != window.start >> SLICE_BITS {
            add(window.end - window.start, std::mem::take(&mut count));
        }
        window = if count == 0 { index } else { window.start }..index + 1;
        count += 1;
        Ok(ControlFlow::Continue(()))
    })?;
    add(window.end - window.start, count);
    Ok(totals)
}
