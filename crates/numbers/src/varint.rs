//! Varints (unsigned LEB128): seven bits in each byte, the lowest first. The top bit is set in every byte but the last.
//!
//! The readers drop bits that do not fit their type, and never panic on damaged input.

/// Passes each byte of a number's varint to `push`.
#[inline]
pub fn encode_varint(mut number: u64, mut push: impl FnMut(u8)) {
    while number >= 0x80 {
        push(number as u8 | 0x80);
        number >>= 7;
    }
    push(number as u8);
}

/// Appends a varint.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, number: impl Into<u64>) {
    encode_varint(number.into(), |byte| out.push(byte));
}

/// Takes a varint from the front of `bytes`; `None` if it is truncated or longer than ten bytes.
#[inline]
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    // Most numbers are small.
    if let [byte, rest @ ..] = *bytes
        && *byte < 0x80
    {
        *bytes = rest;
        return Some(u64::from(*byte));
    }
    take::<10>(bytes)
}

/// Takes a varint from the front of `bytes`; `None` if it is truncated or longer than five bytes.
#[inline]
pub fn take_varint_u32(bytes: &mut &[u8]) -> Option<u32> {
    take::<5>(bytes).map(|number| number as u32)
}

#[inline]
fn take<const BYTES_MAX: u32>(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for at in 0..BYTES_MAX {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7F) << (7 * at);
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_their_known_bytes() {
        let known: [(u64, &[u8]); _] = [
            (0, &[0]),
            (127, &[0x7F]),
            (128, &[0x80, 1]),
            (624_485, &[0xE5, 0x8E, 0x26]),
            (u32::MAX.into(), &[0xFF, 0xFF, 0xFF, 0xFF, 0x0F]),
            (u64::MAX, &[0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 1]),
        ];
        for (number, bytes) in known {
            let mut out = Vec::new();
            put_varint(&mut out, number);
            assert_eq!(out, bytes);
            out.push(7);
            let mut rest = &out[..];
            assert_eq!(take_varint(&mut rest), Some(number));
            assert_eq!(rest, [7]);
            assert_eq!(take_varint_u32(&mut &out[..]), u32::try_from(number).ok());
        }
    }

    #[test]
    fn truncated_and_overlong_varints_are_refused() {
        let overlong = [[0x80; 10].as_slice(), &[0]].concat();
        for len in 0..=overlong.len() {
            assert_eq!(take_varint(&mut &overlong[..len]), None);
            assert_eq!(take_varint_u32(&mut &overlong[..len]), None);
        }
    }
}
