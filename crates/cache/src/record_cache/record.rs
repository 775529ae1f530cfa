//! [`Record`]: a record as the cache holds it. Key and value share one allocation.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use dstore_storage::join;
use dstore_storage::layout::library::catalog;

/// Larger values of keys are not cached here: the engine's block cache serves them as well.
pub(crate) const VALUE_BYTES_MAX: usize = 64 << 10;

/// Whether the cache takes a value of this length. It takes any definition of an index, since each search reads that whole.
#[inline]
pub(crate) fn takes_value(key: &[u8], value_bytes: usize) -> bool {
    value_bytes <= VALUE_BYTES_MAX || catalog::name(key).is_some()
}

/// Memory of an allocation besides its bytes: the reference count, and the least that the allocator rounds up.
const BLOCK_OVERHEAD_BYTES: usize = 32;

/// The unit in which the processor loads memory.
const LINE_BYTES: usize = 64;

/// So much of a record is loaded in advance. The processor notices by itself that a longer one is read in order.
const LOADED_BYTES_MAX: usize = 640;

/// A record that is used often survives this many rounds of eviction without a use.
const USES_MAX: u8 = 3;

/// The cached state of a key.
pub(crate) struct Record {
    /// The key followed by its value.
    block: Bytes,
    key_len: u32,
    presence: Presence,
    /// Recent lookups, for eviction. Of two at the same time, one may be lost.
    uses: AtomicU8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    /// The value is in the block.
    Here,
    /// There is no such record.
    Absent,
    /// The record exists, but its value is not cached.
    Elsewhere,
}

impl Record {
    /// Copies a record, since the caller's slices may keep a larger buffer alive. Without a value, the key is absent.
    #[inline]
    pub(crate) fn new(key: &[u8], value: Option<&[u8]>) -> Record {
        let key_len = u32::try_from(key.len()).expect("keys are bounded far below 4 GiB");
        let presence = if value.is_some() { Presence::Here } else { Presence::Absent };
        Record { block: join(&[key, value.unwrap_or_default()]), key_len, presence, uses: AtomicU8::new(0) }
    }

    /// Copies a record, but no value that the cache would refuse.
    pub(crate) fn unless_long(key: &[u8], value: &[u8]) -> Record {
        if takes_value(key, value.len()) { Record::new(key, Some(value)) } else { Record::elsewhere(key) }
    }

    /// A record that exists, without its value.
    pub(crate) fn elsewhere(key: &[u8]) -> Record {
        Record { presence: Presence::Elsewhere, ..Record::new(key, None) }
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        &self.block[..self.key_len as usize]
    }

    /// The key followed by its value.
    #[inline]
    pub(crate) fn block(&self) -> &Bytes {
        &self.block
    }

    #[inline]
    fn value(&self) -> Option<Bytes> {
        (self.presence == Presence::Here).then(|| self.block.slice(self.key_len as usize..))
    }

    /// The value, if it is in this record.
    #[inline]
    pub(super) fn borrow_value(&self) -> Option<&[u8]> {
        (self.presence == Presence::Here).then(|| &self.block[self.key_len as usize..])
    }

    /// The answer to a lookup: `Some(None)` if the key is absent, `None` if its value is elsewhere.
    #[inline]
    pub(super) fn answer(&self) -> Option<Option<Bytes>> {
        (self.presence != Presence::Elsewhere).then(|| self.value())
    }

    #[inline]
    pub(crate) fn is_absent(&self) -> bool {
        self.presence == Presence::Absent
    }

    #[inline]
    pub(crate) fn value_bytes(&self) -> usize {
        self.block.len() - self.key_len as usize
    }

    #[inline]
    pub(super) fn count_use(&self) {
        let uses = self.uses.load(Relaxed);
        if uses < USES_MAX {
            self.uses.store(uses + 1, Relaxed);
        }
    }

    /// False if it has no use left.
    pub(super) fn take_use(&self) -> bool {
        let uses = self.uses.load(Relaxed);
        self.uses.store(uses.saturating_sub(1), Relaxed);
        uses > 0
    }

    /// Becomes `new` but keeps its uses. Returns the old record.
    #[inline]
    pub(super) fn replace(&mut self, new: Record) -> Record {
        std::mem::replace(self, Record { uses: self.uses.load(Relaxed).into(), ..new })
    }

    /// Its memory. The allocator rounds sizes up by an eighth on average.
    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        self.block.len() + self.block.len() / 8 + BLOCK_OVERHEAD_BYTES
    }

    /// As [`Record::load`], for the ends of its key.
    #[inline]
    pub(super) fn load_key(&self) -> u8 {
        self.key().first().zip(self.key().last()).map_or(0, |(first, last)| first ^ last)
    }

    /// See [`load_lines`].
    #[inline]
    pub(super) fn load(&self) -> u8 {
        load_lines(&self.block)
    }
}

/// Reads a byte of each line, so that the processor loads them together instead of one after the other. The result means nothing.
#[inline]
pub(crate) fn load_lines(bytes: &[u8]) -> u8 {
    let loaded = &bytes[..bytes.len().min(LOADED_BYTES_MAX)];
    let (mut all, mut at) = (loaded.last().copied().unwrap_or(0), 0);
    while let Some(byte) = loaded.get(at) {
        (all, at) = (all ^ byte, at + LINE_BYTES);
    }
    all
}
