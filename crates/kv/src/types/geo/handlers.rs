//! Which function evaluates each command on places.

use dstore_resp::CommandId;

use super::{geoadd, geodist, geohash, geopos, search};
use crate::eval::evaluation::Handler;

/// The implementation of a command on places.
pub(crate) const fn handler(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::GeoAdd => geoadd,
        CommandId::GeoDist => geodist,
        CommandId::GeoHash => geohash,
        CommandId::GeoPos => geopos,
        CommandId::GeoRadius | CommandId::GeoRadiusRo => search::georadius,
        CommandId::GeoRadiusByMember | CommandId::GeoRadiusByMemberRo => search::georadiusbymember,
        CommandId::GeoSearch => search::geosearch,
        CommandId::GeoSearchStore => search::geosearchstore,
        _ => return None,
    })
}
