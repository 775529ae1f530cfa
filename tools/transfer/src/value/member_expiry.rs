//! Changes the deadlines of a value's members, in a payload or in a server. Only the fields of a hash have such deadlines.

use bytes::Bytes;
use dstore_rdb::{Dialect, RdbError, has_field_deadlines, rewrite_hash};
use dstore_resp_client::reply::{parse_array, parse_integer};

use crate::command::{Command, Key};
use crate::pages::{PageReader, PageSource};
use crate::pieces::CommandSink;

/// Maps the deadlines of the members in a DUMP payload for DSTORE. None if the payload has none.
pub fn map_in_payload(payload: &[u8], bytes_max: usize, map: &dyn Fn(i64) -> i64) -> Result<Option<Vec<u8>>, RdbError> {
    let rewrite = || rewrite_hash(payload, Dialect::Valkey, bytes_max, &|ms| map(ms.cast_signed()).cast_unsigned());
    has_field_deadlines(payload).then(rewrite).transpose()
}

/// Reads the deadlines of a key's members. Emits a command for each one that `change` gives another time.
pub fn emit_changes(
    server: &mut dyn PageSource,
    key: &Key,
    change: fn(i64) -> Option<i64>,
    sink: &mut CommandSink<'_>,
) -> anyhow::Result<()> {
    let mut pages = PageReader::new(server, key);
    while let Some(pairs) = pages.next_scan_page("HSCAN")? {
        let deadlines = pages.run_unpaged_command(&field_expiry_command(key, &pairs))?;
        for (pair, deadline_ms) in pairs.chunks(2).zip(parse_array(&deadlines)?) {
            if let Some(ms) = change(parse_integer(deadline_ms)?) {
                sink(key.build_command("HPEXPIREAT", &[ms.to_string().as_bytes(), b"XX", b"FIELDS", b"1", &pair[0]]))?;
            }
        }
    }
    Ok(())
}

/// Builds the HPEXPIRETIME command that reads the expiry times of the fields in `pairs`, one page of an HSCAN reply.
pub(crate) fn field_expiry_command(key: &Key, pairs: &[Bytes]) -> Command {
    let mut command = key.build_command("HPEXPIRETIME", &[b"FIELDS", (pairs.len() / 2).to_string().as_bytes()]);
    command.args.extend(pairs.iter().step_by(2).cloned());
    command
}
