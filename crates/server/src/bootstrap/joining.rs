//! How a new node joins an existing cluster.
//!
//! ```text
//! new node                          a member                         leader of the system range
//! draws an id, IDENTITY: new
//! join? ──────────────────────────> ask there: ...
//! join? ───────────────────────────────────────────────────────────> writes the node's record
//!       <─────────────────────────────────────────────────────────── pending ... taken in, and who else is there
//! IDENTITY: joined; starts, and is caught up by the leaders
//! ```
//!
//! The cluster records the node before the node stores that it is a member. So after a crash at any point the node asks again
//! with the same id and is told that it is a member. In the opposite order there could be a node that no cluster knows.
//!
//! A node that was invited connects with its token instead of the cluster's secret, and stores the secret that it is told.
//!
//! It waits without limit for a member that answers and for a leader, as founders wait for their peers, and logs what
//! it waits for. A refusal ends the attempt.

use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use dstore_config::data_dir::DataDir;
use dstore_config::identity::{Founder, Identity, Membership, Plan, node_text};
use dstore_config::non_member::{NonMember, Silence};
use dstore_config::token::JoinToken;
use dstore_config::{ClusterConfig, PeerAddress, secrets};
use dstore_node::{Administer, Administered, Join, Remove};
use dstore_rpc::{ClusterId, NodeId};

use super::bootstrapped::{Bootstrapped, members};
use super::place::{Place, own_address, read_secrets};
use super::report::Report;

/// Interval between repeated requests.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// Pause before another member is asked. Members may name a leader that does not answer for a long time.
const ASK_NEXT: Duration = Duration::from_millis(20);

/// After so many answers without a result, the next contact is asked: this one may be cut off from the majority.
const PENDING_MAX: usize = 10;

/// Time after which every node that is connected knows of an invitation.
const NEWS_TAKE: Duration = Duration::from_secs(5);

/// Maximum number of redirections before the first member is asked again.
const HOPS_MAX: usize = 4;

/// Joins the cluster of the members given in the settings; only the `expected` one, if that is given.
///
/// # Errors
///
/// A member refuses the node or cannot accept it; or the address for peers does not belong to this machine or is in use.
pub fn join(
    mut dir: DataDir,
    config: &ClusterConfig,
    expected: Option<ClusterId>,
) -> anyhow::Result<(DataDir, Bootstrapped)> {
    let invitation = invitation(config);
    let secrets = match invitation {
        Some((token, _)) => token.secret().into(),
        None => read_secrets(config)?,
    };
    let own = config.peer_listen.as_ref().context("a node that joins has an address for its peers")?;
    let listen = own_address(own, config)?;
    TcpListener::bind(listen).map(drop).with_context(|| format!("cannot listen for peers on {listen}"))?;
    let node = dir.node_or_new()?;
    let mut non_member = NonMember::of(secrets, node, dir.key().clone());
    let join = Join {
        node: node.0,
        incarnation: dir.incarnation().0,
        peer_address: own.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: dstore_node::LEVEL_MAX,
        key: Bytes::copy_from_slice(&dir.key().public().0),
        token: invitation.map_or_else(Bytes::new, |(token, _)| Bytes::copy_from_slice(token.reveal())),
    };
    let request = Administer { join: Some(join), ..Administer::default() };
    let mut way = Way::new(&config.join);
    let mut report = Report::new("waiting to join");
    let begun = Instant::now();
    let (plan, pass, told) = loop {
        let peer = way.next();
        let answer = ask(&mut non_member, (&peer, expected), &request)?.map_err(|silence| match silence {
            Silence::OtherSecret if invitation.is_none() => silence,
            Silence::OtherSecret if begun.elapsed() > NEWS_TAKE => Silence::UnknownToken,
            Silence::OtherSecret => Silence::Refuses("it does not know the token yet".to_owned()),
            _ => silence,
        });
        let answer = match answer {
            Ok((_, refusal)) if !refusal.error.is_empty() && refusal.node != 0 && config.pod.is_some() => {
                remove_former(&mut non_member, &peer, refusal.node)
            }
            answer => answer,
        };
        match way.judge(&peer, answer)? {
            Step::Ask => std::thread::sleep(ASK_NEXT),
            Step::Wait(why) => {
                report.say(why);
                std::thread::sleep(ASK_AGAIN);
            }
            Step::Taken { cluster, founders, pass, secrets, level } => {
                crate::migration::check_joined_level(level, node)?;
                DataDir::fence(dir.path(), level)?;
                break (Plan { cluster, founders }, pass, secrets);
            }
        }
    };
    if plan.place_of(node).is_none() || plan.twice().is_some() {
        bail!("the cluster has taken node {} in, but does not name it among its members", node_text(node));
    }
    if let Some((_, file)) = invitation {
        secrets::write(file, &told)?;
        tracing::info!("the cluster's secret is in {}", file.display());
    }
    let others = plan.founders.len() - 1;
    tracing::info!("joined cluster {} as node {}, beside {others} others", plan.cluster, node_text(node));
    dir.set_identity(Identity { node, membership: Membership::Joined(plan.clone()) })?;
    let (dir, bootstrapped) = start_joined(dir, plan, config)?;
    Ok((dir, Bootstrapped { pass, ..bootstrapped }))
}

/// Has the member removed that had this pod's address: its volume is lost. The removal is never forced, so a refusal means to wait.
fn remove_former(
    non_member: &mut NonMember,
    leader: &PeerAddress,
    node: u64,
) -> Result<(ClusterId, Administered), Silence> {
    let request = Administer { remove: Some(Remove { node, ..Remove::default() }), ..Administer::default() };
    let (cluster, Administered { done, error, .. }) = non_member.ask(leader, &request)?;
    let done = format!("this pod was node {node:016x}: {done}{error}");
    Ok((cluster, Administered { pending: true, done, ..Administered::default() }))
}

/// Asks a member. A node that is expected by one cluster first makes sure that it is that one: no other may hear of its ranges.
pub(super) fn ask(
    non_member: &mut NonMember,
    (peer, expected): (&PeerAddress, Option<ClusterId>),
    request: &Administer,
) -> anyhow::Result<Result<(ClusterId, Administered), Silence>> {
    let Some(expected) = expected else { return Ok(non_member.ask(peer, request)) };
    let answer = match non_member.ask(peer, &Administer::default()) {
        Ok((cluster, _)) if cluster == expected => non_member.ask(peer, request),
        other => other,
    };
    match answer {
        Ok((cluster, _)) if cluster != expected => bail!(
            "{peer} is a member of cluster {cluster}, but this node was restored or recovered for cluster {expected}, \
             or is one of its pods"
        ),
        answer => Ok(answer),
    }
}

/// Starts a node that joined, for the first time or again.
pub(super) fn start_joined(
    mut dir: DataDir,
    contacts: Plan,
    config: &ClusterConfig,
) -> anyhow::Result<(DataDir, Bootstrapped)> {
    let node = dir.identity().map(|identity| identity.node).context("a member has an identity")?;
    let own = contacts.place_of(node).context("a node that joined is among the members")?;
    // A founder that has joined again under a new id is still started with the founders' addresses.
    let was_founder = config.peers.iter().any(|peer| peer.to_string() == contacts.address_of(node));
    if !config.peers.is_empty() && !was_founder {
        bail!(
            "the node in {} joined its cluster after that was founded: start it without --peers",
            dir.path().display()
        );
    }
    let place = Place::of(config.peer_listen.as_ref(), contacts.address_of(node), config)?;
    let mut now = contacts.clone();
    now.founders[own].address.clone_from(&place.address);
    if now != contacts {
        dir.set_identity(Identity { node, membership: Membership::Joined(now.clone()) })?;
    }
    let bootstrapped =
        Bootstrapped { contacts: members(&now, node, &contacts), ..Bootstrapped::new(&dir, node, &now, place)? };
    Ok((dir, bootstrapped))
}

/// The token by which the node joins, and the file for the secret that it is told. None if it has the secret.
fn invitation(config: &ClusterConfig) -> Option<(&JoinToken, &Path)> {
    let file = config.secret_file.as_deref().filter(|file| !file.exists())?;
    Some((config.join_token.as_ref()?, file))
}

/// The next step after an answer.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    /// Ask the next member at once.
    Ask,
    /// Ask again after a delay; with the reason for people.
    Wait(String),
    /// The node is a member of this cluster, which has told it the pass, the feature level, and the secrets if it was invited.
    Taken { cluster: ClusterId, founders: Vec<Founder>, pass: Bytes, secrets: Vec<Bytes>, level: u32 },
}

/// Chooses the member to ask next.
#[derive(Debug)]
pub(super) struct Way {
    contacts: Vec<PeerAddress>,
    /// Index of the next contact.
    at: usize,
    /// The member that another one has named, or that is processing the request.
    hint: Option<PeerAddress>,
    hops: usize,
    /// Number of answers without a result.
    pending: usize,
    /// The last error of each contact.
    silent: Vec<Option<Silence>>,
    /// The cluster that knows of the node.
    cluster: Option<ClusterId>,
}

impl Way {
    pub(super) fn new(contacts: &[PeerAddress]) -> Way {
        let silent = vec![None; contacts.len()];
        Way { contacts: contacts.to_vec(), at: 0, hint: None, hops: 0, pending: 0, silent, cluster: None }
    }

    pub(super) fn next(&mut self) -> PeerAddress {
        self.hint.take().unwrap_or_else(|| self.contacts[self.at].clone())
    }

    pub(super) fn judge(
        &mut self,
        peer: &PeerAddress,
        answer: Result<(ClusterId, Administered), Silence>,
    ) -> anyhow::Result<Step> {
        let (cluster, answer) = match answer {
            Ok(answer) => answer,
            Err(silence) => return self.judge_silence(peer, silence),
        };
        if let Some(known) = self.cluster.filter(|known| *known != cluster) {
            bail!("{peer} is a member of cluster {cluster}, but this node has asked cluster {known} to take it in");
        }
        if !answer.peer_address.is_empty() && self.hops < HOPS_MAX {
            self.hops += 1;
            self.hint = Some(answer.peer_address.parse()?);
            return Ok(Step::Ask);
        }
        self.hops = 0;
        if answer.pending || !answer.peer_address.is_empty() {
            self.cluster = Some(cluster);
            self.pending += 1;
            if self.pending.is_multiple_of(PENDING_MAX) {
                self.at = (self.at + 1) % self.contacts.len();
            } else {
                self.hint = Some(peer.clone());
            }
            return Ok(Step::Wait(format!("{peer} says: {}", if answer.pending { answer.done } else { answer.error })));
        }
        if !answer.error.is_empty() {
            bail!("cluster {cluster} does not take this node in: {}", answer.error);
        }
        let member =
            |member: dstore_node::MemberAddress| Founder { node: NodeId(member.node), address: member.peer_address };
        let founders = answer.members.into_iter().map(member).collect();
        Ok(Step::Taken { cluster, founders, pass: answer.pass, secrets: answer.secrets, level: answer.level })
    }

    /// Handles a missing answer. A named member is dropped; then the next contact is asked, and after the last one all again.
    fn judge_silence(&mut self, peer: &PeerAddress, silence: Silence) -> anyhow::Result<Step> {
        if !silence.may_pass() {
            bail!("{peer} {silence}");
        }
        self.hops = 0;
        let Some(place) = self.contacts.iter().position(|contact| contact == peer) else { return Ok(Step::Ask) };
        self.silent[place] = Some(silence);
        self.at = (place + 1) % self.contacts.len();
        if self.at != 0 {
            return Ok(Step::Ask);
        }
        let silent = self.contacts.iter().zip(&self.silent);
        let why: Vec<String> = silent.filter_map(|(peer, why)| Some(format!("{peer} {}", why.as_ref()?))).collect();
        Ok(Step::Wait(why.join("; ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(text: &str) -> PeerAddress {
        text.parse().unwrap()
    }

    fn way() -> Way {
        Way::new(&[peer("a:1"), peer("b:1")])
    }

    const CLUSTER: ClusterId = ClusterId(5);

    fn away() -> Result<(ClusterId, Administered), Silence> {
        Err(Silence::Away("Connection refused".to_owned()))
    }

    #[test]
    fn all_contacts_are_asked_before_anything_is_waited_for() {
        let mut way = way();
        assert_eq!(way.next(), peer("a:1"));
        assert_eq!(way.judge(&peer("a:1"), away()).unwrap(), Step::Ask);
        assert_eq!(way.next(), peer("b:1"));
        let why = "a:1 does not answer (Connection refused); b:1 is not a member of a cluster yet";
        assert_eq!(way.judge(&peer("b:1"), Err(Silence::NotBootstrapped)).unwrap(), Step::Wait(why.to_owned()));
        assert_eq!(way.next(), peer("a:1"));
    }

    #[test]
    fn the_leader_is_asked_where_a_member_says_it_is_until_it_has_done_it() {
        let mut way = way();
        let elsewhere =
            Administered { error: "another".to_owned(), peer_address: "l:1".to_owned(), ..Administered::default() };
        assert_eq!(way.judge(&peer("a:1"), Ok((CLUSTER, elsewhere))).unwrap(), Step::Ask);
        assert_eq!(way.next(), peer("l:1"));
        let pending = Administered { pending: true, done: "node x joins".to_owned(), ..Administered::default() };
        let waits = Step::Wait("l:1 says: node x joins".to_owned());
        assert_eq!(way.judge(&peer("l:1"), Ok((CLUSTER, pending.clone()))).unwrap(), waits);
        assert_eq!(way.next(), peer("l:1"), "it is at work");
        // It fails: the members know its successor.
        assert_eq!(way.judge(&peer("l:1"), away()).unwrap(), Step::Ask);
        assert_eq!(way.next(), peer("a:1"));
        let member = dstore_node::MemberAddress { node: 7, peer_address: "x:1".to_owned() };
        let done = Administered { members: vec![member], pass: "pass".into(), ..Administered::default() };
        let founders = vec![Founder { node: NodeId(7), address: "x:1".to_owned() }];
        let taken = Step::Taken { cluster: CLUSTER, founders, pass: "pass".into(), secrets: Vec::new(), level: 0 };
        assert_eq!(way.judge(&peer("a:1"), Ok((CLUSTER, done))).unwrap(), taken);
        let error = way.judge(&peer("b:1"), Ok((ClusterId(6), pending))).unwrap_err().to_string();
        assert!(error.contains("is a member of cluster"), "{error}");
    }

    #[test]
    fn members_that_point_at_each_other_are_not_asked_without_rest() {
        let mut way = way();
        let to = |address: &str| {
            Ok((
                CLUSTER,
                Administered { error: "x".to_owned(), peer_address: address.to_owned(), ..Administered::default() },
            ))
        };
        let steps: Vec<Step> =
            (0..=HOPS_MAX).map(|hop| way.judge(&peer("a:1"), to(["b:1", "a:1"][hop % 2])).unwrap()).collect();
        assert_eq!(steps.iter().filter(|step| **step == Step::Ask).count(), HOPS_MAX);
        assert!(matches!(steps[HOPS_MAX], Step::Wait(_)));
    }

    #[test]
    fn a_member_without_a_leader_is_not_asked_for_ever() {
        let mut way = way();
        for _ in 0..PENDING_MAX {
            assert_eq!(way.next(), peer("a:1"));
            way.judge(&peer("a:1"), Ok((CLUSTER, Administered { pending: true, ..Administered::default() }))).unwrap();
        }
        assert_eq!(way.next(), peer("b:1"));
    }

    #[test]
    fn a_refusal_ends_it() {
        let refused = Administered { error: "it was removed".to_owned(), ..Administered::default() };
        let error = way().judge(&peer("a:1"), Ok((CLUSTER, refused))).unwrap_err().to_string();
        assert!(error.ends_with("does not take this node in: it was removed"), "{error}");
        for silence in
            [Silence::OtherSecret, Silence::NoNode, Silence::Ourselves, Silence::OtherVersion("2".to_owned())]
        {
            let error = way().judge(&peer("a:1"), Err(silence.clone())).unwrap_err().to_string();
            assert_eq!(error, format!("a:1 {silence}"));
        }
    }
}
