//! Checks that the node's listen addresses are free, and that its configured peers are reachable and agree on version
//! and time.
//!
//! Peers are probed in parallel under one deadline, so a hung peer cannot block the report.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dstore_client::access::Credentials;
use dstore_client::info::NodeInfo;
use dstore_config::data_dir::DataDir;
use dstore_config::{Config, PeerAddress, ports, socket_file};
use dstore_resp::Reply;
use dstore_resp_client::Login;

use super::CheckResult;

/// Timeout of each request to a peer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The deadline for probing all peers. A peer that takes longer is reported as unreachable.
const PEER_PROBES_TIMEOUT: Duration = Duration::from_secs(4);
/// Clock skew above this limit is reported as critical. A node does not act as a leader if its clock differs this much from the clocks of
/// most other nodes.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);
/// Clock skew above this threshold causes a warning: synchronized clocks differ by much less.
const CLOCK_SKEW_WARNING: Duration = Duration::from_millis(100);

/// The result of probing one peer.
#[derive(Clone, Debug, PartialEq)]
struct PeerProbe {
    address: String,
    /// The peer's version and clock skew, or why the peer is unreachable.
    state: Result<PeerInfo, String>,
}

/// Another node's software version and clock skew. Each is `None` if it cannot be queried, as when the node rejects the login.
#[derive(Clone, Debug, Default, PartialEq)]
struct PeerInfo {
    version: Option<String>,
    /// The difference between the peer's clock and the local clock.
    clock_skew: Option<Duration>,
}

/// The results of probing all configured peers.
pub(super) struct PeerProbes(Vec<PeerProbe>);

/// Probes all configured peers in parallel.
pub(super) fn probe_peers(config: &Config) -> PeerProbes {
    let own = own_peer_address(config);
    let named = config.cluster.peers.iter().chain(&config.cluster.join);
    let others: BTreeSet<&PeerAddress> = named.filter(|peer| Some(*peer) != own.as_ref()).collect();
    let credentials = Credentials {
        login: Login { user: None, password: config.requirepass.as_ref().map(|password| password.reveal().into()) },
        ..Credentials::default()
    };
    let (tell, answers) = channel();
    for address in &others {
        let (address, credentials, tell) = (address.to_string(), credentials.clone(), tell.clone());
        // Never join the thread, because the probe may hang.
        let _ = std::thread::Builder::new().name("peer".to_owned()).spawn(move || {
            let state = probe_peer(&address, &credentials);
            tell.send(PeerProbe { address, state })
        });
    }
    drop(tell);
    let until = Instant::now() + PEER_PROBES_TIMEOUT;
    let next = || answers.recv_timeout(until.saturating_duration_since(Instant::now())).ok();
    let mut peers: Vec<PeerProbe> = std::iter::from_fn(next).collect();
    for address in others.iter().map(ToString::to_string) {
        if peers.iter().all(|peer| peer.address != address) {
            peers.push(PeerProbe { address, state: Err("no answer in time".to_owned()) });
        }
    }
    peers.sort_by(|a, b| a.address.cmp(&b.address));
    PeerProbes(peers)
}

/// Queries the version and clock skew of the node with this peer address.
fn probe_peer(address: &str, credentials: &Credentials) -> Result<PeerInfo, String> {
    let plain = Credentials::default();
    let mut client = plain.connect(address, REPLY_TIMEOUT).map_err(|error| without_errno(&format!("{error:#}")))?;
    // A peer port answers PING with an error that names the node's client port.
    let Some(error) = client.call(&["PING"]).err() else { return Err("another program answers".to_owned()) };
    let Some(address) = ports::meant(address, &error.to_string()) else { return Ok(PeerInfo::default()) };
    let version = NodeInfo::fetch(&address, credentials, REPLY_TIMEOUT).ok().map(|info| info.version);
    Ok(PeerInfo { version, clock_skew: measure_clock_skew(&address, credentials) })
}

/// Measures with TIME how far the clock of the node at `address` differs from the local clock. The result is a lower bound, because it
/// excludes any difference that the network round trip could explain.
fn measure_clock_skew(address: &str, credentials: &Credentials) -> Option<Duration> {
    let mut client = credentials.connect(address, REPLY_TIMEOUT).ok()?;
    credentials.log_in(&mut client).ok()?;
    let date = || SystemTime::now().duration_since(UNIX_EPOCH).ok();
    let before = date()?;
    let Reply::Array(parts) = client.call(&["TIME"]).ok()? else { return None };
    let after = date()?;
    let number = |place: usize| match parts.get(place)? {
        Reply::Bulk(text) => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    };
    let theirs = Duration::from_secs(number(0)?) + Duration::from_micros(number(1)?);
    Some(before.saturating_sub(theirs).max(theirs.saturating_sub(after)))
}

/// The error's message without the suffix "(os error N)".
fn without_errno(error: &str) -> String {
    error.split(" (os error").next().unwrap_or(error).to_owned()
}

/// This node's peer address: `peer_listen`, or else the entry of `peers` whose IP address is local.
fn own_peer_address(config: &Config) -> Option<PeerAddress> {
    let is_ours = |peer: &&PeerAddress| {
        let sockets = peer.look_up().unwrap_or_default();
        sockets.iter().any(|socket| TcpListener::bind(SocketAddr::new(socket.ip(), 0)).is_ok())
    };
    config.cluster.peer_listen.clone().or_else(|| config.cluster.peers.iter().find(is_ours).cloned())
}

/// Checks that the node's listen addresses are free, and evaluates the probes of its peers.
pub(super) fn run_checks(config: &Config, peers: &PeerProbes, version: &str) -> Vec<CheckResult> {
    let tls = config.tls.as_ref().and_then(|tls| tls.listen);
    let own = own_peer_address(config).and_then(|peer| peer.look_up().ok()?.into_iter().next());
    let runs = DataDir::is_in_use(&config.data_dir);
    let addresses = [config.listen, tls, own, config.admin_listen];
    let mut results: Vec<CheckResult> =
        addresses.into_iter().flatten().map(|address| check_listen_address(address, runs)).collect();
    results.extend(config.socket.as_ref().map(|socket| check_unix_socket_path(&socket.path, runs)));
    results.extend(peers.0.iter().map(check_peer));
    results.extend(check_versions(&peers.0, version));
    results
}

fn check_unix_socket_path(path: &Path, runs: bool) -> CheckResult {
    const CHECK_NAME: &str = "address";
    let (shown, directory) = (path.display(), path.parent().unwrap_or(path));
    let may_create = |_| Ok(rustix::fs::access(directory, rustix::fs::Access::WRITE_OK)?);
    match socket_file::is_stale(path).and_then(may_create) {
        Ok(()) => CheckResult::good(CHECK_NAME, format!("{shown} is free")),
        Err(error) if error.kind() == ErrorKind::AddrInUse && runs => {
            CheckResult::good(CHECK_NAME, format!("{shown} is in use, and so is the data directory: the node runs"))
        }
        Err(error) => {
            let advice = "give unixsocket a free path in a directory that this user may write to";
            CheckResult::critical(CHECK_NAME, format!("{shown}: {}", without_errno(&error.to_string())), advice)
        }
    }
}

fn check_listen_address(address: SocketAddr, runs: bool) -> CheckResult {
    const CHECK_NAME: &str = "address";
    match TcpListener::bind(address) {
        Ok(_) => CheckResult::good(CHECK_NAME, format!("{address} is free")),
        Err(error) if error.kind() == ErrorKind::AddrInUse && runs => {
            CheckResult::good(CHECK_NAME, format!("{address} is in use, and so is the data directory: the node runs"))
        }
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            let advice = format!(
                "stop the program that listens there (ss -ltnp 'sport = {}'), or choose another port",
                address.port()
            );
            CheckResult::critical(CHECK_NAME, format!("{address} is in use"), advice)
        }
        Err(error) => {
            let advice = "use an address of this machine (ip address), and a port that this user may listen on";
            CheckResult::critical(CHECK_NAME, format!("{address}: {}", without_errno(&error.to_string())), advice)
        }
    }
}

fn check_peer(PeerProbe { address, state }: &PeerProbe) -> CheckResult {
    const CHECK_NAME: &str = "peer";
    match state {
        Err(error) => {
            let advice = format!(
                "{address} must be reachable from here: start the node there, and let firewalls pass this port in both directions"
            );
            CheckResult::warning(CHECK_NAME, format!("{address}: {error}"), advice)
        }
        Ok(PeerInfo { clock_skew: Some(apart), .. }) if *apart > CLOCK_SKEW_WARNING => {
            let found = format!("{address} answers; its clock differs by {} ms", apart.as_millis());
            let advice = "synchronise the clocks of all machines (chrony): a node that is 2 s away from the others does not lead";
            if *apart > CLOCK_SKEW_MAX {
                CheckResult::critical(CHECK_NAME, found, advice)
            } else {
                CheckResult::warning(CHECK_NAME, found, advice)
            }
        }
        Ok(PeerInfo { version: Some(version), .. }) => {
            CheckResult::good(CHECK_NAME, format!("{address} answers, version {version}"))
        }
        Ok(_) => CheckResult::good(CHECK_NAME, format!("{address} answers")),
    }
}

/// Warns if any peer runs a different version than this binary.
fn check_versions(peers: &[PeerProbe], ours: &str) -> Option<CheckResult> {
    let told = peers.iter().filter_map(|peer| Some((&*peer.address, peer.state.as_ref().ok()?.version.as_deref()?)));
    let others: Vec<String> = told
        .filter(|(_, version)| *version != ours)
        .map(|(address, version)| format!("{version} at {address}"))
        .collect();
    if others.is_empty() {
        return None;
    }
    let found = format!("{ours} here, {}", others.join(", "));
    let advice = "neighbouring versions work together, but new commands wait for the last upgrade: bring all nodes to one version, one after the other";
    Some(CheckResult::warning("versions", found, advice))
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    fn peer(version: &str, apart_ms: u64) -> PeerProbe {
        let told = PeerInfo { version: Some(version.to_owned()), clock_skew: Some(Duration::from_millis(apart_ms)) };
        PeerProbe { address: "a:1".to_owned(), state: Ok(told) }
    }

    #[test]
    fn an_address_is_free_or_used_by_the_node_or_by_another_program() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        assert_eq!(check_listen_address(address, true).verdict, Severity::Good);
        assert_eq!(check_listen_address(address, false).verdict, Severity::Critical);
        drop(taken);
        assert_eq!(check_listen_address(address, false).verdict, Severity::Good);
        // 192.0.2.1 is reserved for documentation, so it cannot be bound.
        assert!(check_listen_address("192.0.2.1:1".parse().unwrap(), false).advice.contains("ip address"));
    }

    #[test]
    fn clocks_and_versions_of_others_are_compared() {
        let ours = "1.2.3";
        let verdicts = [10, 500, 2500].map(|ms| check_peer(&peer(ours, ms)).verdict);
        assert_eq!(verdicts, [Severity::Good, Severity::Warning, Severity::Critical]);
        assert_eq!(check_versions(&[peer(ours, 0)], ours), None);
        assert_eq!(check_versions(&[peer("9.9", 0)], ours).unwrap().found, format!("{ours} here, 9.9 at a:1"));
    }

    #[test]
    fn another_program_is_not_taken_for_a_node() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        assert_eq!(probe_peer(&address, &Credentials::default()), Ok(PeerInfo::default()));
        drop(silent);
        assert!(probe_peer(&address, &Credentials::default()).unwrap_err().contains("refused"));
    }
}
