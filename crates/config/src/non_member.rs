//! Calls members of a cluster from outside it: for operators' tools, and for nodes that want to join. Requires the
//! cluster's secret.
//!
//! The caller does not know the cluster's id. A member refuses connections that name another cluster, and tells its own
//! id to callers that have proved the secret. So the first handshake obtains the id, and the second one uses it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dstore_node::{ADMINISTER, Administer, Administered};
use dstore_rpc::blocking::Client;
use dstore_rpc::service::Caller;
use dstore_rpc::{
    CallOptions, CloseCode, CloseReason, ClusterId, Code, Config, Identity, Incarnation, KeyPair, NodeId, Refusal,
    Secrets, Status,
};

use crate::config::PeerAddress;
use crate::ports::{self, Told};
use crate::random;

/// Time for one request, besides connecting.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why a peer did not answer, as the end of a sentence that begins with its address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Silence {
    /// It belongs to a cluster with another id.
    #[error("is a member of cluster {0}")]
    OtherCluster(ClusterId),
    /// It is the calling node itself.
    #[error("is this node itself")]
    Ourselves,
    /// It has another secret.
    #[error("has another cluster secret")]
    OtherSecret,
    /// It does not accept the token of an invitation.
    #[error("does not know the token: that was withdrawn, has expired long ago, or is of another cluster")]
    UnknownToken,
    /// It supports no common version of the protocol.
    #[error("runs a version of dstore that this one cannot talk to ({0})")]
    OtherVersion(String),
    /// Something else answers at this address.
    #[error("does not speak the protocol between dstore nodes: is this a client port?")]
    NoNode,
    /// It has only a port for clients.
    #[error("has no port for other nodes: start it with --peer-listen and --cluster-secret-file")]
    Alone,
    /// It has not been bootstrapped or joined a cluster yet.
    #[error("is not a member of a cluster yet")]
    NotBootstrapped,
    /// It refuses for another reason.
    #[error("refuses the connection: {0}")]
    Refuses(String),
    /// There is no answer, or not in time.
    #[error("does not answer ({0})")]
    Away(String),
}

impl Silence {
    /// The reason for a failed handshake or call.
    pub fn of(refused: Option<&CloseReason>, status: &str) -> Silence {
        match refused {
            Some(CloseReason::Refused(Refusal::Cluster { theirs, .. })) => Silence::OtherCluster(*theirs),
            Some(CloseReason::Refused(Refusal::Ourselves(_))) => Silence::Ourselves,
            Some(CloseReason::Refused(Refusal::Secret)) => Silence::OtherSecret,
            Some(CloseReason::Refused(refusal @ Refusal::Version { .. })) => Silence::OtherVersion(refusal.to_string()),
            // The other side detects this error first.
            Some(CloseReason::Peer { code: CloseCode::Secret, .. }) => Silence::OtherSecret,
            Some(CloseReason::Refused(Refusal::Protocol)) => Silence::NoNode,
            Some(reason) => Silence::Refuses(reason.to_string()),
            None => {
                let why = status.strip_prefix("unavailable: ").unwrap_or(status);
                let why = why.strip_suffix(" (not executed)").unwrap_or(why);
                let why = why.split_once(": ").map_or(why, |(_, why)| why);
                Silence::Away(why.split(" (os error").next().unwrap_or(why).to_owned())
            }
        }
    }

    /// Whether a later attempt, or another member, may succeed.
    pub fn may_pass(&self) -> bool {
        matches!(self, Silence::NotBootstrapped | Silence::Refuses(_) | Silence::Away(_))
    }
}

/// A caller outside the cluster with its secret.
#[derive(Debug)]
pub struct NonMember {
    secrets: Secrets,
    /// A random id, or that of a node that does not run yet, so its connections replace no other node's.
    id: NodeId,
    key: KeyPair,
    /// The cluster of the last member that answered.
    cluster: Option<ClusterId>,
    /// Peer addresses of nodes that were given by their client addresses.
    meant: BTreeMap<PeerAddress, PeerAddress>,
}

impl NonMember {
    /// Creates a caller with these secrets.
    ///
    /// # Errors
    ///
    /// The system provides no random numbers.
    pub fn new(secrets: Secrets) -> anyhow::Result<NonMember> {
        Ok(NonMember::of(secrets, NodeId(random::nonzero_u64()?), KeyPair::new(random::bytes()?)))
    }

    /// Creates a caller for a node that wants to join.
    pub fn of(secrets: Secrets, id: NodeId, key: KeyPair) -> NonMember {
        NonMember { secrets, id, key, cluster: None, meant: BTreeMap::new() }
    }

    /// Calls the node at `peer`, which may also be its client address. Blocks. Returns the answer and the cluster's id.
    ///
    /// # Errors
    ///
    /// It does not answer as a member.
    pub fn ask(&mut self, peer: &PeerAddress, request: &Administer) -> Result<(ClusterId, Administered), Silence> {
        if let Some(meant) = self.meant.get(peer).cloned() {
            return self.ask_at(&meant, request);
        }
        let answer = self.ask_at(peer, request);
        if !matches!(answer, Err(Silence::NoNode)) {
            return answer;
        }
        match ports::ask_for_peers(peer) {
            Some(Told::At(meant)) => {
                self.meant.insert(peer.clone(), meant.clone());
                self.ask_at(&meant, request)
            }
            Some(Told::Nowhere) => Err(Silence::Alone),
            None => answer,
        }
    }

    fn ask_at(&mut self, peer: &PeerAddress, request: &Administer) -> Result<(ClusterId, Administered), Silence> {
        // The cluster is the same as before, unless the address belongs to another one.
        if let Some(cluster) = self.cluster {
            match self.ask_in(cluster, peer, request) {
                Err(Silence::OtherCluster(_)) => {}
                answer => return answer.map(|answer| (cluster, answer)),
            }
        }
        let cluster = self.meet(peer)?;
        self.cluster = Some(cluster);
        Ok((cluster, self.ask_in(cluster, peer, request)?))
    }

    /// The id of the cluster that the node at `peer` belongs to.
    ///
    /// # Errors
    ///
    /// It does not report one.
    pub fn meet(&self, peer: &PeerAddress) -> Result<ClusterId, Silence> {
        let mut probe = self.client(ClusterId(0), peer)?;
        match probe.connect() {
            Ok(_) => Err(Silence::NotBootstrapped),
            Err(status) => match Silence::of(probe.refused(), &status.to_string()) {
                Silence::OtherCluster(cluster) => Ok(cluster),
                silence => Err(silence),
            },
        }
    }

    fn ask_in(&self, cluster: ClusterId, peer: &PeerAddress, request: &Administer) -> Result<Administered, Silence> {
        let mut client = self.client(cluster, peer)?;
        let options = CallOptions::deadline(Instant::now() + TIMEOUT);
        client.call(ADMINISTER, request, options).map_err(|status: Status| match status.code {
            Code::UnknownMethod => Silence::OtherVersion(status.message),
            _ => Silence::of(client.refused(), &status.to_string()),
        })
    }

    /// The name may resolve to another address next time, so each client starts with a lookup.
    fn client(&self, cluster: ClusterId, peer: &PeerAddress) -> Result<Client, Silence> {
        let address = peer.address_to_dial().map_err(|error| Silence::Away(format!("cannot be looked up: {error}")))?;
        let identity = Identity { cluster, node: self.id, incarnation: Incarnation(1) };
        let seed = random::bytes().map_err(|error| Silence::Away(error.to_string()))?;
        Ok(Client::new(address, Config::new(identity, self.secrets.clone(), self.key.clone()), None, seed))
    }
}
