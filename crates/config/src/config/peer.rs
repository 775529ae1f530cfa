//! [`PeerAddress`]: where other nodes reach a node.

use std::fmt;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, bail};
use dstore_net::Target;

/// Time for one of a name's several addresses to accept a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A node's address for peers, in the form that all nodes use: `host:port`, the host a name or an address.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerAddress {
    host: String,
    port: u16,
}

impl PeerAddress {
    /// The name or address.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The same port of another host.
    pub(super) fn with_host(&self, host: String) -> PeerAddress {
        PeerAddress { host, port: self.port }
    }

    /// The target for a connection.
    pub fn target(&self) -> Target {
        Target::Name(self.host.clone(), self.port)
    }

    /// The socket addresses that it resolves to. Blocks during the lookup.
    ///
    /// # Errors
    ///
    /// The name cannot be resolved.
    pub fn look_up(&self) -> std::io::Result<Vec<SocketAddr>> {
        let addresses = std::net::ToSocketAddrs::to_socket_addrs(&(self.host.as_str(), self.port))?;
        Ok(addresses.collect())
    }

    /// Those of its addresses that this machine has, each once. Blocks during the lookup.
    ///
    /// # Errors
    ///
    /// The name cannot be resolved.
    pub fn local_addresses(&self) -> std::io::Result<Vec<SocketAddr>> {
        let mut local = Vec::new();
        for address in self.look_up()? {
            if !local.contains(&address) && TcpListener::bind((address.ip(), 0)).is_ok() {
                local.push(address);
            }
        }
        Ok(local)
    }

    /// The address for a client that takes only one. A name may have both address families, of which only one works. Blocks.
    ///
    /// # Errors
    ///
    /// The name cannot be resolved, or has no address.
    pub fn address_to_dial(&self) -> std::io::Result<SocketAddr> {
        first_reachable(&self.look_up()?).ok_or_else(|| std::io::Error::other("the name has no address"))
    }
}

/// The last address is not tried: the caller's own connection will show its error.
fn first_reachable(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    let (last, others) = addresses.split_last()?;
    Some(*others.iter().find(|address| TcpStream::connect_timeout(address, PROBE_TIMEOUT).is_ok()).unwrap_or(last))
}

impl FromStr for PeerAddress {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<PeerAddress> {
        let text = text.trim();
        let parts = text.rsplit_once(':').with_context(|| format!("peer `{text}` has no port: write host:port"))?;
        let port: u16 = parts.1.parse().ok().filter(|port| *port != 0).with_context(|| {
            format!("peer `{text}` has no usable port: peers are told it in advance, so it is a number from 1 to 65535")
        })?;
        let bracketed = parts.0.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let host = bracketed.unwrap_or(parts.0);
        let literal = host.parse::<std::net::IpAddr>();
        let is_v6 = matches!(literal, Ok(std::net::IpAddr::V6(_)));
        if host.is_empty() || is_v6 != bracketed.is_some() || host.contains([':', ' ']) && !is_v6 {
            bail!("peer `{text}` has no usable host: write host:port, or [address]:port for IPv6");
        }
        if literal.is_ok_and(|address| address.is_unspecified()) {
            bail!("peer `{text}` is no address that others could connect to");
        }
        Ok(PeerAddress { host: host.to_owned(), port })
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (open, close) = if self.host.contains(':') { ("[", "]") } else { ("", "") };
        write!(f, "{open}{}{close}:{}", self.host, self.port)
    }
}

impl fmt::Debug for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_name_that_accepts_connections_is_dialled() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        // The local end of a connection: its port stays taken, and nothing listens there.
        let connection = TcpStream::connect(open).unwrap();
        let closed = connection.local_addr().unwrap();
        for addresses in [&[closed, open][..], &[open, closed], &[closed, open, closed]] {
            assert_eq!(first_reachable(addresses), Some(open));
        }
        assert_eq!((first_reachable(&[closed]), first_reachable(&[])), (Some(closed), None));
    }
}
