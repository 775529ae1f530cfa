//! Transactions across ranges: their messages, their records, and the spans of ranges.

use bytes::Bytes;
use dstore_kv::{Change, ShardRequest};
use dstore_range::{LocalDescriptor, is_prepared, metadata_span, spans_of};
use dstore_storage::RangeId;
use dstore_storage::layout::key;
use dstore_transaction::messages::fetch::{Fetch, SHARD_REQUEST_PREFIX};
use dstore_transaction::messages::{
    Action, Answer, Envelope, LockRequest, Part, Participant, Pause, Portion, Record, Step, Verdict, Wait, WireChange,
    WireLocks,
};
use dstore_transaction::{KeySet, LockBag, Locks};
use prost::Message as _;

/// Decodes a message, and the locks and changes of its steps.
pub(crate) fn envelope(body: &[u8]) {
    let Ok(envelope) = Envelope::decode(body) else { return };
    assert_eq!(Envelope::decode(&envelope.encode_to_vec()[..]).unwrap(), envelope);
    let keys = envelope.fetches.iter().flat_map(|fetch| &fetch.keys);
    for shard_request in keys.filter_map(|key| ShardRequest::decode(key.strip_prefix(&SHARD_REQUEST_PREFIX)?).ok()) {
        assert_eq!(ShardRequest::decode(&shard_request.encode_to_vec()[..]).unwrap(), shard_request);
    }
    for action in envelope.steps.into_iter().filter_map(|step| step.action) {
        match action {
            Action::Validate(part) | Action::Prepare(part) => check_part(&part),
            Action::Wait(wait) => check_part(&wait.part),
            Action::Stage(portion) => check_part(&Part { changes: portion.changes, ..Part::default() }),
            Action::KeepTurn(keys) => check_locks(&WireLocks { reads: *keys, ..WireLocks::default() }),
            Action::Lock(request) => check_locks(&(&Locks::from(&*request)).into()),
            _ => {}
        }
    }
}

pub(crate) fn envelopes() -> Vec<Vec<u8>> {
    let actions = [
        Action::Validate(part().into()),
        Action::Prepare(part().into()),
        Action::Lock(
            LockRequest { reads: part().locks.reads, writes: part().locks.writes, ..LockRequest::default() }.into(),
        ),
        Action::Wait(Wait { part: part(), keys: vec![key::encode(0, b"k")], ..Wait::default() }.into()),
        Action::Finish(true),
        Action::Stage(Portion { number: 1, changes: part().changes, ..Portion::default() }.into()),
        Action::KeepTurn(part().locks.writes.into()),
    ];
    let envelope = |action| Envelope {
        steps: vec![Step { term: 2, action: Some(action), ..Step::default() }],
        answers: vec![Answer { verdict: Some(Verdict::YES), ..Answer::default() }],
        fetches: vec![Fetch { keys: vec![shard_request_key()], pins: true, pinned_by: Some(1), ..Fetch::default() }],
        pauses: vec![Pause { pacer: 1, ..Pause::default() }],
        ..Envelope::default()
    };
    actions.map(|action| envelope(action).encode_to_vec()).into()
}

/// Decodes the record of a transaction, as a new leader does.
pub(crate) fn record(stored: &[u8]) {
    let Ok(record) = Record::decode(stored) else { return assert!(!is_prepared(stored)) };
    assert_eq!(is_prepared(&record.encode_to_vec()), !record.is_committed);
    check_part(&record.part);
}

pub(crate) fn records() -> Vec<Vec<u8>> {
    [false, true]
        .map(|is_committed| Record { part: part(), is_committed, is_confirmed: !is_committed }.encode_to_vec())
        .into()
}

/// Decodes a shape. One that is accepted can be stored again, and a snapshot can hold it.
pub(crate) fn span(stored: &[u8]) {
    let Some(shape) = LocalDescriptor::decode(stored) else { return };
    assert_eq!(LocalDescriptor::decode(&shape.encode()).as_ref(), Some(&shape));
    spans_of(RangeId(3), Some(&shape));
    assert_eq!(KeySet::everything().within(&shape.span), shape.span.into());
}

pub(crate) fn spans() -> Vec<Vec<u8>> {
    let (users, cut) = (key::user_span(), Bytes::from(key::encode_prefix(0, b"h")));
    [users.start.into()..cut.clone(), cut..users.end.into(), metadata_span()]
        .map(|span| LocalDescriptor::at_bootstrap(span).encode().to_vec())
        .into()
}

fn check_part(part: &Part) {
    check_locks(&part.locks);
    for change in part.changes.iter().filter_map(WireChange::to_change) {
        let mut keys = KeySet::default();
        keys.add_change(&change);
        assert_eq!(keys.is_changed_by(&change), !keys.is_empty());
        assert_eq!(WireChange::from(change.clone()).to_change(), Some(change));
    }
}

fn check_locks(wire: &WireLocks) {
    let (locks, mut table) = (Locks::from(wire), LockBag::default());
    assert_eq!(Locks::from(&WireLocks::from(&locks)), locks);
    assert_eq!(locks.reads.meets(&locks.writes), locks.writes.meets(&locks.reads));
    table.add(&locks);
    assert_eq!(table.conflicts_with(&locks), !locks.writes.is_empty());
    table.remove(&locks);
    assert!(!table.conflicts_with(&locks));
}

fn shard_request_key() -> Bytes {
    let shard_request = ShardRequest {
        args: ["FT.SEARCH", "i", "*"].map(Bytes::from).into(),
        left_out: vec![b"k".to_vec()],
        ..ShardRequest::default()
    };
    [&SHARD_REQUEST_PREFIX[..], &shard_request.encode_to_vec()].concat().into()
}

fn part() -> Part {
    let head = key::encode(0, b"k");
    let changes = [
        Change::Emptied { db: Some(1) },
        Change::Sub { key: [&head[..], b"member"].concat().into(), record: Some("value".into()) },
        Change::Key { key: head, record: None, was: None },
    ];
    let mut locks = Locks::shared((key::encode(0, b"a")..key::encode(0, b"j")).into());
    changes.iter().for_each(|change| locks.writes.add_change(change));
    let participants = vec![
        Participant { range: RangeId(1), term: dstore_storage::Term(2) },
        Participant { range: RangeId(3), term: dstore_storage::Term(2) },
    ];
    Part { locks: (&locks).into(), changes: changes.map(WireChange::from).into(), participants, ..Part::default() }
}
