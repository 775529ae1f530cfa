//! [`RowDistances`]: the exact distances of a segment's rows from a query vector.
//!
//! A row's exact vectors are in the segment if it has a copy of them, and otherwise only in the document. Nothing but the vector field is
//! loaded. Of a row with several vectors, only those are compared that their 8-bit quantized forms (*codes*) cannot rule out as its nearest.

use dstore_vectors::{DistanceBounds, DistanceEstimator};

use crate::distance::Vector;
use crate::documents::fields::FieldsToLoad;
use crate::documents::{Content, Documents, SelectedJson};
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::query::VectorClause;
use crate::schema::{DocumentType, FieldLocator};
use crate::segment::format::{KEYS_TABLE, value_table_number};
use crate::segment::{Segment, codes_in};

/// How well a search must know the distance of a row within a VECTOR_RANGE.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Precision {
    #[default]
    Exact,
    /// The bounds from the row's codes suffice. A match then has its upper bound as its distance.
    Bounds,
}

pub(super) struct RowDistances<'a> {
    pub(super) clause: &'a VectorClause,
    pub(super) estimator: DistanceEstimator,
    document_type: DocumentType,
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
        let (estimator, document_type) = (clause.origin.distance_estimator(), index.document_type());
        Ok(RowDistances { clause, estimator, document_type, locator, fields, documents })
    }

    /// Bounds on the distance of a row's nearest vector; `None` if the row has no vector.
    #[inline]
    pub(super) fn bounds(&self, codes: &[u8]) -> Option<DistanceBounds> {
        self.estimator.vector_distance_bounds(codes).reduce(DistanceBounds::nearer)
    }

    /// Bounds on a row's distance that both lie on one side of `radius`, or `None` if the row is known to be outside. Both are the exact
    /// distance if `precision` asks for it, or if the codes cannot decide. Only then does it ask for the row's key and copy.
    pub(super) fn for_radius<'r>(
        &mut self,
        codes: &[u8],
        radius: f64,
        precision: Precision,
        key_and_copy: impl FnOnce() -> Result<(&'r [u8], &'r [u8]), Error>,
    ) -> Result<Option<DistanceBounds>, Error> {
        let origin = &self.clause.origin;
        if precision == Precision::Bounds {
            self.documents.spend(codes.len() / 8)?;
            match self.bounds(codes).filter(|bounds| origin.is_within_radius(bounds.low, radius)) {
                Some(bounds) if !(bounds.high.is_finite() && origin.is_within_radius(bounds.high, radius)) => {}
                decided => return Ok(decided),
            }
        }
        let (key, copy) = key_and_copy()?;
        let codes = if copy.len() == origin.blob_bytes() { &[] } else { codes };
        if codes.is_empty() && copy.is_empty() {
            return Ok(None);
        }
        let distance = self.exact(key, codes, copy, |low| !origin.is_within_radius(low, radius))?;
        Ok(distance.map(|distance| DistanceBounds { low: distance, high: distance }))
    }

    /// The same as [`RowDistances::exact`], for the row of a segment.
    pub(super) fn of_row(
        &mut self,
        segment: &Segment,
        row: u32,
        is_too_far: impl Fn(f64) -> bool,
    ) -> Result<Option<f64>, Error> {
        let (clause, documents) = (self.clause, self.documents);
        let column = |table| segment.column(table, documents);
        let (mut keys, mut items) = (column(KEYS_TABLE)?, column(value_table_number(clause.field))?);
        let mut copies = segment.copies(clause.field, documents);
        let copy = copies.get(row)?;
        // A single exact vector is as cheap to load as its code, which would evict IVF lists from the cache.
        let is_single = self.document_type == DocumentType::Hash || copy.len() == clause.origin.blob_bytes();
        let codes = if is_single { &[] } else { codes_in(items.get(row)?) };
        let key = if copy.is_empty() { keys.get(row)? } else { &[] };
        self.exact(key, codes, copy, is_too_far)
    }

    /// The distance of a row's nearest vector, from its `copy` or, if that is empty, from its document. Ignores the vectors whose lower
    /// bound `is_too_far`. `codes` may be empty if the row has a copy, or is a hash.
    fn exact(
        &mut self,
        key: &[u8],
        codes: &[u8],
        copy: &[u8],
        is_too_far: impl Fn(f64) -> bool,
    ) -> Result<Option<f64>, Error> {
        let origin = &self.clause.origin;
        if codes.is_empty() {
            return if copy.is_empty() { self.of_document(key) } else { origin.nearest_distance(copy, self.documents) };
        }
        let wanted = self.possibly_nearest(codes, is_too_far)?;
        if wanted.is_empty() {
            Ok(None)
        } else if copy.is_empty() {
            self.fields.narrow_to_unparsed_values(wanted);
            self.of_document(key)
        } else {
            self.documents.spend(wanted.len() * origin.distance_cost())?;
            let blobs = wanted.iter().filter_map(|&at| copy.chunks_exact(origin.blob_bytes()).nth(at));
            Ok(blobs.map(|blob| origin.distance_to_blob(blob)).reduce(f64::min))
        }
    }

    /// The positions of the vectors that may be a row's nearest, without those whose lower bound `is_too_far`.
    fn possibly_nearest(&self, codes: &[u8], is_too_far: impl Fn(f64) -> bool) -> Result<Vec<usize>, Error> {
        self.documents.spend(codes.len() / 8)?;
        let bounds = Vec::from_iter(self.estimator.vector_distance_bounds(codes));
        let limit = bounds.iter().map(|bounds| bounds.high).fold(f64::INFINITY, f64::min);
        Ok((0..bounds.len()).filter(|&at| !(bounds[at].low > limit || is_too_far(bounds[at].low))).collect())
    }

    fn of_document(&self, key: &[u8]) -> Result<Option<f64>, Error> {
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
