//! `--existing prefer`: adds only what the cluster lacks. Its value wins, also one that a client writes during the import.
//!
//! So each key is created by one command that fails if the key exists. No command of the source can be applied afterwards, since the
//! key may be the cluster's by then. This mode therefore copies only snapshots.

use bytes::Bytes;
use dstore_rdb::FileReader;

use crate::applier::{Applier, MARK};
use crate::command::{Command, Key, shown};
use crate::load::COMMAND_BYTES_MAX;
use crate::value::{Feed, Value};

/// A large value is built under its name with this suffix. The next run replaces what an interrupted one has left there.
const STAGING_SUFFIX: &[u8] = b" (dstore:import)";

pub(crate) const NO_COMMANDS: &str = "--existing prefer cannot replay the commands of an append-only file, because they would change \
    the cluster's own keys. Start a Redis on the file, and import that server or its dump";

/// As [`Value::copy`], but replaces no key. A large value appears as a whole or not at all.
pub(crate) fn copy(
    value: &Value<'_>,
    reader: &mut FileReader,
    feed: &mut Feed<'_>,
    applier: &mut Applier,
) -> anyhow::Result<Option<Command>> {
    let key = value.key;
    if key.database == 0 && key.name == MARK {
        return value.copy(reader, feed, applier);
    }
    let staged = &Key { database: key.database, name: [&key.name[..], STAGING_SUFFIX].concat().into() };
    let refusals = applier.refusals();
    match (Value { key: staged, ..*value }).copy(reader, feed, applier)? {
        Some(mut restore) if restore.bytes() <= COMMAND_BYTES_MAX.min(applier.value_bytes_max()) => {
            restore.args[1] = key.name.clone();
            restore.args.splice(4.., [Bytes::from("ABSTTL")]);
            return Ok(Some(restore));
        }
        Some(restore) => applier.put(restore)?,
        None => {}
    }
    applier.flush()?;
    // The value may have expired already.
    if applier.refusals() == refusals && applier.exists(staged)? {
        applier.apply(vec![staged.command("RENAMENX", &[&key.name])], None)?;
        if applier.refusals() == refusals && applier.exists(staged)? {
            applier.report().keep(key, false);
        }
    }
    applier.put(staged.command("DEL", &[])).map(|()| None)
}

/// Reduces the commands for one definition to those that replace no index or alias of the cluster.
pub(crate) fn define(mut commands: Vec<Command>, applier: &Applier) -> Option<Command> {
    let mut command = commands.pop()?;
    let is_alias = command.is(&["FT.ALIASUPDATE"]);
    if is_alias {
        command.args[0] = "FT.ALIASADD".into();
    }
    let index = command.args.get(1 + usize::from(is_alias))?;
    if command.is(&["FT.DICTADD"]) || !applier.report().is_earlier_index(index) {
        return Some(command);
    }
    if command.is(&["FT.CREATE"]) {
        applier.report().tell(&format!("kept: the cluster's search index {}", shown(index)));
    }
    None
}
