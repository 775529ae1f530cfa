//! Reads the status of the nodes, and waits for states of the cluster.
//!
//! To wait for a state, the status of a node (`INFO raft`) is polled, because a process offers no event to wait for.
//! Tests must not use the duration of such a wait as a measurement.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use super::Cluster;
use crate::client::Reply;
use crate::process::PATIENCE;

/// Delay between two polls of a node.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Time limit for a status request. If a busy node exceeds it, it is asked again.
const TELL_WITHIN: Duration = Duration::from_secs(5);

/// The range that holds all keys until the cluster splits.
const FIRST_RANGE: u64 = 1;
/// Every range with a higher id comes from a split.
const METADATA_RANGE: u64 = 2;

/// A line `raft_rangeN:` of `INFO raft`: one of the node's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaInfo {
    /// The id of its range.
    pub range: u64,
    /// The highest index that it has applied.
    pub applied: u64,
    /// Number of voters that it knows.
    pub voters: usize,
}

impl ReplicaInfo {
    fn parse(line: &str) -> Option<ReplicaInfo> {
        let (_, fields) = line.trim_end().strip_prefix("raft_range")?.split_once(':')?;
        let (fields, voters) = fields.split_once(",voters=")?;
        let number = |name: &str| fields.split(',').find_map(|field| field.strip_prefix(name)?.parse().ok());
        let voters = voters.split(|letter: char| !letter.is_ascii_hexdigit()).filter(|id| !id.is_empty()).count();
        Some(ReplicaInfo { range: number("id=")?, applied: number("applied=")?, voters })
    }
}

/// Whether each of these nodes has a copy of the only range of keys. True if one of them shows that there are several.
pub fn have_their_copies(infos: &[RaftInfo]) -> bool {
    has_several_ranges(infos) || infos.iter().all(RaftInfo::has_first_range)
}

fn has_several_ranges(infos: &[RaftInfo]) -> bool {
    infos.iter().flat_map(|info| &info.replicas).any(|replica| replica.range > METADATA_RANGE)
}

/// The status that a node reports in `INFO raft`. The role and the indexes are those of the first range. A node without a copy of it
/// poses as a follower that has caught up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftInfo {
    /// `leader`, `follower`, ...
    pub role: String,
    /// Its term.
    pub term: u64,
    /// The highest index that it knows to be committed.
    pub commit: u64,
    /// The highest index that it has applied.
    pub applied: u64,
    /// The index of the entry after which its log begins.
    pub begin: u64,
    /// Its id.
    pub id: String,
    /// All nodes that it knows, with their roles: `voter`, `learner` or `none`.
    pub parts: Vec<(String, String)>,
    /// Its replicas, without that of the system range. An unsplit cluster lists none.
    pub replicas: Vec<ReplicaInfo>,
}

impl RaftInfo {
    /// Parses the text of `INFO raft`.
    pub fn parse(text: &str) -> Option<RaftInfo> {
        let field = |name: &str| {
            text.lines().find_map(|line| line.trim_end().strip_prefix(name)?.strip_prefix(':')).map(str::to_owned)
        };
        let number = |name: &str| field(name)?.parse().ok();
        Some(RaftInfo {
            role: field("raft_role")?,
            term: number("raft_term")?,
            commit: number("raft_commit")?,
            applied: number("raft_applied")?,
            begin: number("raft_last")?.saturating_sub(number("raft_log_entries")?),
            id: field("raft_node")?,
            parts: text.lines().filter_map(Self::part).collect(),
            replicas: text.lines().filter_map(ReplicaInfo::parse).collect(),
        })
    }

    /// Parses a line `raft_memberN:id=...,part=...`.
    fn part(line: &str) -> Option<(String, String)> {
        let (_, fields) = line.trim_end().strip_prefix("raft_member")?.split_once(':')?;
        let field = |name: &str| fields.split(',').find_map(|field| field.strip_prefix(name)).map(str::to_owned);
        Some((field("id=")?, field("part=")?))
    }

    fn first_replica(&self) -> Option<&ReplicaInfo> {
        self.replicas.iter().find(|replica| replica.range == FIRST_RANGE && replica.applied > 0)
    }

    fn has_first_range(&self) -> bool {
        self.replicas.is_empty() || self.first_replica().is_some()
    }

    /// Number of voters that it knows.
    pub fn voters(&self) -> usize {
        self.parts.iter().filter(|(_, part)| part == "voter").count()
    }
}

impl Cluster {
    /// A field of a section of a node's INFO; `None` if the node does not answer.
    pub fn info(&self, node: usize, section: &str, field: &str) -> Option<String> {
        let mut client = self.dialer().connect(self.members[node].address, TELL_WITHIN).ok()?;
        let Reply::Bulk(text) = client.call(&[b"INFO", section.as_bytes()]).ok()? else { return None };
        let text = String::from_utf8_lossy(&text);
        text.lines().find_map(|line| line.trim_end().strip_prefix(field)?.strip_prefix(':')).map(str::to_owned)
    }

    /// The id of a node. Waits until the node reports it.
    ///
    /// # Panics
    ///
    /// If it does not within [`PATIENCE`].
    pub fn id(&self, node: usize) -> String {
        self.wait("a node's id", |cluster| cluster.raft(node).map(|info| info.id))
    }

    /// Waits until every node that was not removed knows exactly these members, of which `voters` vote. The only range of keys must
    /// have as many voters, and a copy on each node.
    ///
    /// # Panics
    ///
    /// If they do not within [`PATIENCE`].
    pub fn wait_members(&self, voters: usize) {
        let living = self.living();
        self.wait("members that are as they should be", |cluster| {
            let infos: Vec<RaftInfo> = living.iter().map(|node| cluster.raft(*node)).collect::<Option<_>>()?;
            let is_right = |info: &RaftInfo| info.voters() == voters && info.parts.len() == living.len();
            let mut firsts = infos.iter().filter_map(RaftInfo::first_replica);
            let has_votes = has_several_ranges(&infos) || firsts.all(|first| first.voters == voters);
            (infos.iter().all(is_right) && has_votes && have_their_copies(&infos)).then_some(())
        });
    }

    /// Waits until all nodes tell their clients of all nodes, and of the same leader. Not if they ask for a password.
    pub(super) fn wait_connected(&self) {
        self.wait("nodes that know each other", |cluster| {
            let mut all = Vec::new();
            for node in cluster.nodes() {
                let mut client = cluster.dialer().connect(cluster.address(node), TELL_WITHIN).ok()?;
                let text = match client.call(&[b"CLUSTER", b"NODES"]).ok()? {
                    Reply::Bulk(text) => String::from_utf8(text).ok()?,
                    Reply::Error(text) if text.starts_with("NOAUTH") => return Some(()),
                    _ => return None,
                };
                // The leader comes first.
                all.push(Vec::from_iter(text.lines().filter_map(|line| Some(line.split_once(' ')?.0.to_owned()))));
            }
            all.iter().all(|ids| ids.len() == cluster.len() && *ids == all[0]).then_some(())
        });
    }

    /// The Raft status of a node; `None` if it is down, paused, disconnected or not ready yet.
    pub fn raft(&self, node: usize) -> Option<RaftInfo> {
        let member = &self.members[node];
        if member.server.is_none() || member.is_paused {
            return None;
        }
        let mut client = self.dialer().connect(member.address, TELL_WITHIN).ok()?;
        match client.call(&[b"INFO", b"raft"]).ok()? {
            Reply::Bulk(text) => RaftInfo::parse(&String::from_utf8_lossy(&text)),
            _ => None,
        }
    }

    /// The current leader. Waits until there is one.
    ///
    /// # Panics
    ///
    /// If there is none within [`PATIENCE`].
    pub fn leader(&self) -> usize {
        self.wait("a leader", |cluster| cluster.newest_leader(|_| true))
    }

    /// The current leader. Waits until it is another node than `node`.
    ///
    /// # Panics
    ///
    /// If there is none within [`PATIENCE`].
    pub fn leader_besides(&self, node: usize) -> usize {
        self.wait("another leader", |cluster| cluster.newest_leader(|leader| leader != node))
    }

    /// The leader of the newest term that any node knows. An older leader may not know yet that it was replaced.
    fn newest_leader(&self, is_wanted: impl Fn(usize) -> bool) -> Option<usize> {
        let known: Vec<(usize, RaftInfo)> = self.nodes().filter_map(|node| Some((node, self.raft(node)?))).collect();
        let newest = known.iter().map(|(_, info)| info.term).max()?;
        let leader = known.iter().find(|(_, info)| info.term == newest && info.role == "leader")?.0;
        is_wanted(leader).then_some(leader)
    }

    /// Waits until a node has applied everything that was committed when this was called. It must have a copy of the only range of keys.
    ///
    /// # Panics
    ///
    /// If it has not within [`PATIENCE`].
    pub fn wait_caught_up(&self, node: usize) {
        let leader = self.leader();
        let target = self.wait("the leader's state", |cluster| Some(cluster.raft(leader)?.commit));
        self.wait("a node that catches up", |cluster| {
            let info = cluster.raft(node)?;
            let all = || Vec::from_iter(cluster.living().into_iter().filter_map(|other| cluster.raft(other)));
            (info.applied >= target && (info.has_first_range() || has_several_ranges(&all()))).then_some(())
        });
    }

    /// Waits until the nodes lead the same number of ranges with keys, give or take one. All nodes must vote.
    ///
    /// # Panics
    ///
    /// If they do not within [`PATIENCE`].
    pub fn wait_balanced(&self) {
        let led = |node: usize| {
            let mut client = self.dialer().connect(self.address(node), TELL_WITHIN).ok()?;
            let Reply::Bulk(text) = client.call(&[b"INFO", b"raft"]).ok()? else { return None };
            let text = String::from_utf8_lossy(&text);
            // Range 2 is the library.
            let ranges = || text.lines().filter(|line| line.contains(",role=") && !line.contains(":id=2,"));
            Some((ranges().filter(|line| line.contains(",role=leader")).count(), ranges().count()))
        };
        self.wait("leaders that have spread", |cluster| {
            let all: Vec<(usize, usize)> = cluster.living().into_iter().map(led).collect::<Option<_>>()?;
            let (led, sum) = (all.iter().map(|(led, _)| *led), all.iter().map(|(led, _)| led).sum::<usize>());
            (led.clone().max()? <= led.min()? + 1 && all.iter().all(|(_, ranges)| *ranges == sum)).then_some(())
        });
    }

    /// Waits until all nodes have applied the same entries, and returns the last index. There must be no writes meanwhile.
    ///
    /// # Panics
    ///
    /// If they have not within [`PATIENCE`].
    pub fn wait_all_equal(&self) -> u64 {
        self.wait("nodes that have applied the same", |cluster| {
            let living = cluster.living().into_iter();
            let all: Vec<RaftInfo> = living.map(|node| cluster.raft(node)).collect::<Option<_>>()?;
            let first = all.first()?;
            let is_equal = |info: &RaftInfo| info.applied == first.commit && info.commit == first.commit;
            (all.iter().all(is_equal) && have_their_copies(&all)).then_some(first.commit)
        })
    }

    /// Polls `look` until it returns a value.
    ///
    /// # Panics
    ///
    /// If it has not within [`PATIENCE`].
    pub fn wait<T>(&self, what: &str, look: impl Fn(&Cluster) -> Option<T>) -> T {
        let begun = Instant::now();
        loop {
            if let Some(found) = look(self) {
                return found;
            }
            assert!(begun.elapsed() < PATIENCE, "waited in vain for {what}:\n{}", self.describe());
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// The status of every node, for the message of a failing test.
    pub fn describe(&self) -> String {
        let mut text = String::new();
        for (node, member) in self.members.iter().enumerate() {
            let state = match (&member.server, member.is_paused) {
                (None, _) => "down".to_owned(),
                (Some(_), true) => "paused".to_owned(),
                (Some(_), false) => format!("{:?}", self.raft(node)),
            };
            let _ = writeln!(text, "node {node} at {}: {state}", member.address); // writing to a string cannot fail
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_node_says_of_itself_is_read() {
        let text = "# Raft\r\nraft_node:ab\r\nraft_role:leader\r\nraft_term:7\r\nraft_leader:1\r\nraft_commit:12\r\n\
            raft_applied:11\r\nraft_last:13\r\nraft_log_entries:3\r\nraft_members:2\r\n\
            raft_ranges:1\r\nraft_range0:id=1,role=leader,applied=11,voters=ab\r\n\
            raft_member0:id=ab,peer=:1,client=:2,part=voter\r\nraft_member1:id=cd,peer=:3,client=:4,part=learner\r\n";
        let part = |id: &str, part: &str| (id.to_owned(), part.to_owned());
        let expected = RaftInfo {
            role: "leader".into(),
            term: 7,
            commit: 12,
            applied: 11,
            begin: 10,
            id: "ab".into(),
            parts: vec![part("ab", "voter"), part("cd", "learner")],
            replicas: vec![ReplicaInfo { range: 1, applied: 11, voters: 1 }],
        };
        assert_eq!(expected.voters(), 1);
        assert_eq!(RaftInfo::parse(text), Some(expected));
        assert_eq!(RaftInfo::parse("raft_role:leader\r\n"), None);
    }
}
