//! [`NonMember`]: a non-member with the cluster's secret that sends arbitrary messages, calls and streams to all members:
//! invented ones, and modified copies of real ones.
//!
//! Sometimes it is a *hostile member*: it has the key of a node that is down, and speaks in the name of that node. In this name it says only
//! what concerns the node itself, since a member that lies about consensus, or writes, can do everything (`docs/manual/security.md`).
//!
//! It speaks in its own name, and in that of a member. It lacks that member's key, so nodes that know the key
//! refuse it. It does not request joins and removals, since an operator may do that (see
//! [`dstore_testkit::babble`]).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dstore_rpc::NodeId;
use dstore_testkit::babble::{Babble, Way};

use crate::network::Machine;
use crate::peers::{Peers, node_of};
use crate::process::{Input, Surroundings};
use crate::random::Random;
use crate::time::{MILLI, Moment};

/// Timeout of its calls; nothing depends on the answers.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The mean time between its messages.
const PAUSE_MEAN: Moment = 4 * MILLI;

/// What a hostile member says in its own name: which of its clients are gone or wait no longer (4, 7), and an operator's requests (17). It
/// does not say where it is: if it claims a later start than the node's next one, the others refuse that node.
const OF_ITSELF: [u32; 3] = [4, 7, 17];

/// Sends arbitrary messages. See the [module](self).
pub struct NonMember {
    peers: Peers,
    /// Its connections in the name of a member.
    guise: Peers,
    babble: Babble,
    random: Random,
    members: Vec<(NodeId, String)>,
    /// The member whose key it has.
    pub betrays: Option<Machine>,
    next: Moment,
    calls: u64,
}

impl NonMember {
    /// Creates a non-member that knows the addresses of these members. `own` is its id and the number of its start; `guise` connects in the
    /// name of a member.
    pub fn new(
        own: (NodeId, u64),
        betrays: Option<Machine>,
        (mut peers, guise): (Peers, Peers),
        mut random: Random,
        members: &[(Machine, String)],
        around: &Surroundings<'_>,
    ) -> NonMember {
        let now = around.clock.instant(around.moment);
        members.iter().for_each(|(member, address)| peers.set_peer(now, node_of(*member), address));
        let mut babble = Babble::new(random.number());
        // The record that it would announce as a member.
        let record = own_record(own);
        (0..4).for_each(|_| babble.hear(18, &record));
        let members = members.iter().map(|(member, address)| (node_of(*member), address.clone())).collect();
        NonMember { peers, guise, babble, random, members, betrays, next: around.moment, calls: 0 }
    }

    /// Records messages between members.
    pub fn overhear(&mut self, said: impl IntoIterator<Item = (u32, Bytes)>) {
        said.into_iter().for_each(|(method, body)| self.babble.hear(method, &body));
    }

    /// The member in whose name it speaks.
    pub fn guise(&self) -> NodeId {
        self.guise.own_node()
    }

    /// Runs one turn of its loop. Returns when the next one is due. `wary` are the nodes that know the key of its [`NonMember::guise`]: it
    /// tries to fool only these.
    pub fn turn(&mut self, inputs: Vec<Input>, wary: &BTreeSet<NodeId>, around: &mut Surroundings<'_>) -> Moment {
        let now = around.clock.instant(around.moment);
        for Input { stream, end, arrival, .. } in inputs {
            self.peers.handle(now, stream, end, arrival.clone());
            self.guise.handle(now, stream, end, arrival);
        }
        for (member, address) in &self.members {
            if wary.contains(member) {
                self.guise.set_peer(now, *member, address);
            } else {
                self.guise.remove_peer(now, *member);
            }
        }
        self.peers.handle_timeout(now);
        self.guise.handle_timeout(now);
        while self.next <= around.moment {
            self.next += 1 + self.random.exponential(PAUSE_MEAN);
            let to = self.random.pick(&self.members).0;
            let in_guise = self.random.one_in(3);
            let peers = if in_guise { &mut self.guise } else { &mut self.peers };
            let (method, body) = self.babble.say();
            if self.betrays.is_some() && !in_guise && !OF_ITSELF.contains(&method) {
                continue;
            }
            around.trace.note(around.moment, format_args!("the stranger says {method} to {to}, {} bytes", body.len()));
            match Way::of(method) {
                Way::Message => drop(peers.send(now, to, method, body)),
                Way::Call => {
                    self.calls += 1;
                    peers.call(now, to, self.calls, (method, body), TIMEOUT);
                }
                Way::Stream => drop(peers.open(now, to, method, body)),
            }
        }
        for peers in [&mut self.peers, &mut self.guise] {
            loop {
                peers.settle(now, around.moment, around.network);
                // It ignores all answers.
                if peers.poll_event().is_none() {
                    break;
                }
            }
        }
        let timeouts = [self.peers.poll_timeout(), self.guise.poll_timeout()].into_iter().flatten();
        let peers = timeouts.min().map(|at| at.saturating_duration_since(now));
        peers.map_or(self.next, |peers| self.next.min(around.clock.after(around.moment, peers)))
    }
}

/// A node's record as the node itself would send it.
fn own_record((node, incarnation): (NodeId, u64)) -> Bytes {
    let mut record = vec![1 << 3 | 1];
    record.extend_from_slice(&node.0.to_le_bytes());
    prost::encoding::uint64::encode(2, &incarnation, &mut record);
    record.extend_from_slice(&[3 << 3 | 2, 9]);
    record.extend_from_slice(b"nowhere:1");
    record.into()
}
