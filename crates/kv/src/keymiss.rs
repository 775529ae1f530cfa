//! The event `keymiss`: a command has looked for a key in order to read it, and found none.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec};
use dstore_storage::layout::key;

use crate::events::Happening;

/// A command has no such events beyond this much memory. SORT may look for any number of keys.
const BYTES_MAX: usize = 16 << 20;

/// The keys that a command has not found, in order, and their memory.
#[derive(Default)]
pub(crate) struct MissedKeys(RefCell<(Vec<Bytes>, usize)>);

impl MissedKeys {
    #[cold]
    pub(crate) fn note(&self, data_key: &[u8]) {
        let (keys, bytes) = &mut *self.0.borrow_mut();
        *bytes += data_key.len() + size_of::<Happening>();
        if *bytes <= BYTES_MAX {
            keys.push(Bytes::copy_from_slice(data_key));
        }
    }

    /// One event for each time that the request names a missed key for reading, however often the command has looked for it.
    pub(crate) fn take_events(&self, db: u8, spec: &CommandSpec, args: &[Bytes]) -> Vec<Happening> {
        let (missed, _) = self.0.take();
        let event = |data_key| Happening::new(b'm', "keymiss", data_key);
        if matches!(spec.id, CommandId::Sort | CommandId::SortRo) {
            return missed.into_iter().map(event).collect();
        }
        let (missed, (skipped, count)) = (BTreeSet::from_iter(missed), read_keys(spec, args));
        let named = spec.keys(args).skip(skipped).take(count);
        named.filter_map(|name| missed.get(&key::encode_buf(db, name)[..]).cloned()).map(event).collect()
    }
}

/// Which of a request's keys Redis looks up for reading: how many come before them, and how many they are at most.
fn read_keys(spec: &CommandSpec, args: &[Bytes]) -> (usize, usize) {
    use CommandId::*;
    let has = |from: usize, word: &[u8]| args[from..].iter().any(|arg| arg.eq_ignore_ascii_case(word));
    match spec.id {
        MemoryUsage | ObjectEncoding | ObjectFreq | ObjectIdleTime | ObjectRefCount => (0, 0),
        GetSet | GetDel | GetEx | Copy | GeoRadius | GeoRadiusByMember => (0, 1),
        Set if has(3, b"get") => (0, 1),
        DelEx if args.len() == 4 => (0, 1),
        BitField if !has(2, b"set") && !has(2, b"incrby") => (0, 1),
        BitOp | SInterStore | SUnionStore | SDiffStore | GeoSearchStore => (1, usize::MAX),
        ZInterStore | ZUnionStore | ZDiffStore | ZRangeStore => (1, usize::MAX),
        PfMerge | XReadGroup | XAck | XAckDel | XClaim | XAutoClaim => (0, usize::MAX),
        _ if spec.writes() => (0, 0),
        _ => (0, usize::MAX),
    }
}
