//! [`Centre`]: a point that the index subtracts from all vectors, if they are too close together for their 8-bit codes.
//!
//! ```text
//! table Centroids    the byte 0    little-endian floats
//! ```

use dstore_vectors::{Centres, encode, is_denser_than_codes};

use super::codes::{METRIC, point};
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;
use crate::types::vector_set::Quantization;
use crate::types::vector_set::elements::Elements;
use crate::types::vector_set::embedding::floats;

/// The keys of the nodes in the same table have four bytes.
const KEY: &[u8] = &[0];
/// The centre is chosen among so many elements. All pairs of them are compared.
const SAMPLE_LEN: usize = 64;
/// Smaller differences from the centre count as zero. They change no distance, and a residual of only such has no code.
const DIFFERENCE_MIN: f64 = 1e-10;

/// See the [module](self). It is empty if the set has none.
#[derive(Default)]
pub(super) struct Centre(Vec<f64>);

impl Centre {
    /// Stores a centre if the first of `members` are dense. The other quantizations are no finer than codes, and would gain nothing.
    pub(super) fn choose(elements: &mut Elements<'_>, members: &[u32]) -> Result<Centre, Stop> {
        if elements.settings.quantization != Quantization::None {
            return Ok(Centre::default());
        }
        elements.spend(SAMPLE_LEN * SAMPLE_LEN * (1 + elements.settings.dim / 16))?;
        let (mut points, mut codes) = (Vec::new(), Vec::new());
        for &id in members.iter().take(SAMPLE_LEN) {
            let element = elements.element(id).inspect_err(|_| elements.look_ahead(members.iter().copied()))?;
            let (point, mut code) = (point(&element.embedding(), elements.settings), Vec::new());
            encode(&point, METRIC, &mut code);
            points.push(point);
            codes.push(code);
        }
        if !is_denser_than_codes(&Vec::from_iter(codes.iter().map(Vec::as_slice))) {
            return Ok(Centre::default());
        }
        let centres = Centres::choose(&Vec::from_iter(points.iter().map(Vec::as_slice)), METRIC);
        let Some(largest) = centres.all().first() else { return Ok(Centre::default()) };
        // The centre is one of the points, so its numbers are exact as `f32`.
        let record = Vec::from_iter(largest.point().iter().flat_map(|&number| (number as f32).to_le_bytes()));
        elements.records.put_parts(Table::Centroids, KEY, &[&record]);
        Ok(Centre(largest.point().to_vec()))
    }

    /// Reads the centre of a set that has one.
    pub(super) fn read(elements: &Elements<'_>) -> Result<Centre, Stop> {
        let record = elements.records.get_unread(Table::Centroids, KEY)?.unwrap_or_default();
        if record.len() != size_of::<f32>() * elements.settings.dim {
            return Err(elements.corrupt());
        }
        elements.spend(elements.settings.dim)?;
        Ok(Centre(floats(&record).map(f64::from).collect()))
    }

    pub(super) fn delete(elements: &mut Elements<'_>) {
        elements.records.remove(Table::Centroids, KEY);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A point minus the centre.
    pub(super) fn residual(&self, mut point: Vec<f64>) -> Vec<f64> {
        for (number, centre) in point.iter_mut().zip(&self.0) {
            *number = if (*number - centre).abs() < DIFFERENCE_MIN { 0.0 } else { *number - centre };
        }
        point
    }
}
