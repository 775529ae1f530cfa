//! Reads that use the kernel's cache of the files, but do not wait for a page from the disk.
//!
//! RocksDB passes a read's timeout on to its file system. Ours (`nonblocking.cc`) takes any timeout to mean "do not wait": it reads with
//! `RWF_NOWAIT`. If a page is missing, it asks the kernel to load it, and fails at once. So one thread can have many disk reads under way,
//! and a read that is repeated on another thread waits only for the rest of that time.
//!
//! A file system without `RWF_NOWAIT`, such as ZFS, refuses all such reads. So does a table that is not open. A read can still wait
//! while it opens a blob file, or while another thread opens its file: see [`crate::pace`].

use rocksdb::ReadOptions;

/// Each round starts one more level of blocks: filter and index, the data, and a blob. One round is spare.
const ROUNDS_MAX: usize = 4;

/// The options of a read that does not wait for the disk.
pub(crate) fn options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_io_timeout(1);
    options
}

/// Loads the blocks of `keys` with overlapping disk reads. `would_block` tries a key without waiting, and `wait_for` reads it.
pub(crate) fn load_together<K: Copy>(keys: &[K], would_block: impl Fn(K) -> bool, wait_for: impl Fn(K)) {
    let mut missing = keys.to_vec();
    for _ in 0..ROUNDS_MAX {
        if missing.len() < 2 {
            return;
        }
        missing.retain(|key| would_block(*key));
        // The disk has mostly ended the earlier reads when it ends the last.
        missing.pop().into_iter().for_each(&wait_for);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[test]
    fn the_waits_do_not_grow_with_the_number_of_keys() {
        for (keys, blocks_of_a_key, expected) in [(1, 1, 0), (16, 0, 0), (16, 1, 1), (64, 1, 1), (64, 3, 3)] {
            // A wait lasts until all reads that were started have ended.
            let (missing, started, waits) =
                (RefCell::new(vec![blocks_of_a_key; keys]), RefCell::new(Vec::new()), Cell::new(0));
            let would_block = |key: usize| {
                let is_missing = missing.borrow()[key] > 0;
                started.borrow_mut().extend(is_missing.then_some(key));
                is_missing
            };
            let wait_for = |key: usize| {
                started.take().into_iter().for_each(|key| missing.borrow_mut()[key] -= 1);
                missing.borrow_mut()[key] = 0;
                waits.set(waits.get() + 1);
            };
            load_together(&Vec::from_iter(0..keys), would_block, wait_for);
            assert_eq!(waits.get(), expected, "{keys} keys");
            assert!(keys == 1 || missing.take().iter().all(|blocks| *blocks == 0), "{keys} keys");
        }
    }
}
