//! The settings of a node's cluster.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use dstore_node::{LABELS_MAX, Policy, is_label};

use super::peer::PeerAddress;
use super::pod::PodConfig;
use super::settings::{Reads, Settings};
use super::size::ByteSize;
use crate::data_dir::SECRET;
use crate::secrets::HOW_TO_MAKE_A_SECRET;
use crate::token::JoinToken;

/// Maximum number of founding nodes. Every write goes to all of them, and tolerating more than four simultaneous
/// failures is a task for backups, not for voters.
pub(super) const PEERS_MAX: usize = 9;

/// With a lower rate, a snapshot of a few gigabytes would take days, and its frozen view would keep obsolete files from being deleted.
const SNAPSHOT_BYTES_PER_SECOND_MIN: ByteSize = ByteSize(64 << 10);

/// The cluster settings of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterConfig {
    /// Peer addresses of all founding nodes in their common order; empty if not given.
    pub peers: Vec<PeerAddress>,
    /// Members of an existing cluster that a new node asks to join; empty if not given, or if only this node itself is given.
    pub join: Vec<PeerAddress>,
    /// The token of an invitation, by which the node joins while it has no secret.
    pub join_token: Option<JoinToken>,
    /// Set if the node is a pod of a StatefulSet.
    pub pod: Option<PodConfig>,
    /// The address for peers, if given; one of `peers` if those are given.
    pub peer_listen: Option<PeerAddress>,
    /// The file with the cluster's secret; required with `peers`, `join` or `peer_listen`.
    pub secret_file: Option<PathBuf>,
    /// Maximum time for a command to wait for a leader and a quorum.
    pub request_timeout: Duration,
    /// Time without a leader after which another is elected.
    pub election_timeout: Duration,
    /// How a leader confirms its leadership before reads.
    pub reads: Reads,
    /// Whether followers serve reads.
    pub follower_reads: bool,
    /// Whether a new cluster may be split without an operator's consent.
    pub sharding: bool,
    /// Whether a node with peers may migrate data of an old feature level.
    pub migrate: bool,
    /// Maximum number of voters; further nodes are learners.
    pub voters_max: usize,
    /// Maximum rate of all outgoing snapshots together, if set; 0 for no limit.
    pub snapshot_bytes_per_second: Option<u64>,
    /// The node's labels, from the widest place to the narrowest.
    pub place: Vec<String>,
    /// The policy of a cluster that has none yet.
    pub policy: Policy,
    /// Whether neither `replicas` nor `voters_max` is given.
    pub has_default_replicas: bool,
}

impl ClusterConfig {
    /// The interval between a leader's heartbeats: ten per election timeout.
    pub fn heartbeat_interval(&self) -> Duration {
        self.election_timeout / 10
    }

    /// How long a voter that heard from the leader grants no vote to others. Five heartbeats, so that one lost
    /// heartbeat leaves no gap; and half of the election timeout, so that a failed leader is replaced soon.
    pub fn lease(&self) -> Duration {
        self.election_timeout / 2
    }

    /// The value of the node's label `zone`.
    pub(super) fn zone(&self) -> Option<&str> {
        self.place.iter().find_map(|label| label.strip_prefix("zone="))
    }

    pub(super) fn resolve(settings: &Settings) -> anyhow::Result<ClusterConfig> {
        let peers = addresses("peers", settings.peers.as_deref())?;
        if peers.len() > PEERS_MAX {
            bail!("peers names {} nodes; a cluster is founded by at most {PEERS_MAX}", peers.len());
        }
        let mut join = addresses("join", settings.join.as_deref())?;
        if !peers.is_empty() && !join.is_empty() {
            bail!("peers and join contradict each other: peers found a new cluster, join is for one that exists");
        }
        let peer_listen = settings.peer_listen.as_deref().map(str::parse::<PeerAddress>).transpose()?;
        if let Some(own) = peer_listen.as_ref().filter(|own| !peers.is_empty() && !peers.contains(own)) {
            bail!("peer_listen {own} is not among the peers: they name all nodes, this one included");
        }
        if !join.is_empty() {
            let Some(own) = &peer_listen else {
                bail!("join needs an address where the members reach this node: give --peer-listen HOST:PORT");
            };
            join.retain(|member| member != own);
            if join.is_empty() {
                bail!("join names this node itself: name a member of the cluster");
            }
        }
        let secret_file = settings.cluster_secret_file.clone().or_else(|| told_secret(settings));
        if secret_file.is_none() && (!peers.is_empty() || peer_listen.is_some()) {
            bail!(
                "peers need a secret that all of them share: give --cluster-secret-file FILE ({HOW_TO_MAKE_A_SECRET})"
            );
        }
        let voters_max = settings.voters_max()?;
        let pace = settings.snapshot_bytes_per_second;
        if let Some(pace) = pace.filter(|pace| (1..SNAPSHOT_BYTES_PER_SECOND_MIN.0).contains(&pace.0)) {
            bail!(
                "snapshot_bytes_per_second is {pace}; it must be 0, for as fast as it goes, or at least \
                 {SNAPSHOT_BYTES_PER_SECOND_MIN}"
            );
        }
        Ok(ClusterConfig {
            peers,
            join,
            join_token: settings.join_token,
            pod: PodConfig::resolve(settings)?,
            peer_listen,
            secret_file,
            request_timeout: Duration::from_millis(settings.request_timeout_ms()?),
            election_timeout: Duration::from_millis(settings.election_timeout_ms()?),
            reads: settings.reads()?,
            follower_reads: settings.follower_reads()?,
            sharding: settings.sharding()?,
            migrate: settings.migrate()?,
            voters_max,
            snapshot_bytes_per_second: pace.map(|pace| pace.0),
            place: place(settings)?,
            policy: first_policy(settings, voters_max)?,
            has_default_replicas: settings.replicas.is_none() && settings.voters_max.is_none(),
        })
    }

    /// The policy of a cluster with so many founders. They all vote until the first split, so by default each range then gets enough
    /// replicas to tolerate as many failures.
    pub fn policy_for(&self, founders: usize) -> Policy {
        let replicas = founders.saturating_sub(1) / 2 * 2 + 1;
        if self.has_default_replicas && replicas > self.voters_max {
            Policy { replicas: replicas as u32, ..self.policy.clone() }
        } else {
            self.policy.clone()
        }
    }

    /// The path of the secret's file as text, for a command that runs in another directory.
    pub fn absolute_secret_file(&self) -> Option<String> {
        let path = std::path::absolute(self.secret_file.as_ref()?).ok()?;
        Some(crate::terminal::printable(path.to_str()?).into_owned())
    }
}

fn place(settings: &Settings) -> anyhow::Result<Vec<String>> {
    let (mut labels, mut names) = (settings.place.clone().unwrap_or_default(), BTreeSet::new());
    if settings.stateful_set.is_some() {
        // The name of a Kubernetes node may be longer than a label's value.
        const HOST_BYTES_MAX: usize = "host=".len() + 63;
        let hosts = labels.iter_mut().filter(|label| label.starts_with("host=") && label.is_ascii());
        hosts.for_each(|label| label.truncate(HOST_BYTES_MAX));
    }
    if labels.len() > LABELS_MAX {
        bail!("place has {} labels; it may have {LABELS_MAX}", labels.len());
    }
    for label in &labels {
        let Some((name, _)) = label.split_once('=').filter(|_| is_label(label)) else {
            bail!("place has {label:?}, which is no label such as zone=a");
        };
        if !names.insert(name) {
            bail!("place names {name} twice");
        }
    }
    Ok(labels)
}

fn first_policy(settings: &Settings, voters_max: usize) -> anyhow::Result<Policy> {
    let usual = Policy::default();
    let bytes = |given: Option<ByteSize>, usual| given.map_or(usual, |size| size.0);
    let range_bytes_max = bytes(settings.range_bytes_max, usual.range_bytes_max);
    let policy = Policy {
        replicas: settings.replicas.unwrap_or(voters_max as u32),
        is_paused: settings.placement_paused()?,
        repair_after_ms: settings.repair_after.map_or(usual.repair_after_ms, |period| period.0),
        range_bytes_max,
        range_bytes_min: bytes(settings.range_bytes_min, usual.range_bytes_min.min(range_bytes_max / 2)),
        move_bytes_per_second: bytes(settings.move_bytes_per_second, usual.move_bytes_per_second),
        has_set_bytes_max: settings.range_bytes_max.is_some(),
        has_set_bytes_min: settings.range_bytes_min.is_some(),
        ..usual
    };
    if let Some(why) = policy.objection() {
        bail!("{why}");
    }
    Ok(Policy { replicas: settings.replicas.unwrap_or(0), ..policy })
}

/// The file in which a node that is or was invited stores the secret.
fn told_secret(settings: &Settings) -> Option<PathBuf> {
    let path = settings.data_dir.as_ref()?.join(SECRET);
    (settings.join_token.is_some() || path.exists()).then_some(path)
}

/// The addresses of a setting without duplicates.
fn addresses(name: &str, given: Option<&[String]>) -> anyhow::Result<Vec<PeerAddress>> {
    let Some(given) = given else { return Ok(Vec::new()) };
    let addresses = given.iter().map(|text| text.parse()).collect::<Result<Vec<PeerAddress>, _>>()?;
    if addresses.is_empty() {
        bail!("{name} is empty: leave it out, or name nodes of the cluster");
    }
    let mut distinct = BTreeSet::new();
    match addresses.iter().find(|address| !distinct.insert(*address)) {
        Some(twice) => bail!("{name} names {twice} twice"),
        None => Ok(addresses),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(text: &str) -> Result<ClusterConfig, String> {
        let settings: Settings = toml::from_str(text).map_err(|error| error.to_string())?;
        ClusterConfig::resolve(&settings).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn without_peers_everything_has_a_default() {
        let config = resolve("").unwrap();
        assert_eq!(config.peers, []);
        assert_eq!(config.request_timeout, Duration::from_secs(5));
        assert_eq!(config.election_timeout, Duration::from_millis(700));
        assert_eq!(config.heartbeat_interval(), Duration::from_millis(70));
        assert_eq!(config.lease(), Duration::from_millis(350));
        assert_eq!((config.reads, config.follower_reads), (Reads::ReadIndex, false));
    }

    #[test]
    fn ranges_tolerate_as_many_failures_as_the_founders_unless_a_setting_says_otherwise() {
        let replicas = |text: &str, founders| resolve(text).unwrap().policy_for(founders).replicas;
        // 0 stands for `voters_max`.
        assert_eq!([0, 1, 3, 4, 5, 6, 7].map(|founders| replicas("", founders)), [0, 0, 0, 0, 5, 5, 7]);
        assert_eq!([replicas("replicas = 3", 5), replicas("voters_max = 3", 5)], [3, 0]);
    }

    #[test]
    fn peers_are_names_or_addresses_with_ports() {
        let config = resolve("peers = [\"a:1\", \"10.0.0.2:7\", \"[::1]:3\"]\ncluster_secret_file = \"s\"").unwrap();
        let shown: Vec<String> = config.peers.iter().map(PeerAddress::to_string).collect();
        assert_eq!(shown, ["a:1", "10.0.0.2:7", "[::1]:3"]);
        for bad in ["a", "a:", "a:0", "a:70000", ":1", "::1:3", "a b:1", "0.0.0.0:1", "[::]:1"] {
            let error = bad.parse::<PeerAddress>().unwrap_err().to_string();
            assert!(error.contains(bad), "{error}");
        }
    }

    #[test]
    fn contradictions_are_refused() {
        let secret = "cluster_secret_file = \"s\"";
        let refused = |text: &str, why: &str| {
            let error = resolve(&format!("{text}\n{secret}")).unwrap_err();
            assert!(error.contains(why), "{error}");
        };
        refused("peers = []", "peers is empty");
        refused("peers = [\"a:1\", \"a:1\"]", "a:1 twice");
        refused("peers = [\"a:1\", \"b:1\"]\npeer_listen = \"c:1\"", "peer_listen c:1 is not among the peers");
        refused("peers = [\"a:1\"]\njoin = [\"b:1\"]", "contradict each other");
        refused("join = [\"b:1\"]", "--peer-listen");
        refused("join = [\"b:1\"]\npeer_listen = \"b:1\"", "join names this node itself");
        refused("join = []", "join is empty");
        refused("snapshot_bytes_per_second = 5", "at least 64KiB");
        refused("place = [\"a\"]", "no label such as zone=a");
        refused("place = [\"zone=a\", \"zone=b\"]", "zone twice");
        refused("replicas = 0", "replicas");
        refused("repair_after = \"5\"", "not a time");
        refused("voters_max = 0", "between 1 and 9");
        refused("election_timeout_ms = 99", "between 100 and 60000");
        refused("request_timeout_ms = 0", "between 100 and 600000");
        refused("reads = \"stale\"", "stale");
        let ten: Vec<String> = (0..10).map(|port| format!("\"a:{}\"", port + 1)).collect();
        refused(&format!("peers = [{}]", ten.join(", ")), "at most 9");
        for needs in ["peers = [\"a:1\"]", "peer_listen = \"a:1\"", "peer_listen = \"a:1\"\njoin = [\"b:1\"]"] {
            let error = resolve(needs).unwrap_err();
            assert!(error.contains("--cluster-secret-file") && error.contains("/dev/urandom"), "{error}");
        }
        let joins = resolve(&format!("join = [\"a:1\", \"b:1\"]\npeer_listen = \"b:1\"\n{secret}")).unwrap();
        assert_eq!(joins.join.iter().map(PeerAddress::to_string).collect::<Vec<_>>(), ["a:1"]);
    }
}
