//! GEOSEARCH, GEOSEARCHSTORE, and their predecessors GEORADIUS and GEORADIUSBYMEMBER.

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::{CommandId, Reply};

use super::cell::{Cell, Point, Shape, point};
use super::polygon::Polygon;
use super::{distance_reply, parse_point, point_reply, unit};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::eval::top_k::top_k;
use crate::types::zset::SortedSet;
use crate::types::zset::bounds::parse_score;
use crate::types::zset::place::place;

/// With ANY, a cell is read in batches that double from this many members, until there are enough matches.
const FIRST_BATCH_MEMBERS: u64 = 32;

/// A search request.
#[derive(Default)]
struct Search<'a> {
    middle: Option<Point>,
    /// Whether the centre is a member. If the key does not exist, there is no `middle` then.
    from_member: bool,
    shape: Option<Shape>,
    /// Instead of a centre and a shape.
    polygon: Option<Polygon>,
    /// The unit of the reported distances.
    unit: f64,
    with_distance: bool,
    with_score: bool,
    with_point: bool,
    /// Maximum number of results; 0 for all.
    count: u64,
    /// ANY: return the first matches instead of the nearest.
    any: bool,
    order: Option<Order>,
    store: Option<&'a Bytes>,
    store_distance: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Order {
    Nearest,
    Farthest,
}

struct Found {
    member: Bytes,
    score: f64,
    point: Point,
    distance: f64,
}

/// `GEOSEARCH key FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius unit | BYBOX width height unit [ASC | DESC] [COUNT n [ANY]]
/// [WITHCOORD] [WITHDIST] [WITHHASH]`; or with `BYPOLYGON n longitude latitude ...` and no centre.
pub(crate) fn geosearch(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let set = SortedSet::read(evaluation, &command.args[1])?;
    let search = Search::default().read_options(command, set.as_ref(), &command.args[2..])?;
    search.run(evaluation, set)
}

/// `GEOSEARCHSTORE destination key ... [STOREDIST]`
pub(crate) fn geosearchstore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let set = SortedSet::read(evaluation, &command.args[2])?;
    let search = Search { store: Some(&command.args[1]), ..Search::default() };
    search.read_options(command, set.as_ref(), &command.args[3..])?.run(evaluation, set)
}

/// `GEORADIUS key longitude latitude radius unit ... [STORE key | STOREDIST key]`
pub(crate) fn georadius(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let set = SortedSet::read(evaluation, &command.args[1])?;
    let middle = Some(parse_point(&command.args[2], &command.args[3])?);
    let (shape, unit) = circle(&command.args[4], &command.args[5])?;
    let search = Search { middle, shape: Some(shape), unit, ..Search::default() };
    search.read_options(command, set.as_ref(), &command.args[6..])?.run(evaluation, set)
}

/// `GEORADIUSBYMEMBER key member radius unit ... [STORE key | STOREDIST key]`
pub(crate) fn georadiusbymember(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let set = SortedSet::read(evaluation, &command.args[1])?;
    let mut search = Search::default();
    if let Some(set) = &set {
        let (shape, unit);
        search.middle = Some(at_member(set, &command.args[2])?);
        (shape, unit) = circle(&command.args[3], &command.args[4])?;
        (search.shape, search.unit) = (Some(shape), unit);
    }
    search.read_options(command, set.as_ref(), &command.args[5..])?.run(evaluation, set)
}

fn at_member(set: &SortedSet<'_>, member: &[u8]) -> Result<Point, Stop> {
    set.score(member)?.map(point).ok_or_else(|| Stop::error("ERR could not decode requested zset member"))
}

fn circle(radius: &[u8], name: &[u8]) -> Result<(Shape, f64), Stop> {
    let radius = parse_score(radius).ok_or_else(|| Stop::error("ERR need numeric radius"))?;
    if radius < 0.0 {
        return Err(Stop::error("ERR radius cannot be negative"));
    }
    let unit = unit(name)?;
    Ok((Shape::Circle { radius: radius * unit }, unit))
}

fn rectangle(width: &[u8], height: &[u8], name: &[u8]) -> Result<(Shape, f64), Stop> {
    let width = parse_score(width).ok_or_else(|| Stop::error("ERR need numeric width"))?;
    let height = parse_score(height).ok_or_else(|| Stop::error("ERR need numeric height"))?;
    if width < 0.0 || height < 0.0 {
        return Err(Stop::error("ERR height or width cannot be negative"));
    }
    let unit = unit(name)?;
    Ok((Shape::Box { width: width * unit, height: height * unit }, unit))
}

impl<'a> Search<'a> {
    fn read_options(
        mut self,
        command: Command<'a>,
        set: Option<&SortedSet<'_>>,
        options: &'a [Bytes],
    ) -> Result<Search<'a>, Stop> {
        let id = command.spec.id;
        let is_new = matches!(id, CommandId::GeoSearch | CommandId::GeoSearchStore);
        let stores = matches!(id, CommandId::GeoRadius | CommandId::GeoRadiusByMember);
        let mut options = ArgumentReader::new(options);
        while let Some(option) = options.next() {
            let takes_area = is_new && self.polygon.is_none();
            let taken = match (option.to_ascii_uppercase().as_slice(), options.rest()) {
                (word, _) if self.set_flag(word) => 0,
                (b"COUNT", [count, ..]) => {
                    let count = parse_i64(count).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
                    let count = u64::try_from(count).ok().filter(|count| *count > 0);
                    self.count = count.ok_or_else(|| Stop::error("ERR COUNT must be > 0"))?;
                    1
                }
                (word @ (b"STORE" | b"STOREDIST"), [key, ..]) if stores => {
                    (self.store, self.store_distance) = (Some(key), word == b"STOREDIST");
                    1
                }
                (b"STOREDIST", _) if id == CommandId::GeoSearchStore => {
                    self.store_distance = true;
                    0
                }
                (b"FROMMEMBER", [member, ..]) if takes_area && (self.from_member || self.middle.is_none()) => {
                    self.from_member = true;
                    self.middle = set.map(|set| at_member(set, member)).transpose()?;
                    1
                }
                (b"FROMLONLAT", [longitude, latitude, ..]) if takes_area && !self.from_member => {
                    self.middle = Some(parse_point(longitude, latitude)?);
                    2
                }
                (b"BYRADIUS", [radius, name, ..]) if takes_area && !matches!(self.shape, Some(Shape::Box { .. })) => {
                    let (shape, unit) = circle(radius, name)?;
                    (self.shape, self.unit) = (Some(shape), unit);
                    2
                }
                (b"BYBOX", [width, height, name, ..])
                    if takes_area && !matches!(self.shape, Some(Shape::Circle { .. })) =>
                {
                    let (shape, unit) = rectangle(width, height, name)?;
                    (self.shape, self.unit) = (Some(shape), unit);
                    3
                }
                (b"BYPOLYGON", [count, vertices @ ..]) if takes_area && self.shape.is_none() && !self.has_middle() => {
                    self.unit = 1.0;
                    1 + 2 * self.polygon.insert(Polygon::parse(count, vertices)?).vertices()
                }
                _ => return Err(Stop::error(errors::SYNTAX)),
            };
            options.next_n(taken);
        }
        self.check(command, is_new)?;
        Ok(self)
    }

    /// Applies an option that consists of one word; false if it is none.
    fn set_flag(&mut self, word: &[u8]) -> bool {
        match word {
            b"WITHDIST" => self.with_distance = true,
            b"WITHHASH" => self.with_score = true,
            b"WITHCOORD" => self.with_point = true,
            b"ANY" => self.any = true,
            b"ASC" => self.order = Some(Order::Nearest),
            b"DESC" => self.order = Some(Order::Farthest),
            _ => return false,
        }
        true
    }

    fn has_middle(&self) -> bool {
        self.middle.is_some() || self.from_member
    }

    fn check(&self, command: Command<'_>, is_new: bool) -> Result<(), Stop> {
        let name = String::from_utf8_lossy(&command.args[0]);
        let refuse = |text: String| Err(Stop::Reply(Reply::error(text)));
        if self.store.is_some() && (self.with_distance || self.with_score || self.with_point) {
            let what = if is_new { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return refuse(format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"));
        }
        if is_new && self.polygon.is_none() && !self.has_middle() {
            return refuse(format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"));
        }
        if is_new && self.polygon.is_none() && self.shape.is_none() {
            return refuse(format!("ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"));
        }
        if self.any && self.count == 0 {
            return Err(Stop::error("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    fn run<'e>(&self, evaluation: &mut Evaluation<'e>, set: Option<SortedSet<'_>>) -> Result<Reply, Stop> {
        let found = match (&set, self.middle.zip(self.shape), &self.polygon) {
            (Some(set), Some((middle, shape)), _) => {
                self.find(evaluation, set, shape.cells(middle), |at| Ok(shape.reach(middle, at)))?
            }
            (Some(set), _, Some(polygon)) => {
                let middle = polygon.middle();
                self.find(evaluation, set, polygon.cells(), |at| {
                    evaluation.spend(polygon.vertices() * size_of::<Point>())?;
                    Ok(polygon.contains(at).then(|| middle.distance(at)))
                })?
            }
            _ => Vec::new(),
        };
        let order = self.order.or((self.count > 0 && !self.any).then_some(Order::Nearest));
        let count = usize::try_from(self.count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX);
        let found = match order {
            Some(Order::Nearest) => top_k(found, count, |one, other| one.distance.total_cmp(&other.distance)),
            Some(Order::Farthest) => top_k(found, count, |one, other| other.distance.total_cmp(&one.distance)),
            None => found,
        };
        let Some(destination) = self.store else {
            return Ok(Reply::Array(found.into_iter().map(|found| self.describe(found)).collect()));
        };
        let mut stored = SortedSet::new(evaluation.open(destination)?);
        let score = |found: &Found| if self.store_distance { found.distance / self.unit } else { found.score };
        stored.fill(evaluation, found.into_iter().map(|found| (found.member.clone(), score(&found))))?;
        let count = stored.len() as i64;
        stored.store(evaluation)?;
        Ok(Reply::Integer(count))
    }

    /// The members in these cells for which `reach` has a distance.
    fn find(
        &self,
        evaluation: &Evaluation<'_>,
        set: &SortedSet<'_>,
        cells: Vec<Cell>,
        reach: impl Fn(Point) -> Result<Option<f64>, Stop>,
    ) -> Result<Vec<Found>, Stop> {
        let mut room = ReplyRoom::new(evaluation);
        let mut found = Vec::new();
        let wants_more = |found: &[Found]| !self.any || (found.len() as u64) < self.count;
        for cell in cells {
            let (from, to) = cell.scores();
            let (from, to) = (place(from, b""), place(to, b""));
            let (mut visited, mut asked) = (0, 0);
            while visited == asked && wants_more(&found) {
                asked = if self.any { 2 * asked + FIRST_BATCH_MEMBERS } else { u64::MAX };
                set.each((&from, &to), false, (visited, asked - visited), &mut |member, score| {
                    visited += 1;
                    let at = point(score);
                    if wants_more(&found)
                        && let Some(distance) = reach(at)?
                    {
                        room.take(member.len())?;
                        found.push(Found { member: Bytes::copy_from_slice(member), score, point: at, distance });
                    }
                    Ok(())
                })?;
            }
        }
        Ok(found)
    }

    fn describe(&self, found: Found) -> Reply {
        let member = Reply::Bulk(found.member);
        if !(self.with_distance || self.with_score || self.with_point) {
            return member;
        }
        let distance = self.with_distance.then(|| distance_reply(found.distance, self.unit));
        let score = self.with_score.then_some(Reply::Integer(found.score as i64));
        let point = self.with_point.then(|| point_reply(found.point));
        Reply::Array([Some(member), distance, score, point].into_iter().flatten().collect())
    }
}
