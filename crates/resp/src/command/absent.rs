//! Redis commands that do not exist here. The command table does not list them, so clients that read it (`COMMAND`) do not rely on them.

use bytes::Bytes;

/// No word of a command's name is longer.
const WORD_BYTES_MAX: usize = 32;

/// What to use instead of a Redis command that does not exist here, such as `save` or `cluster|reset`. None for other names.
pub fn instead(name: &[u8]) -> Option<&'static str> {
    Some(match name.to_ascii_lowercase().as_slice() {
        b"save" | b"bgsave" | b"bgrewriteaof" | b"lastsave" => {
            "every answered write is already on the disks of a majority; there is nothing to save"
        }
        b"replicaof" | b"slaveof" | b"psync" | b"sync" | b"replconf" | b"failover" | b"restore-asking" => {
            "replication is the cluster's own, by Raft; see INFO raft for the members and who leads"
        }
        b"module" => "there are no modules",
        b"migrate" => "copy keys with DUMP and RESTORE",
        b"cluster|addslots" | b"cluster|delslots" | b"cluster|failover" | b"cluster|forget" | b"cluster|meet"
        | b"cluster|replicate" | b"cluster|reset" | b"cluster|setslot" => {
            "nodes join and leave with `dstore start --join` and `dstore cluster remove`"
        }
        b"swapdb" => "write to a new database and SELECT it",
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
