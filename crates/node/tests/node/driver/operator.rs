//! What an operator asks of a [`Cluster`].

use bytes::Bytes;
use dstore_node::{Administer, Administered, Check, Join, Move, Remove, Reshape, ReshapeKind, SYSTEM_RANGE};
use dstore_storage::RangeId;

use super::cluster::Cluster;

impl Cluster {
    /// Asks the leader of the system range, again and again, until it is done. Errors come back.
    pub(crate) fn have(&mut self, administer: &Administer) -> Administered {
        for _ in 0..6000 {
            if let Some(leader) = self.leader(SYSTEM_RANGE) {
                let answer = self.administer(leader, administer);
                if !answer.pending && answer.peer_address.is_empty() {
                    return answer;
                }
            }
            self.pass(1);
        }
        panic!("not in a minute: {administer:?}");
    }

    pub(crate) fn ask_to_join(&mut self, id: u64, address: &str) -> Administered {
        self.ask_to_join_with(id, address, &[])
    }

    /// The same with the token of an invitation.
    pub(crate) fn ask_to_join_with(&mut self, id: u64, address: &str, token: &[u8]) -> Administered {
        let join = Join {
            node: id,
            incarnation: 1,
            peer_address: address.to_owned(),
            version: String::new(),
            level: dstore_node::LEVEL_MAX,
            key: Bytes::copy_from_slice(&[id as u8; 32]),
            token: Bytes::copy_from_slice(token),
        };
        self.have(&Administer { join: Some(join), ..Administer::default() })
    }

    pub(crate) fn remove(&mut self, node: u64, force: bool) -> Administered {
        self.have(&Administer { remove: Some(Remove { node, force, ..Remove::default() }), ..Administer::default() })
    }

    /// Moves a replica.
    pub(crate) fn relocate(&mut self, range: RangeId, from: u64, to: u64) -> Administered {
        let [from, to] = [from, to].map(|node| vec![format!("{node:016x}")]);
        self.have(&Administer { relocate: Some(Move { range: range.0, from, to }), ..Administer::default() })
    }

    /// Makes a cut at a key of database 0.
    pub(crate) fn split(&mut self, name: &str) -> Administered {
        self.reshape(ReshapeKind::Split, name)
    }

    /// Removes it.
    pub(crate) fn merge(&mut self, name: &str) -> Administered {
        self.reshape(ReshapeKind::Merge, name)
    }

    pub(crate) fn reshape(&mut self, kind: ReshapeKind, name: &str) -> Administered {
        let mut plan = 0;
        for _ in 0..6000 {
            match self.ask_to_reshape(kind, name, plan) {
                Some(answer) if !answer.pending => return answer,
                Some(answer) => plan = answer.plan,
                None => {}
            }
            self.pass(1);
        }
        panic!("not in a minute: {kind:?} at {name}");
    }

    /// Asks once, if the system range has a leader.
    pub(crate) fn ask_to_reshape(&mut self, kind: ReshapeKind, name: &str, plan: u64) -> Option<Administered> {
        let cut = dstore_storage::layout::key::encode_prefix(0, name.as_bytes()).into();
        let reshape = Some(Reshape { kind: kind.into(), split_key: cut, plan });
        Some(self.administer(self.leader(SYSTEM_RANGE)?, &Administer { reshape, ..Administer::default() }))
    }

    /// Has the replicas of a range compared.
    pub(crate) fn check(&mut self, range: RangeId) -> Administered {
        let mut id = 0;
        for _ in 0..6000 {
            if let Some(leader) = self.leader(range) {
                let check = Check { range: range.0, id, ..Check::default() };
                let answer = self.administer(leader, &Administer { check: Some(check), ..Administer::default() });
                if !answer.pending {
                    return answer;
                }
                id = answer.check;
            }
            self.pass(1);
        }
        panic!("no end of the check of range {range}");
    }
}
