//! The event `keymiss`: a command has looked for a key in order to read it, and found none.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec};
use dstore_storage::layout::key;

use crate::eval::context::Context;
use crate::eval::events::KeyspaceEvent;

/// A request has no such events beyond this much memory. SORT and scripts may look for any number of keys.
const BYTES_MAX: usize = 4 << 20;

/// The keys that a command has not found, in order.
#[derive(Default)]
pub(crate) struct MissedKeys {
    data_keys: RefCell<Vec<Bytes>>,
    bytes: Cell<usize>,
}

impl MissedKeys {
    #[cold]
    pub(crate) fn note(&self, data_key: &[u8]) {
        if take_room(&self.bytes, data_key) {
            self.data_keys.borrow_mut().push(Bytes::copy_from_slice(data_key));
        }
    }

    /// One event for each time that the command names a missed key for reading, however often it has looked for it.
    pub(crate) fn take_events(&self, context: &Context<'_>, spec: &CommandSpec, args: &[Bytes]) -> Vec<KeyspaceEvent> {
        let mut missed = self.data_keys.take();
        if !matches!(spec.id, CommandId::Sort | CommandId::SortRo) {
            let (all, read) = (BTreeSet::from_iter(missed), read_keys(spec, args));
            let named = spec.keys(args).take(read.end).skip(read.start);
            missed = named.filter_map(|name| all.get(&key::encode_buf(context.db, name)[..]).cloned()).collect();
        }
        missed.retain(|data_key| take_room(&context.meter.miss_bytes, data_key));
        missed.into_iter().map(|data_key| KeyspaceEvent::new(b'm', "keymiss", data_key)).collect()
    }
}

fn take_room(bytes: &Cell<usize>, data_key: &[u8]) -> bool {
    bytes.update(|bytes| bytes + data_key.len() + size_of::<KeyspaceEvent>());
    bytes.get() <= BYTES_MAX
}

/// Which of a command's keys Redis looks up for reading.
fn read_keys(spec: &CommandSpec, args: &[Bytes]) -> Range<usize> {
    use CommandId::*;
    let has = |from: usize, word: &[u8]| args[from..].iter().any(|arg| arg.eq_ignore_ascii_case(word));
    match spec.id {
        KvLastId | MemoryUsage | ObjectEncoding | ObjectFreq | ObjectIdleTime | ObjectRefCount => 0..0,
        GetSet | GetDel | GetEx | Copy | GeoRadius | GeoRadiusByMember => 0..1,
        Set if has(3, b"get") => 0..1,
        DelEx if args.len() == 4 => 0..1,
        BitField if !has(2, b"set") && !has(2, b"incrby") => 0..1,
        BitOp | SInterStore | SUnionStore | SDiffStore | GeoSearchStore => 1..usize::MAX,
        ZInterStore | ZUnionStore | ZDiffStore | ZRangeStore => 1..usize::MAX,
        PfMerge | XReadGroup | XAck | XAckDel | XClaim | XAutoClaim => 0..usize::MAX,
        _ if spec.writes() => 0..0,
        _ => 0..usize::MAX,
    }
}
