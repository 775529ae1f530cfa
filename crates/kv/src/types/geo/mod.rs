//! GEOADD, GEODIST, GEOSEARCH and related commands: sorted sets whose scores encode places on the earth (see [`cell`]).

pub(crate) mod cell;
pub(crate) mod handlers;
mod polygon;
pub(crate) mod search;

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Reply};

use self::cell::{Point, point, score};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::zset::SortedSet;
use crate::types::zset::bounds::parse_score;
use crate::types::zset::commands::zadd;

/// A unit of length in metres.
fn unit(text: &[u8]) -> Result<f64, Stop> {
    Ok(match text.to_ascii_lowercase().as_slice() {
        b"m" => 1.0,
        b"km" => 1000.0,
        b"ft" => 0.3048,
        b"mi" => 1609.34,
        _ => return Err(Stop::error("ERR unsupported unit provided. please use M, KM, FT, MI")),
    })
}

fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Stop> {
    let number = |text| parse_score(text).ok_or_else(|| Stop::error(errors::NOT_A_FLOAT));
    let point = Point { longitude: number(longitude)?, latitude: number(latitude)? };
    if point.is_valid() {
        return Ok(point);
    }
    let (longitude, latitude) = (point.longitude, point.latitude);
    Err(Stop::Reply(Reply::error(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"))))
}

/// A distance formatted as in Redis.
fn distance_reply(metres: f64, unit: f64) -> Reply {
    Reply::Bulk(Bytes::from(format!("{:.4}", metres / unit)))
}

fn point_reply(point: Point) -> Reply {
    Reply::Array(vec![Reply::Double(point.longitude), Reply::Double(point.latitude)])
}

/// `GEOADD key [NX | XX] [CH] longitude latitude member ...`
pub(crate) fn geoadd(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let is_option = |arg: &&Bytes| [&b"NX"[..], b"XX", b"CH"].iter().any(|option| arg.eq_ignore_ascii_case(option));
    let options = command.args[2..].iter().take_while(is_option).count();
    let (options, places) = command.args[2..].split_at(options);
    let has = |wanted: &[u8]| options.iter().any(|option| option.eq_ignore_ascii_case(wanted));
    if !places.len().is_multiple_of(3) || (has(b"NX") && has(b"XX")) {
        return Err(Stop::error(errors::SYNTAX));
    }
    let mut args = vec![Bytes::from_static(b"zadd"), command.args[1].clone()];
    args.extend_from_slice(options);
    for place in places.as_chunks::<3>().0 {
        let number = score(parse_point(&place[0], &place[1])?) as u64;
        args.extend([Bytes::from(number.to_string()), place[2].clone()]);
    }
    zadd(evaluation, Command { spec: CommandSpec::of(CommandId::ZAdd), args: &args })
}

/// `GEODIST key member member [M | KM | FT | MI]`
pub(crate) fn geodist(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let unit = match &command.args[4..] {
        [] => 1.0,
        [name] => unit(name)?,
        _ => return Err(Stop::error(errors::SYNTAX)),
    };
    let Some(set) = SortedSet::read(evaluation, &command.args[1])? else { return Ok(Reply::Null) };
    let (Some(from), Some(to)) = (set.score(&command.args[2])?, set.score(&command.args[3])?) else {
        return Ok(Reply::Null);
    };
    Ok(distance_reply(point(from).distance(point(to)), unit))
}

/// `GEOPOS key [member ...]`
pub(crate) fn geopos(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    each(evaluation, command, |found| found.map_or(Reply::NullArray, point_reply))
}

/// `GEOHASH key [member ...]`
pub(crate) fn geohash(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    each(evaluation, command, |found| found.map_or(Reply::Null, |point| Reply::Bulk(Bytes::from(point.geohash()))))
}

fn each(
    evaluation: &Evaluation<'_>,
    command: Command<'_>,
    reply: impl Fn(Option<Point>) -> Reply,
) -> Result<Reply, Stop> {
    let set = SortedSet::open(evaluation, &command.args[1])?;
    let found = command.args[2..].iter().map(|member| Ok(reply(set.score(member)?.map(point))));
    Ok(Reply::Array(found.collect::<Result<_, Stop>>()?))
}
