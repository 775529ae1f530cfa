//! Finds the end of a certificate's validity. `rustls` checks it but does not tell it.
//! `x509-parser` would add ten crates to the build, one of them in a second version.
//!
//! Certificate (X.509, RFC 5280 section 4.1): a sequence whose first element is a sequence of version (optional), serial number,
//! algorithm, issuer, validity and more. The validity is a sequence of two times.

use jiff::civil::{DateTime, date};

pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// When the certificate expires, in seconds since 1970; `None` if it is malformed.
pub(super) fn not_after(certificate: &[u8]) -> Option<u64> {
    let (_, certificate, _) = element(certificate)?;
    let (_, mut fields, _) = element(certificate)?;
    if fields.first() == Some(&VERSION) {
        fields = element(fields)?.2;
    }
    for _ in ["serial number", "algorithm", "issuer"] {
        fields = element(fields)?.2;
    }
    let (tag, validity, _) = element(fields)?;
    let (tag_of_time, time, _) = element(element(validity)?.2)?;
    (tag == SEQUENCE).then(|| seconds(tag_of_time, time))?
}

/// The first DER element of `input`: its tag, its content, and what follows it.
pub(super) fn element(input: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, first], rest) = input.split_first_chunk()?;
    let (length, rest) = if first < 0x80 {
        (usize::from(first), rest)
    } else {
        let (digits, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
        let length = digits.iter().try_fold(0usize, |sum, digit| sum.checked_mul(256)?.checked_add((*digit).into()));
        (length?, rest)
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((tag, content, rest))
}

/// A time such as `301231235959Z`, or `20301231235959Z`.
fn seconds(tag: u8, text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?;
    let century = match tag {
        UTC_TIME if text < "50" => "20",
        UTC_TIME => "19",
        GENERALIZED_TIME => "",
        _ => return None,
    };
    // A certificate that never expires ends on the last day of 9999, which is beyond the range of `jiff::Timestamp`.
    let time = DateTime::strptime("%Y%m%d%H%M%SZ", format!("{century}{text}")).ok()?;
    time.duration_since(date(1970, 1, 1).into()).as_secs().try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn the_end_is_found_in_certificates_of_any_age_and_damage_is_none() {
        let key = KeyPair::generate().unwrap();
        let names = vec!["a-name-that-makes-the-certificate-longer.example".to_owned(); 20];
        for seconds in [0, 951_782_400, 951_868_800, 1_798_761_599, 2_524_607_999, 2_524_608_000, 7_258_118_399] {
            let mut params = CertificateParams::new(names.clone()).unwrap();
            params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
            let certificate = params.self_signed(&key).unwrap();
            assert_eq!(not_after(certificate.der()), Some(seconds));
            for length in 0..200 {
                assert_eq!(not_after(&certificate.der()[..length]), None);
            }
        }
        assert_eq!(seconds(GENERALIZED_TIME, b"99991231235959Z"), Some(253_402_300_799));
        assert_eq!(seconds(UTC_TIME, b"300230"), None);
        assert_eq!(seconds(UTC_TIME, b"309930000000Z"), None);
    }
}
