//! [`QuorumStatus`] decides from the replies of a range's voters whether the range has a leader.
//!
//! A node that this tool cannot reach may still serve: it may have too many clients, or a wrong certificate. So an
//! unreachable voter never counts as evidence against the leader that other voters report.

use std::collections::{BTreeMap, BTreeSet};

use crate::info::NodeQueryResult;

/// Substrings of errors that prove that a node is running: it has rejected the client, the certificate or the password.
const ERRORS_PROVING_NODE_ALIVE: [&str; 11] = [
    "ERR ",
    "WRONGPASS",
    "NOPERM",
    "DENIED",
    "password",
    "TLS",
    "certificate",
    "alert",
    "connection was closed",
    "Connection reset",
    "Broken pipe",
];

/// A term, and the node that leads in it.
pub(crate) type TermAndLeader = (u64, String);

/// Whether a range has a leader with a majority, and how certain that is.
pub(crate) enum QuorumStatus {
    /// The leader has replied, and a majority of the voters, counting the leader itself, report it as their leader.
    Confirmed(TermAndLeader),
    /// Some voters report a leader, and would form a majority together with the voters that this tool cannot reach. The report is
    /// unconfirmed but credible, since a leader without a majority steps down within seconds.
    Reported(TermAndLeader),
    /// A majority of the voters is running, but this tool cannot query them.
    Unknown,
    /// The nodes have no leader, or a majority is down.
    Lost,
}

impl QuorumStatus {
    /// Decides from the INFO replies of a range's voters whether the range has a quorum. `live_nodes` has the ids of the nodes that are
    /// alive according to their peers.
    pub(crate) fn from_voter_replies(voters: &[&NodeQueryResult], live_nodes: &BTreeSet<String>) -> QuorumStatus {
        let majority = voters.len() / 2 + 1;
        let mut followers: BTreeMap<TermAndLeader, usize> = BTreeMap::new();
        for info in voters.iter().flat_map(|asked| &asked.answer) {
            if let Some(leader) = &info.leader {
                *followers.entry((info.term, leader.clone())).or_default() += 1;
            }
        }
        let unreached = voters.iter().filter(|asked| asked.answer.is_err()).count();
        for (leader, count) in followers.into_iter().rev() {
            let Some(asked) = voters.iter().find(|asked| asked.node == leader.1) else { continue };
            match &asked.answer {
                Ok(info) if info.role != "leader" || info.term != leader.0 => {}
                Ok(_) if count >= majority => return QuorumStatus::Confirmed(leader),
                _ if count + unreached >= majority => return QuorumStatus::Reported(leader),
                _ => {}
            }
        }
        let runs_unreached = |asked: &&&NodeQueryResult| {
            let is_alive = |why: &String| ERRORS_PROVING_NODE_ALIVE.iter().any(|sign| why.contains(sign));
            asked.answer.as_ref().is_err_and(|why| is_alive(why) || live_nodes.contains(&asked.node))
        };
        if voters.iter().filter(runs_unreached).count() >= majority {
            QuorumStatus::Unknown
        } else {
            QuorumStatus::Lost
        }
    }

    pub(crate) fn leader(&self) -> Option<&TermAndLeader> {
        match self {
            QuorumStatus::Confirmed(leader) | QuorumStatus::Reported(leader) => Some(leader),
            QuorumStatus::Unknown | QuorumStatus::Lost => None,
        }
    }
}

/// Formats a message that lists the unreachable voters.
pub(crate) fn describe_unreachable_voters(voters: &[&NodeQueryResult]) -> String {
    let silent = voters.iter().filter(|asked| asked.answer.is_err());
    let names = Vec::from_iter(silent.map(|asked| format!("node {} at {}", asked.node, asked.address)));
    format!("cannot reach {}", names.join(", "))
}
