//! Operator commands for a cluster: with a user's rights, or with the cluster's secret over the protocol between nodes.
//!
//! Any node can be asked; it names the node that is responsible. Most changes continue by themselves once they have
//! begun, and are polled until they are done. In the meantime nodes may stop answering, including the one being removed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::bail;
use bytes::Bytes;
use dstore_client::link::Link;
use dstore_config::non_member::{NonMember, Silence};
use dstore_config::terminal::{complain, printable};
use dstore_config::token::JoinToken;
use dstore_config::{PeerAddress, random, secrets};
use dstore_node::{
    Administer, Administered, Cancel, Check, Finalize, HandOver, Invite, ListOperations, Move, NOBODY_LEADS, NodeNames,
    Operations, Policy, PolicyChange, Recover, Remove, SYSTEM_RANGE, USER_RANGE,
};
use dstore_rpc::Secrets;

use super::drain::Drain;
use super::relay;

/// A node as given by the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeName {
    /// Its full id, or 0.
    id: u64,
    /// If `id` is 0: the start of its id, or its address in all possible forms.
    names: Vec<String>,
}

impl NodeName {
    /// Its id, or else its other names.
    fn texts(&self) -> Vec<String> {
        if self.id == 0 { self.names.clone() } else { vec![format!("{:016x}", self.id)] }
    }
}

impl FromStr for NodeName {
    type Err = String;

    fn from_str(text: &str) -> Result<NodeName, String> {
        let is_id = !text.is_empty() && text.len() <= 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_id && text.len() == 16 {
            let id = u64::from_str_radix(text, 16).ok().filter(|id| *id != 0);
            return id.map(|id| NodeName { id, names: Vec::new() }).ok_or_else(|| "0 is no node".to_owned());
        }
        let mut names = vec![text.to_ascii_lowercase()];
        if !is_id {
            let address: PeerAddress = text.parse().map_err(|_| {
                format!("`{text}` names no node: give its id, the beginning of that, or one of its addresses")
            })?;
            // The cluster may know the node by its numeric address. If the name cannot be resolved here, the cluster may still know it.
            names.extend(address.look_up().unwrap_or_default().iter().map(ToString::to_string));
        }
        Ok(NodeName { id: 0, names })
    }
}

/// Interval between polls of an operation in progress.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// Rounds without any answer before an operation in progress is given up. A new leader is elected within seconds.
const SILENT_ROUNDS_MAX: usize = 50;

/// Rounds to wait for a new leader if the reported one does not answer.
const ELECTION_ROUNDS_MAX: usize = 50;

/// How long a comparison waits for a range to have a leader. Other requests wait twice as long for the system range.
const LEADERLESS_MAX: Duration = Duration::from_secs(15);

/// How long a finalization is awaited. Each node only writes one small file.
const FINALIZATION_MAX: Duration = Duration::from_secs(60);

/// Maximum number of redirections in a row.
const HOPS_MAX: usize = 4;

/// The objections that an operator overrules in the removal of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consent {
    /// None.
    Nothing,
    /// That the data has fewer copies afterwards.
    FewerCopies,
    /// That too, and that the remaining nodes seem to lose their quorum.
    Force,
}

/// No node answered.
struct Unanswered {
    why: String,
    /// Whether a node has named a leader, which did not answer.
    names_leader: bool,
}

/// See the [module](self).
pub(crate) struct Operator(Route);

enum Route {
    User(Box<Link>),
    Secret(Box<Peers>),
}

/// The secret of a cluster and the addresses of some of its nodes.
struct Peers {
    non_member: NonMember,
    /// The secrets that `non_member` uses, and their file.
    secrets: Secrets,
    secret_file: PathBuf,
    /// The given addresses, and those learned since.
    peers: Vec<PeerAddress>,
    /// The node that was responsible last time.
    at_work: Option<PeerAddress>,
}

impl Operator {
    /// Creates an operator with the secret in a file.
    ///
    /// # Errors
    ///
    /// The file contains no secret.
    pub(crate) fn new(peers: Vec<PeerAddress>, secret_file: &Path) -> anyhow::Result<Operator> {
        let (secrets, secret_file) = (secrets::read(secret_file)?, secret_file.to_owned());
        let non_member = NonMember::new(secrets.clone())?;
        Ok(Operator(Route::Secret(Box::new(Peers { non_member, secrets, secret_file, peers, at_work: None }))))
    }

    /// Creates an operator with the rights of a user.
    pub(crate) fn of_user(link: Link) -> Operator {
        Operator(Route::User(Box::new(link)))
    }

    /// Asks the leader to transfer its leadership. Returns a description of the result.
    ///
    /// # Errors
    ///
    /// No node answers, or the leader refuses.
    pub(crate) fn transfer_leader(&mut self, to: Option<&NodeName>) -> anyhow::Result<String> {
        let hand_over = Some(match to {
            None => HandOver::default(),
            Some(NodeName { id, names }) => HandOver { to: *id, names: names.clone() },
        });
        self.ask(&Administer { hand_over, ..Administer::default() }).and_then(|answer| done(&answer))
    }

    /// Removes a node and waits until no range needs it any more. `tell` is called with the progress.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn remove(
        &mut self,
        node: &NodeName,
        consent: Consent,
        mut tell: impl FnMut(&str),
    ) -> anyhow::Result<String> {
        if let Route::User(link) = &mut self.0 {
            // The node that is asked may be the one that leaves.
            link.learn_members();
        }
        let (force, accepts_fewer_copies) = (consent == Consent::Force, Some(consent != Consent::Nothing));
        let id = random::nonzero_u64()?;
        let request = |node, names| Administer {
            remove: Some(Remove { node, force, names, accepts_fewer_copies, id }),
            ..Administer::default()
        };
        let (mut last, mut drain, began) = (String::new(), Drain::default(), Instant::now());
        let answer = self.until_done(request(node.id, node.names.clone()), |pending, next| {
            // Once the id is known, use only that: another node may get the same address.
            if pending.node != 0 {
                *next = request(pending.node, Vec::new());
            }
            if pending.done != last && !pending.done.is_empty() {
                tell(&drain.describe(&pending.done, pending.bytes_left, began.elapsed()));
                last = pending.done;
            }
            Ok(())
        })?;
        if !answer.note.is_empty() {
            complain(&printable(&answer.note));
        }
        done(&answer)
    }

    /// Moves a replica, and waits until it has arrived. `tell` is called with the progress.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn relocate(
        &mut self,
        range: u64,
        from: &NodeName,
        to: &NodeName,
        tell: impl FnMut(&str),
    ) -> anyhow::Result<String> {
        let wanted = Move { range, from: from.texts(), to: to.texts() };
        let mut tell = without_repeats(tell);
        let mut has_waited = false;
        let request = Administer { relocate: Some(wanted), ..Administer::default() };
        let text = done(&self.until_done(request, |pending, _| {
            if !pending.done.is_empty() {
                has_waited = true;
                tell(&pending.done);
            }
            Ok(())
        })?)?;
        Ok(if has_waited { text } else { format!("nothing had to move: {text}") })
    }

    /// The unfinished operations, and the transactions in doubt.
    ///
    /// # Errors
    ///
    /// No node answers, or the user is refused.
    pub(crate) fn operations(&mut self) -> anyhow::Result<Operations> {
        let operations = Some(ListOperations { id: random::nonzero_u64()? });
        let answer = self.until_done(Administer { operations, ..Administer::default() }, |_, _| Ok(()))?;
        done(&answer).map(|_| answer.operations.unwrap_or_default())
    }

    /// Cancels the split, the merge or the move of a range. Returns a description of the result.
    ///
    /// # Errors
    ///
    /// No node answers, the system range has no leader, or there is nothing to cancel.
    pub(crate) fn cancel(&mut self, range: u64) -> anyhow::Result<String> {
        let request = Administer { cancel: Some(Cancel { range, ..Cancel::default() }), ..Administer::default() };
        done(&self.until_done(request, |_, _| Ok(()))?)
    }

    /// Cancels the removal of a node that still drains. Returns a description of the result.
    ///
    /// # Errors
    ///
    /// No node answers, the system range has no leader, the node is not being removed, or its removal is final.
    pub(crate) fn cancel_removal(&mut self, node: &NodeName) -> anyhow::Result<String> {
        let node = Some(NodeNames { names: node.texts() });
        let cancel = Some(Cancel { node, id: random::nonzero_u64()?, ..Cancel::default() });
        done(&self.until_done(Administer { cancel, ..Administer::default() }, |_, _| Ok(()))?)
    }

    /// Recovers the ranges that have no majority without the `lost` nodes. Unless it `is_confirmed`, it only returns what it would do.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn recover(
        &mut self,
        lost: &[NodeName],
        give_up: &[u64],
        is_confirmed: bool,
        tell: impl FnMut(&str),
    ) -> anyhow::Result<String> {
        let nodes = lost.iter().map(|node| NodeNames { names: node.texts() }).collect();
        let recover = Some(Recover { id: random::nonzero_u64()?, nodes, give_up: give_up.to_vec(), is_confirmed });
        let mut tell = without_repeats(tell);
        done(&self.until_done(Administer { recover, ..Administer::default() }, |pending, _| {
            if !pending.done.is_empty() {
                tell(&pending.done);
            }
            Ok(())
        })?)
    }

    /// Changes some fields of the policy, or none. Returns the whole policy. `tell` is called with each note on it.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn change_policy(&mut self, change: &PolicyChange, tell: impl FnMut(&str)) -> anyhow::Result<Policy> {
        let answer =
            self.until_done(Administer { policy: Some(change.clone()), ..Administer::default() }, |_, _| Ok(()))?;
        done(&answer)?.lines().skip(1).for_each(tell);
        let Some(policy) = answer.policy else { bail!("the node does not tell the policy") };
        Ok(policy)
    }

    /// Finalizes the upgrade, and waits until the feature level has risen. Returns a description of the result.
    ///
    /// # Errors
    ///
    /// A node is down, runs an older version, or cannot write to its disk.
    pub(crate) fn finalize(&mut self) -> anyhow::Result<String> {
        let (finalize, began) = (Some(Finalize { is_immediate: true, ..Finalize::default() }), Instant::now());
        done(&self.until_done(Administer { finalize, ..Administer::default() }, |pending, _| {
            if began.elapsed() >= FINALIZATION_MAX {
                bail!("the upgrade is not final yet, see `dstore cluster upgrade`: {}", pending.done);
            }
            Ok(())
        })?)
    }

    /// Sets or withdraws the delay after which the upgrade is finalized.
    ///
    /// # Errors
    ///
    /// No node answers, or no upgrade is open.
    pub(crate) fn finalize_after(&mut self, delay_ms: Option<u64>) -> anyhow::Result<()> {
        let finalize = Some(Finalize { is_immediate: false, delay_ms, id: random::nonzero_u64()? });
        done(&self.until_done(Administer { finalize, ..Administer::default() }, |_, _| Ok(()))?).map(drop)
    }

    /// Invites a node to join, which does not know the cluster's secret. Returns the token for it.
    ///
    /// # Errors
    ///
    /// No node answers, or the cluster refuses.
    pub(crate) fn invite(&mut self, valid: Duration) -> anyhow::Result<JoinToken> {
        let token = JoinToken::draw()?;
        let valid_ms = u64::try_from(valid.as_millis()).unwrap_or(u64::MAX);
        let invite = Invite { token: Bytes::copy_from_slice(token.reveal()), valid_ms };
        let request = Administer { invite: Some(invite), ..Administer::default() };
        done(&self.until_done(request, |_, _| Ok(()))?).map(|_| token)
    }

    /// Withdraws all invitations that were not used. Returns a description of the result.
    ///
    /// # Errors
    ///
    /// No node answers.
    pub(crate) fn withdraw_invitations(&mut self) -> anyhow::Result<String> {
        let request = Administer { invite: Some(Invite::default()), ..Administer::default() };
        done(&self.until_done(request, |_, _| Ok(()))?)
    }

    /// Compares the replicas of each range and waits for the results. `tell` is called with the progress.
    ///
    /// # Errors
    ///
    /// No node answers, a range has no leader, replicas differ, or an index differs from its documents.
    pub(crate) fn check(&mut self, tell: impl FnMut(&str)) -> anyhow::Result<String> {
        let (mut outcomes, mut lacks_some, mut tell) = (Vec::new(), false, without_repeats(tell));
        // Ranges may split and merge meanwhile, so each comparison begins at the key where the last one has ended.
        let mut next = [USER_RANGE, SYSTEM_RANGE].map(|range| Check { range: range.0, ..Check::default() }).to_vec();
        let mut wrong_indexes = Vec::new();
        while let Some(check) = next.pop() {
            let answer = self.check_range(&check, &mut tell)?;
            if answer.rebuilds_indexes {
                // The later ranges may need the same repair.
                wrong_indexes.push(answer.error.clone());
            } else {
                outcomes.push(done(&answer)?);
            }
            lacks_some |= lacks_replicas(&answer);
            next.extend((!answer.next_key.is_empty()).then_some(Check { key: answer.next_key, ..check }));
        }
        if !wrong_indexes.is_empty() {
            bail!("{}", wrong_indexes.join("\n"));
        }
        outcomes.push(
            if lacks_some { "the replicas that answered agree; others were left out" } else { "all replicas agree" }
                .to_owned(),
        );
        Ok(outcomes.join("\n"))
    }

    /// Waits for the comparison of one range.
    fn check_range(&mut self, check: &Check, mut tell: impl FnMut(&str)) -> anyhow::Result<Administered> {
        let request = |id| Administer { check: Some(Check { id, ..check.clone() }), ..Administer::default() };
        let mut led_at = Instant::now();
        self.until_done(request(0), |pending, next| {
            if !lacks_leader(&pending) {
                led_at = Instant::now();
            } else if led_at.elapsed() >= LEADERLESS_MAX {
                bail!(
                    "{}: a comparison needs a majority of the range's replicas; see `dstore cluster status`",
                    pending.done
                );
            }
            // A comparison ends with its leader's term. The id is 0 then, which begins another.
            *next = request(pending.check);
            // The result repeats the checksums that have arrived so far.
            let has_checksums = pending.replicas_missing.is_some();
            if !pending.done.is_empty() && !has_checksums {
                tell(&pending.done);
            }
            Ok(())
        })
    }

    /// Repeats a request until it is done. `on_pending` gets every answer before the last, and may change the request or give up.
    fn until_done(
        &mut self,
        mut request: Administer,
        mut on_pending: impl FnMut(Administered, &mut Administer) -> anyhow::Result<()>,
    ) -> anyhow::Result<Administered> {
        let (mut silent, mut led_at) = (None, Instant::now());
        loop {
            match (self.ask(&request), silent) {
                (Ok(answer), _) if !answer.pending => return Ok(answer),
                (Ok(answer), _) => {
                    silent = Some(0);
                    if answer.done != NOBODY_LEADS {
                        led_at = Instant::now();
                    } else if led_at.elapsed() >= 2 * LEADERLESS_MAX {
                        bail!("the system range has no leader; see `dstore cluster status`");
                    }
                    on_pending(answer, &mut request)?;
                }
                (Err(error), None) => return Err(error),
                // A link has tried again by itself.
                (Err(error), _) if matches!(self.0, Route::User(_)) => return Err(error),
                (Err(_), Some(rounds)) if rounds < SILENT_ROUNDS_MAX => silent = Some(rounds + 1),
                (Err(error), Some(_)) if !relay::continues_by_itself(&request) => {
                    return Err(error.context("the command has not finished, because no node answers: run it again"));
                }
                (Err(error), Some(_)) => {
                    return Err(
                        error.context("the change has begun and continues by itself, but its progress is unknown, because no node answers")
                    );
                }
            }
            std::thread::sleep(ASK_AGAIN);
        }
    }

    fn ask(&mut self, request: &Administer) -> anyhow::Result<Administered> {
        match &mut self.0 {
            Route::User(link) => relay::ask(link, request),
            Route::Secret(peers) => peers.ask(request),
        }
    }
}

impl Peers {
    /// Sends a request to the responsible node: first the one of last time, then the known nodes. If they name a leader
    /// that does not answer, it may have just failed: waits for a new one.
    fn ask(&mut self, request: &Administer) -> anyhow::Result<Administered> {
        let mut rounds = 0;
        loop {
            match self.ask_all(request)? {
                Ok(answer) => return Ok(answer),
                Err(unanswered) if unanswered.names_leader && rounds < ELECTION_ROUNDS_MAX => rounds += 1,
                Err(unanswered) => bail!("{}", unanswered.why),
            }
            std::thread::sleep(ASK_AGAIN);
        }
    }

    fn ask_all(&mut self, request: &Administer) -> anyhow::Result<Result<Administered, Unanswered>> {
        secrets::read_again(&self.secret_file, &self.secrets);
        let (mut silent, mut names_leader) = (Vec::new(), false);
        let at_work = self.at_work.take();
        for peer in at_work.into_iter().chain(self.peers.clone()) {
            match self.ask_from(peer.clone(), request)? {
                Ok(answer) => {
                    self.learn(&answer);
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
        Ok(Err(Unanswered { why: silent.join("; "), names_leader }))
    }

    /// Asks a node, and follows its redirections. On failure returns the last node asked, and the reason.
    fn ask_from(
        &mut self,
        peer: PeerAddress,
        request: &Administer,
    ) -> anyhow::Result<Result<Administered, (PeerAddress, Silence)>> {
        let mut at = peer;
        for _ in 0..=HOPS_MAX {
            match self.non_member.ask(&at, request) {
                Ok((_, answer)) if answer.peer_address.is_empty() => {
                    self.at_work = Some(at);
                    return Ok(Ok(answer));
                }
                Ok((_, answer)) => at = answer.peer_address.parse()?,
                Err(silence) => return Ok(Err((at, silence))),
            }
        }
        Ok(Err((at, Silence::Refuses("the nodes do not agree on who leads".to_owned()))))
    }

    fn learn(&mut self, answer: &Administered) {
        // Ignore addresses that this version cannot parse.
        let told = answer.members.iter().filter_map(|member| member.peer_address.parse().ok());
        for peer in told.collect::<Vec<PeerAddress>>() {
            if !self.peers.contains(&peer) {
                self.peers.push(peer);
            }
        }
    }
}

fn done(answer: &Administered) -> anyhow::Result<String> {
    if answer.error.is_empty() { Ok(answer.done.clone()) } else { bail!("{}", answer.error) }
}

/// Whether a pending comparison waits for a leader. A leader names the comparison, or says nothing until it can begin one.
fn lacks_leader(answer: &Administered) -> bool {
    answer.check == 0 && !answer.done.is_empty()
}

/// Whether a comparison has left out replicas. Older nodes say that only in their text.
fn lacks_replicas(answer: &Administered) -> bool {
    answer.replicas_missing.map_or_else(|| answer.done.contains("did not answer"), |missing| missing > 0)
}

/// Passes each line on once. A comparison that begins again reports the same steps again.
fn without_repeats(mut tell: impl FnMut(&str)) -> impl FnMut(&str) {
    let mut told = BTreeSet::new();
    move |line: &str| {
        if told.insert(line.to_owned()) {
            tell(line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_of_an_older_node_is_searched_for_missing_replicas() {
        let lacks = |replicas_missing: Option<u64>, text: &str| {
            lacks_replicas(&Administered { replicas_missing, done: text.to_owned(), ..Administered::default() })
        };
        assert!(lacks(Some(1), "node 3 is silent"));
        assert!(!lacks(Some(0), "node 3 did not answer at first"));
        assert!(lacks(None, "node 3 did not answer"));
        assert!(!lacks(None, "node 3 has 7 records"));
    }

    #[test]
    fn a_line_of_progress_is_told_once() {
        let mut told = String::new();
        ["a", "b", "a", "c", "c"].into_iter().for_each(without_repeats(|line| told.push_str(line)));
        assert_eq!(told, "abc");
    }

    #[test]
    fn a_node_is_named_by_its_id_the_beginning_of_that_or_an_address() {
        let name = |text: &str| text.parse::<NodeName>();
        assert_eq!(name("00000000000000aB"), Ok(NodeName { id: 0xab, names: Vec::new() }));
        assert_eq!(name("4Be1"), Ok(NodeName { id: 0, names: vec!["4be1".to_owned()] }));
        assert_eq!(name("127.0.0.1:7001").unwrap().names[0], "127.0.0.1:7001");
        assert!(name("localhost:7001").unwrap().names.contains(&"127.0.0.1:7001".to_owned()));
        for bad in ["", "0000000000000000", "node1", "localhost", "4be1c97d0a6f33280"] {
            assert!(name(bad).is_err(), "{bad}");
        }
    }
}
