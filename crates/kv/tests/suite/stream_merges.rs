//! KV.XMERGE, and finding the elements that a write has removed.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{ChangedRecords, RecordsBefore, View, each_removed_element};
use dstore_numbers::SplitMix64;
use dstore_rdb::ElementId;
use dstore_resp::{Reply, resolve};
use dstore_storage::WriteOp;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Generation, key};

use crate::support::{Store, words};

/// The strings and numbers in a reply, separated by spaces.
fn flat(reply: &Reply) -> String {
    let all = |items: &mut dyn Iterator<Item = &Reply>| Vec::from_iter(items.map(flat)).join(" ");
    match reply {
        Reply::Bulk(text) | Reply::Error(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Array(items) | Reply::Set(items) => all(&mut items.iter()),
        Reply::Map(pairs) | Reply::Named(pairs) => all(&mut pairs.iter().flat_map(|(name, value)| [name, value])),
        other => format!("{other:?}"),
    }
}

/// Runs commands, separated by semicolons. Returns the last reply.
fn run(store: &mut Store, lines: &str) -> String {
    lines.split("; ").fold(String::new(), |_, line| flat(&store.run(&words(line))))
}

#[test]
fn entries_are_inserted_anywhere_between_other_writes() {
    for seed in 0..12 {
        let (mut store, mut random) = (Store::new(1_000), SplitMix64::new(seed));
        store.limits.stream_node_max_entries = 2 + seed;
        let (mut model, mut last) = (BTreeMap::new(), 60);
        run(&mut store, "kv.xmerge s stream 60 0");
        for step in 0..250 {
            let (id, value) = (1 + random.below(last), step.to_string().repeat(1 + 100 * random.below(2) as usize));
            match random.below(10) {
                0..6 => {
                    let added = run(&mut store, &format!("kv.xmerge s entry {id} fields f {value}"));
                    assert_eq!(added, if model.contains_key(&id) { "0 0" } else { "1 0" });
                    model.entry(id).or_insert(value);
                }
                6 => {
                    last += 2;
                    run(&mut store, &format!("xadd s {last} f {value}"));
                    model.insert(last, value);
                }
                7 | 8 => assert_eq!(run(&mut store, &format!("xdel s {id}")) == "1", model.remove(&id).is_some()),
                _ => {
                    run(&mut store, &format!("xtrim s minid {}", id / 3));
                    model.retain(|other, _| *other >= id / 3);
                }
            }
            let mut expected = Vec::from_iter(model.iter().map(|(id, value)| format!("{id}-0 f {value}")));
            assert_eq!(run(&mut store, "xrange s - +"), expected.join(" "), "seed {seed}, step {step}");
            assert_eq!(run(&mut store, "xlen s"), model.len().to_string());
            expected.reverse();
            assert_eq!(run(&mut store, "xrevrange s + -"), expected.join(" "));
        }
        store.data.check(true);
        let Reply::Bulk(payload) = store.run(&words("dump s")) else { panic!("the stream exists") };
        assert_eq!(store.run(&[words("restore copy 0"), vec![payload]].concat()), Reply::OK);
        assert_eq!(run(&mut store, "xrange copy - +"), run(&mut store, "xrange s - +"));
    }
}

#[test]
fn a_missing_group_comes_back_with_its_pending_entries_and_its_lag() {
    let mut store = Store::new(1_000);
    run(&mut store, "xadd s 9 f new; kv.xmerge s stream 3 0");
    for (line, first) in [
        ("entry 1 fields f old", "1 0"),
        ("entry 2 fields f old", "1 0"),
        ("entry 3 unread g fields f old", "1 0"),
        ("group g 2", "1"),
        ("consumer g ann 500 400", "1"),
        ("pending g 1 400 3 ann", "1"),
        ("pending g 2 0 1", "1"),
        ("pending g 3 400 1 ann", "0"),
        ("pending absent 1 400 1 ann", "0"),
    ] {
        assert_eq!(run(&mut store, &format!("kv.xmerge s {line}")), first, "{line}");
        assert_eq!(run(&mut store, &format!("kv.xmerge s {line}")), first.replace('1', "0"), "{line} again");
    }
    assert_eq!(run(&mut store, "xpending s g - + 9"), "1-0 ann 600 3 2-0  -1 1");
    assert!(run(&mut store, "xinfo groups s").ends_with("last-delivered-id 2-0 entries-read 2 lag 2"));
    assert_eq!(run(&mut store, "xreadgroup group g ann streams s >"), "s 3-0 f old 9-0 f new");
}

#[test]
fn an_existing_group_neither_repeats_nor_misses_old_entries() {
    let mut store = Store::new(1_000);
    run(&mut store, "xgroup create s idle $ mkstream; xgroup create s busy $; xadd s 9 f new");
    run(&mut store, "xreadgroup group busy ann noack streams s >");
    run(&mut store, "kv.xmerge s stream 2 0; kv.xmerge s position idle 1; kv.xmerge s position busy 1");
    assert_eq!(run(&mut store, "kv.xmerge s entry 1 fields f read"), "1 0");
    assert_eq!(run(&mut store, "kv.xmerge s entry 2 unread idle unread busy fields f unread"), "1 1");
    assert!(run(&mut store, "xinfo groups s").contains("entries-read 3 lag 0 name idle"));
    assert!(run(&mut store, "xinfo groups s").ends_with("entries-read 1 lag 2"));
    assert_eq!(
        run(&mut store, "kv.xmerge s position idle 9; xreadgroup group idle ann streams s >"),
        "s 2-0 f unread 9-0 f new"
    );
    assert_eq!(run(&mut store, "xautoclaim s busy ann 60000 0").trim_end(), "0-0 2-0 f unread");
}

#[test]
fn an_id_that_was_given_out_again_keeps_the_newer_entry() {
    let mut store = Store::new(1_000);
    assert!(run(&mut store, "xadd s 5-0 f new; kv.xmerge s stream 5-1 0").contains("overlap"));
    assert_eq!(run(&mut store, "kv.xmerge s stream 5-1 0 force; kv.xmerge s entry 5-0 fields f old"), "0 0");
    assert_eq!(run(&mut store, "kv.xmerge s entry 5-0 spare 5-7 fields f new"), "0 0");
    for expected in ["1 0", "0 0"] {
        assert_eq!(run(&mut store, "kv.xmerge s entry 5-0 spare 5-7 fields f old"), expected);
    }
    assert_eq!(run(&mut store, "xadd s 5-* f next; xrange s - +"), "5-0 f new 5-7 f old 5-8 f next");
}

#[test]
fn bad_requests_change_nothing() {
    let mut store = Store::new(1_000);
    for arguments in [
        "other 1",
        "stream 1",
        "stream 1 -1",
        "stream 1 0 more",
        "entry 0 fields f v",
        "entry 1 fields f",
        "entry 1 f v",
        "group g x",
    ] {
        assert!(run(&mut store, &format!("kv.xmerge s {arguments}")).starts_with("ERR"), "{arguments}");
    }
    assert_eq!(run(&mut store, "kv.xmerge s group g 0; exists s"), "0");
    assert!(run(&mut store, "set k v; kv.xmerge k stream 1 0").starts_with("WRONGTYPE"));
}

/// Runs a command on the key `k`. Returns the elements that its records show as removed; acknowledged ones have a `!`.
pub(crate) fn removed_by(store: &mut Store, line: &str) -> BTreeSet<String> {
    let args = words(line);
    let (spec, stamp) = (resolve(&args).unwrap(), store.next_stamp());
    let outcome = store.evaluate(spec, &args, dstore_kv::Mode::Write { stamp, ordinal: 0 });
    let mut effects = Vec::new();
    dstore_kv::settle(outcome.changes.clone(), &crate::support::owner(), stamp, &store.data, &mut effects).unwrap();
    let removed = removed_in(store, &effects);
    store.apply(stamp, &outcome);
    removed
}

/// The records of the key `k`.
struct Before<'a>(&'a Store, &'a [u8]);

impl RecordsBefore for Before<'_> {
    type Error = Infallible;

    fn read(&self, sub: &[u8]) -> Result<Option<Bytes>, Infallible> {
        Ok(self.0.data.get(&[self.1, sub].concat()).unwrap())
    }

    fn list(&self, subs: Range<&[u8]>) -> Result<Vec<Vec<u8>>, Infallible> {
        let records = self.0.data.0.range([self.1, subs.start].concat()..[self.1, subs.end].concat());
        Ok(records.map(|(key, _)| key[self.1.len()..].to_vec()).collect())
    }
}

/// The same for effects that are not applied yet.
pub(crate) fn removed_in(store: &Store, effects: &[WriteOp]) -> BTreeSet<String> {
    let data_key = key::encode(0, b"k");
    let mut changed = ChangedRecords::from_iter(effects.iter().filter_map(|op| {
        let record = if let WriteOp::Put { value, .. } = op { Some(value.clone()) } else { None };
        Some((op.key()?.strip_prefix(&data_key[..])?, record))
    }));
    let before = Before(store, &data_key);
    let mut removed = BTreeSet::new();
    if let Ok(Some(head)) = before.read(b"") {
        let head = Head::decode(&head).unwrap();
        // The sweep deletes the records of earlier values.
        changed.retain(|sub, record| {
            record.is_some() || Generation::decode(sub).is_none_or(|(own, _)| head.sub_records() == Some(own))
        });
        let Ok(()) = each_removed_element(head.kind, &changed, &before, &mut |removal| {
            let name = match removal.element {
                ElementId::Member(name) | ElementId::Group(name) => name.escape_ascii().to_string(),
                ElementId::Entry(id) => id.to_string(),
                ElementId::Consumer(group, name) => format!("{}/{}", group.escape_ascii(), name.escape_ascii()),
                ElementId::Pending(group, id) => format!("{}/{id}", group.escape_ascii()),
            };
            removed.insert(name + if removal.is_acknowledgement { "!" } else { "" });
            Ok(())
        });
    }
    removed
}

#[test]
fn only_removed_members_are_found_while_others_move_between_records() {
    let kinds =
        [("hset k M v", "hdel"), ("hsetex k ex 99 fields 1 M v", "hdel"), ("sadd k M", "srem"), ("zadd k 1 M", "zrem")];
    for (seed, (add, remove)) in (0..).zip(kinds.into_iter().cycle().take(8)) {
        let (mut store, mut random, mut members) = (Store::new(1_000), SplitMix64::new(seed), BTreeSet::new());
        if seed >= 4 {
            // Writes of several members then use tombstones.
            store.limit_rewrites(Some(1));
        }
        run(&mut store, &add.replace('M', "1000"));
        for step in 0..700 {
            let mut draw = || match random.below(400) {
                long if step > 100 && long % 50 == 0 => format!("{long:0200}"),
                short => short.to_string(),
            };
            if step % 8 < 7 {
                let name = draw();
                assert_eq!(removed_by(&mut store, &add.replace('M', &name)), BTreeSet::new(), "{add}, step {step}");
                members.insert(name);
            } else {
                let names = [draw(), draw(), draw(), draw(), draw()];
                let expected = BTreeSet::from_iter(names.iter().filter(|name| members.remove(*name)).cloned());
                assert_eq!(
                    removed_by(&mut store, &format!("{remove} k {}", names.join(" "))),
                    expected,
                    "{add}, step {step}"
                );
            }
        }
    }
}

#[test]
fn removals_from_a_stream_are_found_and_acknowledgements_are_told_apart() {
    let mut store = Store::new(1_000);
    store.limits.stream_node_max_entries = 3;
    for id in 1..=8 {
        assert!(removed_by(&mut store, &format!("xadd k {id} f {}", "v".repeat(200))).is_empty());
    }
    for (line, expected) in [
        ("xgroup create k g 0", ""),
        ("xreadgroup group g ann count 2 streams k >", ""),
        ("xreadgroup group g bob count 1 streams k >", ""),
        ("xack k g 1", "g/1-0!"),
        ("xclaim k g bob 0 2", ""),
        ("xdel k 5 8", "5-0 8-0"),
        ("kv.xmerge k entry 5 fields f v", ""),
        ("xtrim k minid 5", "1-0 2-0 3-0 4-0"),
        ("xgroup delconsumer k g ann", "g/ann"),
        ("xgroup destroy k g", "g g/2-0 g/3-0 g/bob"),
    ] {
        assert_eq!(Vec::from_iter(removed_by(&mut store, line)).join(" "), expected, "{line}");
    }
}
