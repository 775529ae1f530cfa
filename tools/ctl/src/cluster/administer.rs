//! Sends administrative requests to a cluster: over RESP as an ACL user, or over the peer protocol with the cluster's
//! secret.
//!
//! Any node accepts a request, and forwards or redirects it to the responsible leader. Most changes continue in the
//! cluster once they have begun, and the client polls until they are done. Polling must survive nodes that stop
//! replying, including a node that is being removed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::bail;
use bytes::Bytes;
use dstore_client::link::ClusterConnection;
use dstore_config::non_member::{NonMember, Silence};
use dstore_config::terminal::{complain, printable};
use dstore_config::token::JoinToken;
use dstore_config::{PeerAddress, random, secrets};
use dstore_node::{
    Administer, Administered, CONVERTING, Cancel, Check, Finalize, HandOver, Invite, ListOperations, Move,
    NOBODY_LEADS, NodeNames, Operations, Policy, PolicyChange, Recover, Remove, SYSTEM_RANGE, USER_RANGE,
};
use dstore_rpc::Secrets;

use super::drain::DrainProgress;
use super::relay;

/// A node as identified on the command line: by id, id prefix or address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeSelector {
    /// The node's full id; 0 if the user gave an id prefix or an address.
    id: u64,
    /// The id prefix that the user gave, or the address both as typed and as resolved by DNS. Unused if the user gave a full id.
    names: Vec<String>,
}

impl NodeSelector {
    /// The strings that identify the node in a request: its full id, or else its id prefix or addresses.
    fn identifiers(&self) -> Vec<String> {
        if self.id == 0 { self.names.clone() } else { vec![format!("{:016x}", self.id)] }
    }
}

impl FromStr for NodeSelector {
    type Err = String;

    fn from_str(text: &str) -> Result<NodeSelector, String> {
        let is_id = !text.is_empty() && text.len() <= 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_id && text.len() == 16 {
            let id = u64::from_str_radix(text, 16).ok().filter(|id| *id != 0);
            return id.map(|id| NodeSelector { id, names: Vec::new() }).ok_or_else(|| "0 is no node".to_owned());
        }
        let mut names = vec![text.to_ascii_lowercase()];
        if !is_id {
            let address: PeerAddress = text.parse().map_err(|_| {
                format!("`{text}` names no node: give its id, the beginning of that, or one of its addresses")
            })?;
            // Add the host's IP addresses, since the cluster may know the node by one of them. If DNS fails, the host name may still match.
            names.extend(address.look_up().unwrap_or_default().iter().map(ToString::to_string));
        }
        Ok(NodeSelector { id: 0, names })
    }
}

/// Interval between polls of an operation in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The client stops waiting for an administrative operation after this many status polls in a row have failed. The limit allows for a
/// leader election, which takes a few seconds.
const FAILED_POLLS_MAX: usize = 50;

/// How many times to retry a request that the nodes redirect to an unreachable leader. The retries give the cluster time to elect a new
/// leader.
const ELECTION_WAIT_RETRIES_MAX: usize = 50;

/// How long a consistency check waits for the checked range to elect a leader. Other administrative requests wait twice as long, for a
/// leader of the range that manages the cluster (the system range).
const LEADER_ELECTION_WAIT_TIMEOUT: Duration = Duration::from_secs(15);

/// How long to wait for the cluster to finalize an upgrade. Finalizing is quick, because each node only writes one small file.
const UPGRADE_FINALIZE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of redirections in a row.
const REDIRECTS_MAX: usize = 4;

/// The safety checks that an operator overrides when removing a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemovalOverride {
    /// All safety checks apply.
    Nothing,
    /// `--yes`: allows the removal to leave ranges with fewer replicas.
    FewerCopies,
    /// `--force`: removes the node even if that leaves ranges with fewer replicas, or appears to leave them without a quorum.
    Force,
}

/// The failure of a request that was tried on every known node.
struct AllNodesFailed {
    why: String,
    /// Whether some node redirected the request to a leader that was unreachable.
    names_leader: bool,
}

/// A client for administrative requests, such as removing a node or moving a replica.
pub(crate) struct AdminClient(Transport);

enum Transport {
    User(Box<ClusterConnection>),
    Secret(Box<PeerClient>),
}

/// A client for the peer protocol, which authenticates with the cluster's secret.
struct PeerClient {
    non_member: NonMember,
    /// The cluster's shared secrets, read from `secret_file`. This client uses them to authenticate to the nodes.
    secrets: Secrets,
    secret_file: PathBuf,
    /// The seed addresses, and the peer addresses learned from replies.
    peers: Vec<PeerAddress>,
    /// The node that handled the last request. The client sends its next request to this node first.
    last_responder: Option<PeerAddress>,
}

impl AdminClient {
    /// Creates a client that uses the peer protocol, with the cluster's secret from `secret_file`.
    ///
    /// # Errors
    ///
    /// The file contains no secret.
    pub(crate) fn new(peers: Vec<PeerAddress>, secret_file: &Path) -> anyhow::Result<AdminClient> {
        let (secrets, secret_file) = (secrets::read(secret_file)?, secret_file.to_owned());
        let non_member = NonMember::new(secrets.clone())?;
        Ok(AdminClient(Transport::Secret(Box::new(PeerClient {
            non_member,
            secrets,
            secret_file,
            peers,
            last_responder: None,
        }))))
    }

    /// Creates a client that sends its requests over RESP, with the permissions of the connection's ACL user.
    pub(crate) fn over_resp(link: ClusterConnection) -> AdminClient {
        AdminClient(Transport::User(Box::new(link)))
    }

    /// Asks the leader to transfer its leadership. Returns a description of the result.
    ///
    /// # Errors
    ///
    /// No node answers, or the leader refuses.
    pub(crate) fn transfer_leader(&mut self, to: Option<&NodeSelector>) -> anyhow::Result<String> {
        let hand_over = Some(match to {
            None => HandOver::default(),
            Some(NodeSelector { id, names }) => HandOver { to: *id, names: names.clone() },
        });
        self.send_request(&Administer { hand_over, ..Administer::default() })
            .and_then(|answer| success_message_or_error(&answer))
    }

    /// Removes a node and waits until no range needs it any more. `report` is called with the progress.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn remove_node(
        &mut self,
        node: &NodeSelector,
        consent: RemovalOverride,
        mut report: impl FnMut(&str),
    ) -> anyhow::Result<String> {
        if let Transport::User(link) = &mut self.0 {
            // The connected node may be the one being removed, so learn other addresses for failover.
            link.discover_members();
        }
        let (force, accepts_fewer_copies) =
            (consent == RemovalOverride::Force, Some(consent != RemovalOverride::Nothing));
        let id = random::nonzero_u64()?;
        let request = |node, names| Administer {
            remove: Some(Remove { node, force, names, accepts_fewer_copies, id }),
            ..Administer::default()
        };
        let (mut last, mut drain, began) = (String::new(), DrainProgress::default(), Instant::now());
        let answer = self.poll_until_done(request(node.id, node.names.clone()), |pending, next| {
            // Once the node's id is known, poll by id: another node may take over its address.
            if pending.node != 0 {
                *next = request(pending.node, Vec::new());
            }
            if pending.done != last && !pending.done.is_empty() {
                report(&drain.format_progress_with_eta(&pending.done, pending.bytes_left, began.elapsed()));
                last = pending.done;
            }
            Ok(())
        })?;
        if !answer.note.is_empty() {
            complain(&printable(&answer.note));
        }
        success_message_or_error(&answer)
    }

    /// Moves a replica, and waits until it has arrived. `report` is called with the progress.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn move_replica(
        &mut self,
        range: u64,
        from: &NodeSelector,
        to: &NodeSelector,
        report: impl FnMut(&str),
    ) -> anyhow::Result<String> {
        let wanted = Move { range, from: from.identifiers(), to: to.identifiers() };
        let mut report = deduplicate_lines(report);
        let mut has_waited = false;
        let request = Administer { relocate: Some(wanted), ..Administer::default() };
        let text = success_message_or_error(&self.poll_until_done(request, |pending, _| {
            if !pending.done.is_empty() {
                has_waited = true;
                report(&pending.done);
            }
            Ok(())
        })?)?;
        Ok(if has_waited { text } else { format!("nothing had to move: {text}") })
    }

    /// Lists the unfinished range splits, range merges, replica moves and node removals. Also lists the transactions that are in doubt,
    /// meaning prepared but still without a known outcome.
    ///
    /// # Errors
    ///
    /// No node answers, or the user is refused.
    pub(crate) fn list_pending_operations(&mut self) -> anyhow::Result<Operations> {
        let operations = Some(ListOperations { id: random::nonzero_u64()? });
        let answer = self.poll_until_done(Administer { operations, ..Administer::default() }, |_, _| Ok(()))?;
        success_message_or_error(&answer).map(|_| answer.operations.unwrap_or_default())
    }

    /// Cancels the split, the merge or the move of a range. Returns a description of the result.
    ///
    /// # Errors
    ///
    /// No node answers, the system range has no leader, or there is nothing to cancel.
    pub(crate) fn cancel_range_operation(&mut self, range: u64) -> anyhow::Result<String> {
        let request = Administer { cancel: Some(Cancel { range, ..Cancel::default() }), ..Administer::default() };
        success_message_or_error(&self.poll_until_done(request, |_, _| Ok(()))?)
    }

    /// Cancels the removal of a node whose replicas are still being moved away. Returns a description of the result.
    ///
    /// # Errors
    ///
    /// No node answers, the system range has no leader, the node is not being removed, or its removal is final.
    pub(crate) fn cancel_removal(&mut self, node: &NodeSelector) -> anyhow::Result<String> {
        let node = Some(NodeNames { names: node.identifiers() });
        let cancel = Some(Cancel { node, id: random::nonzero_u64()?, ..Cancel::default() });
        success_message_or_error(&self.poll_until_done(Administer { cancel, ..Administer::default() }, |_, _| Ok(()))?)
    }

    /// Recovers the ranges that no longer have a Raft quorum because the nodes in `lost` are gone. Unless `is_confirmed` is set, this is a
    /// dry run that only describes what it would do.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn recover_ranges(
        &mut self,
        lost: &[NodeSelector],
        give_up: &[u64],
        is_confirmed: bool,
        report: impl FnMut(&str),
    ) -> anyhow::Result<String> {
        let nodes = lost.iter().map(|node| NodeNames { names: node.identifiers() }).collect();
        let recover = Some(Recover { id: random::nonzero_u64()?, nodes, give_up: give_up.to_vec(), is_confirmed });
        let mut report = deduplicate_lines(report);
        success_message_or_error(&self.poll_until_done(
            Administer { recover, ..Administer::default() },
            |pending, _| {
                if !pending.done.is_empty() {
                    report(&pending.done);
                }
                Ok(())
            },
        )?)
    }

    /// Applies `change`, which may be empty, to the placement policy, and returns the resulting policy. `report` receives
    /// each note in the cluster's reply.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn change_placement_policy(
        &mut self,
        change: &PolicyChange,
        report: impl FnMut(&str),
    ) -> anyhow::Result<Policy> {
        let answer =
            self.poll_until_done(Administer { policy: Some(change.clone()), ..Administer::default() }, |_, _| Ok(()))?;
        success_message_or_error(&answer)?.lines().skip(1).for_each(report);
        let Some(policy) = answer.policy else { bail!("the node does not tell the policy") };
        Ok(policy)
    }

    /// Makes the nodes with the label `site` the main site, and waits until they have all votes. `report` is called with the progress.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn switch_site(&mut self, site: &str, report: impl FnMut(&str)) -> anyhow::Result<String> {
        if let Transport::User(link) = &mut self.0 {
            // Copying may take hours, in which the connected node may restart.
            link.discover_members();
        }
        let policy = Some(PolicyChange { main_site: Some(site.to_owned()), ..PolicyChange::default() });
        let mut report = deduplicate_lines(report);
        let answer = self.poll_until_done(Administer { policy, ..Administer::default() }, |pending, _| {
            if !pending.done.is_empty() && pending.done != NOBODY_LEADS {
                report(&pending.done);
            }
            Ok(())
        })?;
        success_message_or_error(&answer)
    }

    /// Finalizes the upgrade, and waits until the cluster has enabled the new release's features by raising its feature level. Returns a
    /// description of the result.
    ///
    /// # Errors
    ///
    /// A node is down, runs an older version, or cannot write to its disk.
    pub(crate) fn finalize_upgrade(&mut self) -> anyhow::Result<String> {
        let (finalize, mut began) = (Some(Finalize { is_immediate: true, ..Finalize::default() }), Instant::now());
        success_message_or_error(&self.poll_until_done(
            Administer { finalize, ..Administer::default() },
            |pending, _| {
                // The conversion reads all data, so it has no deadline.
                if pending.done == CONVERTING {
                    began = Instant::now();
                } else if began.elapsed() >= UPGRADE_FINALIZE_TIMEOUT {
                    bail!("the upgrade is not final yet, see `dstore cluster upgrade`: {}", pending.done);
                }
                Ok(())
            },
        )?)
    }

    /// Tells the cluster to finalize the upgrade automatically once all nodes have run the new version for `delay_ms`. `None` cancels the
    /// automatic finalization.
    ///
    /// # Errors
    ///
    /// No node answers, or no upgrade is waiting to be finalized.
    pub(crate) fn set_upgrade_finalize_delay(&mut self, delay_ms: Option<u64>) -> anyhow::Result<()> {
        let finalize = Some(Finalize { is_immediate: false, delay_ms, id: random::nonzero_u64()? });
        success_message_or_error(
            &self.poll_until_done(Administer { finalize, ..Administer::default() }, |_, _| Ok(()))?,
        )
        .map(drop)
    }

    /// Creates a one-time token with which a node can join without knowing the cluster's secret.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn create_join_token(&mut self, valid: Duration) -> anyhow::Result<JoinToken> {
        let token = JoinToken::draw()?;
        let valid_ms = u64::try_from(valid.as_millis()).unwrap_or(u64::MAX);
        let invite = Invite { token: Bytes::copy_from_slice(token.reveal()), valid_ms };
        let request = Administer { invite: Some(invite), ..Administer::default() };
        success_message_or_error(&self.poll_until_done(request, |_, _| Ok(()))?).map(|_| token)
    }

    /// Revokes all unused join tokens. Returns a description of the result.
    ///
    /// # Errors
    ///
    /// No node answers.
    pub(crate) fn revoke_join_tokens(&mut self) -> anyhow::Result<String> {
        let request = Administer { invite: Some(Invite::default()), ..Administer::default() };
        success_message_or_error(&self.poll_until_done(request, |_, _| Ok(()))?)
    }

    /// Compares the replicas of each range and waits for the results. `report` is called with the progress. Also returns
    /// whether some replicas were left out.
    ///
    /// # Errors
    ///
    /// No node answers, a range has no leader, replicas differ, or an index differs from its documents.
    pub(crate) fn check_consistency(&mut self, report: impl FnMut(&str)) -> anyhow::Result<(String, bool)> {
        let (mut outcomes, mut lacks_some, mut report) = (Vec::new(), false, deduplicate_lines(report));
        // Ranges may split and merge during the check, so advance by key: each request starts where the previous one ended.
        let mut next = [USER_RANGE, SYSTEM_RANGE].map(|range| Check { range: range.0, ..Check::default() }).to_vec();
        let mut wrong_indexes = Vec::new();
        while let Some(check) = next.pop() {
            let answer = self.check_range_consistency(&check, &mut report)?;
            if answer.rebuilds_indexes {
                // Do not stop at an inconsistent search index: the indexes of later ranges may need a rebuild too.
                wrong_indexes.push(answer.error.clone());
            } else {
                outcomes.push(success_message_or_error(&answer)?);
            }
            lacks_some |= has_skipped_replicas(&answer);
            next.extend((!answer.next_key.is_empty()).then_some(Check { key: answer.next_key, ..check }));
        }
        if !wrong_indexes.is_empty() {
            bail!("{}", wrong_indexes.join("\n"));
        }
        outcomes.push(
            if lacks_some { "the replicas that answered agree; others were left out" } else { "all replicas agree" }
                .to_owned(),
        );
        Ok((outcomes.join("\n"), lacks_some))
    }

    /// Runs the consistency check of one range's replicas, and waits for its result.
    fn check_range_consistency(&mut self, check: &Check, mut report: impl FnMut(&str)) -> anyhow::Result<Administered> {
        let request = |id| Administer { check: Some(Check { id, ..check.clone() }), ..Administer::default() };
        let mut led_at = Instant::now();
        self.poll_until_done(request(0), |pending, next| {
            if !is_waiting_for_leader(&pending) {
                led_at = Instant::now();
            } else if led_at.elapsed() >= LEADER_ELECTION_WAIT_TIMEOUT {
                bail!(
                    "{}: a comparison needs a majority of the range's replicas; see `dstore cluster status`",
                    pending.done
                );
            }
            // Poll with the check id from the reply. If a leader change aborted the check, that id is 0, which starts a new one.
            *next = request(pending.check);
            // Skip progress messages that list checksums, since the final result lists them too.
            let has_checksums = pending.replicas_missing.is_some();
            if !pending.done.is_empty() && !has_checksums {
                report(&pending.done);
            }
            Ok(())
        })
    }

    /// Resends a request until the cluster reports that the operation has ended. Each pending answer goes to `on_pending`, which may change
    /// the next request, or stop the polling by returning an error.
    pub(super) fn poll_until_done(
        &mut self,
        mut request: Administer,
        mut on_pending: impl FnMut(Administered, &mut Administer) -> anyhow::Result<()>,
    ) -> anyhow::Result<Administered> {
        let (mut silent, mut led_at) = (None, Instant::now());
        loop {
            match (self.send_request(&request), silent) {
                (Ok(answer), _) if !answer.pending => return Ok(answer),
                (Ok(answer), _) => {
                    silent = Some(0);
                    if answer.done != NOBODY_LEADS {
                        led_at = Instant::now();
                    } else if led_at.elapsed() >= 2 * LEADER_ELECTION_WAIT_TIMEOUT {
                        bail!("the system range has no leader; see `dstore cluster status`");
                    }
                    on_pending(answer, &mut request)?;
                }
                (Err(error), None) => return Err(error),
                // `ClusterConnection` has already retried the request.
                (Err(error), _) if matches!(self.0, Transport::User(_)) => return Err(error),
                (Err(_), Some(rounds)) if rounds < FAILED_POLLS_MAX => silent = Some(rounds + 1),
                (Err(error), Some(_)) if !relay::completes_without_polling(&request) => {
                    return Err(error.context("the command has not finished, because no node answers: run it again"));
                }
                (Err(error), Some(_)) => {
                    return Err(
                        error.context("the change has begun and continues by itself, but its progress is unknown, because no node answers")
                    );
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn send_request(&mut self, request: &Administer) -> anyhow::Result<Administered> {
        match &mut self.0 {
            Transport::User(link) => relay::send_admin_request(link, request),
            Transport::Secret(peers) => peers.send_with_failover(request),
        }
    }
}

impl PeerClient {
    /// Sends a request to the node that handled the last one, and then to the other known nodes. If they redirect to an
    /// unreachable leader, retries while a new leader is elected.
    fn send_with_failover(&mut self, request: &Administer) -> anyhow::Result<Administered> {
        let mut rounds = 0;
        loop {
            match self.try_each_peer(request)? {
                Ok(answer) => return Ok(answer),
                Err(unanswered) if unanswered.names_leader && rounds < ELECTION_WAIT_RETRIES_MAX => rounds += 1,
                Err(unanswered) => bail!("{}", unanswered.why),
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn try_each_peer(&mut self, request: &Administer) -> anyhow::Result<Result<Administered, AllNodesFailed>> {
        secrets::read_again(&self.secret_file, &self.secrets);
        let (mut silent, mut names_leader) = (Vec::new(), false);
        let last_responder = self.last_responder.take();
        for peer in last_responder.into_iter().chain(self.peers.clone()) {
            match self.send_following_redirects(peer.clone(), request)? {
                Ok(answer) => {
                    self.learn_peers(&answer);
                    return Ok(Ok(answer));
                }
                Err((asked, silence)) if silence.may_pass() => {
                    names_leader |= asked != peer;
                    let named_by =
                        if asked == peer { String::new() } else { format!(", of which {peer} says that it leads") };
                    silent.push(format!("{asked} {silence}{named_by}"));
                }
                Err((asked, silence)) => bail!("{asked} {silence}"),
            }
        }
        silent.dedup();
        Ok(Err(AllNodesFailed { why: silent.join("; "), names_leader }))
    }

    /// Sends an administrative request to `peer`, and follows redirections to the leader. If no node handles the request, the inner error
    /// holds the last node's address and the reason.
    fn send_following_redirects(
        &mut self,
        peer: PeerAddress,
        request: &Administer,
    ) -> anyhow::Result<Result<Administered, (PeerAddress, Silence)>> {
        let mut at = peer;
        for _ in 0..=REDIRECTS_MAX {
            match self.non_member.ask(&at, request) {
                Ok((_, answer)) if answer.peer_address.is_empty() => {
                    self.last_responder = Some(at);
                    return Ok(Ok(answer));
                }
                Ok((_, answer)) => at = answer.peer_address.parse()?,
                Err(silence) => return Ok(Err((at, silence))),
            }
        }
        Ok(Err((at, Silence::Refuses("the nodes do not agree on who leads".to_owned()))))
    }

    fn learn_peers(&mut self, answer: &Administered) {
        // Ignore addresses that this version cannot parse.
        let told = answer.members.iter().filter_map(|member| member.peer_address.parse().ok());
        for peer in told.collect::<Vec<PeerAddress>>() {
            if !self.peers.contains(&peer) {
                self.peers.push(peer);
            }
        }
    }
}

fn success_message_or_error(answer: &Administered) -> anyhow::Result<String> {
    if answer.error.is_empty() { Ok(answer.done.clone()) } else { bail!("{}", answer.error) }
}

/// Whether a reply says that the consistency check is waiting for the range to elect a leader. Only such a reply has progress text but no
/// check id.
fn is_waiting_for_leader(answer: &Administered) -> bool {
    answer.check == 0 && !answer.done.is_empty()
}

/// Whether a consistency check has skipped unreachable replicas.
fn has_skipped_replicas(answer: &Administered) -> bool {
    answer.replicas_missing.is_some_and(|missing| missing > 0)
}

/// Wraps a progress callback so that it gets each distinct line once. A restarted consistency check repeats its lines.
fn deduplicate_lines(mut report: impl FnMut(&str)) -> impl FnMut(&str) {
    let mut told = BTreeSet::new();
    move |line: &str| {
        if told.insert(line.to_owned()) {
            report(line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_progress_is_told_once() {
        let mut told = String::new();
        ["a", "b", "a", "c", "c"].into_iter().for_each(deduplicate_lines(|line| told.push_str(line)));
        assert_eq!(told, "abc");
    }

    #[test]
    fn a_node_is_named_by_its_id_the_beginning_of_that_or_an_address() {
        let name = |text: &str| text.parse::<NodeSelector>();
        assert_eq!(name("00000000000000aB"), Ok(NodeSelector { id: 0xab, names: Vec::new() }));
        assert_eq!(name("4Be1"), Ok(NodeSelector { id: 0, names: vec!["4be1".to_owned()] }));
        assert_eq!(name("127.0.0.1:7001").unwrap().names[0], "127.0.0.1:7001");
        assert!(name("localhost:7001").unwrap().names.contains(&"127.0.0.1:7001".to_owned()));
        for bad in ["", "0000000000000000", "node1", "localhost", "4be1c97d0a6f33280"] {
            assert!(name(bad).is_err(), "{bad}");
        }
    }
}
