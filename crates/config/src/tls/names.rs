//! Finds the names and addresses that a certificate is valid for: its subject alternative names (RFC 5280 section 4.2.1.6).
//! Also finds the common name of its subject.

use std::net::IpAddr;

use bytes::Bytes;

use super::validity::{VERSION, element};

const EXTENSIONS: u8 = 0xa3;
/// The object identifier 2.5.29.17.
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];
/// The object identifier 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

/// The names in their order; `None` if the certificate is malformed.
pub(super) fn of(certificate: &[u8]) -> Option<Vec<String>> {
    let (_, fields, _) = element(element(certificate)?.1)?;
    let Some((_, extensions)) = elements(fields)?.into_iter().find(|(tag, _)| *tag == EXTENSIONS) else {
        return Some(Vec::new());
    };
    for (_, extension) in elements(element(extensions)?.1)? {
        // The mark of a critical extension may stand between the two.
        if let [(_, SUBJECT_ALT_NAME), .., (_, value)] = elements(extension)?[..] {
            return Some(elements(element(value)?.1)?.into_iter().filter_map(name).collect());
        }
    }
    Some(Vec::new())
}

/// The first common name (CN) of the subject; `None` if there is none, or the certificate is malformed.
pub(super) fn common_name(certificate: &[u8]) -> Option<Bytes> {
    let fields = elements(element(element(certificate)?.1)?.1)?;
    // The serial number, the algorithm, the issuer and the validity come first.
    let (_, subject) = fields.into_iter().filter(|(tag, _)| *tag != VERSION).nth(4)?;
    for (_, attributes) in elements(subject)? {
        for (_, attribute) in elements(attributes)? {
            if let [(_, COMMON_NAME), (_, name)] = elements(attribute)?[..] {
                return Some(Bytes::copy_from_slice(name));
            }
        }
    }
    None
}

/// Whether two texts name the same host. Case does not count, and an address has several spellings.
pub(super) fn is_same(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other) || one.parse::<IpAddr>().is_ok_and(|address| other.parse() == Ok(address))
}

fn name((tag, content): (u8, &[u8])) -> Option<String> {
    match tag {
        DNS_NAME => String::from_utf8(content.to_vec()).ok(),
        IP_ADDRESS => {
            let short = <[u8; 4]>::try_from(content).map(IpAddr::from);
            short.or_else(|_| <[u8; 16]>::try_from(content).map(IpAddr::from)).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

/// The tag and the content of each element.
fn elements(mut input: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut all = Vec::new();
    while !input.is_empty() {
        let (tag, content, rest) = element(input)?;
        all.push((tag, content));
        input = rest;
    }
    Some(all)
}
