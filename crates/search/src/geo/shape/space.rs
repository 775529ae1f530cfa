//! [`CoordinateSystem`]: the geometric primitives that differ between planar and spherical coordinates.
//!
//! A point of the plane is the vector (x, y, 1), and a point of the sphere is a unit vector. An edge is the shortest line between its ends.

use std::ops::Sub;

/// The largest magnitude of a FLAT coordinate. Products of larger ones could overflow.
const COORDINATE_MAX: f64 = 1e100;
/// On the sphere, a point this near to an edge lies on the edge. The tolerance covers the rounding of sines, and is about 25 nanometres on
/// Earth.
const ON_EDGE_TOLERANCE: f64 = 4e-15;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Vertex(pub(super) [f64; 3]);

impl Sub for Vertex {
    type Output = Vertex;

    #[inline]
    fn sub(self, other: Vertex) -> Vertex {
        self.zip(other, f64::sub)
    }
}

impl Vertex {
    #[inline]
    fn zip(self, Vertex([x, y, z]): Vertex, combine: impl Fn(f64, f64) -> f64) -> Vertex {
        let Vertex([a, b, c]) = self;
        Vertex([combine(a, x), combine(b, y), combine(c, z)])
    }

    #[inline]
    pub(super) fn dot(self, Vertex([x, y, z]): Vertex) -> f64 {
        let Vertex([a, b, c]) = self;
        a * x + b * y + c * z
    }

    #[inline]
    pub(super) fn cross(self, Vertex([x, y, z]): Vertex) -> Vertex {
        let Vertex([a, b, c]) = self;
        Vertex([b * z - c * y, c * x - a * z, a * y - b * x])
    }

    fn length(self) -> f64 {
        self.dot(self).sqrt()
    }

    /// The orientation test: positive if the path `self`, `second`, `third` turns left. In the plane it is twice the
    /// triangle's signed area.
    #[inline]
    pub(super) fn orientation(self, second: Vertex, third: Vertex) -> f64 {
        self.dot((second - self).cross(third - self))
    }
}

/// An axis-aligned bounding box.
#[derive(Clone, Copy, Debug)]
pub(super) struct BoundingBox {
    pub(super) low: Vertex,
    pub(super) high: Vertex,
}

impl BoundingBox {
    #[inline]
    pub(super) fn from_point(point: Vertex) -> BoundingBox {
        BoundingBox { low: point, high: point }
    }

    #[inline]
    pub(super) fn union(self, other: BoundingBox) -> BoundingBox {
        BoundingBox { low: self.low.zip(other.low, f64::min), high: self.high.zip(other.high, f64::max) }
    }

    #[inline]
    pub(super) fn intersects(&self, other: &BoundingBox) -> bool {
        (0..3).all(|axis| self.low.0[axis] <= other.high.0[axis] && other.low.0[axis] <= self.high.0[axis])
    }

    /// The corner whose dot product with `direction` is lowest.
    pub(super) fn corner_against(&self, direction: Vertex) -> Vertex {
        let end = |axis: usize| if direction.0[axis] > 0.0 { self.low.0[axis] } else { self.high.0[axis] };
        Vertex([end(0), end(1), end(2)])
    }

    pub(super) fn longest_axis(&self) -> usize {
        let Vertex(size) = self.high - self.low;
        (0..3).max_by(|&one, &other| size[one].total_cmp(&size[other])).unwrap_or(0)
    }
}

/// The coordinate system of a GEOSHAPE field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoordinateSystem {
    Flat,
    /// Longitude and latitude in degrees.
    Spherical,
}

impl CoordinateSystem {
    pub(crate) fn name(self) -> &'static str {
        match self {
            CoordinateSystem::Flat => "FLAT",
            CoordinateSystem::Spherical => "SPHERICAL",
        }
    }

    /// Converts WKT coordinates to a 3D vertex. `None` if a coordinate is out of range.
    pub(super) fn vertex_from_wkt_coordinates(self, x: f64, y: f64) -> Option<Vertex> {
        if self == CoordinateSystem::Flat {
            return (x.abs() <= COORDINATE_MAX && y.abs() <= COORDINATE_MAX).then_some(Vertex([x, y, 1.0]));
        }
        // Equivalent coordinates (longitudes 360° apart, or any longitude at a pole) must give the same vector.
        let longitude = if y.abs() == 90.0 { 0.0 } else { x - 360.0 * (x / 360.0 + 0.5).floor() };
        let ((east, front), (up, width)) = (longitude.to_radians().sin_cos(), y.to_radians().sin_cos());
        (x.abs() <= 360.0 && y.abs() <= 90.0).then_some(Vertex([width * front, width * east, up]))
    }

    /// 1 if a point is to the left of an edge's line, -1 if it is to the right, and 0 if it is on the line.
    pub(super) fn side_of_edge(self, [from, to]: [Vertex; 2], point: Vertex) -> i8 {
        let flat = |Vertex([x, y, _])| robust::Coord { x, y };
        let (turn, tolerance) = match self {
            CoordinateSystem::Flat => (robust::orient2d(flat(from), flat(to), flat(point)), 0.0),
            CoordinateSystem::Spherical => (from.orientation(to, point), ON_EDGE_TOLERANCE * (to - from).length()),
        };
        i8::from(turn > tolerance) - i8::from(turn < -tolerance)
    }

    /// Whether a point lies on an edge, or at one of its ends.
    pub(super) fn is_on_edge(self, edge: [Vertex; 2], point: Vertex) -> bool {
        (edge[0] - point).dot(edge[1] - point) <= 0.0 && self.side_of_edge(edge, point) == 0
    }

    /// Whether two edges cross at a point other than their endpoints. On a sphere, the edges' great circles meet at two opposite points, so
    /// the test compares orientation signs to check that both edges pass through the same one.
    pub(super) fn edges_cross(self, one: [Vertex; 2], other: [Vertex; 2]) -> bool {
        let side = self.side_of_edge(one, other[0]);
        side != 0
            && self.side_of_edge(one, other[1]) == -side
            && self.side_of_edge(other, one[0]) == -side
            && self.side_of_edge(other, one[1]) == side
    }

    pub(super) fn edge_bounding_box(self, [from, to]: [Vertex; 2]) -> BoundingBox {
        let bulge =
            if self == CoordinateSystem::Flat { 0.0 } else { (to - from).dot(to - from) / 4.0 + ON_EDGE_TOLERANCE };
        let BoundingBox { low, high } = BoundingBox::from_point(from).union(BoundingBox::from_point(to));
        BoundingBox { low: low - Vertex([bulge; 3]), high: high - Vertex([-bulge; 3]) }
    }

    /// Widens a query's box on the sphere, because the node that has indexed a shape may round sines differently.
    pub(super) fn with_tolerance(self, BoundingBox { low, high }: BoundingBox) -> BoundingBox {
        let margin = if self == CoordinateSystem::Flat { 0.0 } else { ON_EDGE_TOLERANCE };
        BoundingBox { low: low - Vertex([margin; 3]), high: high - Vertex([-margin; 3]) }
    }

    /// A direction whose dot product with every vertex is positive. `None` if the vertices do not clearly fit in one hemisphere.
    pub(super) fn hemisphere_pole(self, vertices: &[Vertex]) -> Option<Vertex> {
        if self == CoordinateSystem::Flat {
            return Some(Vertex([0.0, 0.0, 1.0]));
        }
        let add = |one: Vertex, other| one.zip(other, |one, other| one + other);
        let BoundingBox { low, high } =
            vertices.iter().copied().map(BoundingBox::from_point).reduce(BoundingBox::union)?;
        let middles = [add(low, high), vertices.iter().copied().reduce(add)?];
        middles.into_iter().find(|middle| vertices.iter().all(|vertex| vertex.dot(*middle) > 1e-6))
    }

    /// Returns a point that is certainly outside a polygon's ring, for use as the end of the ray in ray casting. The arguments are the
    /// centre of a hemisphere that contains the ring, and the ring's bounding box.
    pub(super) fn exterior_point(self, Vertex([x, y, _]): Vertex, bounds: &BoundingBox) -> Vertex {
        let width = x.hypot(y);
        match self {
            CoordinateSystem::Flat => Vertex([2.0 * bounds.high.0[0].abs() + 1.0, bounds.high.0[1], 1.0]),
            CoordinateSystem::Spherical if width == 0.0 => Vertex([1.0, 0.0, 0.0]),
            CoordinateSystem::Spherical => Vertex([-y / width, x / width, 0.0]),
        }
    }
}
