//! Redis commands that do not exist here. The command table does not list them, so clients that read it (`COMMAND`) do not rely on them.

use bytes::Bytes;

/// No word of a command's name is longer.
const WORD_BYTES_MAX: usize = 32;

/// What to use instead of a Redis command that does not exist here, such as `save` or `cluster|reset`. None for other names.
pub fn instead(name: &[u8]) -> Option<&'static str> {
    Some(match name.to_ascii_lowercase().as_slice() {
        b"save" | b"psync" => {
            "every answered write is already on disk; write an .rdb file with `dstore export dump.rdb --connect HOST:PORT`"
        }
        b"failover" => "the cluster elects its leaders by Raft; see INFO raft",
        b"module|load" | b"module|loadex" | b"module|unload" => "there are no modules",
        b"migrate" => "nodes connect to no other servers; copy keys with DUMP and RESTORE, or all with `dstore export`",
        b"cluster|addslots"
        | b"cluster|bumpepoch"
        | b"cluster|delslots"
        | b"cluster|failover"
        | b"cluster|forget"
        | b"cluster|meet"
        | b"cluster|replicate"
        | b"cluster|reset"
        | b"cluster|saveconfig"
        | b"cluster|set-config-epoch"
        | b"cluster|setslot" => "nodes join and leave with `dstore start --join` and `dstore cluster remove`",
        b"cluster|addslotsrange"
        | b"cluster|cancelslotmigrations"
        | b"cluster|countkeysinslot"
        | b"cluster|delslotsrange"
        | b"cluster|flushslot"
        | b"cluster|flushslots"
        | b"cluster|getkeysinslot"
        | b"cluster|getslotmigrations"
        | b"cluster|migrateslots"
        | b"cluster|migration"
        | b"cluster|slot-stats"
        | b"cluster|syncslots"
        | b"trimslots" => "keys are stored in ranges, not in hash slots; see `dstore cluster ranges`",
        b"clusterscan" => "SCAN covers the whole cluster",
        b"client|import-source" => "`dstore import` copies another server",
        _ => return None,
    })
}

/// The Redis command that a request names, or its subcommand, if it does not exist here; and what to use instead.
pub fn absent(args: &[Bytes]) -> Option<(String, &'static str)> {
    let name = |words: &[Bytes]| String::from_utf8_lossy(&words.join(&b'|')).into_owned();
    let is_short = |words: &&[Bytes]| words.iter().all(|word| word.len() <= WORD_BYTES_MAX);
    let names = [args.get(..1), args.get(..2)].into_iter().flatten().filter(is_short).map(name);
    names.filter_map(|name| instead(name.as_bytes()).map(|why| (name, why))).next()
}
