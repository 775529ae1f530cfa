//! Gives the target the cluster's function libraries, which are not keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_resp_client::Connection;
use dstore_resp_client::reply::{find_named_field, parse_array, parse_string};
use dstore_transfer::command::{Command, format_key_name};

use super::copier::KeyCopier;
use super::writes::try_write;

/// Copies the libraries that differ. Returns a line for each that the target does not have as the cluster has it.
pub(super) fn copy_libraries(
    sides: &mut KeyCopier,
    has_other_strings_in_redis: fn(&[u8]) -> bool,
) -> anyhow::Result<Vec<String>> {
    let Some(ours) = read_libraries(&mut sides.cluster)? else {
        return Ok(vec!["any function libraries: the cluster refuses FUNCTION LIST".to_owned()]);
    };
    let (theirs, mut losses) = (read_libraries(&mut sides.target)?.unwrap_or_default(), Vec::new());
    let mut lose = |name: &[u8], why: &str| losses.push(format!("the library {}: {why}", format_key_name(name)));
    // All deletions come first, because a function may have moved to another library.
    for (name, _) in theirs.iter().filter(|(name, code)| ours.get(*name) != Some(*code)) {
        let delete = Command::new(0, &[b"FUNCTION", b"DELETE", name]);
        if let Some(refusal) = try_write(&mut sides.target, &delete)? {
            lose(name, &refusal);
        }
    }
    for (name, code) in &ours {
        let load = Command::new(0, &[b"FUNCTION", b"LOAD", b"REPLACE", code]);
        let is_missing = theirs.get(name) != Some(code);
        if is_missing && let Some(refusal) = try_write(&mut sides.target, &load)? {
            lose(name, &refusal);
        } else if !sides.capabilities.is_dstore && has_other_strings_in_redis(code) {
            lose(name, "it works differently in the target, which drops the backslash of \\x, \\u and \\z");
        }
    }
    Ok(losses)
}

/// The code of a server's function libraries, by their names. None if the server refuses to list them.
pub(super) fn read_libraries(server: &mut Connection) -> anyhow::Result<Option<BTreeMap<Bytes, Bytes>>> {
    let Some(reply) = server.call_if_supported(&["FUNCTION", "LIST", "WITHCODE"])? else { return Ok(None) };
    let field = |library, name| parse_string(find_named_field(library, name)?);
    let read = |library| Ok((field(library, "library_name")?, field(library, "library_code")?));
    parse_array(&reply)?.iter().map(read).collect::<anyhow::Result<_>>().map(Some)
}
