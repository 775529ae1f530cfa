//! The network: whether the node's addresses are free, and the other nodes of its configuration answer, with which version and
//! clock.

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
use dstore_import::Login;
use dstore_resp::Reply;

use super::Finding;

/// Time for each question to another node.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Nodes that have not answered all questions by then are given up.
const TIMEOUT: Duration = Duration::from_secs(4);
/// A node whose clock differs by more from those of most others does not lead.
const CLOCKS_APART_MAX: Duration = Duration::from_secs(2);
/// Synchronised clocks are much closer.
const CLOCKS_APART_USUAL: Duration = Duration::from_millis(100);

/// What is known of another node.
#[derive(Clone, Debug, PartialEq)]
struct Peer {
    address: String,
    /// An error if it cannot be reached.
    state: Result<Told, String>,
}

/// What a node says. Nothing, if it does not let us in.
#[derive(Clone, Debug, Default, PartialEq)]
struct Told {
    version: Option<String>,
    /// How far its clock differs from ours.
    clock_apart: Option<Duration>,
}

/// What the other nodes of the configuration say.
pub(super) struct Peers(Vec<Peer>);

/// Asks all other nodes of the configuration at the same time.
pub(super) fn ask_peers(config: &Config) -> Peers {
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
        // A thread that hangs ends with the process.
        let _ = std::thread::Builder::new().name("peer".to_owned()).spawn(move || {
            let state = ask(&address, &credentials);
            tell.send(Peer { address, state })
        });
    }
    drop(tell);
    let until = Instant::now() + TIMEOUT;
    let next = || answers.recv_timeout(until.saturating_duration_since(Instant::now())).ok();
    let mut peers: Vec<Peer> = std::iter::from_fn(next).collect();
    for address in others.iter().map(ToString::to_string) {
        if peers.iter().all(|peer| peer.address != address) {
            peers.push(Peer { address, state: Err("no answer in time".to_owned()) });
        }
    }
    peers.sort_by(|a, b| a.address.cmp(&b.address));
    Peers(peers)
}

/// Asks one node, which is known by its address for peers.
fn ask(address: &str, credentials: &Credentials) -> Result<Told, String> {
    let plain = Credentials::default();
    let mut client = plain.connect(address, ANSWER_WITHIN).map_err(|error| brief(&format!("{error:#}")))?;
    // The port for nodes names the one for clients.
    let Some(error) = client.call(&["PING"]).err() else { return Err("another program answers".to_owned()) };
    let Some(address) = ports::meant(address, &error.to_string()) else { return Ok(Told::default()) };
    let version = NodeInfo::ask(&address, credentials, ANSWER_WITHIN).ok().map(|info| info.version);
    Ok(Told { version, clock_apart: clock_apart(&address, credentials) })
}

/// How far the node's clock differs from ours, at least.
fn clock_apart(address: &str, credentials: &Credentials) -> Option<Duration> {
    let mut client = credentials.connect(address, ANSWER_WITHIN).ok()?;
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

/// An error without the system's error number.
fn brief(error: &str) -> String {
    error.split(" (os error").next().unwrap_or(error).to_owned()
}

/// The address for peers of this machine: given, or the one of `peers` that can be listened on.
fn own_peer_address(config: &Config) -> Option<PeerAddress> {
    let is_ours = |peer: &&PeerAddress| {
        let sockets = peer.look_up().unwrap_or_default();
        sockets.iter().any(|socket| TcpListener::bind(SocketAddr::new(socket.ip(), 0)).is_ok())
    };
    config.cluster.peer_listen.clone().or_else(|| config.cluster.peers.iter().find(is_ours).cloned())
}

/// The node's own addresses, and the other nodes.
pub(super) fn look(config: &Config, peers: &Peers, version: &str) -> Vec<Finding> {
    let tls = config.tls.as_ref().and_then(|tls| tls.listen);
    let own = own_peer_address(config).and_then(|peer| peer.look_up().ok()?.into_iter().next());
    let runs = DataDir::is_in_use(&config.data_dir);
    let addresses = [config.listen, tls, own, config.admin_listen];
    let mut findings: Vec<Finding> =
        addresses.into_iter().flatten().map(|address| judge_address(address, runs)).collect();
    findings.extend(config.socket.as_ref().map(|socket| judge_socket(&socket.path, runs)));
    findings.extend(peers.0.iter().map(judge_peer));
    findings.extend(judge_versions(&peers.0, version));
    findings
}

fn judge_socket(path: &Path, runs: bool) -> Finding {
    const WHAT: &str = "address";
    let (shown, directory) = (path.display(), path.parent().unwrap_or(path));
    let may_create = |_| Ok(rustix::fs::access(directory, rustix::fs::Access::WRITE_OK)?);
    match socket_file::is_stale(path).and_then(may_create) {
        Ok(()) => Finding::good(WHAT, format!("{shown} is free")),
        Err(error) if error.kind() == ErrorKind::AddrInUse && runs => {
            Finding::good(WHAT, format!("{shown} is in use, and so is the data directory: the node runs"))
        }
        Err(error) => {
            let advice = "give unixsocket a free path in a directory that this user may write to";
            Finding::wrong(WHAT, format!("{shown}: {}", brief(&error.to_string())), advice)
        }
    }
}

fn judge_address(address: SocketAddr, runs: bool) -> Finding {
    const WHAT: &str = "address";
    match TcpListener::bind(address) {
        Ok(_) => Finding::good(WHAT, format!("{address} is free")),
        Err(error) if error.kind() == ErrorKind::AddrInUse && runs => {
            Finding::good(WHAT, format!("{address} is in use, and so is the data directory: the node runs"))
        }
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            let advice = format!(
                "stop the program that listens there (ss -ltnp 'sport = {}'), or choose another port",
                address.port()
            );
            Finding::wrong(WHAT, format!("{address} is in use"), advice)
        }
        Err(error) => {
            let advice = "use an address of this machine (ip address), and a port that this user may listen on";
            Finding::wrong(WHAT, format!("{address}: {}", brief(&error.to_string())), advice)
        }
    }
}

fn judge_peer(Peer { address, state }: &Peer) -> Finding {
    const WHAT: &str = "peer";
    match state {
        Err(error) => {
            let advice = format!(
                "{address} must be reachable from here: start the node there, and let firewalls pass this port in both directions"
            );
            Finding::fair(WHAT, format!("{address}: {error}"), advice)
        }
        Ok(Told { clock_apart: Some(apart), .. }) if *apart > CLOCKS_APART_USUAL => {
            let found = format!("{address} answers; its clock differs by {} ms", apart.as_millis());
            let advice = "synchronise the clocks of all machines (chrony): a node that is 2 s away from the others does not lead";
            if *apart > CLOCKS_APART_MAX {
                Finding::wrong(WHAT, found, advice)
            } else {
                Finding::fair(WHAT, found, advice)
            }
        }
        Ok(Told { version: Some(version), .. }) => Finding::good(WHAT, format!("{address} answers, version {version}")),
        Ok(_) => Finding::good(WHAT, format!("{address} answers")),
    }
}

/// Versions that differ, among the other nodes and this program.
fn judge_versions(peers: &[Peer], ours: &str) -> Option<Finding> {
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
    Some(Finding::fair("versions", found, advice))
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    fn peer(version: &str, apart_ms: u64) -> Peer {
        let told = Told { version: Some(version.to_owned()), clock_apart: Some(Duration::from_millis(apart_ms)) };
        Peer { address: "a:1".to_owned(), state: Ok(told) }
    }

    #[test]
    fn an_address_is_free_or_used_by_the_node_or_by_another_program() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        assert_eq!(judge_address(address, true).verdict, Verdict::Good);
        assert_eq!(judge_address(address, false).verdict, Verdict::Wrong);
        drop(taken);
        assert_eq!(judge_address(address, false).verdict, Verdict::Good);
        // An address of the documentation, which no machine has.
        assert!(judge_address("192.0.2.1:1".parse().unwrap(), false).advice.contains("ip address"));
    }

    #[test]
    fn clocks_and_versions_of_others_are_compared() {
        let ours = "1.2.3";
        let verdicts = [10, 500, 2500].map(|ms| judge_peer(&peer(ours, ms)).verdict);
        assert_eq!(verdicts, [Verdict::Good, Verdict::Fair, Verdict::Wrong]);
        assert_eq!(judge_versions(&[peer(ours, 0)], ours), None);
        assert_eq!(judge_versions(&[peer("9.9", 0)], ours).unwrap().found, format!("{ours} here, 9.9 at a:1"));
    }

    #[test]
    fn another_program_is_not_taken_for_a_node() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        assert_eq!(ask(&address, &Credentials::default()), Ok(Told::default()));
        drop(silent);
        assert!(ask(&address, &Credentials::default()).unwrap_err().contains("refused"));
    }
}
