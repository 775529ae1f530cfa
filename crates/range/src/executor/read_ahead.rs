//! [`ReadAhead`]: makes the disk reads for the keys of a request overlap.

use std::cell::RefCell;
use std::ops::Range;

use bytes::Bytes;
use dstore_storage::{Cursor, Direction, EngineError, Reader};

/// So many keys are loaded together. That fills the queue of a disk, and their blocks fit into the smallest cache.
const WINDOW_KEYS: usize = 64;

/// A reader that knows which keys its commands name. When they read a key of the next window, it loads that window.
pub(super) struct ReadAhead<'a, I: Iterator> {
    data: &'a dyn Reader,
    /// The next window, and the keys after it.
    upcoming: RefCell<(Vec<I::Item>, I)>,
}

impl<'a, I: Iterator> ReadAhead<'a, I> {
    pub(super) fn new(data: &'a dyn Reader, mut keys: I) -> Self {
        ReadAhead { data, upcoming: RefCell::new((keys.by_ref().take(WINDOW_KEYS).collect(), keys)) }
    }
}

impl<I: Iterator<Item: AsRef<[u8]>>> Reader for ReadAhead<'_, I> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let (window, later) = &mut *self.upcoming.borrow_mut();
        if window.len() > 1 && window.iter().any(|named| named.as_ref() == key) {
            self.data.preload(&Vec::from_iter(window.iter().map(AsRef::as_ref)));
            *window = later.take(WINDOW_KEYS).collect();
        }
        self.data.get(key)
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        self.data.scan(range, direction)
    }

    fn preload(&self, keys: &[&[u8]]) {
        self.data.preload(keys);
    }

    fn visit_cached(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, &[u8])) {
        self.data.visit_cached(keys, visit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Notes the first key and the size of each window.
    #[derive(Default)]
    struct Windows(RefCell<Vec<(u8, usize)>>);

    impl Reader for Windows {
        fn get(&self, _: &[u8]) -> Result<Option<Bytes>, EngineError> {
            Ok(None)
        }

        fn scan<'a>(&'a self, _: Range<&[u8]>, _: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
            Err(EngineError::WouldBlock)
        }

        fn preload(&self, keys: &[&[u8]]) {
            self.0.borrow_mut().push((keys[0][0], keys.len()));
        }
    }

    #[test]
    fn keys_are_loaded_a_window_ahead_of_their_reads() {
        for (named, read, expected) in
            [(1, 1, vec![]), (16, 16, vec![(0, 16)]), (200, 130, vec![(0, 64), (64, 64), (128, 64)])]
        {
            let windows = Windows::default();
            let data = ReadAhead::new(&windows, (0..named).map(|key: u8| [key]));
            for key in 0..read {
                assert_eq!(data.get(&[key]).unwrap().or(data.get(b"a member").unwrap()), None);
            }
            assert_eq!(windows.0.take(), expected);
        }
    }

    #[test]
    fn a_key_that_is_never_read_holds_up_no_window() {
        let windows = Windows::default();
        let data = ReadAhead::new(&windows, (0..100).map(|key: u8| [key]));
        (1..100).step_by(2).for_each(|key| assert_eq!(data.get(&[key]).unwrap(), None));
        assert_eq!(windows.0.take(), [(0, 64), (64, 36)]);
    }
}
