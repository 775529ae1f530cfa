//! [`AnnouncedAddress`]: an address for clients in the settings.

use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU16;
use std::str::FromStr;

use serde::Deserialize;

/// The longest name in the DNS.
pub(super) const HOST_BYTES_MAX: usize = 253;

/// `host` or `host:port`.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(try_from = "String")]
pub struct AnnouncedAddress {
    /// In brackets if it is an IPv6 address.
    pub(super) host: String,
    /// None for the listener's port.
    pub(super) port: Option<NonZeroU16>,
}

impl FromStr for AnnouncedAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<AnnouncedAddress, String> {
        let wrong = || format!("`{text}` is no address for clients: write host or host:port, with [address] for IPv6");
        let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| wrong())?)),
            None => (text, None),
        };
        let is_usable = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) => address.parse::<Ipv6Addr>().is_ok_and(|address| !address.is_unspecified()),
            None => {
                host.len() <= HOST_BYTES_MAX
                    && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
                    && !host.bytes().all(|byte| byte.is_ascii_digit())
                    && !host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
            }
        };
        is_usable.then(|| AnnouncedAddress { host: host.to_owned(), port }).ok_or_else(wrong)
    }
}

impl TryFrom<String> for AnnouncedAddress {
    type Error = String;

    fn try_from(text: String) -> Result<AnnouncedAddress, String> {
        text.parse()
    }
}
