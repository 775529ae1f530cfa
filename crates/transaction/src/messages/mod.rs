//! The messages between coordinators and leaders, and the record that a range keeps of a transaction. All are protobuf.

pub mod batch;
pub mod fetch;
mod ids;
pub mod read;

use bytes::Bytes;
use dstore_kv::{Change, DatabaseSet, Growth, RangeState};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::key;

use self::batch::{ForwardedRequest, Reserved, Tickets, Writer};
use self::fetch::{Fetch, Page, Pin};
pub use self::ids::{Id, Participant, Subject, TransactionName};
use self::read::{Reads, Replies};
use crate::key_set::KeySet;

/// The body of [`TRANSACT`](dstore_wire::messages::TRANSACT): what one node has for another in a turn.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Envelope {
    /// For the leaders at the receiver.
    #[prost(message, repeated, tag = "1")]
    pub steps: Vec<Step>,
    /// For its coordinator.
    #[prost(message, repeated, tag = "2")]
    pub answers: Vec<Answer>,
    /// No version that the answers confirm is higher.
    #[prost(uint64, tag = "3")]
    pub stamp: u64,
    /// For the leaders at the receiver, from evaluations.
    #[prost(message, repeated, tag = "4")]
    pub fetches: Vec<Fetch>,
    /// For the receiver's evaluations.
    #[prost(message, repeated, tag = "5")]
    pub pages: Vec<Page>,
    /// About the states that it has pinned.
    #[prost(message, repeated, tag = "6")]
    pub pins: Vec<Pin>,
    /// For its pacers.
    #[prost(message, repeated, tag = "7")]
    pub pauses: Vec<Pause>,
}

/// Asks when searches may next pause the writers of an index. Answer: Yes, at that time.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Pause {
    /// That of the answer.
    #[prost(message, required, tag = "1")]
    pub subject: Subject,
    /// A hash of the index's first prefix.
    #[prost(uint32, tag = "2")]
    pub pacer: u32,
    /// The pause is over, or is no longer wanted. No answer.
    #[prost(bool, tag = "3")]
    pub has_ended: bool,
}

/// A request to the leader of a range.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Step {
    /// What it is about.
    #[prost(message, required, tag = "1")]
    pub subject: Subject,
    /// The leader's term. For the steps that follow a Prepare: that of the Prepare, and a later leader answers too.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// For steps that only read: the term of the sender's own replica of the range when it sent the step. As in
    /// [`Execute`](dstore_wire::Execute), it may spare the leader a round of heartbeats.
    #[prost(uint64, optional, tag = "7")]
    pub replica_term: Option<u64>,
    /// What to do; none if this version does not know it.
    #[prost(oneof = "Action", tags = "8, 9, 10, 11, 12, 13, 14, 15, 16, 24, 25, 26, 32, 33, 35, 36, 37, 38")]
    pub action: Option<Action>,
}

/// What a leader is asked to do. Each may be lost or repeated.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Action {
    /// Confirm that what an evaluation has read is current. Answer: Yes or No.
    #[prost(message, tag = "8")]
    Validate(Box<Part>),
    /// The same, and log the part with its locks. Only in exactly this term. Answer: Yes or No.
    #[prost(message, tag = "9")]
    Prepare(Box<Part>),
    /// Tell whether the part was prepared, and never prepare it later. Answer: Yes or No.
    #[prost(message, tag = "10")]
    Probe(()),
    /// Commit the prepared part, or abort it. Answer: Finished.
    #[prost(bool, tag = "11")]
    Finish(bool),
    /// Delete the record of a committed part. Answer: Forgotten.
    #[prost(message, tag = "12")]
    Forget(()),
    /// Lock keys in memory, behind those that wait for them. Answer: Granted or No.
    #[prost(message, tag = "13")]
    Lock(Box<LockRequest>),
    /// Validate, then lock the first of some keys that gets data. Answer: Granted or No.
    #[prost(message, tag = "14")]
    Wait(Box<Wait>),
    /// Keep an unreplicated lock or a wait. Answer: Granted, Waiting or No.
    #[prost(message, tag = "15")]
    Renew(()),
    /// End an unreplicated lock or a wait. No answer.
    #[prost(message, tag = "16")]
    Release(()),
    /// For a reader of the feed with this data prefix: tell the last version. Answer: Granted, which locks nothing.
    #[prost(bytes = "bytes", tag = "24")]
    FeedEnd(Bytes),
    /// Log this stamp or a later one. No answer.
    #[prost(uint64, tag = "25")]
    Pass(u64),
    /// Wait until a feed has news. It is renewed and released like a Wait. Answer: No.
    #[prost(message, tag = "26")]
    FeedWait(Box<FeedWait>),
    /// Log records of new generations or deferred changes, under the unreplicated lock with this id. Answer: Staged or No.
    #[prost(message, tag = "32")]
    Stage(Box<Portion>),
    /// Keep a woken client's turn at these keys: only unreplicated locks may pass it. It is renewed and released like a lock. No answer.
    #[prost(message, tag = "33")]
    KeepTurn(Box<WireKeys>),
    /// Evaluate commands that only read, and confirm that their keys are unchanged. Answer: Replies.
    #[prost(message, tag = "35")]
    Read(Reads),
    /// From the coordinator: abort the part, unless it is confirmed. Answer: Confirmed or No.
    #[prost(message, tag = "36")]
    Revoke(()),
    /// From recovery: log that the part can no longer be revoked. Answer: Confirmed or No.
    #[prost(message, tag = "37")]
    Confirm(()),
    /// The transaction will begin again when its queued lock is granted, so that grant need lock nothing. No answer.
    #[prost(message, tag = "38")]
    StandBack(()),
}

/// The answer to a step.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Answer {
    /// That of the step.
    #[prost(message, required, tag = "1")]
    pub subject: Subject,
    /// None if this version does not know it.
    #[prost(oneof = "Verdict", tags = "8, 9, 10, 11, 12, 13, 14, 32, 34, 35, 36")]
    pub verdict: Option<Verdict>,
    /// The leader has applied the entries up to this stamp.
    #[prost(uint64, tag = "2")]
    pub applied: u64,
    /// What the answer has waited for at the leader, if that took long.
    #[prost(message, repeated, tag = "3")]
    pub waits: Vec<dstore_wire::waits::Wait>,
}

/// A leader's answer.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Verdict {
    /// The part is current, or prepared.
    #[prost(message, tag = "8")]
    Yes(Versions),
    /// The step is refused. After a Prepare or a Probe, the part will never commit.
    #[prost(message, tag = "9")]
    No(Refusal),
    /// The keys are locked.
    #[prost(message, tag = "10")]
    Granted(Grant),
    /// The unreplicated lock or the wait is in its queue. After a Probe: the range is stalled. After a Finish: deferred changes are
    /// being moved into place.
    #[prost(message, tag = "11")]
    Waiting(()),
    /// The outcome is committed.
    #[prost(message, tag = "12")]
    Finished(()),
    /// The deletion of the record is committed.
    #[prost(message, tag = "13")]
    Forgotten(()),
    /// This node does not serve that term. This is no vote.
    #[prost(message, tag = "14")]
    NotLeader(()),
    /// So many portions of the unreplicated lock are committed.
    #[prost(uint64, tag = "32")]
    Staged(u64),
    /// What became of each command.
    #[prost(message, tag = "34")]
    Replies(Replies),
    /// The part is prepared and cannot be revoked, or it is committed.
    #[prost(message, tag = "35")]
    Confirmed(()),
    /// A reservation is granted, except for some keys.
    #[prost(message, tag = "36")]
    Reserved(Reserved),
}

/// The share of one range in an evaluation.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Part {
    /// What all parts of the evaluation have in common.
    #[prost(message, required, tag = "1")]
    pub assumptions: Assumptions,
    /// The stamp of the applied state that the evaluation has read.
    #[prost(uint64, tag = "2")]
    pub since: u64,
    /// The keys that were read and written.
    #[prost(message, required, tag = "3")]
    pub locks: WireLocks,
    /// The changes.
    #[prost(message, repeated, tag = "4")]
    pub changes: Vec<WireChange>,
    /// The keys of a WATCH, or those that EXEC compares.
    #[prost(message, repeated, tag = "5")]
    pub watched: Vec<WatchedKey>,
    /// The number of the unreplicated locks that the evaluation ran under, or 0. The step ends the lock.
    #[prost(uint64, tag = "6")]
    pub lock_number: u64,
    /// For Prepare: all parts.
    #[prost(message, repeated, tag = "7")]
    pub participants: Vec<Participant>,
    /// For Prepare: a leader begins recovery after this time.
    #[prost(uint64, tag = "8")]
    pub timeout_ms: u64,
    /// The data prefixes whose feeds begin or go on.
    #[prost(bytes = "bytes", repeated, tag = "14")]
    pub feeds: Vec<Bytes>,
    /// In a record: the first version of its changes in feeds; 0 if none is watched.
    #[prost(uint64, tag = "15")]
    pub feed_version: u64,
    /// The number of portions that the part's unreplicated lock has staged. They have all records of the generations that its changes begin.
    #[prost(uint64, tag = "32")]
    pub portions: u64,
    /// How many of those portions have [deferred changes](crate::DeferredPortion), which take effect after `changes`.
    #[prost(uint64, tag = "33")]
    pub deferred_portions: u64,
    /// The number of keys that the deferred changes write or remove.
    #[prost(uint64, tag = "34")]
    pub deferred_keys: u64,
    /// In a record: the version that takes the place of the evaluation's first in the deferred changes; 0 if they keep theirs.
    #[prost(uint64, tag = "35")]
    pub first_version: u64,
    /// The prepared parts whose changes the evaluation has read, because it knew that they are committed.
    #[prost(message, repeated, tag = "16")]
    pub after: Vec<Id>,
    /// In the part of a home: the members that its leader has handed over, and that change something.
    #[prost(message, repeated, tag = "17")]
    pub forwarded_requests: Vec<ForwardedRequest>,
    /// The data keys that a command of a batch has filled, and a later one has used. No blocked client may wait for them.
    #[prost(bytes = "bytes", repeated, tag = "18")]
    pub reused: Vec<Bytes>,
    /// The keys that only one member of a batch has changed, if it does not want to hear of that.
    #[prost(message, repeated, tag = "19")]
    pub writers: Vec<Writer>,
    /// Whether a client waits for its Finish.
    #[prost(bool, tag = "20")]
    pub is_awaited: bool,
    /// The data keys that a batch has filled for the blocked forwarded requests of its home. No other client may wait for them.
    #[prost(bytes = "bytes", repeated, tag = "21")]
    pub served: Vec<Bytes>,
    /// With `served`: that home.
    #[prost(uint64, optional, tag = "22")]
    pub home: Option<u64>,
    /// Whether its coordinator may revoke it.
    #[prost(bool, tag = "23")]
    pub is_revocable: bool,
    /// Whether the part's evaluation has served a blocked client.
    #[prost(bool, tag = "24")]
    pub has_woken: bool,
    /// In a change of the metadata: the locks that stay after Prepare, which needs all keys.
    #[prost(message, optional, boxed, tag = "25")]
    pub held: Option<Box<WireLocks>>,
    /// The scripts, functions and indexes that the evaluation has used. Without it, the part conflicts with any prepared change of the metadata.
    #[prost(message, optional, tag = "26")]
    pub used_code: Option<WireKeys>,
    /// For Prepare: the positions of the *blind* changes, whose keys the evaluation has not read. The leader adds the heads that they replace.
    #[prost(uint32, repeated, tag = "27")]
    pub blind: Vec<u32>,
}

/// Asks for an unreplicated lock.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LockRequest {
    /// The keys that are read.
    #[prost(message, required, tag = "1")]
    pub reads: WireKeys,
    /// The keys that are written.
    #[prost(message, required, tag = "2")]
    pub writes: WireKeys,
    /// Whether it is for a batch. That reads the changes of its node's earlier batches before they are applied.
    #[prost(bool, tag = "3")]
    pub is_for_batch: bool,
    /// Whether this range is the home of the batch, and writes of these keys should join the next one.
    #[prost(bool, tag = "4")]
    pub invites: bool,
    /// Whether it takes the single keys that are free, and waits for no others.
    #[prost(bool, tag = "5")]
    pub is_reservation: bool,
    /// Whether all ranges are asked at once. Then a lock that may be in a circle of waits gets Waiting at once.
    #[prost(bool, tag = "6")]
    pub is_parallel: bool,
    /// Whether the leader logs the lock on `reads`, so that none of these keys is seen to expire while it lasts.
    #[prost(bool, tag = "7")]
    pub is_logged: bool,
}

/// Some of the changes of a large part: records of a collection or string that it creates, or deferred changes. Nobody sees them before
/// its Finish.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Portion {
    /// That of the part.
    #[prost(message, required, tag = "1")]
    pub assumptions: Assumptions,
    /// That of the part.
    #[prost(uint64, tag = "2")]
    pub since: u64,
    /// The number of portions before it in this range.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// Whether any range has logged a portion of the evaluation.
    #[prost(bool, tag = "4")]
    pub has_begun: bool,
    /// The records.
    #[prost(message, repeated, tag = "5")]
    pub changes: Vec<WireChange>,
    /// Whether they are [deferred changes](crate::DeferredPortion).
    #[prost(bool, tag = "6")]
    pub is_deferred: bool,
}

/// What an evaluation has assumed besides the values of its keys.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Assumptions {
    /// The time of the evaluation, and its first version.
    #[prost(uint64, tag = "1")]
    pub stamp: u64,
    /// The number of versions that it has used.
    #[prost(uint64, tag = "2")]
    pub versions: u64,
    /// The coordinator's date.
    #[prost(uint64, tag = "3")]
    pub date_ms: u64,
    /// The first deadline of a key that was read as present.
    #[prost(uint64, optional, tag = "4")]
    pub expires_at_ms: Option<u64>,
    /// Whether a key was read as expired: the ranges must reach `stamp`.
    #[prost(bool, tag = "5")]
    pub needs_time: bool,
    /// The version of scripts, functions, users and settings.
    #[prost(uint64, tag = "6")]
    pub metadata_version: u64,
    /// Whether it makes `stamp` their new version.
    #[prost(bool, tag = "7")]
    pub changes_metadata: bool,
    /// The commands that were refused for lack of space.
    #[prost(message, required, tag = "8")]
    pub quota_state: QuotaState,
    /// Whether a reply or a script has seen a version that the evaluation writes. Otherwise leaders may change them.
    #[prost(bool, tag = "14")]
    pub shows_versions: bool,
    /// Whether it has several commands that can also go one by one: a pipeline, or the requests of several clients.
    #[prost(bool, tag = "15")]
    pub is_pipeline: bool,
    /// Whether the evaluation is for a batch. Then its changes are few, in the order of their keys, and empty no database.
    #[prost(bool, tag = "16")]
    pub is_batch: bool,
    /// Whether some of its records are logged in portions, before the Prepare.
    #[prost(bool, tag = "32")]
    pub is_staged: bool,
    /// Whether it is a restore point, which must not lie between a part's deferred changes and its Prepare.
    #[prost(bool, tag = "33")]
    pub is_point: bool,
}

/// What a range stores of a transaction, from Prepare to Forget.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Record {
    /// After the commit, only its participants and its timeout are left.
    #[prost(message, required, tag = "1")]
    pub part: Part,
    /// Whether its changes were written. Until then it is *prepared*, and its keys are locked.
    #[prost(bool, tag = "2")]
    pub is_committed: bool,
    /// Whether recovery has confirmed the prepared part.
    #[prost(bool, tag = "3")]
    pub is_confirmed: bool,
}

/// A blocked client.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Wait {
    /// The evaluation that found nothing.
    #[prost(message, required, tag = "1")]
    pub part: Part,
    /// The data keys that it waits for.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub keys: Vec<Bytes>,
    /// The [`Kind`](dstore_storage::layout::head::Kind) that such a key must have; 0 if any change will do.
    #[prost(uint32, tag = "3")]
    pub kind: u32,
    /// How long it has waited. This keeps its place among the blocked clients.
    #[prost(uint64, tag = "4")]
    pub waited_us: u64,
    /// For XREADGROUP CLAIM: it gets a turn after this time, also without a write.
    #[prost(uint32, optional, tag = "5")]
    pub claim_interval_ms: Option<u32>,
    /// The wait has no evaluation. The leader queues it, and then looks whether its keys have data.
    #[prost(bool, tag = "6")]
    pub is_unchecked: bool,
    /// If it waits as a forwarded request: its home. Writes of its keys are cheaper there.
    #[prost(uint64, optional, tag = "7")]
    pub home: Option<u64>,
}

/// A blocked KV.WATCH.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FeedWait {
    /// The data prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// It waits for a change behind this version.
    #[prost(uint64, tag = "2")]
    pub cursor: u64,
}

/// An unreplicated lock is granted.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Grant {
    /// The locked keys have not changed behind this stamp; for a batch, other than by batches of its node. The evaluation reads a state that has
    /// applied it.
    #[prost(uint64, tag = "1")]
    pub changed_at: u64,
    /// The time of the range's next entry, or the leader's date if that time is far ahead of it.
    #[prost(uint64, tag = "2")]
    pub date_ms: u64,
}

/// What comes with a Yes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Versions {
    /// The result of a WATCH: the keys that came without a version.
    #[prost(message, repeated, tag = "1")]
    pub keys: Vec<WatchedKey>,
    /// Whether the clients must wait for the Finish, because that wakes the next client in a chain of blocked moves.
    #[prost(bool, tag = "2")]
    pub continues_chain: bool,
}

/// A watched key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WatchedKey {
    /// Its database.
    #[prost(uint32, tag = "1")]
    pub db: u32,
    /// Its name.
    #[prost(bytes = "bytes", tag = "2")]
    pub name: Bytes,
    /// Its version at WATCH; none to ask for it.
    #[prost(uint64, optional, tag = "3")]
    pub version: Option<u64>,
}

/// A No.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Refusal {
    /// None for a conflict: a key has changed or is locked, or an unreplicated lock has ended.
    #[prost(oneof = "RefusalReason", tags = "8, 9, 10, 11, 15, 16, 17, 18, 19, 32")]
    pub why: Option<RefusalReason>,
    /// For a batch: the data keys that are the cause, as far as they are known.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub keys: Vec<Bytes>,
}

/// Why a step is refused.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum RefusalReason {
    /// EXEC fails.
    #[prost(message, tag = "8")]
    WatchedKeyChanged(()),
    /// The changes exceed a log entry.
    #[prost(message, tag = "9")]
    TooLarge(()),
    /// The range refuses more commands than the evaluation assumed.
    #[prost(message, tag = "10")]
    OverQuota(QuotaState),
    /// The keys are locked by a transaction whose outcome is overdue.
    #[prost(message, tag = "11")]
    InDoubt(InDoubt),
    /// The evaluation must keep its versions, but the range has given out later ones.
    #[prost(message, tag = "15")]
    Overtaken(()),
    /// A feed or a blocked client must see each write of the batch by itself.
    #[prost(message, tag = "16")]
    Observed(()),
    /// These forwarded requests may not run any more: their clients have left, or their gateways have sent them again.
    #[prost(message, tag = "17")]
    Dismissed(Tickets),
    /// This range has not voted, or long work has locked the named keys there.
    #[prost(uint64, tag = "18")]
    Stalled(u64),
    /// The leader cannot complete a blind change. The evaluation must read its keys.
    #[prost(message, tag = "19")]
    Unread(()),
    /// The node that leads this range has too many bytes in flight. A Lock or a Stage may be sent again.
    #[prost(uint64, tag = "32")]
    Busy(u64),
}

/// A prepared transaction whose outcome is overdue.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InDoubt {
    /// The transaction.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// Its parts.
    #[prost(message, repeated, tag = "2")]
    pub participants: Vec<Participant>,
}

/// Which commands a range refuses for lack of space.
#[derive(Clone, PartialEq, prost::Message)]
pub struct QuotaState {
    /// Some database is full.
    #[prost(bool, tag = "1")]
    pub is_full: bool,
    /// See [`Growth::why`].
    #[prost(string, optional, tag = "2")]
    pub full_disks: Option<String>,
    /// See [`Growth::all_but_removals`].
    #[prost(bool, tag = "3")]
    pub only_removals: bool,
    /// If some database is full: those below 16 that are not, one bit for each.
    #[prost(uint32, tag = "4")]
    pub not_full: u32,
    /// The full databases from 16 on, a byte for each.
    #[prost(bytes = "vec", tag = "5")]
    pub further_full: Vec<u8>,
}

/// [`Locks`](crate::Locks), encoded.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WireLocks {
    /// The keys that are read.
    #[prost(message, required, tag = "1")]
    pub reads: WireKeys,
    /// The keys that are written.
    #[prost(message, required, tag = "2")]
    pub writes: WireKeys,
}

/// A [`KeySet`], encoded.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WireKeys {
    /// The single keys.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub keys: Vec<Bytes>,
    /// Start and end of each span.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub bounds: Vec<Bytes>,
}

/// A [`Change`], encoded.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WireChange {
    /// The record's key; to empty a database or all, the start of their span.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The new record.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub record: Option<Bytes>,
    /// The replaced head, without its value.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub was: Option<Bytes>,
}

impl Step {
    /// Whether the leader may answer without a log entry, once it knows that it still leads.
    pub fn only_reads(&self) -> bool {
        matches!(self.action, Some(Action::Validate(_) | Action::Read(_) | Action::FeedEnd(_)))
    }

    /// What a range would answer that was merged away. It had no record of any transaction then.
    pub fn answer_of_gone_range(&self) -> Answer {
        let verdict = match self.action {
            Some(Action::Probe(()) | Action::Revoke(()) | Action::Confirm(())) => Verdict::CONFLICT,
            Some(Action::Finish(_)) => Verdict::Finished(()),
            Some(Action::Forget(())) => Verdict::Forgotten(()),
            _ => Verdict::NotLeader(()),
        };
        Answer::new(self.subject, verdict)
    }
}

impl Answer {
    /// The leader's node adds what it has applied.
    pub fn new(subject: Subject, verdict: Verdict) -> Answer {
        Answer { subject, verdict: Some(verdict), applied: 0, waits: Vec::new() }
    }
}

impl Assumptions {
    /// The version behind those that the evaluation has used.
    pub fn end(&self) -> u64 {
        self.stamp.saturating_add(self.versions)
    }
}

impl Verdict {
    /// A Yes without versions.
    pub const YES: Verdict = Verdict::Yes(Versions { keys: Vec::new(), continues_chain: false });
    /// The No after a conflict.
    pub const CONFLICT: Verdict = Verdict::No(Refusal { why: None, keys: Vec::new() });
}

impl From<RefusalReason> for Verdict {
    fn from(why: RefusalReason) -> Verdict {
        Verdict::No(Refusal { why: Some(why), keys: Vec::new() })
    }
}

impl QuotaState {
    /// That of a range.
    pub fn of(state: &RangeState) -> QuotaState {
        let only_removals = state.growth.as_ref().is_some_and(|growth| growth.all_but_removals);
        let full_disks = state.growth.as_ref().map(|growth| growth.why.clone());
        QuotaState { full_disks, only_removals, ..QuotaState::default() }.with_full(state.full)
    }

    /// The same with these full databases instead of its own.
    #[must_use]
    pub fn with_full(self, full: DatabaseSet) -> QuotaState {
        let not_full = if full.is_empty() { 0 } else { !full.low_bits() };
        let further_full = (full - DatabaseSet::from_low_bits(u16::MAX)).iter().collect();
        QuotaState { is_full: !full.is_empty(), not_full: not_full.into(), further_full, ..self }
    }

    fn full(&self) -> DatabaseSet {
        if !self.is_full {
            return DatabaseSet::NONE;
        }
        DatabaseSet::from_low_bits(!(self.not_full as u16))
            | self.further_full.iter().copied().map(DatabaseSet::of).collect()
    }

    /// Makes a state refuse these commands.
    pub fn apply_to(&self, state: &mut RangeState) {
        state.full = self.full();
        state.growth = self.full_disks.clone().map(|why| Growth { all_but_removals: self.only_removals, why });
    }

    /// Refuses what either refuses.
    #[must_use]
    pub fn join(&self, other: &QuotaState) -> QuotaState {
        let full_disks = self.full_disks.as_ref().or(other.full_disks.as_ref()).cloned();
        let only_removals = self.only_removals || other.only_removals;
        QuotaState { full_disks, only_removals, ..QuotaState::default() }.with_full(self.full() | other.full())
    }
}

impl From<&KeySet> for WireKeys {
    fn from(set: &KeySet) -> WireKeys {
        let bounds = set.spans().iter().flat_map(|span| [span.start.clone(), span.end.clone()]).collect();
        WireKeys { keys: set.keys().cloned().collect(), bounds }
    }
}

impl From<&WireKeys> for KeySet {
    fn from(wire: &WireKeys) -> KeySet {
        let mut set = KeySet::of_records(&wire.keys);
        wire.bounds.as_chunks::<2>().0.iter().for_each(|[start, end]| set.add_span(start, end));
        set
    }
}

impl From<Change> for WireChange {
    fn from(change: Change) -> WireChange {
        match change {
            Change::Key { key, record, was } => WireChange { key, record, was: was.map(|head| head.encode(b"")) },
            Change::Sub { key, record } => WireChange { key, record, was: None },
            Change::Emptied { db } => {
                WireChange { key: db.map_or_else(key::user_span, key::db_span).start.into(), record: None, was: None }
            }
        }
    }
}

impl WireChange {
    /// The change; none if it is invalid.
    pub fn to_change(&self) -> Option<Change> {
        let (key, record) = (self.key.clone(), self.record.clone());
        if key::is_users(&key) && key.len() <= 2 {
            Some(Change::Emptied { db: key.get(1).copied() })
        } else if key::is_users(&key) && key::is_head(&key).ok()? {
            Some(Change::Key { key, record, was: self.was.as_deref().map(Head::decode).transpose().ok()? })
        } else {
            Some(Change::Sub { key, record })
        }
    }
}
