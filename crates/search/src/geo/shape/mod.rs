//! [`Shape`]: the points and polygons of GEOSHAPE fields, and their relations.
//!
//! A polygon is an outer ring with holes, so its relations follow from those of single rings. Existing geometry crates handle only the
//! plane, and cannot report their work to a budget.

mod ring;
mod space;
mod wkt;
mod z_order;

use bytes::Bytes;

use ring::{PointLocation, Ring};
pub(crate) use space::CoordinateSystem;
use space::{BoundingBox, Vertex};
pub(crate) use z_order::{BoxCode, BoxFilter};

use crate::budget::{Budget, CappedBudget, ScopedBudget};
use crate::error::{Error, refuse};

/// The maximum number of vertices in a shape.
pub const SHAPE_POINTS_MAX: usize = 100_000;
/// The work that indexing spends on validating a shape, for each byte of its text. An ordinary outline needs far less, but a jagged one can
/// take quadratic time.
const VALIDATION_COST_PER_BYTE_MAX: usize = 1_000;
/// The same for a whole shape, so that a long text cannot hold up the indexer for seconds.
const VALIDATION_COST_MAX: usize = 100_000_000;
/// The cost of turning a code back into a box, in budget units.
const BOX_DECODING_COST: usize = 200;

/// The spatial relation of a document's shape to the query's. FT.EXPLAIN prints the discriminants, so they must not
/// change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Relation {
    Contains = 1,
    Within = 2,
    Disjoint = 3,
    Intersects = 4,
}

impl Relation {
    pub(crate) const BY_KEYWORD: [(&str, Relation); 4] = [
        ("CONTAINS", Relation::Contains),
        ("WITHIN", Relation::Within),
        ("DISJOINT", Relation::Disjoint),
        ("INTERSECTS", Relation::Intersects),
    ];

    /// Whether the relation holds for a shape in the interior of the query's.
    pub(crate) fn holds_for_inner_shape(self) -> bool {
        matches!(self, Relation::Within | Relation::Intersects)
    }
}

/// What an indexed box that meets the query's box says about its shape.
pub(crate) enum BoxPlacement {
    /// The shape is valid, and lies in the interior of the query's shape.
    Inside,
    /// The shape is valid.
    Meeting,
    /// The box is unbounded, so the shape may be invalid.
    Unknown,
}

/// A clause such as `[WITHIN $shape]`.
#[derive(Debug)]
pub(crate) struct ShapeClause {
    pub(crate) relation: Relation,
    pub(crate) text: Bytes,
    coordinates: CoordinateSystem,
    shape: Shape,
    box_filter: BoxFilter,
}

impl ShapeClause {
    pub(crate) fn new(
        relation: Relation,
        text: &[u8],
        coordinates: CoordinateSystem,
        budget: &dyn Budget,
    ) -> Result<ShapeClause, Error> {
        match Shape::parse(text, coordinates, budget).and_then(|shape| shape.validate_rings(budget).map(|()| shape)) {
            Ok(shape) => {
                let box_filter = BoxFilter::new(coordinates.with_tolerance(shape.bounds()));
                Ok(ShapeClause { relation, text: Bytes::copy_from_slice(text), coordinates, shape, box_filter })
            }
            Err(Error::Refused(why)) => refuse(format!("Error querying geoshape index: {why}")),
            Err(stopped) => Err(stopped),
        }
    }

    /// Accepts the boxes of all shapes that are not disjoint from the clause's shape.
    pub(crate) fn box_filter(&self) -> &BoxFilter {
        &self.box_filter
    }

    /// Places a box that [`indexed_box`] has returned, and that the filter accepts.
    pub(crate) fn place_box(&self, code: BoxCode, budget: &dyn Budget) -> Result<BoxPlacement, Error> {
        budget.spend(BOX_DECODING_COST)?;
        let Some(bounds) = code.outer_bounds() else { return Ok(BoxPlacement::Unknown) };
        let is_inside = match &self.shape {
            Shape::Polygon(Polygon { shell, holes }) if holes.is_empty() => {
                shell.has_in_kernel(&self.coordinates.with_tolerance(bounds), budget)?
            }
            Shape::Polygon(_) | Shape::Point(_) => false,
        };
        Ok(if is_inside { BoxPlacement::Inside } else { BoxPlacement::Meeting })
    }

    /// Whether a shape that is known to be valid satisfies this clause.
    pub(crate) fn matches_valid_wkt(&self, text: &[u8], budget: &dyn Budget) -> Result<bool, Error> {
        let scope = ScopedBudget::new(budget);
        match Shape::parse(text, self.coordinates, &scope).and_then(|shape| self.holds_for(&shape, &scope)) {
            Err(Error::Refused(_) | Error::Unsupported(_)) => Ok(false),
            result => result,
        }
    }

    /// Whether any of a document's WKT strings is a valid shape that satisfies this clause.
    pub(crate) fn matches_any_wkt<'t>(
        &self,
        texts: impl Iterator<Item = &'t [u8]>,
        budget: &dyn Budget,
    ) -> Result<bool, Error> {
        for text in texts {
            match self.matches_wkt(text, &ScopedBudget::new(budget)) {
                Ok(false) | Err(Error::Refused(_) | Error::Unsupported(_)) => {}
                result => return result,
            }
        }
        Ok(false)
    }

    fn matches_wkt(&self, text: &[u8], budget: &dyn Budget) -> Result<bool, Error> {
        let shape = Shape::parse(text, self.coordinates, budget)?;
        let holds = self.holds_for(&shape, budget)?;
        // Checking that a polygon is valid is costly, so do it only for the few shapes that match.
        if holds {
            shape.validate_rings(budget)?;
        }
        Ok(holds)
    }

    fn holds_for(&self, shape: &Shape, budget: &dyn Budget) -> Result<bool, Error> {
        match self.relation {
            Relation::Contains => self.shape.is_within(shape, budget),
            Relation::Within => shape.is_within(&self.shape, budget),
            Relation::Disjoint => Ok(!shape.intersects(&self.shape, budget)?),
            Relation::Intersects => shape.intersects(&self.shape, budget),
        }
    }
}

/// The box under which a document's shape is indexed; `None` if the shape is invalid. If its validation takes too long, the box is
/// unbounded, so that each search tests the shape.
pub(crate) fn indexed_box(
    text: &[u8],
    coordinates: CoordinateSystem,
    budget: &dyn Budget,
) -> Result<Option<BoxCode>, Error> {
    let scope = ScopedBudget::new(budget);
    let cost_max = VALIDATION_COST_PER_BYTE_MAX.saturating_mul(text.len()).min(VALIDATION_COST_MAX);
    let capped = CappedBudget::new(&scope, cost_max, usize::MAX);
    match Shape::parse(text, coordinates, &scope).and_then(|shape| shape.validate_rings(&capped).map(|()| shape)) {
        _ if capped.is_exceeded() => Ok(Some(BoxCode::unbounded())),
        Ok(shape) => Ok(Some(BoxCode::new(shape.bounds()))),
        Err(Error::Refused(_) | Error::Unsupported(_)) => Ok(None),
        Err(Error::Stopped) => Err(Error::Stopped),
    }
}

#[derive(Debug)]
enum Shape {
    Point(Vertex),
    Polygon(Polygon),
}

#[derive(Debug)]
struct Polygon {
    shell: Ring,
    holes: Vec<Ring>,
}

fn any_ring(rings: &[Ring], test: impl Fn(&Ring) -> Result<bool, Error>) -> Result<bool, Error> {
    rings.iter().map(test).find(|result| *result != Ok(false)).unwrap_or(Ok(false))
}

fn refuse_invalid_geometry<T>(flaw: &str) -> Result<T, Error> {
    refuse(format!("invalid geometry: Geometry has {flaw}"))
}

impl Shape {
    fn bounds(&self) -> BoundingBox {
        match self {
            Shape::Point(point) => BoundingBox::from_point(*point),
            Shape::Polygon(polygon) => polygon.shell.interior_bounds(),
        }
    }

    /// Refuses a polygon whose rings cross, or whose holes are misplaced.
    fn validate_rings(&self, budget: &dyn Budget) -> Result<(), Error> {
        let Shape::Polygon(Polygon { shell, holes }) = self else { return Ok(()) };
        if shell.touches_itself(budget)? || any_ring(holes, |hole| hole.touches_itself(budget))? {
            return refuse_invalid_geometry("invalid self-intersections");
        }
        for (at, hole) in holes.iter().enumerate() {
            let relation = hole.relate(shell, budget)?;
            if relation.runs_outside || !relation.runs_inside {
                return refuse_invalid_geometry("interior rings defined outside the outer boundary");
            }
            if any_ring(&holes[..at], |other| hole.overlaps(other, budget))? {
                return refuse_invalid_geometry("overlapping interior rings");
            }
        }
        Ok(())
    }

    /// Whether `self` lies within `other`. A point on the boundary is not within a polygon. As in Redis, nothing is within a point.
    fn is_within(&self, other: &Shape, budget: &dyn Budget) -> Result<bool, Error> {
        match (self, other) {
            (_, Shape::Point(_)) => Ok(false),
            (Shape::Point(point), Shape::Polygon(outer)) => Ok(outer.locate(*point, budget)? == PointLocation::Inside),
            (Shape::Polygon(inner), Shape::Polygon(outer)) => {
                let cuts_inner = |hole: &Ring| {
                    Ok(hole.overlaps(&inner.shell, budget)?
                        && !any_ring(&inner.holes, |own| hole.is_within(own, budget))?)
                };
                Ok(inner.shell.is_within(&outer.shell, budget)? && !any_ring(&outer.holes, cuts_inner)?)
            }
        }
    }

    fn intersects(&self, other: &Shape, budget: &dyn Budget) -> Result<bool, Error> {
        match (self, other) {
            (Shape::Point(one), Shape::Point(other)) => Ok(one == other),
            (Shape::Point(point), Shape::Polygon(polygon)) | (Shape::Polygon(polygon), Shape::Point(point)) => {
                Ok(polygon.locate(*point, budget)? != PointLocation::Outside)
            }
            (Shape::Polygon(one), Shape::Polygon(other)) => {
                Ok(one.intersects(&other.shell, budget)? || other.intersects(&one.shell, budget)?)
            }
        }
    }
}

impl Polygon {
    fn locate(&self, point: Vertex, budget: &dyn Budget) -> Result<PointLocation, Error> {
        for hole in &self.holes {
            match hole.locate(point, budget)? {
                PointLocation::Inside => return Ok(PointLocation::Outside),
                PointLocation::Boundary => return Ok(PointLocation::Boundary),
                PointLocation::Outside => {}
            }
        }
        self.shell.locate(point, budget)
    }

    /// Whether the polygon contains or touches any point on the boundary of `ring`.
    fn intersects(&self, ring: &Ring, budget: &dyn Budget) -> Result<bool, Error> {
        let relation = ring.relate(&self.shell, budget)?;
        let surrounds =
            |hole: &Ring| ring.relate(hole, budget).map(|relation| relation.runs_inside && !relation.touches);
        Ok(relation.touches || (relation.runs_inside && !any_ring(&self.holes, surrounds)?))
    }
}
