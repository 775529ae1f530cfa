//! Reads the well-known text (WKT) of a POINT or a POLYGON.

use super::{CoordinateSystem, Polygon, Ring, SHAPE_POINTS_MAX, Shape, Vertex, refuse_invalid_geometry};
use crate::arguments::uppercase_keyword;
use crate::budget::Budget;
use crate::error::{Error, excerpt, refuse, unsupported};
use crate::numbers::parse_float;

/// The cost of parsing one vertex. The budget is charged this many units of CPU work, and this many bytes of memory.
const VERTEX_PARSE_COST: usize = 200;

impl Shape {
    /// Parses a shape from WKT, and charges its memory to `budget`.
    pub(super) fn parse(text: &[u8], coordinates: CoordinateSystem, budget: &dyn Budget) -> Result<Shape, Error> {
        budget.spend(100 + 4 * text.len())?;
        let mut reader = Reader { rest: text, coordinates, budget, points: 0 };
        let shape = match uppercase_keyword(reader.next_word()).as_str() {
            "POINT" => match reader.parse_list(Reader::parse_vertex)?[..] {
                [point] => Shape::Point(point),
                _ => return refuse_invalid_geometry("too many points"),
            },
            "POLYGON" => {
                let mut rings =
                    reader.parse_list(|reader| Ring::new(reader.parse_list(Reader::parse_vertex)?, coordinates))?;
                Shape::Polygon(Polygon { shell: rings.remove(0), holes: rings })
            }
            _ => return refuse("unknown geometry type"),
        };
        if reader.rest.trim_ascii().is_empty() { Ok(shape) } else { reader.refuse_expecting("the end") }
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    coordinates: CoordinateSystem,
    budget: &'a dyn Budget,
    points: usize,
}

impl<'a> Reader<'a> {
    fn refuse_expecting<T>(&self, what: &str) -> Result<T, Error> {
        refuse(format!("Expected {what} at '{}'", excerpt(self.rest.trim_ascii())))
    }

    fn accept_punctuation(&mut self, sign: u8) -> bool {
        self.rest.trim_ascii_start().strip_prefix(&[sign]).map(|rest| self.rest = rest).is_some()
    }

    fn next_word(&mut self) -> &'a [u8] {
        let text = self.rest.trim_ascii_start();
        let len = text.iter().take_while(|byte| !byte.is_ascii_whitespace() && !b"(),".contains(byte)).count();
        self.rest = &text[len..];
        &text[..len]
    }

    /// Parses a non-empty, comma-separated list in parentheses.
    fn parse_list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, Error>) -> Result<Vec<T>, Error> {
        if !self.accept_punctuation(b'(') {
            return self.refuse_expecting("'('");
        }
        let mut items = vec![item(self)?];
        while self.accept_punctuation(b',') {
            items.push(item(self)?);
        }
        if self.accept_punctuation(b')') { Ok(items) } else { self.refuse_expecting("')'") }
    }

    fn parse_vertex(&mut self) -> Result<Vertex, Error> {
        self.points += 1;
        if self.points > SHAPE_POINTS_MAX {
            return unsupported(format!("A shape is limited to {SHAPE_POINTS_MAX} points"));
        }
        self.budget.spend(VERTEX_PARSE_COST)?;
        self.budget.hold(VERTEX_PARSE_COST)?;
        let pair = parse_float(self.next_word()).zip(parse_float(self.next_word()));
        pair.and_then(|(x, y)| self.coordinates.vertex_from_wkt_coordinates(x, y))
            .map_or_else(|| refuse_invalid_geometry("point(s) with invalid coordinate(s)"), Ok)
    }
}
