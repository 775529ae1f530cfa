//! ACL LOG: what clients of this node were refused for lack of rights.

use std::collections::VecDeque;

use bytes::Bytes;
use dstore_acl::{Denied, SCRIPT_REFUSAL};
use dstore_resp::{CommandSpec, Reply, parse_i64, wrong_subcommand};

use crate::reply::NOT_AN_INTEGER;

/// Like refusals within this time, in milliseconds, share an entry.
const GROUPED_MS: u64 = 60_000;
/// Entries that are compared with a new one.
const COMPARED: usize = 10;
/// Maximum entries, whatever `acllog-max-len` says: an entry may hold a long key.
const ENTRIES_MAX: usize = 16_384;
/// The name of a command, key or channel is cut here.
const OBJECT_BYTES_MAX: usize = 1024;

/// What was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// `command`, `key`, `channel`, `database`, `auth` or `tls-cert`.
    pub(crate) reason: &'static str,
    /// `toplevel`, `multi` or `lua`.
    pub(crate) context: &'static str,
    /// The command, key, channel or database.
    pub(crate) object: Bytes,
    pub(crate) user: Bytes,
}

#[derive(Debug)]
struct Entry {
    id: i64,
    refusal: Refusal,
    count: i64,
    created_ms: u64,
    updated_ms: u64,
    /// The client, as in CLIENT LIST.
    client: String,
}

/// The refusals, newest first.
#[derive(Debug, Default)]
pub(crate) struct AclLog {
    entries: VecDeque<Entry>,
    next_id: i64,
}

impl Refusal {
    pub(crate) fn new(denied: Denied, (spec, args): (&CommandSpec, &[Bytes]), user: &Bytes, in_multi: bool) -> Refusal {
        let context = if in_multi { "multi" } else { "toplevel" };
        Refusal { reason: denied.reason(), context, object: denied.object(spec, args), user: user.clone() }
    }

    /// Reads the refusal of a command in a script from the script's error. The script may have run on another node.
    pub(crate) fn in_script(error: &[u8], user: &Bytes) -> Option<Refusal> {
        let text = error.strip_prefix(SCRIPT_REFUSAL.as_bytes())?;
        let mut parts = text.splitn(3, |byte| *byte == b'\'');
        let (first, object, rest) = (parts.next()?, parts.next()?, parts.next()?);
        let reason = if first.starts_with(b"No permissions to access database") {
            "database"
        } else {
            let rest = rest.strip_prefix(b" ")?;
            ["command", "key", "channel"].into_iter().find(|reason| rest.starts_with(reason.as_bytes()))?
        };
        Some(Refusal { reason, context: "lua", object: Bytes::copy_from_slice(object), user: user.clone() })
    }
}

impl AclLog {
    pub(crate) fn note(&mut self, now_ms: u64, mut refusal: Refusal, client: String, entries_max: i64) {
        refusal.object = Bytes::copy_from_slice(&refusal.object[..refusal.object.len().min(OBJECT_BYTES_MAX)]);
        let is_like = |entry: &Entry| entry.refusal == refusal && now_ms.abs_diff(entry.updated_ms) <= GROUPED_MS;
        let known = self.entries.iter().take(COMPARED).position(is_like).and_then(|at| self.entries.remove(at));
        let entry = match known {
            Some(known) => Entry { count: known.count + 1, updated_ms: now_ms, client, ..known },
            None => {
                self.next_id += 1;
                let (created_ms, updated_ms) = (now_ms, now_ms);
                Entry { id: self.next_id - 1, refusal, count: 1, created_ms, updated_ms, client }
            }
        };
        self.entries.push_front(entry);
        self.entries.truncate(usize::try_from(entries_max).unwrap_or(0).min(ENTRIES_MAX));
    }

    /// ACL LOG [count|RESET]
    pub(crate) fn answer(&mut self, now_ms: u64, args: &[Bytes]) -> Reply {
        let count = match &args[2..] {
            [] => 10,
            [word] if word.eq_ignore_ascii_case(b"RESET") => {
                self.entries.clear();
                return Reply::OK;
            }
            [count] => match parse_i64(count) {
                Some(count) => usize::try_from(count).unwrap_or(0),
                None => return Reply::error(NOT_AN_INTEGER),
            },
            _ => return wrong_subcommand(args),
        };
        Reply::Array(self.entries.iter().take(count).map(|entry| entry.describe(now_ms)).collect())
    }
}

impl Entry {
    fn describe(&self, now_ms: u64) -> Reply {
        let field = |name, value| (Reply::bulk_static(name), value);
        let number = |number: u64| Reply::Integer(number.cast_signed());
        let Refusal { reason, context, object, user } = &self.refusal;
        Reply::Map(vec![
            field("count", Reply::Integer(self.count)),
            field("reason", Reply::bulk_static(reason)),
            field("context", Reply::bulk_static(context)),
            field("object", Reply::Bulk(object.clone())),
            field("username", Reply::Bulk(user.clone())),
            field("age-seconds", Reply::Double(now_ms.saturating_sub(self.updated_ms) as f64 / 1000.0)),
            field("client-info", Reply::Bulk(self.client.clone().into())),
            field("entry-id", Reply::Integer(self.id)),
            field("timestamp-created", number(self.created_ms)),
            field("timestamp-last-updated", number(self.updated_ms)),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(object: &'static str) -> Refusal {
        let (object, user) = (Bytes::from_static(object.as_bytes()), Bytes::from_static(b"ann"));
        Refusal { reason: "key", context: "toplevel", object, user }
    }

    #[test]
    fn like_refusals_share_an_entry_for_a_minute() {
        let mut log = AclLog::default();
        for (now_ms, object) in [(0, "a"), (10, "b"), (60_000, "a"), (130_000, "a")] {
            log.note(now_ms, refusal(object), String::new(), 128);
        }
        let entries: Vec<_> = log.entries.iter().map(|entry| (entry.id, entry.count, entry.updated_ms)).collect();
        assert_eq!(entries, [(2, 1, 130_000), (0, 2, 60_000), (1, 1, 10)]);
        log.note(130_000, refusal("c"), String::new(), 2);
        assert_eq!(log.entries.len(), 2);
    }

    #[test]
    fn the_error_of_a_script_tells_what_was_refused() {
        let read =
            |text: &str| Refusal::in_script(text.as_bytes(), &Bytes::new()).map(|read| (read.reason, read.object));
        let command = "ERR ACL failure in script: This user has no permissions to run the 'incr' command script: 1f, on @user_script:1.";
        assert_eq!(read(command), Some(("command", Bytes::from_static(b"incr"))));
        let key = "ERR ACL failure in script: This user has no permissions to access the 'k' key";
        assert_eq!(read(key), Some(("key", Bytes::from_static(b"k"))));
        assert_eq!(read("ERR other 'x' command"), None);
    }
}
