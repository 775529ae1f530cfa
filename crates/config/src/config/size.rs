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
        let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
        let scale: u64 = match text[digits.len()..].trim().to_ascii_lowercase().as_str() {
            "" | "b" => 1,
            "k" | "kb" | "ki" | "kib" => 1 << 10,
            "m" | "mb" | "mi" | "mib" => 1 << 20,
            "g" | "gb" | "gi" | "gib" => 1 << 30,
            "t" | "tb" | "ti" | "tib" => 1 << 40,
            unit => return Err(format!("`{unit}` is not a unit of size: use B, KiB, MiB, GiB or TiB")),
        };
        let digits = digits.trim_start().replace('_', "");
        // Without a unit, a point may separate thousands.
        let (whole, fraction) = digits.split_once('.').filter(|_| scale > 1).unwrap_or((&digits, ""));
        let number = format!("{whole}{fraction}").parse::<u64>().ok().zip(10u128.checked_pow(fraction.len() as u32));
        let (number, divisor) =
            number.ok_or_else(|| format!("`{text}` is not a size such as 4096, 64KiB or 1.5GiB"))?;
        (u128::from(number) * u128::from(scale) / divisor)
            .try_into()
            .map(ByteSize)
            .map_err(|_| format!("`{text}` is too large"))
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
