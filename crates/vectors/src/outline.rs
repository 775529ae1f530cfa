//! An *outline* is a list of centres, around their mean. With it, a scan need not compare its query with the code of every centre.
//!
//! ```text
//!  outline = the code of the mean | list      the id of an entry is the place of its centre
//! ```

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch};

use crate::cluster::gather;
use crate::codes::{Code, code_bytes};
use crate::list::{ListWriter, block_bytes};
use crate::metric::Metric;
use crate::scan::{ListId, Ordered, Scan};

/// A scan chooses its next list among so many times the centres that it has used.
const LEAD: usize = 2;
/// It gets the centres in so many portions, each with at least so many.
const PORTIONS: usize = 20;
const PORTION_MIN: usize = 192;

/// The outline of the centres that follow each other in these bytes.
pub fn outline(centres: &[u8], dimensions: usize, metric: Metric) -> Vec<u8> {
    let centres = Vec::from_iter(centres.chunks_exact(code_bytes(dimensions)));
    let Some(all) = gather(&centres, Vec::from_iter(0..centres.len() as u32)) else { return Vec::new() };
    let (mut writer, mut list) = (ListWriter::new(&all.centre, metric), Vec::new());
    for (number, centre) in (0..).zip(centres) {
        writer.push(number, centre, &mut list);
    }
    [all.centre, list].concat()
}

/// Gives a [`Scan`] its centres as it needs them, in the order of their outlines' estimates.
#[derive(Debug, Default)]
pub struct Outlined<'a> {
    /// The centres of each source, with the number of all before them.
    sources: Vec<(usize, &'a [u8])>,
    /// The estimate and the number of each centre. The scan has the first `given` of them.
    ranks: Vec<u64>,
    given: usize,
    used: usize,
}

impl<'a> Outlined<'a> {
    /// Adds the next source, counted from 0. All must be added before the first list is read.
    pub fn add(&mut self, scan: &mut Scan, centres: &'a [u8], outline: &[u8]) {
        let (dimensions, first) = (scan.dimensions(), self.ranks.len());
        let (mean, list) = outline.split_at_checked(code_bytes(dimensions)).unwrap_or_default();
        self.sources.push((first, centres));
        dispatch!(Level::new(), simd => {
            let distance = scan.measure(simd, Code::new(mean)).0;
            for block in list.chunks_exact(block_bytes(dimensions)) {
                let (estimates, start) = ((scan.tables.estimate(simd, block).0 + distance).to_array(), self.ranks.len());
                let ranks: [u64; 16] = std::array::from_fn(|entry| Ordered::of(estimates[entry]).with(start + entry));
                self.ranks.extend_from_slice(&ranks);
            }
        });
        self.ranks.truncate(first + centres.len() / code_bytes(dimensions));
        scan.expect_lists(self.ranks.len() - first);
    }

    /// Replaces [`Scan::next_list`].
    pub fn next_list(&mut self, scan: &mut Scan) -> Option<ListId> {
        let size = PORTION_MIN.max(self.ranks.len() / PORTIONS).min(self.ranks.len() - self.given);
        if size > 0 && self.given <= LEAD * self.used && !scan.is_satisfied() {
            let (rest, bytes) = (&mut self.ranks[self.given..], code_bytes(scan.dimensions()));
            rest.select_nth_unstable(size - 1);
            // In the order of their memory, the processor loads the codes ahead.
            rest[..size].sort_unstable_by_key(|rank| *rank as u32);
            scan.push_centres(rest[..size].iter().map(|rank| *rank as u32 as usize).map(|at| {
                let source = self.sources.partition_point(|(first, _)| *first <= at) - 1;
                let (first, centres) = self.sources[source];
                (
                    ListId { source: source as u32, number: (at - first) as u32 },
                    &centres[(at - first) * bytes..][..bytes],
                )
            }));
            self.given += size;
        }
        self.used += 1;
        scan.next_list()
    }
}
