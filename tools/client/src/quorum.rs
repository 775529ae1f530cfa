//! [`Quorum`]: whether a range has a leader, by what its voters say.
//!
//! A node that this program cannot reach may serve all the same: it may have too many clients, or a wrong certificate. So its silence
//! never counts against the word of the others.

use std::collections::{BTreeMap, BTreeSet};

use crate::info::Asked;

/// Parts of the errors that only a running node causes: it refuses the connection, the certificate or the password.
const SIGNS_OF_LIFE: [&str; 11] = [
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
pub(crate) type Leader = (u64, String);

/// See the [module](self).
pub(crate) enum Quorum {
    /// The leader and a majority that follows it have answered.
    Seen(Leader),
    /// Those that answer name a leader, and the others may be the rest of its majority. A leader without one steps down within seconds.
    Reported(Leader),
    /// A majority runs, but cannot be asked.
    Unknown,
    /// The nodes have no leader, or a majority is down.
    Lost,
}

impl Quorum {
    /// `heard` are the nodes that other nodes hear from.
    pub(crate) fn of(voters: &[&Asked], heard: &BTreeSet<String>) -> Quorum {
        let majority = voters.len() / 2 + 1;
        let mut followers: BTreeMap<Leader, usize> = BTreeMap::new();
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
                Ok(_) if count >= majority => return Quorum::Seen(leader),
                _ if count + unreached >= majority => return Quorum::Reported(leader),
                _ => {}
            }
        }
        let runs_unreached = |asked: &&&Asked| {
            let is_alive = |why: &String| SIGNS_OF_LIFE.iter().any(|sign| why.contains(sign));
            asked.answer.as_ref().is_err_and(|why| is_alive(why) || heard.contains(&asked.node))
        };
        if voters.iter().filter(runs_unreached).count() >= majority { Quorum::Unknown } else { Quorum::Lost }
    }

    pub(crate) fn leader(&self) -> Option<&Leader> {
        match self {
            Quorum::Seen(leader) | Quorum::Reported(leader) => Some(leader),
            Quorum::Unknown | Quorum::Lost => None,
        }
    }
}

/// The voters that did not answer, in words.
pub(crate) fn unreached(voters: &[&Asked]) -> String {
    let silent = voters.iter().filter(|asked| asked.answer.is_err());
    let names = Vec::from_iter(silent.map(|asked| format!("node {} at {}", asked.node, asked.address)));
    format!("cannot reach {}", names.join(", "))
}
