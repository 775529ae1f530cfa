//! [`Cell`]: Redis's encoding of places on the earth as 52-bit numbers. Each bit halves the remaining area, alternating
//! between longitude and latitude. So places near each other mostly have similar numbers.

/// Steps at which the number is as precise as a score can be.
pub(super) const STEPS_MAX: u32 = 26;

/// In metres.
const EARTH_RADIUS: f64 = 6_372_797.560856;
/// Half the width of the earth in the Mercator projection, in metres.
const HALF_EARTH: f64 = 20_037_726.37;

/// Longitude and latitude in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// The limits of Redis.
const LATITUDE_MAX: f64 = 85.05112878;
const LONGITUDE_MAX: f64 = 180.0;

impl Point {
    pub(super) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    /// The distance to another point in metres. The haversine formula of `dstore-search` rounds differently, so sharing it would
    /// change which points lie on the edge of a circle.
    pub(super) fn distance(self, other: Point) -> f64 {
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let v = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if v == 0.0 {
            return EARTH_RADIUS * (to - from).abs();
        }
        let u = ((to - from) / 2.0).sin();
        2.0 * EARTH_RADIUS * (u * u + from.cos() * to.cos() * v * v).sqrt().asin()
    }

    /// The geohash with 11 characters. It uses the full latitude range up to the poles.
    pub(super) fn geohash(self) -> String {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let number = Cell::at(self, STEPS_MAX, 90.0).number();
        // The last character has no bits left.
        let letter = |at: u32| if at == 10 { 0 } else { number >> (52 - 5 * (at + 1)) & 0x1F };
        (0..11).map(|at| char::from(LETTERS[letter(at) as usize])).collect()
    }
}

/// A cell of the grid.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Cell {
    steps: u32,
    /// The column from the west, and the row from the south.
    column: u32,
    row: u32,
}

/// The bounds of a cell in degrees.
struct Bounds {
    west: f64,
    east: f64,
    south: f64,
    north: f64,
}

fn spread(half: u32) -> u64 {
    let mut bits = u64::from(half);
    for (shift, mask) in [
        (16, 0x0000_FFFF_0000_FFFF),
        (8, 0x00FF_00FF_00FF_00FF),
        (4, 0x0F0F_0F0F_0F0F_0F0F),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ] {
        bits = (bits | bits << shift) & mask;
    }
    bits
}

/// The inverse of [`spread`]: the bits at even positions.
fn gather(bits: u64) -> u32 {
    let mut bits = bits & 0x5555_5555_5555_5555;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0F0F_0F0F_0F0F_0F0F),
        (4, 0x00FF_00FF_00FF_00FF),
        (8, 0x0000_FFFF_0000_FFFF),
        (16, 0x0000_0000_FFFF_FFFF),
    ] {
        bits = (bits | bits >> shift) & mask;
    }
    bits as u32
}

impl Cell {
    /// The cell with a point, in the grid with this many steps.
    fn at(point: Point, steps: u32, latitude_max: f64) -> Cell {
        let part = |degrees: f64, most: f64| ((degrees + most) / (2.0 * most) * f64::from(1u32 << steps)) as u32;
        Cell { steps, column: part(point.longitude, LONGITUDE_MAX), row: part(point.latitude, latitude_max) }
    }

    /// The smallest cells of which three by three cover a rectangle.
    pub(super) fn between(south_west: Point, north_east: Point) -> Vec<Cell> {
        let corners = |steps| [south_west, north_east].map(|corner| Cell::at(corner, steps, LATITUDE_MAX));
        let are_near = |[from, to]: &[Cell; 2]| to.column - from.column < 3 && to.row - from.row < 3;
        let [from, to] = (2..=STEPS_MAX).rev().map(corners).find(are_near).unwrap_or_else(|| corners(1));
        let cells_of = |column| (from.row..=to.row).map(move |row| Cell { column, row, ..from });
        (from.column..=to.column).flat_map(cells_of).collect()
    }

    fn number(self) -> u64 {
        spread(self.row) | spread(self.column) << 1
    }

    /// The range of scores of the points in it.
    pub(super) fn scores(self) -> (f64, f64) {
        let shift = 2 * (STEPS_MAX - self.steps);
        ((self.number() << shift) as f64, ((self.number() + 1) << shift) as f64)
    }

    fn bounds(self) -> Bounds {
        let cells = f64::from(1u32 << self.steps);
        let degrees = |at: u32, most: f64| -most + f64::from(at) / cells * (2.0 * most);
        Bounds {
            west: degrees(self.column, LONGITUDE_MAX),
            east: degrees(self.column + 1, LONGITUDE_MAX),
            south: degrees(self.row, LATITUDE_MAX),
            north: degrees(self.row + 1, LATITUDE_MAX),
        }
    }

    /// The cell this many columns to the east and rows to the north, wrapping around the earth.
    fn neighbour(self, columns: i32, rows: i32) -> Cell {
        let mask = (1 << self.steps) - 1;
        let column = self.column.wrapping_add_signed(columns) & mask;
        Cell { column, row: self.row.wrapping_add_signed(rows) & mask, ..self }
    }
}

/// The score of a point.
pub(super) fn score(point: Point) -> f64 {
    Cell::at(point, STEPS_MAX, LATITUDE_MAX).number() as f64
}

/// The point for a score: the centre of its cell.
pub(super) fn point(score: f64) -> Point {
    let number = score as u64;
    let cell = Cell { steps: STEPS_MAX, column: gather(number >> 1), row: gather(number) };
    let bounds = cell.bounds();
    Point {
        longitude: ((bounds.west + bounds.east) / 2.0).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
        latitude: ((bounds.south + bounds.north) / 2.0).clamp(-LATITUDE_MAX, LATITUDE_MAX),
    }
}

/// A search area around a point, in metres.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

impl Shape {
    /// The distance of a point from the centre, if it is inside.
    pub(super) fn reach(self, middle: Point, point: Point) -> Option<f64> {
        let is_inside = match self {
            Shape::Circle { radius } => return Some(middle.distance(point)).filter(|distance| *distance <= radius),
            Shape::Box { width, height } => {
                let beside = Point { longitude: middle.longitude, ..point };
                EARTH_RADIUS * (middle.latitude.to_radians() - point.latitude.to_radians()).abs() <= height / 2.0
                    && point.distance(beside) <= width / 2.0
            }
        };
        is_inside.then(|| middle.distance(point))
    }

    /// The cells that cover the area, in Redis's search order.
    pub(super) fn cells(self, middle: Point) -> Vec<Cell> {
        let (width, height, radius) = match self {
            Shape::Circle { radius } => (radius, radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0, (width / 2.0).hypot(height / 2.0)),
        };
        let tall = (height / EARTH_RADIUS).to_degrees();
        // The parallel farther from the equator is shorter, so the same width spans more degrees there.
        let far = if middle.latitude < 0.0 { middle.latitude - tall } else { middle.latitude + tall };
        let wide = (width / EARTH_RADIUS / far.to_radians().cos()).to_degrees();
        let (west, east) = (middle.longitude - wide, middle.longitude + wide);
        let (south, north) = (middle.latitude - tall, middle.latitude + tall);

        let mut steps = steps_for(radius, middle.latitude);
        let mut cell = Cell::at(middle, steps, LATITUDE_MAX);
        let is_short = cell.neighbour(0, 1).bounds().north < north
            || cell.neighbour(0, -1).bounds().south > south
            || cell.neighbour(1, 0).bounds().east < east
            || cell.neighbour(-1, 0).bounds().west > west;
        if steps > 1 && is_short {
            steps -= 1;
            cell = Cell::at(middle, steps, LATITUDE_MAX);
        }
        let bounds = cell.bounds();
        let is_needed = |columns: i32, rows: i32| {
            steps < 2
                || !(rows < 0 && bounds.south < south
                    || rows > 0 && bounds.north > north
                    || columns < 0 && bounds.west < west
                    || columns > 0 && bounds.east > east)
        };
        let around = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let mut cells: Vec<Cell> = Vec::with_capacity(around.len());
        for (columns, rows) in around.into_iter().filter(|(columns, rows)| is_needed(*columns, *rows)) {
            let next = cell.neighbour(columns, rows);
            // With very large cells, several neighbours are the same cell.
            if !cells.contains(&next) {
                cells.push(next);
            }
        }
        cells
    }
}

/// The smallest cells of which nine still cover a circle.
fn steps_for(mut radius: f64, latitude: f64) -> u32 {
    if radius == 0.0 {
        return STEPS_MAX;
    }
    let mut steps = 1;
    while radius < HALF_EARTH {
        radius *= 2.0;
        steps += 1;
    }
    // Cells are narrower towards the poles.
    steps -= 2 + i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
    steps.clamp(1, STEPS_MAX as i32) as u32
}
