//! Which nodes hold which ranges: the operator's [`Policy`], each range's [`Assignment`], and the [`NodeReport`] by which nodes learn of the
//! ranges that they lack. See `docs/internals/placement.md`.

use std::ops::Range;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_rpc::service::MessageMethod;
use dstore_storage::layout::key;

use crate::eviction::Scores;

/// What a node tells all others about itself and the ranges that it leads.
pub const NODE_REPORT: MessageMethod<NodeReport> = MessageMethod::new(23, "news");
/// See [`Order`].
pub const ORDER: MessageMethod<Order> = MessageMethod::new(24, "order");
/// See [`ReplicaReservation`].
pub const RESERVE_REPLICA: MessageMethod<ReplicaReservation> = MessageMethod::new(25, "vacancy");
/// See [`Subscription`].
pub const SUBSCRIPTION: MessageMethod<Subscription> = MessageMethod::new(29, "subscription");
/// See [`Invalidation`].
pub const INVALIDATION: MessageMethod<Invalidation> = MessageMethod::new(26, "invalidation");

/// The most labels that a node has.
pub const LABELS_MAX: usize = 8;

/// The most voting copies of a range, and the most far ones.
pub const REPLICAS_MAX: u32 = 15;

/// The most prefixes that stay together, and their greatest length.
const TOGETHER_MAX: usize = 64;
const PREFIX_BYTES_MAX: usize = 256;

/// Applications change, so a lesson counts for 30 days. The policy keeps so many.
const LESSON_MS: u64 = 30 * 86_400_000;
const LESSONS_MAX: usize = 64;

/// See [`Assignment::is_pinned`].
const PINNED_MS: u64 = 600_000;

/// Whether a text is a label: `name=value`, each of 1 to 63 letters, digits, and `-._/`.
pub fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._/".contains(&byte);
    let is_word = |word: &str| (1..=63).contains(&word.len()) && word.bytes().all(is_allowed);
    text.split_once('=').is_some_and(|(name, value)| is_word(name) && is_word(value))
}

/// How the cluster places its ranges. The system range stores it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Policy {
    /// Voting copies of each range.
    #[prost(uint32, tag = "1", default = "3")]
    pub replicas: u32,
    /// The planner only drains nodes that are removed.
    #[prost(bool, tag = "2")]
    pub is_paused: bool,
    /// The replicas of a node that is silent for so long are copied elsewhere.
    #[prost(uint64, tag = "3", default = "300000")]
    pub repair_after_ms: u64,
    /// A larger range is split.
    #[prost(uint64, tag = "4", default = "4294967296")]
    pub range_bytes_max: u64,
    /// No split for balance makes a smaller range.
    #[prost(uint64, tag = "5", default = "33554432")]
    pub range_bytes_min: u64,
    /// What each node may send in snapshots; 0 is no limit.
    #[prost(uint64, tag = "6", default = "134217728")]
    pub move_bytes_per_second: u64,
    /// Leaders stay on nodes with this label, such as `zone=a`; empty for anywhere.
    #[prost(string, tag = "7")]
    pub leader_place: String,
    /// Nodes with this label hold only copies without a vote; empty for none.
    #[prost(string, tag = "8")]
    pub far_place: String,
    /// How many of these each range has.
    #[prost(uint32, tag = "9", default = "1")]
    pub far_replicas: u32,
    /// The planner makes no cut between keys of one database whose names begin with one of these.
    #[prost(bytes = "bytes", repeated, tag = "10")]
    pub together: Vec<Bytes>,
    /// What the planner has learned from the cuts that it took back, the oldest first.
    #[prost(message, repeated, tag = "11")]
    pub lessons: Vec<Lesson>,
    /// Whether an operator has set `range_bytes_max`. Then it holds even if it is the default.
    #[prost(bool, tag = "12")]
    pub has_set_bytes_max: bool,
    /// The same for `range_bytes_min`.
    #[prost(bool, tag = "13")]
    pub has_set_bytes_min: bool,
    /// Whether the far place is about to become the main one. See [`Policy::far_copies`].
    #[prost(bool, tag = "14")]
    pub is_preparing_switch: bool,
    /// Whether the keys must stay in one range, because the operator has not consented to sharding.
    #[prost(bool, tag = "15")]
    pub keeps_one_range: bool,
}

/// Data keys that many requests have used together, so that a cut between them cost more than it brought.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Lesson {
    /// The start of their span.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// Its end.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
    /// When the cut was taken back, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub since_ms: u64,
}

/// The new value of [`Policy::together`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Prefixes {
    /// In no order.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub all: Vec<Bytes>,
}

impl Policy {
    /// Whether a node with these labels holds only copies without a vote.
    pub fn is_far(&self, place: &[String]) -> bool {
        place.contains(&self.far_place)
    }

    /// How many far copies each range should have now. Before a switch of sites, every future voter needs one.
    pub fn far_copies(&self) -> u32 {
        if self.is_preparing_switch { self.far_replicas.max(self.replicas) } else { self.far_replicas }
    }

    /// Whether a cut would part keys that must stay together.
    pub fn forbids_split_at(&self, split_key: &[u8]) -> bool {
        let is_within = |prefix: Vec<u8>| split_key.len() > prefix.len() && split_key.starts_with(&prefix);
        split_key.get(1).is_some_and(|db| self.together.iter().any(|name| is_within(key::encode_prefix(*db, name))))
    }

    /// The spans of the lessons that count at this date.
    pub fn learned_spans(&self, now_ms: u64) -> impl Iterator<Item = Range<Bytes>> {
        let current = self.lessons.iter().filter(move |lesson| now_ms.abs_diff(lesson.since_ms) < LESSON_MS);
        current.map(|lesson| lesson.start.clone()..lesson.end.clone())
    }

    /// Adds a lesson.
    pub fn learn(&mut self, now_ms: u64, Range { start, end }: Range<Bytes>) {
        self.lessons.drain(..(self.lessons.len() + 1).saturating_sub(LESSONS_MAX));
        self.lessons.push(Lesson { start, end, since_ms: now_ms });
    }

    /// Why no cluster can follow it, if so.
    pub fn objection(&self) -> Option<String> {
        let is_place = |place: &String| place.is_empty() || is_label(place);
        let why = if ![self.replicas, self.far_replicas].iter().all(|count| (1..=REPLICAS_MAX).contains(count)) {
            &format!("replicas and far_replicas must be between 1 and {REPLICAS_MAX}")
        } else if self.repair_after_ms < 2_000 {
            "repair_after must be at least 2 seconds"
        } else if self.range_bytes_min == 0 || self.range_bytes_max / 2 < self.range_bytes_min {
            "range_bytes_min must be above 0, and at most half of range_bytes_max"
        } else if self.range_bytes_max > 1 << 40 {
            "range_bytes_max must be at most 1 TiB"
        } else if self.together.len() > TOGETHER_MAX
            || self.together.iter().any(|prefix| !(1..=PREFIX_BYTES_MAX).contains(&prefix.len()))
        {
            &format!("together takes at most {TOGETHER_MAX} prefixes, each of 1 to {PREFIX_BYTES_MAX} bytes")
        } else if !is_place(&self.leader_place) || !is_place(&self.far_place) {
            "a place is one label, such as zone=a"
        } else if !self.far_place.is_empty() && self.far_place == self.leader_place {
            "leader_place and far_place must differ: far copies do not vote"
        } else {
            return None;
        };
        Some(why.to_owned())
    }
}

/// An operator's request to the leader of the system range: new values for some fields of the [`Policy`]. Repeated while `pending`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[allow(missing_docs, reason = "the fields are those of `Policy`")]
pub struct PolicyChange {
    #[prost(uint32, optional, tag = "1")]
    pub replicas: Option<u32>,
    #[prost(bool, optional, tag = "2")]
    pub is_paused: Option<bool>,
    #[prost(uint64, optional, tag = "3")]
    pub repair_after_ms: Option<u64>,
    #[prost(uint64, optional, tag = "4")]
    pub range_bytes_max: Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    pub range_bytes_min: Option<u64>,
    #[prost(uint64, optional, tag = "6")]
    pub move_bytes_per_second: Option<u64>,
    #[prost(string, optional, tag = "7")]
    pub leader_place: Option<String>,
    #[prost(string, optional, tag = "8")]
    pub far_place: Option<String>,
    #[prost(uint32, optional, tag = "9")]
    pub far_replicas: Option<u32>,
    /// Whether the operator accepts fewer copies of the data. None from a caller that cannot ask.
    #[prost(bool, optional, tag = "10")]
    pub accepts_fewer_copies: Option<bool>,
    #[prost(message, optional, tag = "11")]
    pub together: Option<Prefixes>,
    /// Whether both sizes of ranges return to their defaults, which hold only when the cluster needs the room.
    #[prost(bool, tag = "12")]
    pub resets_sizes: bool,
    /// Instead of all other fields: makes the nodes with this label the main site, and is `pending` until they have all votes.
    #[prost(string, optional, tag = "13")]
    pub main_site: Option<String>,
}

impl PolicyChange {
    /// A policy after this change.
    pub fn applied_to(self, old: Policy) -> Policy {
        let Policy { range_bytes_max, range_bytes_min, has_set_bytes_max, has_set_bytes_min, .. } =
            if self.resets_sizes { Policy::default() } else { old.clone() };
        let keeps_far_place = self.far_place.as_ref().is_none_or(|place| *place == old.far_place);
        Policy {
            is_preparing_switch: old.is_preparing_switch && keeps_far_place,
            replicas: self.replicas.unwrap_or(old.replicas),
            is_paused: self.is_paused.unwrap_or(old.is_paused),
            repair_after_ms: self.repair_after_ms.unwrap_or(old.repair_after_ms),
            range_bytes_max: self.range_bytes_max.unwrap_or(range_bytes_max),
            range_bytes_min: self.range_bytes_min.unwrap_or(range_bytes_min),
            move_bytes_per_second: self.move_bytes_per_second.unwrap_or(old.move_bytes_per_second),
            leader_place: self.leader_place.unwrap_or(old.leader_place),
            far_place: self.far_place.unwrap_or(old.far_place),
            far_replicas: self.far_replicas.unwrap_or(old.far_replicas),
            together: self.together.map_or(old.together, |prefixes| prefixes.all),
            lessons: old.lessons,
            keeps_one_range: old.keeps_one_range,
            has_set_bytes_max: has_set_bytes_max || self.range_bytes_max.is_some(),
            has_set_bytes_min: has_set_bytes_min || self.range_bytes_min.is_some(),
        }
    }
}

/// The nodes that a range should be on. Its leader makes them its members.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Assignment {
    /// Ascending.
    #[prost(fixed64, repeated, tag = "1")]
    pub voters: Vec<u64>,
    /// Those with a copy but no vote, ascending.
    #[prost(fixed64, repeated, tag = "2")]
    pub learners: Vec<u64>,
    /// Why it was last changed: see [`Reason`].
    #[prost(enumeration = "Reason", tag = "3")]
    pub reason: i32,
    /// When, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "4")]
    pub since_ms: u64,
}

impl Assignment {
    /// Whether balance must leave it alone at this date, because an operator has made it lately.
    pub fn is_pinned(&self, now_ms: u64) -> bool {
        // A date far ahead is from a wrong clock, and must not pin the range until then.
        self.reason() == Reason::Operator && now_ms.abs_diff(self.since_ms) < PINNED_MS
    }

    /// Whether a node should have a replica.
    pub fn has(&self, node: NodeId) -> bool {
        self.voters.contains(&node.0) || self.learners.contains(&node.0)
    }
}

/// Why a range is moved, split or merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Reason {
    /// It has more or fewer copies than the policy says.
    Copies = 0,
    /// A node with a copy is dead.
    Repair = 1,
    /// A node with a copy is being removed.
    Drain = 2,
    /// Its copies or its leader are in the wrong places.
    Place = 3,
    /// A node holds more than its share, or its disk is nearly full.
    Balance = 4,
    /// A node serves more than its share.
    Load = 5,
    /// It is too large.
    Size = 6,
    /// It is merged with its neighbour.
    Merge = 7,
    /// An operator has asked for it.
    Operator = 8,
}

/// The body of [`NODE_REPORT`]. None of it is logged.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NodeReport {
    /// Ranges that the sender leads.
    #[prost(message, repeated, tag = "1")]
    pub ranges: Vec<RangeReport>,
    /// Whether these are all of them.
    #[prost(bool, tag = "2")]
    pub is_complete: bool,
    /// The last entry of the system range that it has applied.
    #[prost(uint64, tag = "3")]
    pub system_index: u64,
    /// The free space on its disk above `free_bytes_floor`, if measured.
    #[prost(uint64, optional, tag = "4")]
    pub free_bytes: Option<u64>,
    /// Its replica of the metadata range.
    #[prost(message, optional, tag = "5")]
    pub metadata: Option<MetadataReport>,
}

/// The applied state of a node's replica of the metadata range.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MetadataReport {
    /// The term of its last entry.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The index of that entry.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// Its version.
    #[prost(uint64, tag = "3")]
    pub version: u64,
    /// The highest version in the node's ranges, in its log of the metadata range, or in the metadata of a peer that it hears.
    #[prost(uint64, tag = "4")]
    pub latest_version: u64,
    /// The key of the transaction record that has `version`, if that change is committed but only prepared in the replica.
    #[prost(bytes = "bytes", tag = "5")]
    pub unfinished: Bytes,
}

/// The applied state of a range, as its leader tells it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeReport {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The leader's term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The index of the last applied entry. It is of that term.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// The record of its shape; none if the key space is not cut.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub shape: Option<Bytes>,
    /// The nodes that vote, ascending. During a change: before or after it.
    #[prost(fixed64, repeated, tag = "5")]
    pub voters: Vec<u64>,
    /// All other members, ascending.
    #[prost(fixed64, repeated, tag = "6")]
    pub learners: Vec<u64>,
    /// Its size as `maxmemory` counts it; an estimate if the key space is not cut.
    #[prost(uint64, tag = "7")]
    pub bytes: u64,
    // Tag 8 is reserved.
    /// The number of keys in each database, without zeros at the end.
    #[prost(uint64, repeated, tag = "9")]
    pub keys: Vec<u64>,
    /// Commands a second that only read.
    #[prost(uint64, tag = "10")]
    pub reads: u64,
    /// Commands a second that may write.
    #[prost(uint64, tag = "11")]
    pub writes: u64,
    /// The answer to an [`Order`] to find a cut; empty if there is none.
    #[prost(bytes = "bytes", optional, tag = "12")]
    pub split_key: Option<Bytes>,
    /// Its size in each database, without zeros at the end. Empty if that is not measured.
    #[prost(uint64, repeated, tag = "13")]
    pub database_bytes: Vec<u64>,
    /// How its keys rank, for each quota that is near its limit.
    #[prost(message, repeated, tag = "14")]
    pub scores: Vec<Scores>,
    /// The number of keys with an expiry in each database, without zeros at the end.
    #[prost(uint64, repeated, tag = "15")]
    pub expiring_keys: Vec<u64>,
    /// The size of the segments of its indexes.
    #[prost(uint64, tag = "16")]
    pub index_bytes: u64,
    /// Its replicas in the policy's `far_place`. None without such a place.
    #[prost(message, optional, tag = "17")]
    pub far: Option<FarReport>,
    /// The number of its receipts of KV.ONCE.
    #[prost(uint64, tag = "18")]
    pub receipts: u64,
    /// Their size.
    #[prost(uint64, tag = "19")]
    pub receipt_bytes: u64,
}

/// A range's replicas at the second site, as its leader sees them.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct FarReport {
    /// The age of the oldest committed entry that none of them has.
    #[prost(uint64, tag = "1")]
    pub lag_ms: u64,
    /// How many of them have their data, and follow the log.
    #[prost(uint32, tag = "2")]
    pub copies: u32,
    /// Whether the lag may be greater: no leader has seen them catch up, so they may lack entries of any age.
    #[prost(bool, tag = "3")]
    pub is_lower_bound: bool,
}

impl RangeReport {
    /// The size of a replica, with its indexes.
    pub fn replica_bytes(&self) -> u64 {
        if self.counts_indexes_in_bytes() { self.bytes } else { self.bytes.saturating_add(self.index_bytes) }
    }

    /// Whether a node is a member.
    pub fn has(&self, node: NodeId) -> bool {
        self.voters.contains(&node.0) || self.learners.contains(&node.0)
    }

    /// Whether the members are as assigned.
    pub fn fulfils(&self, assignment: &Assignment) -> bool {
        self.voters == assignment.voters && self.learners == assignment.learners
    }
}

/// The planner's word to the leader of a range. It may be lost, and ignored.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Order {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// None if this release does not know it.
    #[prost(oneof = "Directive", tags = "2, 4")]
    pub directive: Option<Directive>,
}

/// What an [`Order`] asks for.
#[derive(Clone, Copy, PartialEq, Eq, prost::Oneof)]
pub enum Directive {
    /// Hand over to this voter.
    #[prost(fixed64, tag = "2")]
    HandOver(u64),
    /// Find a cut that halves the requests if true, else the bytes.
    #[prost(bool, tag = "4")]
    FindSplitKey(bool),
}

/// A node that a range is assigned to tells its leader that it has an empty replica, and room. Only then is it added.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ReplicaReservation {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// That of the last [`RangeReport`] at the sender.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The same.
    #[prost(uint64, tag = "3")]
    pub index: u64,
}

/// A node asks for [`Invalidation`]s, since its clients cache keys of ranges that it lacks. It repeats this each second.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Subscription {
    /// Whether this is a repetition. If it is new to the receiver, changes were missed.
    #[prost(bool, tag = "1")]
    pub renews: bool,
    /// Always true. Without it, a leader at feature level 20 omits the changes of the ranges in which the sender votes.
    #[prost(bool, tag = "2")]
    pub wants_all: bool,
}

/// Keys that have changed in a range which the sender leads.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Invalidation {
    /// Counts these messages between two starts of the two nodes, from 1.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The keys.
    #[prost(message, repeated, tag = "2")]
    pub keys: Vec<ChangedKey>,
    /// Whether any key may have changed. Without `entries`, it means that changes are missing.
    #[prost(bool, tag = "3")]
    pub all: bool,
    /// Whether a client has flushed databases that were empty. No log entry tells of that.
    #[prost(bool, tag = "4")]
    pub is_flush: bool,
    /// For a receiver that applies the entries itself.
    #[prost(message, optional, tag = "5")]
    pub writers: Option<Writers>,
    /// The range of the keys.
    #[prost(uint64, tag = "6")]
    pub range: u64,
    /// The entries that have changed them, in the order of the keys.
    #[prost(message, repeated, tag = "7")]
    pub entries: Vec<ChangedEntry>,
    /// Whether the sender tells this receiver the changes of all ranges that it leads.
    #[prost(bool, tag = "8")]
    pub is_whole: bool,
    /// In the answer to a new subscription: the time since the sender last began to lead a range.
    #[prost(uint64, optional, tag = "9")]
    pub settled_us: Option<u64>,
}

/// A log entry in an [`Invalidation`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangedEntry {
    /// Its index.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The number of its keys.
    #[prost(uint32, tag = "2")]
    pub keys: u32,
    /// Whether it empties a database.
    #[prost(bool, tag = "3")]
    pub is_flush: bool,
    /// The transactions that it finishes. Their keys come first, in this order.
    #[prost(message, repeated, tag = "4")]
    pub finished: Vec<FinishedPart>,
}

/// One range's share in the changes of a committed transaction.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FinishedPart {
    /// The encoded id of the transaction.
    #[prost(bytes = "bytes", tag = "1")]
    pub transaction: Bytes,
    /// The number of ranges that report a share.
    #[prost(uint32, tag = "2")]
    pub parts: u32,
    /// The number of keys in this share.
    #[prost(uint32, tag = "3")]
    pub keys: u32,
    /// Whether this share empties a database.
    #[prost(bool, tag = "4")]
    pub is_flush: bool,
}

/// The keys that the receiver's connections change in an entry. It is sent before the entry is committed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Writers {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The entry's term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The entry's index.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// The keys.
    #[prost(message, repeated, tag = "4")]
    pub keys: Vec<ChangedKey>,
}

/// A key in an [`Invalidation`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangedKey {
    /// The key of its head record.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The receiver's start and connection, if that alone has changed it.
    #[prost(uint64, repeated, tag = "2")]
    pub writer: Vec<u64>,
}

/// An operator's request to the leader of the system range to move a replica. Repeated until the answer is not `pending`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Move {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The node that gives it up: the start of its id, or its address in all possible forms.
    #[prost(string, repeated, tag = "2")]
    pub from: Vec<String>,
    /// The node that gets it.
    #[prost(string, repeated, tag = "3")]
    pub to: Vec<String>,
}
