//! The names and ports that clients are told for a node. Nodes never look these names up: only clients need to know them.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;

use anyhow::bail;
use dstore_node::Announced;
use serde::Deserialize;

use super::listen::ListenAddress;
use super::settings::Settings;

/// The longest name in the DNS.
const HOST_BYTES_MAX: usize = 253;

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

/// What is announced for each listener; none for its own address.
#[derive(Clone, Debug, PartialEq)]
pub struct AnnounceConfig {
    plain: Option<AnnouncedAddress>,
    tls: Option<AnnouncedAddress>,
}

impl AnnounceConfig {
    pub(super) fn resolve(settings: &Settings) -> anyhow::Result<AnnounceConfig> {
        let Settings { listen, announce, tls_listen, tls_announce, .. } = settings;
        if tls_announce.is_some() && tls_listen.is_none() {
            bail!("tls_announce has no effect without tls_listen");
        }
        if announce.is_some() && listen.is_none() && tls_listen.is_none() && settings.unixsocket.is_some() {
            bail!("announce has no effect on a node that has only unixsocket: give listen too");
        }
        let name_in = |listen: &Option<ListenAddress>| match listen.as_ref()? {
            ListenAddress::Name(host, _) => host.parse().ok(),
            ListenAddress::Socket(_) => None,
        };
        // The port of `announce` belongs to the plain listener, if there is one.
        let for_tls =
            announce.clone().map(|given| AnnouncedAddress { port: given.port.filter(|_| listen.is_none()), ..given });
        Ok(AnnounceConfig {
            plain: announce.clone().or_else(|| name_in(listen)),
            tls: tls_announce.clone().or(for_tls).or_else(|| name_in(tls_listen)),
        })
    }

    /// What a node announces whose listeners have these addresses.
    pub fn of(&self, plain: Option<SocketAddr>, tls: Option<SocketAddr>) -> Announced {
        let text = |given: &Option<AnnouncedAddress>, bound: Option<SocketAddr>| {
            let AnnouncedAddress { host, port } = given.as_ref()?;
            Some(format!("{host}:{}", port.map_or(bound?.port(), NonZeroU16::get)))
        };
        let (for_plain, for_tls) = (text(&self.plain, plain), text(&self.tls, tls));
        if plain.is_none() {
            return Announced { address: for_tls.unwrap_or_default(), tls: None };
        }
        let tls = tls.map(|bound| (bound, for_tls.unwrap_or_else(|| bound.to_string())));
        Announced { address: for_plain.unwrap_or_default(), tls }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is announced if the plain listener gets port 1, and that with TLS port 2.
    fn announced(text: &str) -> String {
        let settings: Settings = toml::from_str(&text.replace(", ", "\n")).unwrap();
        let bound = |listen: &Option<ListenAddress>, port| listen.as_ref().map(|_| ([127, 0, 0, 1], port).into());
        let config = AnnounceConfig::resolve(&settings).unwrap();
        let Announced { address, tls } = config.of(bound(&settings.listen, 1), bound(&settings.tls_listen, 2));
        format!("{address}|{}", tls.map(|(_, address)| address).unwrap_or_default())
    }

    #[test]
    fn a_node_announces_the_name_that_it_was_given() {
        assert_eq!(announced("listen = '127.0.0.1:0'"), "|");
        assert_eq!(announced("listen = 'n1:0'"), "n1:1|");
        assert_eq!(announced("tls_listen = 'n1:0'"), "n1:2|");
        assert_eq!(announced("listen = 'n1:0', tls_listen = '127.0.0.1:0'"), "n1:1|127.0.0.1:2");
        assert_eq!(announced("listen = 'n1:0', announce = '[::1]'"), "[::1]:1|");
        assert_eq!(announced("tls_listen = 'n1:0', announce = 'a:7'"), "a:7|");
        assert_eq!(announced("listen = 'n1:0', tls_listen = 'n1:0', announce = 'a:7'"), "a:7|a:2");
        assert_eq!(announced("listen = 'n1:0', tls_listen = 'n1:0', tls_announce = 'b:8'"), "n1:1|b:8");
    }

    #[test]
    fn an_address_that_clients_cannot_use_is_refused() {
        let long = "a".repeat(HOST_BYTES_MAX + 1);
        for bad in ["", "6379", ":1", "a:", "a:0", "a b", "a,b", "::1", "0.0.0.0", "[::]:1", "redis://a:1", &long] {
            assert!(bad.parse::<AnnouncedAddress>().is_err(), "{bad}");
        }
        assert!(AnnounceConfig::resolve(&toml::from_str("tls_announce = 'a'").unwrap()).is_err());
    }
}
