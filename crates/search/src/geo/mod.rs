//! Points on the earth, and circles around them.

pub(crate) mod shape;

use crate::arguments::uppercase_keyword;
use crate::error::{Error, refuse};
use crate::numbers::parse_float;

const EARTH_RADIUS_M: f64 = 6_372_797.560856;
/// The largest absolute latitude that can be indexed, as in Redis: the limit of the Web Mercator projection.
const LATITUDE_MAX: f64 = 85.05112878;
const POINT_TEXT_BYTES_MAX: usize = 128;

/// Longitude and latitude in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Point {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

impl Point {
    /// Parses two numbers with a comma or a space between them.
    pub(crate) fn parse(text: &[u8]) -> Option<Point> {
        if text.len() > POINT_TEXT_BYTES_MAX {
            return None;
        }
        let at = text.iter().position(|byte| b", ".contains(byte))?;
        Some(Point { longitude: parse_float(&text[..at])?, latitude: parse_float(text[at + 1..].trim_ascii_start())? })
    }

    pub(crate) fn is_indexable(&self) -> bool {
        self.longitude.abs() <= 180.0 && self.latitude.abs() <= LATITUDE_MAX
    }

    /// The distance on a sphere, by the haversine formula.
    pub(crate) fn distance_m(self, other: Point) -> f64 {
        let haversine = |from: f64, to: f64| ((to.to_radians() - from.to_radians()) / 2.0).sin().powi(2);
        let narrowing = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(self.latitude, other.latitude) + narrowing * haversine(self.longitude, other.longitude);
        2.0 * EARTH_RADIUS_M * sum.min(1.0).sqrt().asin()
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Circle {
    pub(crate) centre: Point,
    /// The radius in `unit`, as the client gave it.
    pub(crate) radius: f64,
    pub(crate) unit: &'static str,
    radius_m: f64,
}

impl Circle {
    pub(crate) fn new(centre: Point, radius: f64, unit: &[u8]) -> Result<Circle, Error> {
        let (unit, unit_m) = match uppercase_keyword(unit).as_str() {
            "M" => ("m", 1.0),
            "KM" => ("km", 1000.0),
            "MI" => ("mi", 1609.34),
            "FT" => ("ft", 0.3048),
            _ => return refuse("Invalid GeoFilter unit"),
        };
        if centre.longitude.abs() > 180.0 || centre.latitude.abs() > 90.0 {
            return refuse("Invalid GeoFilter lat/lon");
        }
        if radius <= 0.0 {
            return refuse("Invalid GeoFilter radius");
        }
        Ok(Circle { centre, radius, unit, radius_m: radius * unit_m })
    }

    /// The minimum and maximum latitude of the circle, with a margin for rounding errors.
    pub(crate) fn latitude_bounds(&self) -> [f64; 2] {
        let reach = (self.radius_m / EARTH_RADIUS_M).to_degrees() + 1e-6;
        [self.centre.latitude - reach, self.centre.latitude + reach]
    }

    pub(crate) fn contains(&self, point: Point) -> bool {
        self.centre.distance_m(point) <= self.radius_m
    }
}
