//! Search indexes, dictionaries and suggestions. `indexes.txt` has an append-only file of Redis with its modules, and that server's
//! answers; `tests/ecosystem/oracle/transfer.py --record` writes it.

use dstore_testkit::python::redis8_server;
use dstore_testkit::ranges::split;

use super::round_trip::{export, load};
use super::{Pair, assert_has, call};

const INDEXES_ID: &str = "817edfe29dd7b1d0";

fn recorded() -> (String, &'static str) {
    let (hex, answers) = include_str!("indexes.txt").split_once("\n\n").unwrap();
    (hex.replace('\n', ""), answers)
}

fn import(pair: &Pair, hex: &str, existing: &str, code: i32) -> String {
    std::fs::write(pair.file("recorded.aof"), hex::decode(hex).unwrap()).unwrap();
    pair.import(&[&pair.file("recorded.aof"), "--existing", existing]).ends_with(Some(code))
}

fn check_answers(pair: &Pair) {
    for (question, answer) in recorded().1.lines().map(|line| line.split_once(" => ").unwrap()) {
        assert_eq!(pair.node(question), answer, "{question}");
    }
}

#[test]
fn definitions_come_from_redis_and_back_from_an_export() {
    let pair = Pair::new("indexes", &[], &[]);
    split(pair.cluster.address(0), "b:2");
    pair.node("FT.CREATE books SCHEMA other TAG; FT.CREATE own SCHEMA a TAG; FT.ALIASADD notes own");
    assert_has(&import(&pair, &recorded().0, "refuse", 1), "the cluster has search indexes already");
    assert_has(&pair.node("FT.INFO books"), "identifier other");
    let output = import(&pair, &recorded().0, "keep", 0);
    assert_has(&output, "replaced: the search index books");
    assert_eq!(output.matches("replaced:").count(), 1, "{output}");
    check_answers(&pair);
    assert_eq!(pair.node("FT._LIST"), "books doomed gone notes own");

    assert_has(&export(&pair, "all", &[], 0), "needs --no-search");
    pair.import(&[&pair.file("../all/dump.rdb"), "--existing", "delete"]).ends_with(Some(0));
    check_answers(&pair);

    pair.node("FT.DROPINDEX books; FT.CREATE books SCHEMA other TAG; FT.DROPINDEX notes");
    let prefer = || pair.import(&[&pair.file("../all/dump.rdb"), "--existing", "prefer"]).ends_with(Some(0));
    assert_has(&prefer(), "kept: the cluster's search index books");
    assert_has(&pair.node("FT.INFO books"), "identifier other");
    pair.node("FT.DROPINDEX books");
    prefer();
    check_answers(&pair);

    pair.node("DEL n:1 n:2");
    for (directory, flags) in [("valkey", &["--for", "valkey"][..]), ("plain", &["--no-search"])] {
        let output = export(&pair, directory, flags, 1);
        for named in ["FT.CREATE books", "FT.ALIASADD library books", "FT.DICTADD names", "  cities"] {
            assert_has(&output, named);
        }
    }
    assert_eq!(call(load(redis8_server, &pair, "plain").address(), "DBSIZE"), "2");
    pair.node("FT.CREATE new SCHEMA v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2");
    let output = export(&pair, "most", &[], 1);
    assert!(output.contains("FT.CREATE new") && !output.contains("FT.CREATE books"), "{output}");
}

#[test]
fn unknown_data_of_a_module_fails_the_import_unless_it_names_nothing() {
    let pair = Pair::new("unknown-indexes", &[], &[]);
    // An RDB with nothing but these parts of a module.
    let rdb = |id: &str, parts: &str| format!("524544495330303132f7{id}630201{parts}00ff0000000000000000");
    import(&pair, &rdb(INDEXES_ID, "0200"), "delete", 0);
    let output = import(&pair, &rdb(INDEXES_ID, "020105026900"), "delete", 1);
    assert_has(&output, "(version 99) is unknown");
    assert_has(&output, "dstore import redis://HOST:PORT --existing prefer");
    assert_has(&import(&pair, &rdb("8100000000000000", "050169"), "delete", 1), "the module AAAAAAAAA");
}
