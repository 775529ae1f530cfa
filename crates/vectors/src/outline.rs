//! An *outline* is a list of centres, around their mean. With it, a scan need not compare its query with the code of every centre.
//!
//! ```text
//!  outline = the code of the mean | list      an entry for each centre, in order; it estimates the rank of that list
//! ```

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, f32x16};

use crate::cluster::gather;
use crate::codes::{Code, code_bytes};
use crate::kernels::prefetch;
use crate::list::{BLOCK_ENTRIES, ListWriter, block_bytes, raise};
use crate::metric::Metric;
use crate::scan::{BLOCKS_AHEAD, ListId, Scan, spread_of};

/// A scan chooses its next list among so many centres, plus a third of those that it has used.
const LEAD_MIN: usize = 32;
/// It gets about so many centres at a time, or a quarter of those that it has if that is more.
const PORTION_MIN: usize = 80;

/// The outline of the centres that follow each other in these bytes.
pub fn outline(centres: &[u8], dimensions: usize, metric: Metric) -> Vec<u8> {
    let centres = Vec::from_iter(centres.chunks_exact(code_bytes(dimensions)));
    let Some(all) = gather(&centres, Vec::from_iter(0..centres.len() as u32)) else { return Vec::new() };
    let (mut writer, mut list) = (ListWriter::new(&all.centre, metric), Vec::new());
    for (number, centre) in (0..).zip(centres) {
        writer.push(number, centre, &mut list);
        raise(&mut list, dimensions, number as usize, spread_of(Code::new(centre), metric) as f32);
    }
    [all.centre, list].concat()
}

/// Gives a [`Scan`] its centres as it needs them, in the order of their outlines' estimates.
///
/// Sorting all estimates would take longer than making them. So a sample gives a bar, and the scan gets the centres below that.
#[derive(Debug, Default)]
pub struct Outlined<'a> {
    /// The centres of each source.
    sources: Vec<&'a [u8]>,
    blocks: Vec<Estimates>,
    /// One estimate of each block, without those that a bar has passed.
    sample: Vec<f32>,
    waiting: usize,
    given: usize,
    used: usize,
}

/// What one block of an outline says.
#[derive(Debug)]
struct Estimates {
    ranks: [f32; BLOCK_ENTRIES],
    first: ListId,
    /// A bit for each centre that the scan does not have yet.
    waiting: u64,
}

impl<'a> Outlined<'a> {
    /// Adds the next source, counted from 0. All must be added before the first list is read.
    pub fn add(&mut self, scan: &mut Scan, centres: &'a [u8], outline: &[u8]) {
        let (dimensions, source) = (scan.dimensions(), self.sources.len() as u32);
        let (mean, list) = outline.split_at_checked(code_bytes(dimensions)).unwrap_or_default();
        let blocks = list.chunks_exact(block_bytes(dimensions));
        let count = (centres.len() / code_bytes(dimensions)).min(blocks.len() * BLOCK_ENTRIES);
        let mut ahead = blocks.clone().skip(BLOCKS_AHEAD);
        self.blocks.reserve(blocks.len());
        dispatch!(Level::new(), simd => {
            let distance = scan.measure(simd, Code::new(mean)).0;
            for (first, block) in (0..count).step_by(BLOCK_ENTRIES).zip(blocks) {
                prefetch(simd, ahead.next().unwrap_or_default());
                let ranks = (scan.tables.estimate(simd, block).offsets + distance).to_array();
                let waiting = (1 << BLOCK_ENTRIES.min(count - first)) - 1;
                self.sample.push(ranks[0]);
                self.blocks.push(Estimates { ranks, first: ListId { source, number: first as u32 }, waiting });
            }
        });
        self.sources.push(centres);
        self.waiting += count;
        scan.expect_lists(count);
    }

    /// Replaces [`Scan::next_list`].
    pub fn next_list(&mut self, scan: &mut Scan) -> Option<ListId> {
        while self.waiting > 0 && self.given < self.used + LEAD_MIN + self.used / 3 && !scan.is_satisfied() {
            let bar = self.next_bar();
            let portion = dispatch!(Level::new(), simd => self.take_below(simd, bar, code_bytes(scan.dimensions())));
            scan.push_centres(&portion);
            self.waiting -= portion.len();
            self.given += portion.len();
        }
        self.used += 1;
        scan.next_list()
    }

    fn next_bar(&mut self) -> f32 {
        let passed = PORTION_MIN.max(self.given / 4) / BLOCK_ENTRIES;
        let Some(left) = self.sample.len().checked_sub(passed) else { return f32::INFINITY };
        let bar = *self.sample.select_nth_unstable_by(left, |a, b| b.total_cmp(a)).1;
        self.sample.truncate(left);
        bar
    }

    /// The waiting centres whose estimates do not exceed the bar. Each has so many bytes.
    #[inline(always)]
    fn take_below<S: Simd>(&mut self, simd: S, bar: f32, bytes: usize) -> Vec<(ListId, &'a [u8])> {
        let mut portion = Vec::with_capacity(2 * PORTION_MIN);
        for Estimates { ranks, first, waiting } in &mut self.blocks {
            let mut taken = *waiting & !f32x16::load_array_ref(simd, ranks).simd_gt(bar).to_bitmask();
            *waiting ^= taken;
            while taken != 0 {
                let list = ListId { number: first.number + taken.trailing_zeros(), ..*first };
                portion.push((list, &self.sources[list.source as usize][list.number as usize * bytes..][..bytes]));
                taken &= taken - 1;
            }
        }
        portion
    }
}
