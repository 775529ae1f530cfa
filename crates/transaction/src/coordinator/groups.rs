//! [`Groups`]: requests of this node's clients that contend for the same keys run as one transaction.
//!
//! Transactions on a hot key commit one after another, whatever the coordinator does. So a request does not compete with a transaction of
//! its own node that has met a conflict: it waits in that one's *line*. When the transaction ends, the line becomes a *group*: one block with the
//! commands of all members, in the order of arrival. A group that meets anything but a conflict changes nothing, and its members run alone.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::CommandId;
use dstore_storage::layout::key;
use dstore_wire::{Batch, Command, Done, Item, Origin, Outcome, Refused, Request, Work};

/// These two bound the work of a group.
const MEMBERS_MAX: usize = 128;
const MEMBER_BYTES_MAX: usize = 4 << 10;

/// Groups have the connection ids from here on. No client has such a lane, or such a `CLIENT ID`.
const FIRST_ID: u64 = 0x1ff << 55;

pub(super) fn is_group(connection: u64) -> bool {
    connection >= FIRST_ID
}

/// A client's request, with the time at which it gets an error.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) request: Request,
    pub(super) deadline: Time,
    /// Whether it has moved from one line to another. It does so only once.
    has_moved: bool,
}

impl Member {
    pub(super) fn new(request: Request, deadline: Time) -> Member {
        Member { request, deadline, has_moved: false }
    }

    fn item(&self) -> &Item {
        &self.request.batch.items[0]
    }
}

#[derive(Debug, Default)]
struct Line {
    /// Its keys in `Groups::lines_by_key`.
    keys: Vec<Bytes>,
    waiting: Vec<Member>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// By the connection of the transaction that they wait for.
    lines: BTreeMap<u64, Line>,
    lines_by_key: BTreeMap<Bytes, u64>,
    /// The members of the groups that run.
    running: BTreeMap<u64, Vec<Member>>,
    count: u64,
}

impl Groups {
    /// Opens the line of a transaction that has met a conflict, unless it has one.
    pub(super) fn open_line(&mut self, request: &Request) {
        let connection = request.origin.connection;
        if !self.lines.contains_key(&connection) && (is_group(connection) || may_join(&request.batch)) {
            self.add_keys(connection, &request.batch.items[0]);
        }
    }

    fn add_keys(&mut self, connection: u64, item: &Item) -> &mut Line {
        let line = self.lines.entry(connection).or_default();
        for key in keys_of(item) {
            self.lines_by_key.entry(key).or_insert_with_key(|key| {
                line.keys.push(key.clone());
                connection
            });
        }
        line
    }

    fn line_of(&self, item: &Item) -> Option<u64> {
        keys_of(item).find_map(|key| self.lines_by_key.get(&key).copied())
    }

    fn push(&mut self, connection: u64, member: Member) {
        self.add_keys(connection, member.item()).waiting.push(member);
    }

    pub(super) fn has_lines(&self) -> bool {
        !self.lines.is_empty()
    }

    /// Puts a new request in the line for one of its keys. Returns it if it must run now.
    pub(super) fn join(&mut self, member: Member) -> Option<Member> {
        let may_wait = self.has_lines() && may_join(&member.request.batch);
        let Some(connection) = may_wait.then(|| self.line_of(member.item())).flatten() else { return Some(member) };
        self.push(connection, member);
        None
    }

    /// Takes the request of a client that has left out of its line.
    pub(super) fn leave(&mut self, connection: u64) {
        for line in self.lines.values_mut() {
            line.waiting.retain(|member| member.request.origin.connection != connection);
        }
    }

    /// Closes the line of a transaction. Returns the requests that have waited.
    pub(super) fn close_line(&mut self, connection: u64) -> Vec<Member> {
        let line = self.lines.remove(&connection).unwrap_or_default();
        line.keys.iter().for_each(|key| _ = self.lines_by_key.remove(key));
        line.waiting
    }

    /// Closes the line of a transaction that has ended. Returns what runs in its place.
    pub(super) fn next(&mut self, connection: u64) -> Option<Member> {
        let waiting = self.close_line(connection);
        let version = waiting.first()?.item().version;
        // Two lines for the same keys would only compete.
        if !waiting.iter().any(|member| member.has_moved)
            && let Some(other) = waiting.iter().find_map(|member| self.line_of(member.item()))
        {
            waiting.into_iter().for_each(|member| self.push(other, Member { has_moved: true, ..member }));
            return None;
        }
        // Large replies are encoded with the draft.
        let (mut members, mut rest): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|it| it.item().version == version);
        rest.extend(members.drain(members.len().min(MEMBERS_MAX)..));
        let next = if members.len() == 1 { members.remove(0) } else { self.form(members) };
        self.open_line(&next.request);
        rest.into_iter().for_each(|member| self.push(next.request.origin.connection, member));
        Some(next)
    }

    fn form(&mut self, members: Vec<Member>) -> Member {
        mark!(TransactionsGrouped);
        self.count += 1;
        let (first, connection) = (&members[0], FIRST_ID + self.count);
        let commands = members.iter().flat_map(|member| member.item().work.commands()).cloned().collect();
        let item = Item { work: Work::Block { watched: Vec::new(), commands }, ..*first.item() };
        let (origin, batch) = (Origin { connection, ..first.request.origin }, Batch { first: 1, items: vec![item] });
        let group = Member::new(Request { origin, batch: Arc::new(batch), ..first.request.clone() }, first.deadline);
        self.running.insert(connection, members);
        group
    }

    /// Takes the outcome of a group. Returns those of its members; or the members, if nothing was executed.
    pub(super) fn split(&mut self, outcome: Outcome) -> Result<Vec<Outcome>, Vec<Member>> {
        let members = self.running.remove(&outcome.origin.connection).unwrap_or_default();
        let mut replies = match outcome.result.map(|mut done| done.pop()) {
            Ok(Some(Done::Block(Some(replies)))) => Some(replies.into_iter()),
            Err(Refused::Lost) => None,
            Ok(_) | Err(_) => return Err(members),
        };
        let outcome_of = |Member { request: Request { reply_to, origin, batch, .. }, .. }| {
            let done = replies.as_mut().and_then(|replies| match &batch.items[0].work {
                Work::One(_) => replies.next().map(Done::Reply),
                block => Some(Done::Block(Some(replies.take(block.commands().len()).collect()))),
            });
            let result = done.map(|done| vec![done]).ok_or(Refused::Lost);
            Outcome { reply_to, origin, batch, result, charge: None }
        };
        Ok(members.into_iter().map(outcome_of).collect())
    }

    /// The requests of a group, and those that wait for a transaction.
    pub(super) fn behind(&self, connection: u64) -> impl Iterator<Item = (u64, Time)> {
        let waiting = self.lines.get(&connection).into_iter().flat_map(|line| &line.waiting);
        let members = self.running.get(&connection).into_iter().flatten().chain(waiting);
        members.map(|member| (member.request.origin.connection, member.item().arrived))
    }
}

/// Whether a batch is a small write that does the same inside a larger block.
fn may_join(batch: &Batch) -> bool {
    let [Item { work, .. }] = &batch.items[..] else { return false };
    // A block stores only the last version of each key.
    let is_plain = |Command { spec, args, .. }: &Command| {
        !matches!(spec.id, CommandId::KvCas | CommandId::KvVersion) && spec.keys(args).next().is_some()
    };
    work.writes()
        && work.bytes() <= MEMBER_BYTES_MAX
        && !work.runs_script()
        && !matches!(work, Work::Block { watched, .. } if !watched.is_empty())
        && batch.waiting_command().is_none()
        && work.commands().iter().all(is_plain)
}

fn keys_of(item: &Item) -> impl Iterator<Item = Bytes> {
    let commands = item.work.commands().iter();
    commands.flat_map(|command| command.spec.keys(&command.args).map(|name| key::encode(command.db, name)))
}
