//! [`Ring`]: a closed boundary of a polygon, with point-in-ring and ring-against-ring tests.
//!
//! No point of intersection is ever computed: all answers follow from the side of an edge on which a vertex lies.

use super::refuse_invalid_geometry;
use super::space::{BoundingBox, CoordinateSystem, Vertex};
use crate::budget::Budget;
use crate::error::Error;

/// The cost of testing an edge against a point or another edge, in budget units.
const EDGE_TEST_COST: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PointLocation {
    Inside,
    Boundary,
    Outside,
}

/// Whether parts of a ring's boundary lie inside, outside or on another ring.
#[derive(Default)]
pub(super) struct RingRelation {
    pub(super) runs_inside: bool,
    pub(super) runs_outside: bool,
    pub(super) touches: bool,
}

#[derive(Debug)]
pub(super) struct Ring {
    coordinates: CoordinateSystem,
    /// At least three vertices, with the interior on their left. Consecutive vertices differ, including the last and the first.
    vertices: Vec<Vertex>,
    /// The bounding box of the edges. On the sphere, the interior may bulge out of this box.
    bounds: BoundingBox,
    hemisphere_pole: Vertex,
}

impl Ring {
    /// Creates a ring. The vertices may be in either winding order, and the last need not repeat the first.
    pub(super) fn new(mut vertices: Vec<Vertex>, coordinates: CoordinateSystem) -> Result<Ring, Error> {
        vertices.dedup();
        if vertices.first() == vertices.last() {
            vertices.pop();
        }
        let [first, _, _, ..] = vertices[..] else { return refuse_invalid_geometry("too few points") };
        let Some(hemisphere_pole) = coordinates.hemisphere_pole(&vertices) else {
            return refuse_invalid_geometry("the size of a hemisphere");
        };
        let mut ring = Ring { coordinates, vertices, bounds: BoundingBox::from_point(first), hemisphere_pole };
        ring.bounds =
            ring.edges().map(|edge| coordinates.edge_bounding_box(edge)).fold(ring.bounds, BoundingBox::union);
        // The signed area gives the winding order. Compute it in a gnomonic projection, which maps arcs to straight lines.
        let area: f64 = ring
            .edges()
            .map(|[from, to]| first.orientation(from, to) / (from.dot(hemisphere_pole) * to.dot(hemisphere_pole)))
            .sum();
        if area < 0.0 {
            ring.vertices.reverse();
        }
        Ok(ring)
    }

    /// The edge that begins at a vertex.
    #[inline]
    fn edge(&self, at: usize) -> [Vertex; 2] {
        [self.vertices[at], *self.vertices.get(at + 1).unwrap_or(&self.vertices[0])]
    }

    fn edges(&self) -> impl Iterator<Item = [Vertex; 2]> {
        (0..self.vertices.len()).map(|at| self.edge(at))
    }

    /// A box around the ring and its interior. On a sphere the interior can bulge out of `bounds`, so this is the larger box of an arc
    /// between opposite corners.
    pub(super) fn interior_bounds(&self) -> BoundingBox {
        self.coordinates.edge_bounding_box([self.bounds.low, self.bounds.high])
    }

    /// Whether a box lies strictly to the left of all edges. That region is the ring's kernel: all of a convex ring's interior, and a part
    /// of any other's.
    pub(super) fn has_in_kernel(&self, bounds: &BoundingBox, budget: &dyn Budget) -> Result<bool, Error> {
        for edge @ [from, to] in self.edges() {
            budget.spend(EDGE_TEST_COST)?;
            if self.coordinates.side_of_edge(edge, bounds.corner_against(from.cross(to - from))) <= 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Locates a point by ray casting: counts the edges crossed between the point and the outside.
    pub(super) fn locate(&self, point: Vertex, budget: &dyn Budget) -> Result<PointLocation, Error> {
        budget.spend(EDGE_TEST_COST)?;
        let space = self.coordinates;
        // Quickly reject a point outside the ring's hemisphere or bounding box.
        if point.dot(self.hemisphere_pole) <= 0.0 || !self.interior_bounds().intersects(&BoundingBox::from_point(point))
        {
            return Ok(PointLocation::Outside);
        }
        budget.spend(EDGE_TEST_COST * self.vertices.len())?;
        let (ray, mut is_inside) = ([point, space.exterior_point(self.hemisphere_pole, &self.bounds)], false);
        for edge in self.edges() {
            if space.is_on_edge(edge, point) {
                return Ok(PointLocation::Boundary);
            }
            // Count a vertex on the ray as right of the ray, so that no crossing counts twice.
            let side_of_ray = |end| if space.side_of_edge(ray, end) > 0 { 1 } else { -1 };
            let (from, to) = (side_of_ray(edge[0]), side_of_ray(edge[1]));
            is_inside ^=
                from != to && space.side_of_edge(edge, ray[0]) == to && space.side_of_edge(edge, ray[1]) == from;
        }
        Ok(if is_inside { PointLocation::Inside } else { PointLocation::Outside })
    }

    /// Determines whether this ring's boundary runs inside `other`, runs outside it, or touches it. The boundary can change sides only
    /// where the rings meet, so only these points are examined. If the rings never meet, one vertex decides.
    pub(super) fn relate(&self, other: &Ring, budget: &dyn Budget) -> Result<RingRelation, Error> {
        let (space, mut relation) = (self.coordinates, RingRelation::default());
        let has_both_sides = self.any_candidate_edge_pair(other, budget, |own, at| {
            let (line @ [from, to], edge) = (self.edge(own), other.edge(at));
            let side = if edge[0] != to && space.is_on_edge(line, edge[0]) {
                other.side_of_ray_from_vertex(at, to)
            } else if !edge.contains(&from) && space.is_on_edge(edge, from) {
                space.side_of_edge(edge, to)
            } else {
                return space.edges_cross(line, edge);
            };
            relation.touches = true;
            relation.runs_inside |= side > 0;
            relation.runs_outside |= side < 0;
            relation.runs_inside && relation.runs_outside
        })?;
        if has_both_sides {
            return Ok(RingRelation { runs_inside: true, runs_outside: true, touches: true });
        }
        if !relation.touches {
            relation.runs_inside = other.locate(self.vertices[0], budget)? == PointLocation::Inside;
            relation.runs_outside = !relation.runs_inside;
        }
        Ok(relation)
    }

    /// Returns where a line from the ring's vertex `at` towards `point` leads first: 1 for into the ring, -1 for out of it, and 0 for along
    /// one of its edges.
    fn side_of_ray_from_vertex(&self, at: usize, point: Vertex) -> i8 {
        let (before, after) = (self.edge(at.checked_sub(1).unwrap_or(self.vertices.len() - 1)), self.edge(at));
        let [one, other] = [before, after].map(|edge| self.coordinates.side_of_edge(edge, point));
        if self.coordinates.side_of_edge(before, after[1]) > 0 { one.min(other) } else { one.max(other) }
    }

    pub(super) fn is_within(&self, other: &Ring, budget: &dyn Budget) -> Result<bool, Error> {
        Ok(!self.relate(other, budget)?.runs_outside)
    }

    /// Whether the interiors of the two rings intersect.
    pub(super) fn overlaps(&self, other: &Ring, budget: &dyn Budget) -> Result<bool, Error> {
        Ok(self.relate(other, budget)?.runs_inside || other.is_within(self, budget)?)
    }

    pub(super) fn touches_itself(&self, budget: &dyn Budget) -> Result<bool, Error> {
        let space = self.coordinates;
        self.any_candidate_edge_pair(self, budget, |one, other| {
            let is_apart = one != other && (one + 1) % self.vertices.len() != other;
            is_apart
                && (space.is_on_edge(self.edge(one), self.vertices[other])
                    || space.edges_cross(self.edge(one), self.edge(other)))
        })
    }

    /// Whether `test` holds for any edge of `self` and edge of `other` whose bounding boxes intersect. Uses a sweep along one axis.
    fn any_candidate_edge_pair(
        &self,
        other: &Ring,
        budget: &dyn Budget,
        mut test: impl FnMut(usize, usize) -> bool,
    ) -> Result<bool, Error> {
        if !self.bounds.intersects(&other.bounds) {
            return Ok(false);
        }
        budget.spend(2 * EDGE_TEST_COST * (self.vertices.len() + other.vertices.len()))?;
        let axis = self.bounds.longest_axis();
        let mut waiting = [(self, other), (other, self)].map(|(ring, near)| {
            let all = ring.edges().map(|edge| ring.coordinates.edge_bounding_box(edge)).enumerate();
            let mut edges = Vec::from_iter(all.filter(|(_, bounds)| bounds.intersects(&near.bounds)));
            edges.sort_unstable_by(|(_, one), (_, other)| other.low.0[axis].total_cmp(&one.low.0[axis]));
            edges
        });
        while let (Some(&own), Some(&theirs)) = (waiting[0].last(), waiting[1].last()) {
            let first = usize::from(theirs.1.low.0[axis] < own.1.low.0[axis]);
            let (at, bounds) = [own, theirs][first];
            waiting[first].pop();
            for (later, near) in
                waiting[1 - first].iter().rev().take_while(|(_, near)| near.low.0[axis] <= bounds.high.0[axis])
            {
                let (meets, pair) = (bounds.intersects(near), [at, *later]);
                budget.spend(if meets { EDGE_TEST_COST } else { 10 })?;
                if meets && test(pair[first], pair[1 - first]) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
