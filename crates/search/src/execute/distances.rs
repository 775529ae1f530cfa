//! [`RowDistances`]: the exact distances of a segment's rows from a query vector.
//!
//! Most rows have only 8-bit quantized vectors (*codes*), so their exact distance needs the document. Nothing but the vector field is loaded.
//! Of a JSON document with several vectors, only those are loaded that the codes cannot rule out as its nearest.

use dstore_vectors::{DistanceBounds, DistanceEstimator};

use crate::distance::Vector;
use crate::documents::fields::FieldsToLoad;
use crate::documents::{Content, Documents, SelectedJson};
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::query::VectorClause;
use crate::schema::FieldLocator;

pub(super) struct RowDistances<'a> {
    pub(super) clause: &'a VectorClause,
    pub(super) estimator: DistanceEstimator,
    locator: &'a FieldLocator,
    fields: FieldsToLoad,
    documents: &'a dyn Documents,
}

impl<'a> RowDistances<'a> {
    pub(super) fn new(
        index: &'a IndexDefinition,
        clause: &'a VectorClause,
        documents: &'a dyn Documents,
    ) -> Result<RowDistances<'a>, Error> {
        documents.spend(clause.origin.distance_cost())?;
        let (locator, mut fields) = (&index.schema.fields[clause.field].locator, FieldsToLoad::default());
        locator.add_to_load_list(&mut fields);
        Ok(RowDistances { clause, estimator: clause.origin.distance_estimator(), locator, fields, documents })
    }

    /// Bounds on the distance of a row's nearest vector; `None` if the row has no vector.
    #[inline]
    pub(super) fn bounds(&self, codes: &[u8]) -> Option<DistanceBounds> {
        self.estimator.vector_distance_bounds(codes).reduce(DistanceBounds::nearer)
    }

    /// The distance of a row's nearest vector, from its exact copy in the segment; `None` if it has none.
    #[inline]
    pub(super) fn of_copy(&self, copy: &[u8]) -> Result<Option<f64>, Error> {
        self.clause.origin.nearest_distance(copy, self.documents)
    }

    /// Returns a row's distance, or a bound on the same side of `radius` if the reply cannot show the difference.
    pub(super) fn for_radius(
        &mut self,
        key: &[u8],
        codes: &[u8],
        copy: &[u8],
        radius: f64,
    ) -> Result<Option<f64>, Error> {
        if !copy.is_empty() {
            return self.of_copy(copy);
        }
        self.documents.spend(codes.len() / 8)?;
        let Some(DistanceBounds { low, high }) = self.bounds(codes) else { return Ok(None) };
        let VectorClause { origin, yields, .. } = self.clause;
        if !origin.is_within_radius(low, radius) {
            Ok(Some(low))
        } else if yields.is_none() && high.is_finite() && origin.is_within_radius(high, radius) {
            Ok(Some(high))
        } else {
            self.exact(key, codes, |low| !origin.is_within_radius(low, radius))
        }
    }

    /// Loads the distance of a row's nearest vector. Ignores the vectors whose lower bound `is_too_far`. `codes` may be empty for a hash.
    pub(super) fn exact(
        &mut self,
        key: &[u8],
        codes: &[u8],
        is_too_far: impl Fn(f64) -> bool,
    ) -> Result<Option<f64>, Error> {
        if !codes.is_empty() {
            self.documents.spend(codes.len() / 8)?;
            let bounds = Vec::from_iter(self.estimator.vector_distance_bounds(codes));
            let limit = bounds.iter().map(|bounds| bounds.high).fold(f64::INFINITY, f64::min);
            let wanted =
                Vec::from_iter((0..bounds.len()).filter(|&at| !(bounds[at].low > limit || is_too_far(bounds[at].low))));
            if wanted.is_empty() {
                return Ok(None);
            }
            self.fields.narrow_to_unparsed_values(wanted);
        }
        let (origin, mut least) = (&self.clause.origin, None);
        let mut measure = |vector: Vector<'_>, parsed_bytes: usize| {
            self.documents.spend(origin.distance_cost() + 2 * parsed_bytes)?;
            least = least.into_iter().chain([origin.distance(vector)]).reduce(f64::min);
            Ok(())
        };
        self.documents.load_fields(key, &self.fields, &mut |document| match document.content {
            Content::Hash(_) => self
                .locator
                .hash_field_value(document, self.documents)?
                .map_or(Ok(()), |blob| measure(Vector::Blob(blob), 0)),
            Content::Json(json) => self.locator.selected_json(json).iter().try_for_each(|selected| match selected {
                SelectedJson::Compact(text) => measure(Vector::Blob(&origin.blob_from_json(text)), text.len()),
                SelectedJson::Parsed(value) => {
                    value.as_array().map_or(Ok(()), |numbers| measure(Vector::Numbers(numbers), 0))
                }
            }),
        })?;
        Ok(least)
    }
}
