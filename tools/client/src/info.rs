//! Queries and parses a node's view of itself and its cluster: `INFO server`, `raft`, `persistence` and `placement`.
//!
//! The node may run an older release, so fields that were added later must be optional.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use dstore_node::{PlacementOverview, UpgradeState, UpgradeStatus, parse_placement};
use dstore_resp_client::has_error_code;
use serde::Serialize;

use crate::access::{Credentials, ignore_loading_error};
use crate::backups::BackupSummary;
use crate::gaps::ArchiveGaps;

/// A node that has just lost its quorum answers AUTH after its request timeout, which is 5 seconds by default.
const LOG_IN_WAIT: Duration = Duration::from_secs(8);

/// One node's parsed reply to INFO.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct NodeInfo {
    /// The cluster's id; empty if not reported.
    pub cluster: String,
    /// The node's id.
    pub node: String,
    /// The version of the node's binary.
    pub version: String,
    /// The node's Raft role: `leader`, `follower`, ...
    pub role: String,
    /// The node's current Raft term.
    pub term: u64,
    /// The node id of the Raft leader, if known.
    pub leader: Option<String>,
    /// The highest commit index that the node knows.
    pub commit: u64,
    /// The index of the last applied log entry.
    pub applied: u64,
    /// The size of the node's Raft log on disk.
    pub log_bytes: u64,
    /// The number of entries in the node's Raft log.
    pub log_entries: u64,
    /// The gaps in the backup log archive; none if the node knows of no archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive_gaps: Option<ArchiveGaps>,
    /// What the node knows of backups; none for an older release.
    #[serde(skip)]
    pub backups: Option<BackupSummary>,
    /// Free disk space: `ample`, `low` or `critical`; empty if not reported.
    pub disk_space: String,
    /// Whether the node's disk is stalled.
    pub disk_stalled: bool,
    /// Whether that stall is due to a lack of processor time.
    pub is_writer_starved: bool,
    /// Whether the node waits for its peers because its data directory is a copy.
    pub is_unconfirmed_copy: bool,
    /// By how much the time of the node's ranges is ahead of the date; 0 unless that is far.
    pub time_ahead_ms: u64,
    /// The nodes of the cluster.
    pub members: Vec<Member>,
    /// Nodes that were removed.
    pub removed: Vec<String>,
    /// The state of each range replica on the node, if the key space is split into ranges. In that case, this struct's own Raft fields,
    /// such as `role` and `term`, describe only the first range.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<RangeInfo>,
    /// The path of the file with the cluster's secret, on the node's machine; none if not reported.
    #[serde(skip)]
    pub cluster_secret_file: Option<String>,
    /// The node's view of which nodes hold each range; none at feature level 20 without sharding.
    #[serde(skip)]
    pub placement: Option<PlacementOverview>,
    /// The state of the rolling upgrade. `None` if the node runs a release too old to report it (before feature level 15).
    #[serde(skip)]
    pub upgrade: Option<UpgradeStatus>,
}

/// The state of one range's replica on a node, as INFO reports it once the key space is split.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct RangeInfo {
    /// The range's id.
    pub range: u64,
    /// The replica's role.
    pub role: String,
    /// The replica's current Raft term.
    pub term: u64,
    /// The node id of the Raft leader, if known.
    pub leader: Option<String>,
    /// The highest commit index that the replica knows.
    pub commit: u64,
    /// The index of the last applied log entry.
    pub applied: u64,
    /// The range's state: `active`, `splitting`, `merging` or `no-leader`.
    pub state: String,
    /// The node ids of the range's voters; empty if unknown.
    pub voters: Vec<String>,
}

impl RangeInfo {
    /// Parses `id=...,role=...,term=...,leader=...,commit=...,applied=...`.
    fn parse(line: &str) -> Option<RangeInfo> {
        let fields: BTreeMap<&str, &str> = line.split(',').filter_map(|field| field.split_once('=')).collect();
        let number = |name: &str| fields.get(name)?.parse::<u64>().ok();
        Some(RangeInfo {
            range: number("id")?,
            role: (*fields.get("role")?).to_owned(),
            term: number("term")?,
            leader: fields.get("leader").filter(|id| is_node_id(id)).map(|id| (*id).to_owned()),
            commit: number("commit")?,
            applied: number("applied")?,
            state: fields.get("state").copied().unwrap_or_default().to_owned(),
            voters: fields.get("voters").unwrap_or(&"").split_terminator('+').map(str::to_owned).collect(),
        })
    }
}

/// INFO's word for a voting member.
pub const VOTER_ROLE_NAME: &str = "voter";

/// INFO's word for a member that receives the log but does not vote.
pub(crate) const LEARNER_ROLE_NAME: &str = "learner";

/// A node of the cluster, as another node knows it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Member {
    /// The member's node id.
    pub node: String,
    /// The address at which other nodes reach the member.
    pub peer: String,
    /// The address at which clients reach the member; empty if unknown.
    pub client: String,
    /// Whether the node is a Raft `voter`, a `learner` or neither (`none`) in the cluster-wide ranges, such as the one that stores the
    /// member list.
    pub part: String,
    /// Whether the reporting node is sending this member a snapshot.
    pub snapshot: bool,
    /// Whether the member was removed from the cluster but still holds a replica.
    pub leaving: bool,
}

impl NodeInfo {
    /// Queries the node at `address`.
    ///
    /// # Errors
    ///
    /// The server times out, rejects the password, or is not a dstore node.
    pub fn fetch(address: &str, credentials: &Credentials, timeout: Duration) -> anyhow::Result<NodeInfo> {
        let mut client = credentials.connect(address, timeout)?;
        if credentials.login.password.is_some() {
            // RESET needs no password, and shows that the node runs. Then its answer to AUTH is worth a longer wait.
            client.call(&["RESET"])?;
            client.set_reply_timeout(timeout + LOG_IN_WAIT)?;
        }
        credentials.log_in(&mut client).or_else(ignore_loading_error)?;
        let answers = client.call_text(&["INFO", "server"]).and_then(|server| {
            let raft = client.call_text(&["INFO", "raft", "placement"])?;
            let persistence = client.call_text(&["INFO", "persistence"])?;
            Ok([server, raft, persistence].join("\r\n"))
        });
        match answers {
            Ok(text) => {
                let mut info = NodeInfo::parse(&text)?;
                // INFO omits the keys of cross-range commands, so fetch them. Ignore errors: the user's ACL may forbid the command.
                if let Some(traffic) = info.placement.as_mut().map(|it| &mut it.traffic).filter(|it| it.crossing > 0) {
                    let reply = client.call(&["KV.SHARDING", "CROSSINGS"]);
                    traffic.crossings =
                        reply.map(|reply| crate::crossings::parse_crossings_reply(&reply)).unwrap_or_default();
                }
                Ok(info)
            }
            Err(error) if has_error_code(&error, "NOAUTH") => {
                bail!("wants a password: give --password-file FILE")
            }
            Err(error) => Err(error),
        }
    }

    /// Parses the text of the INFO sections.
    ///
    /// # Errors
    ///
    /// The text is not from a dstore node.
    pub fn parse(text: &str) -> anyhow::Result<NodeInfo> {
        let lines = text.lines().filter_map(|line| line.trim_end().split_once(':'));
        let fields: BTreeMap<&str, &str> = lines.collect();
        let Some(node) = fields.get("dstore_node_id") else { bail!("is not a dstore node") };
        let word = |name: &str| fields.get(name).copied().with_context(|| format!("does not tell {name}"));
        let number =
            |name: &str| word(name)?.parse::<u64>().with_context(|| format!("tells a {name} that is no number"));
        let members = (0..).map_while(|place| fields.get(&*format!("raft_member{place}")));
        let ranges = (0..).map_while(|place| fields.get(&*format!("raft_range{place}")));
        let removed = fields.get("raft_removed").copied().unwrap_or_default();
        Ok(NodeInfo {
            cluster: fields.get("raft_cluster").copied().unwrap_or_default().to_owned(),
            node: (*node).to_owned(),
            version: word("dstore_version")?.to_owned(),
            role: word("raft_role")?.to_owned(),
            term: number("raft_term")?,
            leader: fields.get("raft_leader").filter(|id| is_node_id(id)).map(|id| (*id).to_owned()),
            commit: number("raft_commit")?,
            applied: number("raft_applied")?,
            log_bytes: number("raft_log_bytes")?,
            log_entries: number("raft_log_entries")?,
            // Older releases report neither archive gaps nor the disk's state.
            archive_gaps: ArchiveGaps::parse(&fields),
            backups: BackupSummary::parse(&fields),
            disk_space: fields.get("dstore_disk_space").copied().unwrap_or_default().to_owned(),
            disk_stalled: fields.get("dstore_disk_stalled") == Some(&"1"),
            is_unconfirmed_copy: fields.get("dstore_unconfirmed_copy") == Some(&"1"),
            time_ahead_ms: fields.get("dstore_time_ahead_ms").and_then(|ms| ms.parse().ok()).unwrap_or(0),
            is_writer_starved: fields.get("dstore_log_writer_starved") == Some(&"1"),
            members: members.map(|line| Member::parse(line)).collect::<Result<_, _>>()?,
            ranges: ranges
                .map(|line| RangeInfo::parse(line))
                .collect::<Option<_>>()
                .context("tells of a malformed range")?,
            cluster_secret_file: fields.get("dstore_cluster_secret_file").map(|path| (*path).to_owned()),
            placement: parse_placement(text),
            upgrade: parse_upgrade(&fields),
            removed: removed.split(',').filter(|id| is_node_id(id)).map(str::to_owned).collect(),
        })
    }
}

fn parse_upgrade(fields: &BTreeMap<&str, &str>) -> Option<UpgradeStatus> {
    Some(UpgradeStatus {
        state: UpgradeState::named(fields.get("raft_upgrade")?)?.into(),
        level: fields.get("raft_feature_level")?.parse().ok()?,
        level_max: fields.get("raft_feature_level_max")?.parse().ok()?,
        finalizes_in_s: fields.get("raft_upgrade_finalizes_in_seconds").and_then(|seconds| seconds.parse().ok()),
    })
}

/// Whether `id` is a real node id. `raft_leader:` may instead hold a placeholder for "no leader".
fn is_node_id(id: &str) -> bool {
    id.len() == 16 && id.bytes().any(|byte| byte != b'0')
}

impl Member {
    /// Parses a member's line of INFO: `id=...,peer=...,client=...,part=...`, possibly with more fields. Older releases omit `part`, since
    /// all their nodes are voters.
    fn parse(line: &str) -> anyhow::Result<Member> {
        let fields: BTreeMap<&str, &str> = line.split(',').filter_map(|field| field.split_once('=')).collect();
        let field = |name: &str| fields.get(name).map(|value| (*value).to_owned());
        let node = field("id").with_context(|| format!("tells of a member without an id: {line}"))?;
        Ok(Member {
            node,
            peer: field("peer").unwrap_or_default(),
            client: field("client").unwrap_or_default(),
            part: field("part").unwrap_or_else(|| VOTER_ROLE_NAME.to_owned()),
            snapshot: fields.contains_key("snapshot"),
            leaving: fields.contains_key("leaving"),
        })
    }

    /// The member's client address. A wildcard host, such as 0.0.0.0, is replaced by the host of its peer address.
    pub fn client_address(&self) -> Option<String> {
        let (host, port) = self.client.rsplit_once(':')?;
        let everywhere = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        match self.peer.rsplit_once(':') {
            Some((peer_host, _)) if everywhere => Some(format!("{peer_host}:{port}")),
            _ => Some(self.client.clone()),
        }
    }
}

/// The result of querying a node.
#[derive(Clone, Debug)]
pub struct NodeQueryResult {
    /// The id of the queried node.
    pub node: String,
    /// The address at which the node was queried; its peer address if no client address is known.
    pub address: String,
    /// The node's parsed INFO, or why the query failed.
    pub answer: Result<NodeInfo, String>,
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The INFO text of node `node` in a cluster of three.
    pub(crate) fn sample_info_text(node: u64, role: &str, leader: Option<u64>, applied: u64) -> String {
        let leader = leader.map(|id| format!("{id:016x}")).unwrap_or_default();
        let mut text = format!(
            "# Server\r\nredis_version:7.4.0\r\ndstore_version:0.1.0\r\ndstore_node_id:{node:016x}\r\n\r\n# Raft\r\n\
             raft_role:{role}\r\nraft_term:3\r\nraft_leader:{leader}\r\nraft_commit:{applied}\r\n\
             raft_applied:{applied}\r\nraft_log_bytes:4096\r\nraft_log_entries:7\r\n"
        );
        for member in 1..=3 {
            let place = member - 1;
            text += &format!("raft_member{place}:id={member:016x},peer=h{member}:7101,client=h{member}:7001\r\n");
        }
        text
    }

    #[test]
    fn parses_node_state_and_members() {
        let info = NodeInfo::parse(&sample_info_text(1, "leader", Some(1), 120)).unwrap();
        assert_eq!((&*info.node, &*info.role, info.term, info.applied), ("0000000000000001", "leader", 3, 120));
        assert_eq!(info.leader.as_deref(), Some("0000000000000001"));
        assert_eq!(info.members.len(), 3);
        assert_eq!(info.members[2].client, "h3:7001");
        assert_eq!(NodeInfo::parse(&sample_info_text(1, "candidate", None, 1)).unwrap().leader, None);
    }

    #[test]
    fn parses_member_details() {
        let more = sample_info_text(1, "leader", Some(1), 120)
            .replace("client=h2:7001", "client=h2:7001,part=learner,snapshot=1");
        let more = more.replace("client=h3:7001", "client=h3:7001,part=voter,leaving=1");
        let gone = "raft_removed:00000000000000aa,00000000000000ab\r\nraft_cluster:c\r\n";
        let info = NodeInfo::parse(&format!("{more}{gone}")).unwrap();
        let parts: Vec<_> =
            info.members.iter().map(|member| (&*member.part, member.snapshot, member.leaving)).collect();
        assert_eq!(parts, [("voter", false, false), ("learner", true, false), ("voter", false, true)]);
        assert_eq!((info.removed.len(), &*info.removed[1], &*info.cluster), (2, "00000000000000ab", "c"));
    }

    #[test]
    fn rejects_non_dstore_server() {
        let error = NodeInfo::parse("# Server\r\nredis_version:8.0.0\r\n").unwrap_err().to_string();
        assert_eq!(error, "is not a dstore node");
        let older = "dstore_node_id:0000000000000001\r\ndstore_version:0.0.1\r\n";
        assert_eq!(NodeInfo::parse(older).unwrap_err().to_string(), "does not tell raft_role");
    }

    #[test]
    fn wildcard_host_uses_peer_host() {
        let member = |peer: &str, client: &str| Member::parse(&format!("id=,peer={peer},client={client}")).unwrap();
        assert_eq!(member("10.0.0.2:7101", "0.0.0.0:7001").client_address().unwrap(), "10.0.0.2:7001");
        assert_eq!(member("[fd00::2]:7101", "[::]:7001").client_address().unwrap(), "[fd00::2]:7001");
        assert_eq!(member("10.0.0.2:7101", "10.1.0.2:7001").client_address().unwrap(), "10.1.0.2:7001");
        assert_eq!(member("", "0.0.0.0:7001").client_address().unwrap(), "0.0.0.0:7001", "a cluster of one");
        assert_eq!(member("10.0.0.2:7101", "").client_address(), None);
    }
}
