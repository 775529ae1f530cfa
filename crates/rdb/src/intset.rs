//! [`Intset`]: a sorted set of integers in one piece of memory, as Redis has it.
//!
//! ```text
//! bytes of each (u32 LE: 2, 4 or 8) | how many (u32 LE) | integer LE ...      ascending
//! ```

use std::fmt;

/// Bytes of each, and how many.
const HEADER_BYTES: usize = 8;

/// A set of integers whose bytes are somebody else's. Nothing here allocates.
#[derive(Clone, Copy)]
pub struct Intset<'a> {
    width: Width,
    /// Behind the header: a multiple of the width.
    integers: &'a [u8],
}

/// How many bytes each integer of a set has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Width {
    Two = 2,
    Four = 4,
    Eight = 8,
}

/// What is wrong with bytes that should be an intset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IntsetError {
    /// Too short, another length than the header says, or integers of another size than 2, 4 or 8 bytes.
    #[error("intset: the header does not fit {0} bytes")]
    Frame(usize),
    /// This integer is not greater than the one before.
    #[error("intset: out of order at number {0}")]
    Order(usize),
}

impl<'a> Intset<'a> {
    /// The set that these bytes are, after a look at all of them.
    pub fn check(bytes: &'a [u8]) -> Result<Intset<'a>, IntsetError> {
        let intset = Intset::framed(bytes).ok_or(IntsetError::Frame(bytes.len()))?;
        match (1..intset.len()).find(|index| intset.read(index - 1) >= intset.read(*index)) {
            Some(index) => Err(IntsetError::Order(index)),
            None => Ok(intset),
        }
    }

    /// The set that these bytes are known to be, after a look at their header.
    ///
    /// # Panics
    ///
    /// With [`Malformed`](crate::Malformed) when they are none.
    #[inline]
    pub fn trusted(bytes: &'a [u8]) -> Intset<'a> {
        Intset::framed(bytes).unwrap_or_else(|| crate::malformed::malformed())
    }

    #[inline]
    fn framed(bytes: &'a [u8]) -> Option<Intset<'a>> {
        let (width, rest) = bytes.split_first_chunk::<4>()?;
        let (len, integers) = rest.split_first_chunk::<4>()?;
        let width = match u32::from_le_bytes(*width) {
            2 => Width::Two,
            4 => Width::Four,
            8 => Width::Eight,
            _ => return None,
        };
        let len = u32::from_le_bytes(*len) as usize;
        (len.checked_mul(width as usize) == Some(integers.len())).then_some(Intset { width, integers })
    }

    /// How many integers there are.
    #[inline]
    pub fn len(self) -> usize {
        self.integers.len() / self.width as usize
    }

    /// Whether there is none.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.integers.is_empty()
    }

    /// The integer with this number, counted from 0, in ascending order.
    #[inline]
    pub fn get(self, index: usize) -> Option<i64> {
        (index < self.len()).then(|| self.read(index))
    }

    /// `index < self.len()`
    #[inline]
    fn read(self, index: usize) -> i64 {
        let at = index * self.width as usize;
        match self.width {
            Width::Two => i16::from_le_bytes([self.integers[at], self.integers[at + 1]]).into(),
            Width::Four => i32::from_le_bytes(*self.integers[at..].first_chunk().expect("whole integers")).into(),
            Width::Eight => i64::from_le_bytes(*self.integers[at..].first_chunk().expect("whole integers")),
        }
    }

    /// The number of this integer, or of the one that it would stand before.
    pub fn search(self, value: i64) -> Result<usize, usize> {
        let (mut from, mut to) = (0, self.len());
        while from < to {
            let middle = from.midpoint(to);
            match self.read(middle).cmp(&value) {
                std::cmp::Ordering::Less => from = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => to = middle,
            }
        }
        Err(from)
    }

    /// Whether this integer is in the set.
    #[inline]
    pub fn contains(self, value: i64) -> bool {
        self.search(value).is_ok()
    }

    /// All integers, ascending.
    #[inline]
    pub fn iter(self) -> impl DoubleEndedIterator<Item = i64> + ExactSizeIterator + Clone {
        (0..self.len()).map(move |index| self.read(index))
    }
}

impl fmt::Debug for Intset<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// A set of integers of its own memory. As in Redis, all integers are as wide as the widest that ever came in.
#[derive(Clone)]
pub struct IntsetBuf {
    /// A whole intset between any two calls.
    bytes: Vec<u8>,
}

impl IntsetBuf {
    /// The empty set.
    pub fn new() -> IntsetBuf {
        IntsetBuf { bytes: vec![Width::Two as u8, 0, 0, 0, 0, 0, 0, 0] }
    }

    /// What it is now, to be read.
    #[inline]
    pub fn as_intset(&self) -> Intset<'_> {
        Intset::trusted(&self.bytes)
    }

    /// The bytes to store.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Adds an integer. Whether it was not there yet.
    pub fn insert(&mut self, value: i64) -> bool {
        let Err(index) = self.as_intset().search(value) else {
            return false;
        };
        let needed = Width::of(value);
        if needed > self.as_intset().width {
            self.widen(needed);
        }
        let width = self.as_intset().width as usize;
        let at = HEADER_BYTES + index * width;
        self.bytes.splice(at..at, value.to_le_bytes().into_iter().take(width));
        self.set_len();
        true
    }

    /// Takes an integer out. Whether it was there.
    pub fn remove(&mut self, value: i64) -> bool {
        let Ok(index) = self.as_intset().search(value) else {
            return false;
        };
        let width = self.as_intset().width as usize;
        let at = HEADER_BYTES + index * width;
        self.bytes.drain(at..at + width);
        self.set_len();
        true
    }

    fn widen(&mut self, width: Width) {
        let old = self.as_intset();
        let mut bytes = Vec::with_capacity(HEADER_BYTES + (old.len() + 1) * width as usize);
        bytes.extend_from_slice(&self.bytes[..HEADER_BYTES]);
        bytes[0] = width as u8;
        for value in old.iter() {
            bytes.extend_from_slice(&value.to_le_bytes()[..width as usize]);
        }
        self.bytes = bytes;
    }

    fn set_len(&mut self) {
        let len = (self.bytes.len() - HEADER_BYTES) / usize::from(self.bytes[0]);
        let len = u32::try_from(len).expect("fewer than 2^32 integers");
        self.bytes[4..HEADER_BYTES].copy_from_slice(&len.to_le_bytes());
    }
}

impl Width {
    fn of(value: i64) -> Width {
        match value {
            -0x8000..=0x7FFF => Width::Two,
            -0x8000_0000..=0x7FFF_FFFF => Width::Four,
            _ => Width::Eight,
        }
    }
}

impl fmt::Debug for IntsetBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_intset().fmt(f)
    }
}

impl Default for IntsetBuf {
    fn default() -> Self {
        IntsetBuf::new()
    }
}

impl From<Intset<'_>> for IntsetBuf {
    fn from(intset: Intset<'_>) -> Self {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + intset.integers.len());
        bytes.extend_from_slice(&(intset.width as u32).to_le_bytes());
        bytes.extend_from_slice(&(intset.len() as u32).to_le_bytes());
        bytes.extend_from_slice(intset.integers);
        IntsetBuf { bytes }
    }
}

impl FromIterator<i64> for IntsetBuf {
    fn from_iter<I: IntoIterator<Item = i64>>(values: I) -> Self {
        let mut intset = IntsetBuf::new();
        for value in values {
            intset.insert(value);
        }
        intset
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn integers_are_as_wide_as_the_widest_that_ever_came_in() {
        let mut intset: IntsetBuf = [5, -1].into_iter().collect();
        assert_eq!(intset.bytes, b"\x02\0\0\0\x02\0\0\0\xFF\xFF\x05\0");
        assert!(intset.insert(0x8000) && !intset.insert(5));
        assert_eq!(intset.bytes, b"\x04\0\0\0\x03\0\0\0\xFF\xFF\xFF\xFF\x05\0\0\0\0\x80\0\0");
        assert!(intset.remove(0x8000) && intset.remove(-1) && !intset.remove(7));
        assert_eq!(intset.bytes, b"\x04\0\0\0\x01\0\0\0\x05\0\0\0");
    }

    #[test]
    fn what_is_no_intset_is_refused() {
        let refused = |bytes: &[u8]| Intset::check(bytes).unwrap_err();
        assert_eq!(refused(b""), IntsetError::Frame(0));
        assert_eq!(refused(b"\x03\0\0\0\0\0\0\0"), IntsetError::Frame(8));
        assert_eq!(refused(b"\x02\0\0\0\x02\0\0\0\x01\0"), IntsetError::Frame(10));
        assert_eq!(refused(b"\x08\0\0\0\0\0\0\x20"), IntsetError::Frame(8));
        assert_eq!(refused(b"\x02\0\0\0\x02\0\0\0\x01\0\x01\0"), IntsetError::Order(1));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn it_is_a_set(values in prop::collection::vec(prop_oneof![-9i64..9, -70000i64..70000, any::<i64>()], 0..40)) {
            let mut set = BTreeSet::new();
            let mut intset = IntsetBuf::new();
            for value in values {
                prop_assert_eq!(intset.insert(value), set.insert(value));
                if value % 3 == 0 {
                    prop_assert_eq!(intset.remove(value / 3), set.remove(&(value / 3)));
                }
                let checked = Intset::check(&intset.bytes).unwrap();
                prop_assert!(checked.iter().eq(set.iter().copied()));
                prop_assert!(checked.contains(value) == set.contains(&value));
                prop_assert_eq!(&IntsetBuf::from(checked).bytes, &intset.bytes);
            }
        }
    }
}
