//! The settings of search: their values under both names, their effects, and their feature level.

use dstore_kv::Shared;

use crate::json::{converse, said};
use crate::support::Store;

fn run(store: &mut Store, line: &str) -> String {
    said(store, &Vec::from_iter(line.split(' ')))
}

#[test]
fn a_setting_reads_back_under_all_its_names() {
    let store = &mut Store::new(1_000);
    for change in ["MAXSEARCHRESULTS -1", "maxexpansions 5000.0", "ON_TIMEOUT RETURN", "MINSTEMLEN 4"] {
        assert_eq!(run(store, &format!("FT.CONFIG SET {change}")), "OK");
    }
    assert_eq!(run(store, "KV.SETTING search-timeout 250 search-workers 4"), "OK");
    for change in ["TIMEOUT -1", "TIMEOUT x", "MINPREFIX 0", "MINSTEMLEN 3", "DEFAULT_SCORER x", "OTHER 1"] {
        assert_ne!(run(store, &format!("FT.CONFIG SET {change}")), "OK");
    }
    let shared = Shared::read(&Shared::default(), &store.data).unwrap();
    for (option, name, value) in [
        ("MAXPREFIXEXPANSIONS", "search-max-expansions", "5000"),
        ("ON_TIMEOUT", "search-on-timeout", "return"),
        ("TIMEOUT", "search-timeout", "250"),
    ] {
        assert!(run(store, &format!("FT.CONFIG GET {option}")).contains(value), "{option}");
        assert_eq!(shared.search_setting(name), value);
    }
    assert!(run(store, "FT.CONFIG GET MAXSEARCHRESULTS").contains("unlimited"));
}

#[test]
fn a_setting_without_effect_is_accepted_only_if_it_changes_no_answer() {
    let store = &mut Store::new(1_000);
    converse(
        store,
        "FT.CONFIG SET GCSCANSIZE 50 => OK
        KV.SETTING search-enable-unstable-features yes search-indexer-yield-every-ops 10 => OK
        FT.CONFIG SET _FREE_RESOURCE_ON_THREAD FALSE => OK
        FT.CONFIG SET _FREE_RESOURCE_ON_THREAD 2 => ERR argument must be
        FT.CONFIG SET _NUMERIC_COMPRESS false => OK
        FT.CONFIG SET _NUMERIC_COMPRESS true => ERR only the value 'no' is supported
        FT.CONFIG SET MINSTEMLEN 4.0 => OK
        FT.CONFIG SET MINSTEMLEN 3 => ERR only the value '4' is supported for MINSTEMLEN
        FT.CONFIG SET CURSOR_MAX_IDLE 600000 => ERR only the value '300000' is supported
        FT.CONFIG HELP gcscansize => GCSCANSIZE Description Stored, but has no effect Value 50
        FT.CONFIG HELP ENABLE_UNSTABLE_FEATURES => ENABLE_UNSTABLE_FEATURES Description Stored, but has no effect Value true",
    );
    assert_eq!(run(store, "FT.CONFIG HELP other"), "");
    let shared = Shared::read(&Shared::default(), &store.data).unwrap();
    assert_eq!(shared.search_setting("search-_free-resource-on-thread"), "no");
    for (name, value) in shared.list_search_settings() {
        assert_eq!(said(store, &["KV.SETTING", name, &value]), "OK", "{name}");
    }
}

#[test]
fn settings_change_the_answers_of_queries() {
    let store = &mut Store::new(1_000);
    run(store, "FT.CREATE i SCHEMA t TEXT g TAG v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2");
    run(store, "HSET doc t tea,tea,tea g red v a");
    for (change, request, expected) in [
        ("MAXSEARCHRESULTS -1", "FT.SEARCH i tea NOCONTENT LIMIT 0 9223372036854775807", "1 doc"),
        ("MAXSEARCHRESULTS 5", "FT.SEARCH i tea _MAXRESULTS 9 LIMIT 0 6", "LIMIT exceeds maximum of 5"),
        ("MAXAGGREGATERESULTS 7", "FT.AGGREGATE i tea LIMIT 0 8", "LIMIT exceeds maximum of 7"),
        ("MAXAGGREGATERESULTS 6", "FT.PROFILE i AGGREGATE QUERY tea LIMIT 7 1", "OFFSET exceeds maximum of 6"),
        ("MINPREFIX 1", "FT.SEARCH i (T*)(*a)(*e*)(@g:{r*}) NOCONTENT", "1 doc"),
        ("MINPREFIX 3", "FT.SEARCH i (tea*)(-te*)(-@g:{re*}) NOCONTENT", "1 doc"),
        ("BM25STD_TANH_FACTOR 10000", "FT.SEARCH i tea NOCONTENT WITHSCORES SCORER BM25STD.TANH", "e-5"),
        ("DEFAULT_SCORER dismax", "FT.SEARCH i tea NOCONTENT WITHSCORES", "3.0"),
        (
            "DEFAULT_SCORER DOCSCORE",
            "FT.HYBRID i SEARCH tea VSIM @v $v COMBINE LINEAR 4 ALPHA 77 BETA 0 PARAMS 2 v a",
            "77",
        ),
    ] {
        assert!(!run(store, request).contains(expected), "{request}");
        assert_eq!(run(store, &format!("FT.CONFIG SET {change}")), "OK");
        let reply = run(store, request);
        assert!(reply.contains(expected), "{request}: {reply}");
    }
}

#[test]
fn the_dialect_is_stored_as_a_plain_integer() {
    let store = &mut Store::new(1_000);
    assert_eq!(run(store, "FT.CONFIG SET DEFAULT_DIALECT 2.0"), "OK");
    assert!(!run(store, "FT.CONFIG GET DEFAULT_DIALECT").contains("2.0"));
}

#[test]
fn another_spelling_of_the_current_value_is_no_change() {
    let store = &mut Store::new(1_000);
    for unchanged in ["NOGC false", "NOGC NO", "MINSTEMLEN 4.0", "MINPREFIX 2.0", "DEFAULT_SCORER bm25std"] {
        assert_eq!(run(store, &format!("FT.CONFIG SET {unchanged}")), "OK", "{unchanged}");
    }
    assert!(store.data.0.is_empty());
    assert_eq!(run(store, "FT.CONFIG SET NOGC true"), "OK");
    assert!(!store.data.0.is_empty());
}
