//! Listen addresses in the settings.

use std::fmt;
use std::net::{SocketAddr, ToSocketAddrs};
use std::str::FromStr;

use anyhow::Context;
use serde::Deserialize;

/// `host:port`, the host a name or an address; port 0 selects a free port.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(try_from = "String")]
pub enum ListenAddress {
    /// An address.
    Socket(SocketAddr),
    /// A name that is resolved when the node starts, and a port.
    Name(String, u16),
}

impl ListenAddress {
    /// Resolves the address. Blocks during the lookup. An IPv4 address is preferred: clients try 127.0.0.1 by default.
    ///
    /// # Errors
    ///
    /// The name cannot be resolved. `setting` is the name of the setting, for the message.
    pub fn look_up(&self, setting: &str) -> anyhow::Result<SocketAddr> {
        let (host, port) = match self {
            ListenAddress::Socket(address) => return Ok(*address),
            ListenAddress::Name(host, port) => (host.as_str(), *port),
        };
        let found =
            (host, port).to_socket_addrs().with_context(|| format!("{setting} {self}: cannot look up {host}"))?;
        let found: Vec<SocketAddr> = found.collect();
        let best = found.iter().find(|address| address.is_ipv4()).or(found.first());
        best.copied().with_context(|| format!("{setting} {self}: {host} has no address"))
    }
}

impl From<SocketAddr> for ListenAddress {
    fn from(address: SocketAddr) -> ListenAddress {
        ListenAddress::Socket(address)
    }
}

impl FromStr for ListenAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<ListenAddress, String> {
        if let Ok(address) = text.parse() {
            return Ok(ListenAddress::Socket(address));
        }
        let parts = text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        match parts {
            Some((host, port)) if !host.is_empty() && !host.contains([':', '[', ']', ' ']) => {
                Ok(ListenAddress::Name(host.to_owned(), port))
            }
            _ => Err(format!("`{text}` is no address to listen on: write host:port, or [address]:port for IPv6")),
        }
    }
}

impl TryFrom<String> for ListenAddress {
    type Error = String;

    fn try_from(text: String) -> Result<ListenAddress, String> {
        text.parse()
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ListenAddress::Socket(address) => address.fmt(f),
            ListenAddress::Name(host, port) => write!(f, "{host}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_listens_on_addresses_and_on_names() {
        let look_up = |text: &str| text.parse::<ListenAddress>().unwrap().look_up("listen").unwrap().to_string();
        assert_eq!(look_up("127.0.0.1:0"), "127.0.0.1:0");
        assert_eq!(look_up("[::1]:6379"), "[::1]:6379");
        assert_eq!(look_up("localhost:6379"), "127.0.0.1:6379");
        for bad in ["localhost", "6379", ":6379", "::1:6379", "a b:1", "a:70000", "a:"] {
            assert!(bad.parse::<ListenAddress>().unwrap_err().contains("write host:port"), "{bad}");
        }
    }

    #[test]
    fn a_name_that_nobody_knows_is_named_with_its_setting() {
        let unknown: ListenAddress = "no-such-host.invalid:1".parse().unwrap();
        let error = unknown.look_up("admin_listen").unwrap_err().to_string();
        assert_eq!(error, "admin_listen no-such-host.invalid:1: cannot look up no-such-host.invalid");
    }
}
