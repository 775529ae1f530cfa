//! [`Polygon`]: the area of Valkey's BYPOLYGON. Its edges are straight in longitude and latitude.

use bytes::Bytes;

use super::cell::{Cell, Point};
use super::parse_point;
use crate::eval::number::parse_int;
use crate::eval::stop::Stop;

/// At least three vertices.
pub(super) struct Polygon(Vec<Point>);

impl Polygon {
    /// Parses `count` vertices from the front of `args`.
    pub(super) fn parse(count: &[u8], args: &[Bytes]) -> Result<Polygon, Stop> {
        let count = parse_int(count).map_err(|_| Stop::error("ERR invalid number of vertices"))?;
        let pairs = usize::try_from(count).ok().filter(|count| *count >= 3).and_then(|count| args.get(..2 * count));
        let pairs = pairs.ok_or_else(|| Stop::error("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
        pairs
            .as_chunks::<2>()
            .0
            .iter()
            .map(|pair| parse_point(&pair[0], &pair[1]))
            .collect::<Result<_, _>>()
            .map(Polygon)
    }

    pub(super) fn vertices(&self) -> usize {
        self.0.len()
    }

    /// The point from which distances are measured: the mean of the vertices in space, seen from the centre of the earth.
    pub(super) fn middle(&self) -> Point {
        let [x, y, z] = self.0.iter().fold([0.0_f64; 3], |[x, y, z], vertex| {
            let (east, north) = (vertex.longitude.to_radians(), vertex.latitude.to_radians());
            [x + north.cos() * east.cos(), y + north.cos() * east.sin(), z + north.sin()]
        });
        Point { longitude: y.atan2(x).to_degrees(), latitude: z.atan2(x.hypot(y)).to_degrees() }
    }

    /// A point is inside if an odd number of edges lie to its east.
    pub(super) fn contains(&self, point: Point) -> bool {
        let is_east = |(from, to): &(&Point, &Point)| {
            let share = (point.latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < from.longitude + share * (to.longitude - from.longitude)
        };
        self.0.iter().zip(self.0.iter().cycle().skip(1)).filter(is_east).count() % 2 == 1
    }

    /// Cells that cover it.
    pub(super) fn cells(&self) -> Vec<Cell> {
        let corner = |choose: fn(f64, f64) -> f64| {
            self.0.iter().fold(self.0[0], |corner, vertex| Point {
                longitude: choose(corner.longitude, vertex.longitude),
                latitude: choose(corner.latitude, vertex.latitude),
            })
        };
        Cell::between(corner(f64::min), corner(f64::max))
    }
}
