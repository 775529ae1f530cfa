//! The source code of scripts: its limit, and [`sha1_hex`], its id.

/// Maximum size of source code.
pub(crate) const SOURCE_BYTES_MAX: usize = 4 << 20;

/// SHA-1 as lower-case hexadecimal digits: the id of a script.
pub fn sha1_hex(bytes: &[u8]) -> String {
    use sha1::Digest as _;
    let mut text = vec![0; 40];
    hex::encode_to_slice(sha1::Sha1::digest(bytes), &mut text).expect("SHA-1 has 20 bytes");
    String::from_utf8(text).expect("digits are ASCII")
}
