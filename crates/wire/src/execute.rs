//! Batches of commands and their results, as sent between a gateway and a leader.

use std::collections::VecDeque;

use std::num::NonZeroU32;

use bytes::Bytes;
use dstore_call::{Caller, Once, ScriptCalls, ScriptOptions, Subscribers};
use dstore_raft::Time;
use dstore_resp::{PieceEncoder, ProtocolVersion, Reply, encode, resolve};
use dstore_storage::layout::receipt;
use prost::Message;

use crate::batch::{Batch, Command, Done, Item, Tracks, Watched, Work, has_caller, publishes};
use crate::large_answer::{KeptAnswer, take_front};
use crate::refusal::{RefusalCode, Refused};
use crate::script::{WireCalls, WireOptions};
use crate::waits::{Stopwatch, Wait};

/// A gateway's request to the leader of a range to execute a batch.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Execute {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The term of the leader that it is for; leaders of other terms refuse it.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The gateway's count of peer connections: a late copy from an older connection is refused.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// The gateway's start.
    #[prost(uint64, tag = "4")]
    pub incarnation: u64,
    /// The id of the client's connection at the gateway.
    #[prost(uint64, tag = "5")]
    pub connection: u64,
    /// The number of the first piece of work.
    #[prost(uint64, tag = "6")]
    pub first: u64,
    /// The pieces of work.
    #[prost(message, repeated, tag = "7")]
    pub items: Vec<WireItem>,
    /// How long ago the request arrived, in microseconds.
    #[prost(uint64, tag = "8")]
    pub waited_us: u64,
    /// Whether the gateway can fetch a [large answer](crate::large_answer).
    #[prost(bool, tag = "9")]
    pub fetches: bool,
    /// If the key space is split: the highest stamp that the gateway knows. Writes get higher versions.
    #[prost(uint64, tag = "10")]
    pub stamp: u64,
    /// If the key space is split: a leader of a lower generation may lack request records, and refuses the batch.
    #[prost(uint64, tag = "11")]
    pub generation: u64,
    /// See [`Routing::ToHome`](crate::Routing::ToHome).
    #[prost(bool, tag = "12")]
    pub is_for_home: bool,
    /// If the leader takes so many microseconds, it tells what the batch has waited for.
    #[prost(uint64, optional, tag = "13")]
    pub late_in_us: Option<u64>,
    /// See [`Batch::users_version`].
    #[prost(uint64, tag = "15")]
    pub users_version: u64,
    /// For reads: the term of the gateway's own replica of the range, taken after the last of them had arrived. It may spare the
    /// leader a round of heartbeats. `term` cannot: it comes from the route, which may be older than the replica's last vote.
    #[prost(uint64, optional, tag = "20")]
    pub replica_term: Option<u64>,
    /// If the gateway awaits many answers: it wants to fetch one of more bytes than this, even if one message could carry it.
    #[prost(uint32, optional, tag = "21")]
    pub fetches_above: Option<u32>,
}

/// The leader's answer: results or a refusal.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Executed {
    /// The results, in request order.
    #[prost(message, repeated, tag = "1")]
    done: Vec<WireDone>,
    /// Why nothing was done: see [`RefusalCode`].
    #[prost(enumeration = "RefusalCode", tag = "2")]
    pub refused: i32,
    /// Set if the leader keeps the bytes of the replies.
    #[prost(message, optional, tag = "3")]
    pub kept: Option<KeptAnswer>,
    /// If the key space is split: no version that the batch has read or written is higher.
    #[prost(uint64, tag = "4")]
    pub stamp: u64,
    /// What its scripts have called.
    #[prost(message, optional, boxed, tag = "5")]
    calls: Option<Box<WireCalls>>,
    /// What helps the gateway to send a refused batch again.
    #[prost(message, optional, boxed, tag = "6")]
    pub hint: Option<Box<Hint>>,
    /// The parts of the leader's time, if the batch is late.
    #[prost(message, repeated, tag = "7")]
    pub waits: Vec<Wait>,
}

/// Comes with some refusals.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Hint {
    /// With [`Refused::Contended`]: the data key that is the cause.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub contended: Option<Bytes>,
    /// If the clients that wait for that key have their home in another range: that range.
    #[prost(uint64, optional, tag = "2")]
    pub home: Option<u64>,
    /// The batch is a blocking command, and was waiting.
    #[prost(bool, tag = "3")]
    pub has_waited: bool,
    /// Whether many writes of its node meet conflicts, each on another key.
    #[prost(bool, tag = "4")]
    pub is_crowded: bool,
    /// With [`Refused::Long`].
    #[prost(bool, tag = "5")]
    pub is_long: bool,
}

/// The number of the field [`Executed::stamp`].
const STAMP_TAG: u32 = 4;

const ONE: u32 = 1;
const BLOCK: u32 = 2;
const WATCH: u32 = 3;
const QUESTION: u32 = 4;
/// Added to the kind of work that has a receipt. So a leader that does not know receipts refuses it, instead of running it without one.
const WITH_RECEIPT: u32 = 8;

/// A fetched reply up to this size is joined into one piece, so that the gateway can look into it.
const JOINED_BYTES_MAX: usize = 64 << 10;

/// Enough for an encoded number, or for what surrounds a string.
const FRAME_BYTES: usize = 32;

/// The most common [`Executed`], encoded.
const ONLY_OK: &[u8] = b"\x0a\x09\x08\x01\x12\x05+OK\r\n";

/// A piece of work.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WireItem {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(bool, tag = "2")]
    resp3: bool,
    #[prost(bool, tag = "15")]
    no_touch: bool,
    #[prost(uint32, tag = "14")]
    tracks: u32,
    #[prost(bool, tag = "13")]
    has_waited: bool,
    #[prost(message, repeated, tag = "3")]
    commands: Vec<WireCommand>,
    #[prost(message, repeated, tag = "4")]
    watched: Vec<WireWatched>,
    #[prost(message, optional, boxed, tag = "5")]
    once: Option<Box<WireOnce>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireOnce {
    #[prost(bytes = "bytes", tag = "1")]
    receipt_key: Bytes,
    #[prost(fixed64, tag = "2")]
    digest: u64,
    #[prost(uint32, tag = "3")]
    keep_s: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireCommand {
    #[prost(uint32, tag = "1")]
    db: u32,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    args: Vec<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    user: Option<Bytes>,
    #[prost(message, optional, boxed, tag = "4")]
    options: Option<Box<WireOptions>>,
    /// 0 without KV.ATOMIC. Feature level 21.
    #[prost(uint32, tag = "5")]
    atomic_position: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireWatched {
    #[prost(uint32, tag = "1")]
    db: u32,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(uint64, tag = "3")]
    version: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireDone {
    #[prost(uint32, tag = "1")]
    kind: u32,
    /// Encoded replies: one for a command, all for a block. Or the words of a question.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    replies: Vec<Bytes>,
    /// Whether a block did not run because a watched key had changed.
    #[prost(bool, tag = "3")]
    changed: bool,
    #[prost(uint64, repeated, tag = "4")]
    versions: Vec<u64>,
    /// The lengths of the replies instead, if the leader keeps them.
    #[prost(uint32, repeated, tag = "5")]
    lengths: Vec<u32>,
}

impl Execute {
    /// Encodes a batch.
    pub fn set_batch(&mut self, now: Time, batch: &Batch) {
        let came = batch.items.first().map_or(now, |item| item.arrived);
        self.waited_us = now.since(came).as_micros() as u64;
        self.late_in_us = Some(batch.stopwatch.late_in_us(now));
        self.first = batch.first;
        self.users_version = batch.users_version;
        self.items = batch.items.iter().map(to_wire).collect();
    }

    /// Decodes the batch. `None` if this version cannot read it or it is invalid.
    pub fn batch(self, now: Time, subscribers: &Subscribers) -> Option<Batch> {
        // The number after the last item must be valid too, since the next batch starts there.
        self.first.checked_add(self.items.len() as u64)?;
        let came = Time::from_nanos(now.as_nanos().saturating_sub(self.waited_us.saturating_mul(1000)));
        let items: Option<Vec<Item>> = self.items.into_iter().map(|item| from_wire(item, came, subscribers)).collect();
        let late_in_ns = self.late_in_us.map_or(u64::MAX, |us| us.saturating_mul(1000));
        let stopwatch = Stopwatch::new(now, Time::from_nanos(now.as_nanos().saturating_add(late_in_ns)));
        let (first, users_version) = (self.first, self.users_version);
        items.filter(|items| !items.is_empty()).map(|items| Batch { first, items, stopwatch, users_version })
    }
}

fn database(number: u32) -> Option<u8> {
    u8::try_from(number).ok()
}

fn to_wire(item: &Item) -> WireItem {
    let command = |command: &Command| WireCommand {
        db: command.db.into(),
        args: command.args.clone(),
        user: command.user.clone(),
        options: command.caller.as_ref().map(|caller| WireOptions::new(caller.options()).into()),
        atomic_position: command.atomic_position.map_or(0, NonZeroU32::get),
    };
    let (resp3, tracks) = (item.version == ProtocolVersion::Resp3, item.tracks as u32);
    let mut wire =
        WireItem { resp3, no_touch: item.no_touch, tracks, has_waited: item.has_waited, ..WireItem::default() };
    match &item.work {
        Work::One(one) => (wire.kind, wire.commands) = (ONE, vec![command(one)]),
        Work::Block { watched, commands } => {
            let watch = |watched: &Watched| WireWatched {
                db: watched.db.into(),
                key: watched.key.clone(),
                version: watched.version,
            };
            wire.kind = BLOCK;
            wire.commands = commands.iter().map(command).collect();
            wire.watched = watched.iter().map(watch).collect();
        }
        Work::Watch { db, keys } => {
            (wire.kind, wire.commands) =
                (WATCH, vec![WireCommand { db: (*db).into(), args: keys.clone(), ..WireCommand::default() }]);
        }
    }
    if let Some(&Once { ref receipt_key, digest, keep_s, .. }) = item.work.once() {
        wire.kind += WITH_RECEIPT;
        wire.once = Some(Box::new(WireOnce { receipt_key: receipt_key.clone(), digest, keep_s }));
    }
    wire
}

/// Decodes work that has a receipt.
#[inline(never)]
fn from_wire_with_receipt(mut wire: WireItem, arrived: Time, subscribers: &Subscribers) -> Option<Item> {
    let WireOnce { receipt_key, digest, keep_s } = *wire.once.take()?;
    receipt::name_of(&receipt_key)?;
    wire.kind = wire.kind.checked_sub(WITH_RECEIPT)?;
    let mut item = from_wire(wire, arrived, subscribers)?;
    let first = match &mut item.work {
        Work::One(command) if !command.may_wait() => command,
        Work::Block { commands, .. } => commands.first_mut()?,
        Work::One(_) | Work::Watch { .. } => return None,
    };
    // The key outlives the message, whose buffer it must not keep.
    let receipt_key = Bytes::copy_from_slice(&receipt_key);
    first.once = Some(Once { receipt_key, digest, keep_s, has_failed_watch: false }.into());
    Some(item)
}

fn from_wire(wire: WireItem, arrived: Time, subscribers: &Subscribers) -> Option<Item> {
    if wire.once.is_some() {
        return from_wire_with_receipt(wire, arrived, subscribers);
    }
    let is_block = wire.kind == BLOCK;
    let version = if wire.resp3 { ProtocolVersion::Resp3 } else { ProtocolVersion::Resp2 };
    let command = |wire: WireCommand| {
        let spec = (!wire.args.is_empty()).then(|| resolve(&wire.args).ok()).flatten()?;
        // Other commands run on the client's own node.
        let is_for_range = spec.is_evaluated() || (is_block && publishes(spec));
        let caller = match has_caller(spec) {
            true => Some(
                Caller::new(wire.options.map_or(Some(ScriptOptions::default()), |it| it.read())?, subscribers).into(),
            ),
            false => None,
        };
        is_for_range.then_some(Command {
            spec,
            args: wire.args,
            db: database(wire.db)?,
            version,
            user: wire.user,
            caller,
            once: None,
            atomic_position: NonZeroU32::new(wire.atomic_position),
        })
    };
    let work = match wire.kind {
        ONE => Work::One(command(wire.commands.into_iter().next()?)?),
        BLOCK => {
            let watch =
                |wire: WireWatched| Some(Watched { db: database(wire.db)?, key: wire.key, version: wire.version });
            Work::Block {
                watched: wire.watched.into_iter().map(watch).collect::<Option<_>>()?,
                commands: wire.commands.into_iter().map(command).collect::<Option<_>>()?,
            }
        }
        WATCH => {
            let WireCommand { db, args, .. } = wire.commands.into_iter().next()?;
            Work::Watch { db: database(db)?, keys: args }
        }
        _ => return None,
    };

    let tracks = *[Tracks::Nothing, Tracks::AllWrites, Tracks::WritesOfOthers].get(wire.tracks as usize)?;
    Some(Item { work, version, no_touch: wire.no_touch, tracks, has_waited: wire.has_waited, arrived })
}

/// Encodes a reply in a protocol version.
fn encoded(reply: &Reply, version: ProtocolVersion) -> Bytes {
    match reply {
        Reply::Encoded(bytes) => bytes.clone(),
        Reply::Simple("OK") => Bytes::from_static(b"+OK\r\n"),
        _ => {
            let mut out =
                Vec::with_capacity(FRAME_BYTES + if let Reply::Bulk(value) = reply { value.len() } else { 0 });
            encode(reply, version, &mut out);
            Bytes::from(out)
        }
    }
}

fn done_to_wire(version: ProtocolVersion, done: &Done) -> WireDone {
    let bytes = |reply: &Reply| encoded(reply, version);
    match done {
        Done::Reply(reply) => WireDone { kind: ONE, replies: vec![bytes(reply)], ..WireDone::default() },
        Done::Block(None) => WireDone { kind: BLOCK, changed: true, ..WireDone::default() },
        Done::Block(Some(replies)) => {
            WireDone { kind: BLOCK, replies: replies.iter().map(bytes).collect(), ..WireDone::default() }
        }
        Done::Question(args) => WireDone { kind: QUESTION, replies: args.clone(), ..WireDone::default() },
        Done::Versions(versions) => WireDone { kind: WATCH, versions: versions.clone(), ..WireDone::default() },
    }
}

impl Executed {
    /// Adds a stamp to an encoded answer, unless it is 0.
    #[inline]
    pub fn with_stamp(answer: Bytes, stamp: u64) -> Bytes {
        if stamp == 0 {
            return answer;
        }
        // A vector without spare room becomes `Bytes` without a second allocation.
        let mut stamped = Vec::with_capacity(answer.len() + prost::encoding::uint64::encoded_len(STAMP_TAG, &stamp));
        stamped.extend_from_slice(&answer);
        prost::encoding::uint64::encode(STAMP_TAG, &stamp, &mut stamped);
        stamped.into()
    }

    /// Adds what scripts have called to an encoded answer.
    pub fn with_calls(answer: Bytes, calls: Option<Box<ScriptCalls>>) -> Bytes {
        let Some(calls) = calls else { return answer };
        let more = Executed { calls: Some(WireCalls::new(*calls).into()), ..Executed::default() };
        [&answer[..], &more.encode_to_vec()].concat().into()
    }

    /// Adds what the batch has waited for to an encoded answer.
    pub fn with_waits(answer: &[u8], waits: Vec<Wait>) -> Bytes {
        [answer, &Executed { waits, ..Executed::default() }.encode_to_vec()].concat().into()
    }

    /// Takes what scripts have called.
    pub fn take_calls(&mut self) -> Option<Box<ScriptCalls>> {
        self.calls.take().map(|calls| calls.read())
    }

    /// Encodes the answer with the results of a batch.
    pub fn encode_results(batch: &Batch, done: &[Done]) -> Bytes {
        Executed::encoded(done, batch.items.iter().map(|item| item.version))
    }

    fn encoded(done: &[Done], versions: impl Iterator<Item = ProtocolVersion>) -> Bytes {
        if let [Done::Reply(Reply::Simple("OK"))] = done {
            return Bytes::from_static(ONLY_OK);
        }
        let done = versions.zip(done).map(|(version, done)| done_to_wire(version, done)).collect();
        Executed { done, ..Executed::default() }.encode_to_vec().into()
    }

    /// Encodes an answer without the bytes of its replies. Returns these beside it, to be kept.
    pub fn encode_kept(batch: &Batch, done: Vec<Done>, kept: KeptAnswer) -> (Bytes, Vec<Bytes>) {
        let mut encoder = PieceEncoder::default();
        let to_wire = |(item, done): (&Item, Done)| {
            let (kind, replies) = match done {
                Done::Reply(reply) => (ONE, vec![reply]),
                Done::Block(Some(replies)) => (BLOCK, replies),
                Done::Block(None) | Done::Versions(_) | Done::Question(_) => return done_to_wire(item.version, &done),
            };
            let push =
                |reply| u32::try_from(encoder.push(reply, item.version)).expect("replies are bounded below 4 GiB");
            WireDone { kind, lengths: replies.into_iter().map(push).collect(), ..WireDone::default() }
        };
        let done = batch.items.iter().zip(done).map(to_wire).collect();
        (Executed { done, kept: Some(kept), ..Executed::default() }.encode_to_vec().into(), encoder.finish())
    }

    /// The bytes that the leader keeps.
    pub fn kept_bytes(&self) -> usize {
        self.done.iter().flat_map(|done| &done.lengths).map(|length| *length as usize).sum()
    }

    /// Encodes the answer of a leader that refused.
    pub fn encode_refusal(why: Refused) -> Bytes {
        Executed { refused: why.code() as i32, ..Executed::default() }.encode_to_vec().into()
    }

    /// The same with a hint.
    pub fn encode_hint(why: Refused, hint: Box<Hint>) -> Bytes {
        Executed { refused: why.code() as i32, hint: Some(hint), ..Executed::default() }.encode_to_vec().into()
    }

    /// The results. `None` if this version cannot read them.
    pub fn done(self) -> Option<Vec<Done>> {
        self.done_with(VecDeque::new())
    }

    /// The same, with the bytes that were fetched.
    pub fn done_with(self, mut fetched: VecDeque<Bytes>) -> Option<Vec<Done>> {
        if fetched.iter().map(Bytes::len).sum::<usize>() != self.kept_bytes() {
            return None;
        }
        let mut take = |length: u32| match take_front(&mut fetched, length as usize) {
            pieces if length as usize <= JOINED_BYTES_MAX => Reply::Encoded(pieces.concat().into()),
            pieces => Reply::Pieces(pieces),
        };
        let read = |wire: WireDone| {
            if wire.kind == QUESTION {
                return Some(Done::Question(wire.replies));
            }
            let mut replies =
                wire.replies.into_iter().map(Reply::Encoded).chain(wire.lengths.into_iter().map(&mut take));
            Some(match wire.kind {
                ONE => Done::Reply(replies.next()?),
                BLOCK => Done::Block((!wire.changed).then(|| replies.collect())),
                WATCH => Done::Versions(wire.versions),
                _ => return None,
            })
        };
        self.done.into_iter().map(read).collect()
    }

    /// Encodes one result for a request record; see [`Executed::from_memory`].
    pub fn single(version: ProtocolVersion, done: &Done) -> Bytes {
        Executed::encoded(std::slice::from_ref(done), std::iter::once(version))
    }

    /// Decodes a result encoded by [`Executed::single`].
    pub fn from_memory(bytes: Bytes) -> Option<Done> {
        Executed::decode(bytes).ok()?.done()?.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: &str) -> Command {
        let args: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        Command {
            user: Some(Bytes::from_static(b"ann")),
            version: ProtocolVersion::Resp3,
            atomic_position: NonZeroU32::new(2),
            ..Command::new(resolve(&args).unwrap(), args, 3)
        }
    }

    #[test]
    fn the_most_common_answer_is_encoded_like_any_other() {
        let encoded = |reply| Executed::single(ProtocolVersion::Resp3, &Done::Reply(reply));
        assert_eq!(encoded(Reply::OK), encoded(Reply::Encoded(Bytes::from_static(b"+OK\r\n"))));
    }

    #[test]
    fn a_batch_and_its_outcome_come_out_as_they_went_in() {
        let watched = vec![Watched { db: 1, key: Bytes::from_static(b"w"), version: 9 }];
        let receipt_key = receipt::encode_key(3, b"k", b"id", b"ann");
        let once = Once { receipt_key, digest: u64::MAX, keep_s: 60, has_failed_watch: false };
        let works = [
            Work::One(Command { once: Some(once.into()), ..command("SET k v") }),
            Work::Block { watched, commands: vec![command("GET k"), command("INCR n")] },
            Work::Watch { db: 2, keys: vec![Bytes::from_static(b"a"), Bytes::from_static(b"b")] },
        ];
        let version = ProtocolVersion::Resp3;
        let items = works
            .into_iter()
            .map(|work| Item {
                work,
                version,
                no_touch: true,
                tracks: Tracks::WritesOfOthers,
                has_waited: true,
                arrived: Time::from_millis(7),
            })
            .collect();
        let stopwatch = Stopwatch::new(Time::from_millis(7), Time::from_millis(9));
        let batch = Batch { first: 42, items, stopwatch, users_version: 5 };
        let mut request = Execute { range: 1, term: 2, ..Execute::default() };
        request.set_batch(Time::from_millis(7), &batch);
        let read = Execute::decode(&request.encode_to_vec()[..]).unwrap();
        let read = read.batch(Time::from_millis(7), &Subscribers::default()).unwrap();
        assert_eq!(format!("{read:?}"), format!("{batch:?}"));

        let done = [
            Done::Reply(Reply::OK),
            Done::Block(Some(vec![Reply::Null, Reply::Integer(1)])),
            Done::Versions(vec![4, 0]),
        ];
        let answer = Executed::encode_results(&batch, &done);
        let read = Executed::decode(&answer[..]).unwrap().done().unwrap();
        let raw = |text: &'static str| Reply::Encoded(Bytes::from_static(text.as_bytes()));
        let expected = [
            Done::Reply(raw("+OK\r\n")),
            Done::Block(Some(vec![raw("_\r\n"), raw(":1\r\n")])),
            Done::Versions(vec![4, 0]),
        ];
        assert_eq!(read, expected);

        let (answer, pieces) = Executed::encode_kept(&batch, done.to_vec(), KeptAnswer::default());
        let answer = Executed::decode(answer).unwrap();
        assert_eq!(answer.clone().done(), None, "the bytes are missing");
        let bytewise = pieces.concat().into_iter().map(|byte| Bytes::from(vec![byte])).collect();
        assert_eq!(answer.done_with(bytewise).unwrap(), expected);
    }

    #[test]
    fn a_batch_of_another_version_is_not_read() {
        let item = WireItem { kind: 9, ..WireItem::default() };
        let request = Execute { items: vec![item], ..Execute::default() };
        assert!(request.batch(Time::default(), &Subscribers::default()).is_none());
        assert!(Execute::default().batch(Time::default(), &Subscribers::default()).is_none());
    }

    #[test]
    fn what_no_gateway_sends_is_not_read() {
        let wire = |line: &str, db| WireCommand {
            db,
            args: line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect(),
            ..WireCommand::default()
        };
        let is_read = |first, kind, commands: Vec<WireCommand>| {
            let items = vec![WireItem { kind, commands, ..WireItem::default() }];
            Execute { first, items, ..Execute::default() }.batch(Time::default(), &Subscribers::default()).is_some()
        };
        assert!(is_read(u64::MAX - 1, ONE, vec![wire("GET k", 15)]));
        assert!(!is_read(u64::MAX, ONE, vec![wire("GET k", 15)]), "there is no number behind it");
        assert!(!is_read(1, ONE, vec![wire("GET k", 256)]), "there is no such database");
        for line in ["MULTI", "EXEC", "WATCH k", "SELECT 1", "CLIENT ID", "SHUTDOWN", "GET", "nonsense"] {
            assert!(!is_read(1, ONE, vec![wire(line, 0)]), "{line}");
            assert!(!is_read(1, BLOCK, vec![wire("GET k", 0), wire(line, 0)]), "{line}");
        }
        assert!(!is_read(1, WATCH, vec![wire("k", 256)]));
    }
}
