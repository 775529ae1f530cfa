//! The source code of scripts: its limit, and [`sha1_hex`], its id.

/// Maximum size of source code.
pub(crate) const SOURCE_BYTES_MAX: usize = 4 << 20;

/// SHA-1 as lower-case hexadecimal digits: the id of a script.
pub fn sha1_hex(bytes: &[u8]) -> String {
    use sha1::Digest as _;
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut text = vec![0; 40];
    for (pair, byte) in text.chunks_exact_mut(2).zip(sha1::Sha1::digest(bytes)) {
        (pair[0], pair[1]) = (DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]);
    }
    String::from_utf8(text).expect("digits are ASCII")
}
