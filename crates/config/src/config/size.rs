//! Sizes in bytes in the settings.

use std::fmt;
use std::num::TryFromIntError;
use std::str::FromStr;

use serde::Deserialize;

/// A number of bytes, written `4096`, `64KiB`, `1.5GiB` or `4Gi`.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(try_from = "ByteSizeForm")]
pub struct ByteSize(pub u64);

pub(super) const fn mib(count: u64) -> ByteSize {
    ByteSize(count << 20)
}

pub(super) const fn tib(count: u64) -> ByteSize {
    ByteSize(count << 40)
}

impl TryFrom<ByteSize> for usize {
    type Error = TryFromIntError;

    fn try_from(size: ByteSize) -> Result<usize, TryFromIntError> {
        size.0.try_into()
    }
}

/// The two forms of a size in TOML: an integer, or a string with a unit.
#[derive(Deserialize)]
#[serde(untagged, expecting = "write a size such as 4096, \"64KiB\" or \"1.5GiB\"")]
enum ByteSizeForm {
    Plain(u64),
    Text(String),
}

impl TryFrom<ByteSizeForm> for ByteSize {
    type Error = String;

    fn try_from(form: ByteSizeForm) -> Result<ByteSize, String> {
        match form {
            ByteSizeForm::Plain(bytes) => Ok(ByteSize(bytes)),
            ByteSizeForm::Text(text) => text.parse(),
        }
    }
}

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<ByteSize, String> {
        // All units are powers of 1024 here, but `bytesize` takes `GB` for a power of ten.
        let mut binary = text.trim().to_ascii_lowercase().trim_end_matches('b').replace('_', "");
        if binary.ends_with(['k', 'm', 'g', 't', 'p', 'e']) {
            binary.push('i');
        }
        // Without a unit, a point may separate thousands.
        let is_ambiguous = binary.contains('.') && !binary.ends_with('i');
        match binary.parse::<bytesize::ByteSize>().ok().filter(|_| !is_ambiguous).map(|size| size.as_u64()) {
            None => Err(format!("`{text}` is not a size such as 4096, 64KiB or 1.5GiB")),
            // The parser saturates.
            Some(u64::MAX) => Err(format!("`{text}` is too large")),
            Some(bytes) => Ok(ByteSize(bytes)),
        }
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
        match units.iter().find(|(scale, _)| self.0 >= *scale && self.0.is_multiple_of(*scale)) {
            Some((scale, unit)) => write!(f, "{}{unit}", self.0 / scale),
            None => write!(f, "{}B", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_and_without_units() {
        assert_eq!("4096".parse(), Ok(ByteSize(4096)));
        assert_eq!("64KiB".parse(), Ok(ByteSize(65536)));
        assert_eq!("2 GiB".parse(), Ok(ByteSize(2 << 30)));
        assert_eq!("512mb".parse(), Ok(ByteSize(512 << 20)));
        for text in ["1G", "1gb", "1 GB", "1_024m", "1073741824 B"] {
            assert_eq!(text.parse(), Ok(ByteSize(1 << 30)), "{text}");
        }
        assert_eq!("4Gi".parse(), Ok(ByteSize(4 << 30)));
        assert_eq!("1.5GiB".parse(), Ok(ByteSize(3 << 29)));
        ["1,5GiB", "1.024", "1.2.3k", "-1k"]
            .iter()
            .for_each(|text| assert!(text.parse::<ByteSize>().is_err(), "{text}"));
        assert!("12 parsecs".parse::<ByteSize>().is_err());
        assert!("".parse::<ByteSize>().is_err());
        assert!("99999999999TiB".parse::<ByteSize>().is_err());
        assert_eq!(ByteSize(64 << 20).to_string(), "64MiB");
        assert_eq!(ByteSize(1025).to_string(), "1025B");
    }
}
