//! [`BoxCode`]: a bounding box as a Z-order (Morton) code, so that sorted codes form a k-d tree.
//!
//! A box is a point in six dimensions: its lowest and its highest corner. Its code interleaves the bits of these coordinates, as `f32`.
//! All codes between two codes share the prefix of those two, and that prefix bounds their boxes like a node of an R-tree.

use super::space::{BoundingBox, Vertex};

const DIMENSIONS: usize = 6;
const WORDS: usize = 3;
const WORD_BITS: usize = u64::BITS as usize;

/// The bits of each dimension in a code. Codes that are masked with them compare like the coordinates.
const MASKS: [[u64; WORDS]; DIMENSIONS] = {
    let (mut masks, mut bit) = ([[0; WORDS]; DIMENSIONS], 0);
    while bit < WORDS * WORD_BITS {
        masks[bit % DIMENSIONS][bit / WORD_BITS] |= 1 << (WORD_BITS - 1 - bit % WORD_BITS);
        bit += 1;
    }
    masks
};

/// See the [module](self).
#[derive(Clone, Copy, Debug)]
pub(crate) struct BoxCode([u64; WORDS]);

impl BoxCode {
    pub(super) fn new(bounds: BoundingBox) -> BoxCode {
        BoxCode::interleave([bounds.low.0, bounds.high.0])
    }

    /// The code of a box that meets all others.
    pub(super) fn unbounded() -> BoxCode {
        BoxCode::interleave([[f64::NEG_INFINITY; 3], [f64::INFINITY; 3]])
    }

    fn interleave(corners: [[f64; 3]; 2]) -> BoxCode {
        let mut words = [0; WORDS];
        for (dimension, &coordinate) in corners.as_flattened().iter().enumerate() {
            // Rounding never reverses an order, so boxes that meet still do. The addition turns -0 into 0.
            let bits = (coordinate as f32 + 0.0).to_bits();
            let sortable = if bits >> 31 == 0 { bits | 1 << 31 } else { !bits };
            for place in 0..u32::BITS as usize {
                let bit = place * DIMENSIONS + dimension;
                words[bit / WORD_BITS] |= u64::from(sortable << place >> 31) << (WORD_BITS - 1 - bit % WORD_BITS);
            }
        }
        BoxCode(words)
    }

    pub(crate) fn encode(self) -> [[u8; 8]; WORDS] {
        self.0.map(u64::to_be_bytes)
    }

    #[inline]
    pub(crate) fn decode(stored: &[u8]) -> Option<BoxCode> {
        let &[high, middle, low] = stored.as_chunks().0.first_chunk::<WORDS>()?;
        Some(BoxCode([u64::from_be_bytes(high), u64::from_be_bytes(middle), u64::from_be_bytes(low)]))
    }

    /// A box around the one that the code was made from, whose coordinates were rounded. `None` if it is unbounded.
    pub(super) fn outer_bounds(self) -> Option<BoundingBox> {
        let mut corners = [[0.0; 3]; 2];
        for (dimension, coordinate) in corners.as_flattened_mut().iter_mut().enumerate() {
            let mut sortable = 0u32;
            for place in 0..u32::BITS as usize {
                let bit = place * DIMENSIONS + dimension;
                sortable = sortable << 1 | (self.0[bit / WORD_BITS] << (bit % WORD_BITS) >> (WORD_BITS - 1)) as u32;
            }
            let rounded = f32::from_bits(if sortable >> 31 == 1 { sortable & !(1 << 31) } else { !sortable });
            *coordinate = f64::from(if dimension < 3 { rounded.next_down() } else { rounded.next_up() });
        }
        let is_bounded = corners.as_flattened().iter().all(|coordinate| coordinate.is_finite());
        is_bounded.then_some(BoundingBox { low: Vertex(corners[0]), high: Vertex(corners[1]) })
    }

    /// A value that compares like one coordinate.
    #[inline]
    fn coordinate(self, dimension: usize) -> (u64, u64, u64) {
        let (BoxCode(words), masks) = (self, &MASKS[dimension]);
        (words[0] & masks[0], words[1] & masks[1], words[2] & masks[2])
    }
}

/// The box of a query, prepared for comparisons with codes.
#[derive(Debug)]
pub(crate) struct BoxFilter {
    /// The corners are swapped, since each is compared with the opposite corner of a stored box.
    swapped: BoxCode,
}

impl BoxFilter {
    pub(super) fn new(bounds: BoundingBox) -> BoxFilter {
        BoxFilter { swapped: BoxCode::interleave([bounds.high.0, bounds.low.0]) }
    }

    /// Whether a box with a code from `first` to `last` may meet the query's box. It is exact for a single code.
    pub(crate) fn may_meet(&self, first: BoxCode, last: BoxCode) -> bool {
        let (mut least, mut greatest, mut has_differed) = (first, first, false);
        for word in 0..WORDS {
            let differing = first.0[word] ^ last.0[word];
            let free = if has_differed { u64::MAX } else { u64::MAX.unbounded_shr(differing.leading_zeros()) };
            least.0[word] &= !free;
            greatest.0[word] |= free;
            has_differed |= free != 0;
        }
        (0..3).all(|low| least.coordinate(low) <= self.swapped.coordinate(low))
            && (3..DIMENSIONS).all(|high| greatest.coordinate(high) >= self.swapped.coordinate(high))
    }
}
