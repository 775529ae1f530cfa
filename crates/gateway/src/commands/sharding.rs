//! KV.SHARDING: an operator's requests about ranges, for `dstore cluster`. The node answers them.
//!
//! ```text
//!  KV.SHARDING RANGES               for each: id, db and key of its start, the same of its end, bytes, keys, leader, replicas, state
//!  KV.SHARDING CROSSINGS            for each: its two ranges, db and key of its lowest key, the same of its highest, commands a second
//!  KV.SHARDING ENABLE               the operator's consent to splits
//!  KV.SHARDING SPLIT db key [plan]  makes a cut
//!  KV.SHARDING MERGE db key [plan]  removes a cut
//! ```
//!
//! A change that is done is answered with a sentence. Until then the answer is a number: repeat the command with it as `plan`.

use bytes::Bytes;
use dstore_resp::{DatabaseCount, parse_i64};
use dstore_storage::layout::key;
use dstore_wire::Command;
use dstore_wire::plan::{Reshape, ReshapeKind};

use crate::output::OperatorRequest;
use crate::reply::database;
use crate::reply::{NOT_AN_INTEGER, OrError, SYNTAX, fail};
use crate::session::Session;

/// Maximum length of the key at a cut. Descriptors, overviews and backups repeat it.
const SPLIT_KEY_BYTES_MAX: usize = 1024;

/// Checks the command and the user's rights.
pub(crate) fn parse(session: &Session, Command { spec, args, .. }: &Command) -> OrError<OperatorRequest> {
    if !session.user().may_read_all(spec, args) {
        return fail("NOPERM ranges are bounded by keys, and this user may not read all of them");
    }
    let count = session.user().database_count();
    let (kind, split_key, plan) = match (args[1].to_ascii_uppercase().as_slice(), &args[2..]) {
        (b"RANGES", []) => return Ok(OperatorRequest::List),
        (b"CROSSINGS", []) => return Ok(OperatorRequest::Crossings),
        (b"ENABLE", []) => (ReshapeKind::Allow, Bytes::new(), &[][..]),
        (b"SPLIT", [db, name, plan @ ..]) => (ReshapeKind::Split, split_key(db, name, count)?, plan),
        (b"MERGE", [db, name, plan @ ..]) => (ReshapeKind::Merge, split_key(db, name, count)?, plan),
        _ => return fail(SYNTAX),
    };
    if !session.user().may_write_all(spec, args) {
        return fail("NOPERM a change of ranges takes a user that may write all keys (~* +set)");
    }
    let plan = match plan {
        [] => 0,
        [plan] => parse_i64(plan).and_then(|plan| plan.try_into().ok()).map_or_else(|| fail(NOT_AN_INTEGER), Ok)?,
        _ => return fail(SYNTAX),
    };
    Ok(OperatorRequest::Reshape(Box::new(Reshape { kind: kind.into(), split_key, plan })))
}

fn split_key(db: &[u8], name: &[u8], count: DatabaseCount) -> OrError<Bytes> {
    match database(db, count)? {
        0 if name.is_empty() => fail("ERR the empty key of database 0 is the first of all keys, and cannot be a cut"),
        _ if name.len() > SPLIT_KEY_BYTES_MAX => {
            fail(format!("ERR the key at a cut has at most {SPLIT_KEY_BYTES_MAX} bytes: use its beginning"))
        }
        db => Ok(key::encode_prefix(db, name).into()),
    }
}
