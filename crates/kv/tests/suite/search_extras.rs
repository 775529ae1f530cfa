//! Suggestions, dictionaries and SKIPINITIALSCAN, where the recorded replies of Redis cannot judge: cost, limits, levels and clocks.

use std::collections::BTreeMap;

use dstore_kv::{Meter, Mode};
use dstore_resp::{Reply, resolve};

use crate::json::{converse, said};
use crate::support::{Store, words};

/// Spells a number with these digits.
fn spelled(number: usize, digits: &[char]) -> String {
    let rests = std::iter::successors(Some(number), |rest| (rest / digits.len()).checked_sub(1));
    rests.map(|rest| digits[rest % digits.len()]).collect()
}

fn is_completed(prefix: &[char], text: &[char], edits: u8) -> bool {
    let Some((first, rest)) = prefix.split_first() else { return true };
    let later = text.get(1..).unwrap_or_default();
    (text.first() == Some(first) && is_completed(rest, later, edits))
        || (edits > 0 && [(rest, later), (rest, text), (prefix, later)].iter().any(|it| is_completed(it.0, it.1, 0)))
}

#[test]
fn a_lookup_finds_what_a_plain_model_finds() {
    compare_with_model(['a', 'b', 'é', 'É', 'è', '😀']);
    compare_with_model(['s', 'ß', 'ſ', 'é', 'İ', 'i']);
    compare_with_model(['Σ', 'ς', 'f', 'ﬁ', 'I', '\u{307}']);
}

#[test]
fn a_lookup_folds_case_and_scores_as_redis() {
    let store = &mut Store::new(1_000);
    for text in ["İstanbul", "Κόσμος", "ΟΔΟΣ", "οδος", "Straße", "strasse"] {
        said(store, &["FT.SUGADD", "s", text, "1"]);
    }
    converse(
        store,
        "FT.SUGGET s ist WITHSCORES => İstanbul Double(0.408248
        FT.SUGGET s Istanbul WITHSCORES => İstanbul Double(1.0)
        FT.SUGGET s ΚΌΣΜΟΣ WITHSCORES => Κόσμος Double(0.377964
        FT.SUGGET s οδος WITHSCORES => οδος Double(960383872.0) ΟΔΟΣ Double(0.447213
        FT.SUGGET s ΟΔΟΣ FUZZY WITHSCORES => οδος Double(960383872.0) ΟΔΟΣ Double(0.447213
        FT.SUGGET s straß WITHSCORES => Straße Double(1.0) strasse Double(0.707106",
    );
    assert_eq!(said(store, &["FT.SUGGET", "s", &"s".repeat(255)]), "", "absent spellings must be pruned");
}

fn folded(text: &str) -> Vec<char> {
    let mut letters = Vec::from_iter(text.to_uppercase().chars().flat_map(char::to_lowercase));
    letters.dedup_by(|letter, before| (*before, *letter) == ('i', '\u{307}'));
    letters
}

fn compare_with_model(digits: [char; 6]) {
    let (store, mut model) = (&mut Store::new(1_000), BTreeMap::new());
    for step in 0..1_200 {
        let text = spelled(step * step % 1_009 * 7, &digits);
        if step % 5 == 0 {
            assert_eq!(said(store, &["FT.SUGDEL", "s", &text]) == "1", model.remove(&text).is_some());
        } else {
            model.insert(text.clone(), folded(&text));
            assert_eq!(
                said(store, &["FT.SUGADD", "s", &text, &format!("{}", step as f64 - 600.5)]),
                model.len().to_string()
            );
        }
    }
    for prefix in (0..80).map(|number| spelled(number * number, &digits)) {
        for (option, edits) in [(&[][..], 0), (&["FUZZY"], 1)] {
            let [all, best] =
                ["999", "3"].map(|max| said(store, &[&["FT.SUGGET", "s", &prefix, "MAX", max], option].concat()));
            let (mut found, lower) = (Vec::from_iter(all.split_whitespace()), folded(&prefix));
            assert_eq!(found[..found.len().min(3)].join(" "), best);
            found.sort_unstable();
            assert_eq!(
                found,
                Vec::from_iter(model.keys().filter(|text| is_completed(&lower, &model[*text], edits))),
                "{prefix}"
            );
        }
    }
}

#[test]
fn a_lookup_reads_a_small_part_of_the_suggestions() {
    let (store, digits) = (&mut Store::new(1_000), Vec::from_iter('a'..='j'));
    for number in 0..10_000 {
        said(store, &["FT.SUGADD", "s", &spelled(number * 97, &digits), "1"]);
    }
    let mut cost = |line: &str| {
        let (args, meter) = (words(line), Meter::new(u64::MAX));
        let _ = store
            .evaluate_metered(resolve(&args).unwrap(), &args, Mode::Read { applied: store.applied }, &meter)
            .unwrap();
        meter.spent()
    };
    let all = cost("DUMP s");
    for (lookup, part) in [("c", 200), ("ca", 200), ("caf", 200), ("if", 200), ("cafeb FUZZY", 5)] {
        let spent = cost(&format!("FT.SUGGET s {lookup}"));
        assert!(spent < all / part, "{lookup}: {spent} of {all}");
    }
}

#[test]
fn suggestions_are_a_key_like_any_other() {
    let store = &mut Store::new(1_000);
    converse(
        store,
        "FT.SUGADD s Hello 2 PAYLOAD p => 1
        PEXPIRE s 50 => 1
        FT.SUGADD s help inf => 2
        FT.SUGADD s help -inf INCR => ERR invalid score
        TYPE s => trietype0
        GET s => WRONGTYPE
        COPY s copy => 1
        RENAME copy moved => OK
        FT.SUGDEL s help => 1
        FT.SUGGET moved H WITHPAYLOADS => help Null Hello p
        FT.SUGGET moved help WITHSCORES => help Double(2147483648.0)
        PTTL moved => 50
        FT.SUGDEL s Hello => 1
        EXISTS s => 0",
    );
    store.now_ms += 50;
    converse(store, "FT.SUGLEN moved => 0\nFT.SUGADD moved x 1 => 1\nPTTL moved => -1");
    assert_eq!(said(store, &["FT.SUGGET", "moved", ""]), "x");
    store.data.check(true);
    assert_eq!(said(store, &["FT.SUGADD", "s", &"é".repeat(255), "1", "PAYLOAD", &"p".repeat(1 << 20)]), "1");
    assert!(said(store, &["FT.SUGADD", "s", &"é".repeat(256), "1"]).contains("255 characters"));
    assert!(said(store, &["FT.SUGADD", "s", "x", "1", "PAYLOAD", &"p".repeat((1 << 20) + 1)]).contains("may have"));
}

#[test]
fn suggestions_are_dumped_as_redis_dumps_them() {
    let value = b"\x07\x81\xb6\xb8\x9e\xb7*^\xd0\x01\x02\x02\x05\x06Hello\0\x04\0\0\0\xc0\xcc\xcc\0@\x05\x03pl\0\
        \x05\x04h\xc3\xa9\0\x04\0\0\0\0\0\0\xf0?\x05\x01\0\0";
    let restore = |store: &mut Store, len: usize| {
        let mut payload = value[..len].to_vec();
        dstore_rdb::seal_payload(&mut payload, 14);
        store.run(&[words("RESTORE s 9"), vec![payload.into(), "REPLACE".into()]].concat()) == Reply::OK
    };
    let store = &mut Store::new(1_000);
    assert!((0..value.len()).all(|len| !restore(store, len)) && restore(store, value.len()));
    converse(store, "FT.SUGGET s h WITHPAYLOADS => Hello pl hé Null\nPTTL s => 9");
    assert!(matches!(store.run(&words("DUMP s")), Reply::Bulk(dumped) if dumped.starts_with(value)));
}

#[test]
fn dictionaries_have_limits_and_go_with_a_flush() {
    let store = &mut Store::new(1_000);
    converse(store, "FT.DICTADD d a => 1\nFT.DICTDEL d a => 1");
    assert!(store.data.0.is_empty());
    let terms = Vec::from_iter((0..1024).map(|number| format!("{number:01022}")));
    converse(store, &format!("FT.DICTADD d {} => 1024\nFT.DICTADD d x => A dictionary is limited", terms.join(" ")));
    converse(store, &format!("FT.DICTADD e {} => A term is limited", "x".repeat(1025)));
    converse(store, &format!("FT.SPELLCHECK d x{} => ERR TERMS may", " TERMS INCLUDE d".repeat(9)));
    converse(
        store,
        "FT.CREATE d SCHEMA t TEXT => OK\nFT.SPELLCHECK d x TERMS INCLUDE e => Dict does not\nFLUSHALL => OK",
    );
    assert!(store.data.0.is_empty());
}

#[test]
fn a_skipped_scan_leaves_out_no_later_write_if_the_clock_goes_back() {
    let store = &mut Store::new(9_000);
    converse(store, "HSET a t x => 1\nHSET b t x => 1\nFT.CREATE i SKIPINITIALSCAN SCHEMA t TEXT => OK");
    store.now_ms = 1_000;
    converse(
        store,
        "HSET c t x => 1
        HSET b t x => 0
        FT.SEARCH i x NOCONTENT => 2 c b
        FT.ALTER i SCHEMA ADD u TAG => OK
        FT.SEARCH i x NOCONTENT => 3 a c b
        FT.AGGREGATE i * LOAD 1 @__key FILTER @__key>'a' GROUPBY 0 REDUCE FIRST_VALUE 1 @__key AS k => 1 k c
        FT.AGGREGATE i * SORTBY 2 @__key DESC GROUPBY 0 REDUCE FIRST_VALUE 1 @__key AS k => 1 k c",
    );
}
