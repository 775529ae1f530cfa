//! Gives the target the cluster's function libraries, which are not keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_transfer::command::{Command, format_key_name};

use super::copier::KeyCopier;
use super::writes::try_write;

/// Copies the libraries that differ. Returns a line for each that the target does not have as the cluster has it.
///
/// `loaded` has the names of those that this export has loaded. If only some keys are selected, it leaves all others as they are, because
/// they may belong to other applications of the target.
pub(super) fn copy_libraries(
    sides: &mut KeyCopier,
    loaded: &mut BTreeSet<Bytes>,
    has_other_strings_in_redis: fn(&[u8]) -> bool,
) -> anyhow::Result<Vec<String>> {
    let Some(ours) = sides.cluster.fetch_libraries()? else {
        return Ok(vec!["any function libraries: the cluster refuses FUNCTION LIST".to_owned()]);
    };
    let (theirs, mut losses) = (sides.target.fetch_libraries()?.unwrap_or_default(), Vec::new());
    let mut lose = |name: &[u8], why: &str| losses.push(format!("the library {}: {why}", format_key_name(name)));
    loaded.extend(ours.keys().filter(|name| !theirs.contains_key(*name)).cloned());
    let is_everything = sides.selection.is_everything();
    let may_change = |name: &Bytes| is_everything || loaded.contains(name);
    // All deletions come first, because a function may have moved to another library.
    for (name, _) in theirs.iter().filter(|(name, code)| may_change(name) && ours.get(*name) != Some(*code)) {
        let delete = Command::new(0, &[b"FUNCTION", b"DELETE", name]);
        if let Some(refusal) = try_write(&mut sides.target, &delete)? {
            lose(name, &refusal);
        }
    }
    for (name, code) in &ours {
        let load = Command::new(0, &[b"FUNCTION", b"LOAD", b"REPLACE", code]);
        let is_missing = theirs.get(name) != Some(code);
        if is_missing && !may_change(name) {
            lose(name, "the target has another library of this name");
        } else if is_missing && let Some(refusal) = try_write(&mut sides.target, &load)? {
            lose(name, &refusal);
        } else if !sides.capabilities.is_dstore && has_other_strings_in_redis(code) {
            lose(name, "it works differently in the target, which drops the backslash of \\x, \\u and \\z");
        }
    }
    Ok(losses)
}
