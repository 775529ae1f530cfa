//! Encodes requests and decodes their answers.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_resp::{Reply, encode_request};

use super::values::Values;
use crate::checker::{Key, MicroOp, Seen, Until, key_name};
use crate::time::WALL_START_MS;

/// The prefix of temporary keys that are never read by clients.
pub(super) const ELSEWHERE: &str = "elsewhere";

/// The field or member used as a counter.
const FIELD: &str = "count";

/// Encodes the arguments of a request.
pub(super) fn encode(args: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_request(args, &mut bytes);
    bytes
}

/// SELECT db
pub(super) fn select(db: u8) -> Vec<u8> {
    encode(&["SELECT", &db.to_string()])
}

/// GET key
fn get(key: Key) -> Vec<u8> {
    encode(&["GET", &key_name(key)])
}

/// MGET for several reads.
pub(super) fn get_several(reads: &[MicroOp]) -> Vec<u8> {
    let names = reads.iter().map(|op| key_name(op.key()));
    encode(&std::iter::once("MGET".to_owned()).chain(names).collect::<Vec<_>>())
}

/// How a range of keys is scanned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Walk {
    pub(super) reverse: bool,
    /// The scan ends after this many keys; later ones were not visited.
    pub(super) limit: Option<usize>,
}

impl Walk {
    /// Parses alternating keys and values.
    pub(super) fn pairs(self, parts: &[Reply]) -> Result<BTreeMap<String, Bytes>, String> {
        let (mut found, mut last) = (BTreeMap::new(), None::<String>);
        for pair in parts.chunks(2) {
            let [Reply::Bulk(name), Reply::Bulk(value)] = pair else {
                return Err("a range is told in pairs of keys and values".to_owned());
            };
            let name = String::from_utf8_lossy(name).into_owned();
            if last.is_some_and(|last| (last >= name) != self.reverse || last == name) {
                return Err(format!("{name} is out of order"));
            }
            found.insert(name.clone(), value.clone());
            last = Some(name);
        }
        match self.limit {
            Some(limit) if found.len() > limit => Err(format!("{} keys, and {limit} were asked for", found.len())),
            _ => Ok(found),
        }
    }

    /// Which keys the scan visited: if it reached its limit, none after the last one found.
    pub(super) fn looked_at(self, found: &BTreeMap<String, Bytes>) -> impl Fn(&str) -> bool + use<> {
        let is_full = self.limit == Some(found.len());
        let ends = if self.reverse { found.first_key_value() } else { found.last_key_value() };
        let last = ends.filter(|_| is_full).map(|(name, _)| name.clone());
        let reverse = self.reverse;
        move |name| last.as_deref().is_none_or(|last| if reverse { name >= last } else { name <= last })
    }
}

/// KV.RANGE from `start` (inclusive) to `end` (exclusive).
pub(super) fn range(start: &str, end: &str, walk: Walk) -> Vec<u8> {
    let mut args = vec!["KV.RANGE".to_owned(), start.to_owned(), end.to_owned()];
    args.extend(walk.limit.into_iter().flat_map(|limit| ["LIMIT".to_owned(), limit.to_string()]));
    args.extend(walk.reverse.then(|| "REVERSE".to_owned()));
    encode(&args)
}

/// The request for an operation, if the key is a collection.
fn of_collection(op: &MicroOp, values: Values) -> Option<Vec<u8>> {
    let name = key_name(op.key());
    Some(match op {
        // Not for all: idempotence would hide a command that is executed twice.
        MicroOp::Append { token, .. } if values.streams && token.is_multiple_of(4) => {
            encode(&["XADD", &name, "IDMPAUTO", "producer", "*", "t", &values.piece(*token)])
        }
        MicroOp::Append { token, .. } if values.streams => encode(&["XADD", &name, "*", "t", &values.piece(*token)]),
        MicroOp::Read { .. } if values.streams => encode(&["XRANGE", &name, "-", "+"]),
        MicroOp::Tail { count, .. } if values.streams => {
            encode(&["XREVRANGE", &name, "+", "-", "COUNT", &count.to_string()])
        }
        MicroOp::Length { .. } if values.streams => encode(&["XLEN", &name]),
        MicroOp::Append { token, .. } => encode(&["RPUSH", &name, &values.piece(*token)]),
        MicroOp::Read { .. } => encode(&["LRANGE", &name, "0", "-1"]),
        MicroOp::Tail { count, .. } => encode(&["LRANGE", &name, &format!("-{count}"), "-1"]),
        MicroOp::Length { .. } => encode(&["LLEN", &name]),
        MicroOp::Add { .. } if values.scores => encode(&["ZINCRBY", &name, "1", FIELD]),
        MicroOp::Count { .. } if values.scores => encode(&["ZSCORE", &name, FIELD]),
        MicroOp::Add { .. } => encode(&["HINCRBY", &name, FIELD, "1"]),
        MicroOp::Count { .. } => encode(&["HGET", &name, FIELD]),
        MicroOp::Insert { .. } | MicroOp::Members { .. } => return None,
        MicroOp::Put { .. } | MicroOp::Take { .. } | MicroOp::Expire { .. } | MicroOp::Look { .. } => return None,
    })
}

/// A script that runs the command in its arguments.
const SCRIPT: &str = "return redis.call(unpack(ARGV))";

/// The same request, run by a script.
pub(super) fn by_script(request: &[u8]) -> Vec<u8> {
    let header = request.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let args = std::str::from_utf8(&request[1..header]).ok().and_then(|count| count.trim_end().parse::<usize>().ok());
    let args = args.expect("a request begins with the number of its arguments") + 3;
    let mut bytes = format!("*{args}\r\n$4\r\nEVAL\r\n${}\r\n{SCRIPT}\r\n$1\r\n0\r\n", SCRIPT.len()).into_bytes();
    bytes.extend_from_slice(&request[header..]);
    bytes
}

/// The request for an operation.
pub(super) fn of(op: &MicroOp, values: Values) -> Vec<u8> {
    let request = plainly(op, values);
    if values.scripts { by_script(&request) } else { request }
}

fn plainly(op: &MicroOp, values: Values) -> Vec<u8> {
    if let Some(request) = values.collections.then(|| of_collection(op, values)).flatten() {
        return request;
    }
    let name = key_name(op.key());
    match op {
        MicroOp::Append { token, .. } => encode(&["APPEND", &name, &values.piece(*token)]),
        MicroOp::Read { key, .. } | MicroOp::Count { key, .. } | MicroOp::Look { key, .. } => get(*key),
        MicroOp::Tail { count, .. } => encode(&["GETRANGE", &name, &format!("-{}", count * values.token_bytes), "-1"]),
        MicroOp::Length { again: None, .. } => encode(&["STRLEN", &name]),
        MicroOp::Length { again: Some((at, token)), .. } => {
            encode(&["SETRANGE", &name, &(at * values.token_bytes).to_string(), &values.piece(*token)])
        }
        MicroOp::Insert { token, .. } => encode(&["SADD", &name, &values.piece(*token)]),
        MicroOp::Members { .. } => encode(&["SMEMBERS", &name]),
        MicroOp::Add { .. } => encode(&["INCR", &name]),
        MicroOp::Take { .. } => encode(&["GETDEL", &name]),
        MicroOp::Expire { until: Until::Never, .. } => encode(&["GETEX", &name, "PERSIST"]),
        MicroOp::Expire { until, .. } => encode(&with_deadline(&["GETEX", &name], *until)),
        MicroOp::Put { token, until, if_absent, .. } => {
            let value = values.register(*token);
            let condition = if *if_absent { &["NX"][..] } else { &[] };
            encode(&with_deadline(&[&["SET", &name, &value, "GET"], condition].concat(), *until))
        }
    }
}

/// An equivalent sequence of requests within a block, if there is one; and the index of the request with the answer.
pub(super) fn around(op: &MicroOp, values: Values) -> (Vec<Vec<u8>>, usize) {
    let name = key_name(op.key());
    match op {
        MicroOp::Take { key, .. } => (vec![get(*key), encode(&["DEL", &name])], 0),
        MicroOp::Expire { key, until: Until::Never, .. } => (vec![get(*key), encode(&["PERSIST", &name])], 0),
        MicroOp::Expire { key, until: Until::After(ms), .. } => {
            (vec![get(*key), encode(&["PEXPIRE", &name, &ms.to_string()])], 0)
        }
        MicroOp::Expire { key, until: Until::At(ms), .. } => {
            (vec![get(*key), encode(&["PEXPIREAT", &name, &(WALL_START_MS + ms).to_string()])], 0)
        }
        // The data after the token must be kept, too.
        MicroOp::Put { key, token, until: Until::Kept, if_absent: false, .. } => {
            (vec![get(*key), encode(&["SETRANGE", &name, "0", &format!("{token:06}")])], 0)
        }
        // Creates the value under a temporary key and moves it. Not for absolute deadlines, since one in the past would leave nothing.
        MicroOp::Put { key, token, until: until @ (Until::Never | Until::After(_)), if_absent: false, .. } => {
            let elsewhere = format!("{ELSEWHERE}{key}");
            let value = values.register(*token);
            let mut requests = vec![encode(&with_deadline(&["SET", &elsewhere, &value], *until)), get(*key)];
            if token.is_multiple_of(2) {
                requests.push(encode(&["RENAME", &elsewhere, &name]));
            } else {
                requests.push(encode(&["COPY", &elsewhere, &name, "REPLACE"]));
                requests.push(encode(&["DEL", &elsewhere]));
            }
            (requests, 1)
        }
        op => (vec![of(op, values)], 0),
    }
}

/// A request with the options for a deadline.
fn with_deadline(args: &[&str], until: Until) -> Vec<String> {
    let option = match until {
        Until::Never => vec![],
        Until::After(ms) => vec!["PX".to_owned(), ms.to_string()],
        Until::At(ms) => vec!["PXAT".to_owned(), (WALL_START_MS + ms).to_string()],
        Until::Kept => vec!["KEEPTTL".to_owned()],
    };
    args.iter().map(|arg| (*arg).to_owned()).chain(option).collect()
}

fn number(value: &Bytes) -> Result<u64, String> {
    let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| format!("a value that is no number: {:?}", String::from_utf8_lossy(value)))
}

/// Stores an answer in its operation.
///
/// # Errors
///
/// The reply is invalid.
pub(super) fn fill(op: &mut MicroOp, reply: &Reply, values: Values) -> Result<(), String> {
    let seen = |reply: &Reply| -> Result<Seen, String> {
        match reply {
            Reply::Bulk(value) => values.parse_register(value).map(Some),
            Reply::Null => Ok(None),
            other => Err(format!("what a register held, told as {other:?}")),
        }
    };
    match (op, reply) {
        (MicroOp::Append { length, .. }, Reply::Integer(bytes)) => {
            *length = Some(values.tokens_of(*bytes)?);
        }
        (MicroOp::Length { length, .. }, Reply::Integer(bytes)) => *length = Some(values.tokens_of(*bytes)?),
        // An entry's id does not tell the number of entries.
        (MicroOp::Append { .. }, Reply::Bulk(_)) if values.streams => {}
        (MicroOp::Tail { tokens, .. }, Reply::Array(items)) if values.streams => {
            let backwards = items.iter().rev().map(|item| values.parse_item(item));
            *tokens = Some(backwards.collect::<Result<_, _>>()?);
        }
        (MicroOp::Tail { tokens: found, .. } | MicroOp::Read { list: found, .. }, Reply::Array(items)) => {
            *found = Some(items.iter().map(|item| values.parse_item(item)).collect::<Result<_, _>>()?);
        }
        (MicroOp::Tail { tokens, .. }, Reply::Bulk(value)) => *tokens = Some(values.parse_list(value)?),
        (MicroOp::Read { list, .. }, Reply::Bulk(value)) => *list = Some(values.parse_list(value)?),
        (MicroOp::Read { list, .. }, Reply::Null) => *list = Some(Vec::new()),
        (MicroOp::Insert { is_new, .. }, Reply::Integer(added @ (0 | 1))) => *is_new = Some(*added == 1),
        (MicroOp::Members { found, .. }, Reply::Array(items) | Reply::Set(items)) => {
            *found = Some(items.iter().map(|item| values.parse_item(item)).collect::<Result<_, _>>()?);
        }
        (MicroOp::Add { value, .. } | MicroOp::Count { value, .. }, Reply::Double(score)) => {
            *value = Some(number(&Bytes::from(score.to_string()))?);
        }
        (MicroOp::Add { value, .. }, Reply::Bulk(score)) if values.scores => *value = Some(number(score)?),
        (MicroOp::Add { value, .. }, Reply::Integer(count)) => {
            *value = Some(u64::try_from(*count).map_err(|_| format!("a count of {count}"))?);
        }
        (MicroOp::Count { value, .. }, Reply::Bulk(count)) => *value = Some(number(count)?),
        (MicroOp::Count { value, .. }, Reply::Null) => *value = Some(0),
        (
            MicroOp::Put { saw, .. }
            | MicroOp::Take { saw, .. }
            | MicroOp::Expire { saw, .. }
            | MicroOp::Look { saw, .. },
            reply,
        ) => {
            *saw = Some(seen(reply)?);
        }
        (op, reply) => return Err(format!("{op} cannot be answered with {reply:?}")),
    }
    Ok(())
}
