//! The source code of scripts: its limit, and [`sha1_hex`], its id.

/// Maximum size of source code.
pub(crate) const SOURCE_BYTES_MAX: usize = 4 << 20;

/// SHA-1 as lower-case hexadecimal digits: the id of a script.
pub fn sha1_hex(bytes: &[u8]) -> String {
    use sha1::Digest as _;
    use std::fmt::Write as _;
    sha1::Sha1::digest(bytes).iter().fold(String::with_capacity(40), |mut text, byte| {
        write!(text, "{byte:02x}").expect("strings take everything");
        text
    })
}
