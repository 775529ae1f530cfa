//! Loads the records that commands are about to read into the processor's caches.

use dstore_cache::Cached;
use dstore_kv::NamedMember;
use dstore_storage::Engine;
use dstore_storage::layout::key;
use dstore_wire::Command;

/// Preloads the records that `commands` will read into the CPU caches: first each key's head (metadata) record, then
/// the collection members named in the arguments.
pub fn warm_cpu_caches<'a, E: Engine>(engine: &Cached<E>, commands: impl Iterator<Item = &'a Command>) {
    let Some(records) = engine.preloader() else { return };
    let mut members = Vec::new();
    records.preload(|load| {
        for command in commands {
            command.spec.keys(&command.args).for_each(|name| load(&key::encode_buf(command.db, name)));
            members.extend(NamedMember::of(command.spec, command.db, &command.args));
        }
    });
    let head = |key: &[u8]| records.get(key);
    records.preload(|load| NamedMember::record_keys(&members, head, load));
}
