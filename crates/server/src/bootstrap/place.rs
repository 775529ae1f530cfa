//! [`Place`]: where other nodes reach this one, and the secret that they share.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use dstore_config::{ClusterConfig, PeerAddress, secrets};
use dstore_rpc::Secrets;

use super::report::Report;

/// Interval between lookups of a name that the DNS does not have yet.
const LOOK_UP_AGAIN: Duration = Duration::from_millis(500);

/// A node's address and secret.
#[derive(Debug)]
pub(super) struct Place {
    /// The address as other nodes use it; empty if there is none.
    pub(super) address: String,
    /// The local socket address.
    pub(super) listen: Option<SocketAddr>,
    /// The secrets for connections.
    pub(super) secrets: Secrets,
}

impl Place {
    /// The configured place, or else the previous one.
    pub(super) fn of(told: Option<&PeerAddress>, before: &str, config: &ClusterConfig) -> anyhow::Result<Place> {
        let address = match told {
            Some(address) => address.clone(),
            None if before.is_empty() => {
                return Ok(Place { address: String::new(), listen: None, secrets: secrets::draw()? });
            }
            None => before.parse()?,
        };
        let secrets = read_secrets(config)?;
        let listen = own_address(&address, config)
            .with_context(|| "where does this node listen for its peers? say so with --peer-listen HOST:PORT")?;
        Ok(Place { address: address.to_string(), listen: Some(listen), secrets })
    }
}

pub(super) fn read_secrets(config: &ClusterConfig) -> anyhow::Result<Secrets> {
    let Some(path) = &config.secret_file else {
        bail!("a node of a cluster needs its secret: give --cluster-secret-file FILE");
    };
    secrets::read(path)
}

/// The index of this node among the peers: the one that was configured, or the only one with an address of this machine.
pub(super) fn own_place(peers: &[PeerAddress], told: Option<&PeerAddress>) -> anyhow::Result<usize> {
    if let Some(told) = told {
        return peers.iter().position(|peer| peer == told).context("peer_listen was checked to be among the peers");
    }
    let local = wait_for_names(|| {
        let found = Vec::from_iter(peers.iter().map(local_address));
        let local = Vec::from_iter((0..peers.len()).filter(|place| matches!(found[*place], Ok(Some(_)))));
        // A name that is missing may be this node's.
        found.into_iter().find_map(Result::err).filter(|_| local.is_empty()).map_or(Ok(local), Err)
    });
    match local[..] {
        [own] => Ok(own),
        [] => {
            bail!("none of the peers has an address of this machine: name this node's own with --peer-listen")
        }
        _ => {
            let names: Vec<String> = local.iter().map(|place| peers[*place].to_string()).collect();
            bail!("{} are all addresses of this machine: name this node's own with --peer-listen", names.join(", "))
        }
    }
}

/// The local socket address for this node's peer address. Waits until the DNS has the name. Does not check whether the port is free.
pub(super) fn own_address(own: &PeerAddress, config: &ClusterConfig) -> anyhow::Result<SocketAddr> {
    let found = wait_for_names(|| match local_address(own)? {
        None if config.pod.is_some() => bail!("{own} still has the address of an earlier pod"),
        found => Ok(found),
    });
    found.with_context(|| format!("{own} is not an address of this machine"))
}

/// None if the peer is on another machine.
fn local_address(peer: &PeerAddress) -> anyhow::Result<Option<SocketAddr>> {
    Ok(peer.local_addresses().with_context(|| format!("cannot look up {peer}"))?.first().copied())
}

/// Listens on `first`, and on the other addresses that the name `own` has on this machine. Peers may know only some of them: the
/// hosts file of a pod has both address families, and the DNS may have one.
///
/// # Errors
///
/// `first` cannot be listened on. For the others, a warning is logged.
pub fn listen_at_name(
    own: &str,
    first: SocketAddr,
    mut listen: impl FnMut(SocketAddr) -> std::io::Result<()>,
) -> anyhow::Result<()> {
    listen(first).with_context(|| format!("cannot listen for peers on {first}"))?;
    let all = own.parse::<PeerAddress>()?.local_addresses().unwrap_or_default();
    for address in all.into_iter().filter(|address| *address != first) {
        if let Err(error) = listen(address) {
            tracing::warn!("cannot listen for peers on {address}, another address of {own}: {error}");
        }
    }
    Ok(())
}

fn wait_for_names<T>(look_up: impl Fn() -> anyhow::Result<T>) -> T {
    let mut report = Report::new("waiting for the DNS");
    loop {
        match look_up() {
            Ok(found) => return found,
            Err(why) => report.say(format!("{why:#}")),
        }
        std::thread::sleep(LOOK_UP_AGAIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_knows_its_place_or_is_told_it() {
        let peers = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<PeerAddress>>();
        // Addresses reserved for documentation: no machine has them.
        let apart = peers(&["198.51.100.1:1", "127.0.0.1:1", "198.51.100.2:1"]);
        assert_eq!(own_place(&apart, None).unwrap(), 1);
        assert_eq!(own_place(&apart, Some(&apart[2])).unwrap(), 2);
        let together = peers(&["127.0.0.1:1", "127.0.0.1:2"]);
        assert!(own_place(&together, None).unwrap_err().to_string().contains("127.0.0.1:1, 127.0.0.1:2 are all"));
        let elsewhere = peers(&["198.51.100.1:1", "198.51.100.2:1"]);
        assert!(own_place(&elsewhere, None).unwrap_err().to_string().contains("--peer-listen"));
    }
}
