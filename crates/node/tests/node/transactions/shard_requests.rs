//! Searches that run at the leaders of remote ranges. Node 3 has no replica, and node 1 leads all ranges.

use dstore_testkit::babble::Babble;

use super::fetches::relay;
use super::spread::{cut_cluster, cut_cluster_with};
use super::*;

/// Each range gets 100 documents of about 300 bytes, with other frequencies of words. A few are large, and a few cannot be indexed.
pub(super) fn fill(cluster: &mut Cluster) {
    let vector = "v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
    run(cluster, 1, &format!("FT.CREATE all SCHEMA t TEXT g TAG n NUMERIC {vector}"));
    for (prefix, period) in [("a", 2), ("k", 7), ("z", 40)] {
        let lines = (0..100).map(|at| {
            let text =
                [if at % period == 0 { "dog," } else { "cat," }.repeat(1 + at % 5), format!("word{}", at % period)]
                    .concat();
            let number = if at == 50 { "none".into() } else { (at * period % 97).to_string() };
            let padding = "x".repeat(if at % 25 == 1 { 5000 } else { 250 });
            format!("HSET {prefix}{at} t {text} g {prefix}{} n {number} v {prefix}{at:02}A p {padding}", at % 3)
        });
        run(cluster, 1, &Vec::from_iter(lines).join("; "));
    }
    run(cluster, 1, "FT.DICTADD more dot; ACL SETUSER ann on nopass +@all ~*1*");
    cluster.pass(40);
}

const SEARCHES: [&str; 21] = [
    "FT.SEARCH all dog|cat WITHSCORES LIMIT 3 4",
    "FT.SEARCH all wor*|@g:{k1} WITHSCORES NOCONTENT SCORER TFIDF",
    "FT.SEARCH all dog WITHSCORES SCORER BM25STD.NORM SORTBY n DESC LIMIT 0 2",
    "FT.SEARCH all -dog SORTBY n WITHSORTKEYS WITHSCORES RETURN 1 g",
    "FT.SEARCH all cat LIMIT 0 0",
    "FT.SEARCH all * INKEYS 3 a1 k2 z3 WITHSCORES RETURN 1 p",
    "FT.SEARCH all * INKEYS 3 a1 k2 z3 SORTBY n RETURN 1 p",
    "FT.SEARCH all cat=>[KNN\t5\t@v\t$v\tAS\td] PARAMS 2 v m33A DIALECT 2 SORTBY d WITHSCORES LIMIT 1 3 RETURN 2 d t",
    "FT.SEARCH all *=>[KNN\t5\t@v\t$v] PARAMS 2 v m33A DIALECT 2 LIMIT 0 0",
    "FT.AGGREGATE all dog ADDSCORES LOAD 2 @__key @n",
    "FT.AGGREGATE all * GROUPBY 1 @g REDUCE SUM 1 @n",
    "FT.AGGREGATE all cat LOAD 1 @__key LIMIT 60 3",
    "FT.HYBRID all SEARCH dog|word3 YIELD_SCORE_AS s VSIM @v $v PARAMS 2 v m33A LIMIT 0 30",
    "FT.HYBRID all SEARCH cat SCORER BM25STD.NORM VSIM @v $v RANGE 2 RADIUS 1 FILTER dog COMBINE LINEAR 0 PARAMS 2 v m33A",
    "FT.HYBRID all SEARCH @n>90 VSIM @v $v KNN 2 K 7 FILTER dog LOAD 2 @__key @p PARAMS 2 v m01A",
    "EVAL_RO return(redis.call('ft.hybrid',unpack(ARGV))) 0 all SEARCH dog VSIM @v $v GROUPBY 1 @g PARAMS 2 v m33A",
    "AUTH ann any; FT.HYBRID all SEARCH dog YIELD_SCORE_AS s VSIM @v $v PARAMS 2 v m33A",
    "FT.TAGVALS all g",
    "FT.SPELLCHECK all dok|word TERMS INCLUDE more",
    "AUTH ann any; FT.SEARCH all dog WITHSCORES NOCONTENT",
    "MULTI; DEL a4; HSET k1 t dog,dog; HSET b t dog; FT.SEARCH all dog WITHSCORES RETURN 1 t; FT.AGGREGATE all dog LOAD 1 @__key; \
     FT.HYBRID all SEARCH dog YIELD_SCORE_AS s VSIM @v $v PARAMS 2 v a04A; EXEC",
];

#[test]
fn replies_and_scores_do_not_depend_on_the_ranges() {
    let whole = &mut Cluster::of_one();
    fill(whole);
    let expected = SEARCHES.map(|lines| run(whole, 1, lines));
    // Here a shortlist takes several answers, and the middle range is local.
    let mixed = &mut cut_cluster_with(NodeLimits { portion_bytes_max: 400, ..crate::driver::limits() });
    assert_eq!(mixed.relocate(RangeId(3), 5, 3).error, "");
    for cluster in [&mut cut_cluster(), mixed] {
        fill(cluster);
        for (lines, expected) in SEARCHES.iter().zip(&expected) {
            assert!(expected.starts_with('*'), "{expected}");
            assert_eq!(run(cluster, 3, lines), *expected, "{lines}");
        }
    }
}

#[test]
fn only_counts_and_the_best_documents_travel() {
    let cluster = &mut cut_cluster();
    fill(cluster);
    cluster.pass(200);
    for (lines, pages_max, bytes_max) in [
        ("FT.SEARCH all cat LIMIT 0 0", 3, 300),
        ("FT.SEARCH all * SORTBY n LIMIT 0 2", 3, 4_000),
        ("FT.SEARCH all dog|cat LIMIT 0 2", 6, 4_000),
        ("EVAL_RO return(redis.call('ft.search','all','cat','limit',0,0)) 0", 3, 300),
        (SEARCHES[7], 3, 8_000),
        ("FT.AGGREGATE all word39 LOAD 1 @n", 3, 1_500),
        ("FT.HYBRID all SEARCH dog|cat VSIM @v $v COMBINE RRF 2 WINDOW 2 LOAD 1 @n PARAMS 2 v m33A", 6, 8_000),
        ("FT.AGGREGATE all * GROUPBY 1 @g REDUCE COUNT 0 REDUCE AVG 1 @n", 3, 1_600),
        ("FT.AGGREGATE all * FILTER @n>3 SORTBY 1 @n MAX 2", 3, 600),
        ("FT.AGGREGATE all * LOAD 1 @__key LIMIT 0 2", 3, 600),
        ("FT.AGGREGATE all * APPLY to_number(@t)", 3, 2_000),
        ("FT.INFO all", 3, 1_000),
        ("FT.TAGVALS all g", 3, 400),
        ("FT.SPELLCHECK all dok", 3, 400),
        ("FT.PROFILE all SEARCH QUERY cat LIMIT 0 0", 3, 300),
    ] {
        let (expected, (reply, pages)) = (run(cluster, 1, lines), relay(cluster, lines, |_, _| ()));
        let bytes: usize = pages.iter().map(|page| page.encoded_len()).sum();
        assert_eq!(reply, expected);
        assert!(pages.len() <= pages_max && bytes <= bytes_max, "{lines}: {} pages, {bytes} bytes", pages.len());
    }
    // A change of the library is evaluated twice.
    let (reply, pages) = relay(cluster, "FT.DROPINDEX all DD; DBSIZE", |_, _| ());
    assert_eq!(reply, ":3");
    assert!(pages.iter().map(|page| page.encoded_len()).sum::<usize>() < 20_000);
}

#[test]
fn the_other_fields_of_large_documents_do_not_travel() {
    let (cluster, padding) = (&mut cut_cluster(), "x".repeat(1 << 20));
    run(cluster, 1, "FT.CREATE hashes SCHEMA g TAG; FT.CREATE json ON JSON SCHEMA $.g AS g TAG");
    run(cluster, 1, &format!("HSET a g red n 7 p {padding}"));
    run(cluster, 1, &format!(r#"JSON.SET z $ {{"g":"red","n":7,"p":"{padding}"}}"#));
    cluster.pass(200);
    for lines in [
        "FT.SEARCH hashes @g:{red} RETURN 1 n",
        "FT.AGGREGATE hashes * LOAD 1 n APPLY @n*1 AS m",
        "FT.SEARCH json @g:{red} RETURN 1 $.n",
        "FT.AGGREGATE json * LOAD 1 $.n",
    ] {
        let (reply, pages) = relay(cluster, lines, |_, _| ());
        let bytes: usize = pages.iter().map(|page| page.encoded_len()).sum();
        assert!(reply.ends_with("$1 7") && bytes < padding.len() / 2, "{lines}: {reply}, {bytes} bytes");
    }
}

#[test]
fn a_hybrid_search_has_a_cursor_for_each_half_with_the_keys_of_its_user() {
    let cluster = &mut cut_cluster();
    fill(cluster);
    let request = "SEARCH @n:[2,2] VSIM @v $v KNN 2 K 2 LOAD 1 @__key PARAMS 2 v a10A WITHCURSOR COUNT 1";
    for hello in ["AUTH ann any", "HELLO 3 AUTH ann any"] {
        let reply = run(cluster, 3, &format!("{hello}; FT.HYBRID all {request}"));
        let [_, "+SEARCH", text, "+VSIM", vector] = Vec::from_iter(reply.split(' '))[..] else { panic!("{reply}") };
        // The user cannot read the text's matches k28 and z34.
        for (cursor, key, next) in [(vector, "a10", vector), (text, "a1", text), (vector, "k10", vector)] {
            let page = run(cluster, 3, &format!("{hello}; FT.CURSOR READ all {}", &cursor[1..]));
            assert!(page.contains(&format!(" {key} ")) && page.ends_with(next), "{page}");
        }
        for cursor in [text, vector] {
            let page = run(cluster, 3, &format!("{hello}; FT.CURSOR READ all {}", &cursor[1..]));
            assert!(!page.contains("__key") && page.ends_with(":0"), "{page}");
        }
    }
    assert_eq!(
        run(cluster, 3, &format!("FT.HYBRID all {request} FILTER @x")),
        "-Property `x` not loaded nor in pipeline"
    );
    let reply = run(cluster, 3, &format!("FT.CONFIG SET DEFAULT_DIALECT 3; FT.PROFILE all HYBRID QUERY {request}"));
    assert_eq!(reply, "-FT.PROFILE does not support cursor");
}

#[test]
fn a_shard_request_that_is_too_large_gives_way_to_fetching_the_documents() {
    let cluster = &mut cut_cluster();
    fill(cluster);
    let lines = format!("FT.SEARCH all word39 LIMIT 0 0 PARAMS 2 unused {}", "x".repeat(2 << 20));
    let (reply, _) =
        relay(cluster, &lines, |_, fetches| assert!(!fetches.iter().any(|fetch| fetch.has_shard_request())));
    assert_eq!(reply, "*1 :2");
}

#[test]
fn the_parts_of_a_search_have_the_deadlines_of_documents_that_did_not_travel() {
    let cluster = &mut cut_cluster();
    let deadline_ms = cluster.now.wall_ms() + 20_000;
    run(cluster, 1, &format!("FT.CREATE all SCHEMA n TAG; HSET a n 1; HSET z n 1; PEXPIREAT z {deadline_ms}"));
    cluster.pass(40);
    withhold_steps(cluster);
    begin(cluster, 3, "FT.SEARCH all * LIMIT 0 0");
    let Some(Action::Validate(part)) = take_steps(cluster).remove(2).action else { panic!("no Validate") };
    assert_eq!((part.assumptions.expires_at_ms, part.assumptions.needs_time), (Some(deadline_ms), false));

    // The leader cannot apply the removal.
    begin(cluster, 1, "PEXPIRE z 50");
    [2, 5].into_iter().for_each(|node| cluster.machine(node).disk_stands_still = true);
    cluster.pass(5);
    begin(cluster, 3, "FT.SEARCH all * LIMIT 0 0");
    let Some(Action::Validate(part)) = take_steps(cluster).remove(2).action else { panic!("no Validate") };
    assert_eq!((part.assumptions.expires_at_ms, part.assumptions.needs_time), (None, true));
}

#[test]
fn damaged_shard_requests_and_answers_end_no_node() {
    let (cluster, mut babble) = (&mut cut_cluster(), Babble::new(1));
    fill(cluster);
    cluster.withholds = |_, _, method, _| method == TRANSACT;
    for lines in SEARCHES[..20].iter().chain(&["FT.INFO all"]).cycle().take(80) {
        begin(cluster, 3, lines);
        for body in std::mem::take(&mut cluster.withheld).into_iter().take(4) {
            babble.hear(TRANSACT, &body);
            let copies = (0..3).map(|_| babble.say()).filter(|(method, _)| *method == TRANSACT);
            for message in copies.chain([(TRANSACT, body)]) {
                cluster.say(3, 1, message.clone());
                cluster.say(1, 3, message);
            }
        }
    }
}

#[test]
fn synonyms_do_not_travel_with_a_search_unless_a_leader_lacks_them() {
    let cluster = &mut cut_cluster();
    fill(cluster);
    let synonyms = format!("FT.SYNUPDATE all pets dog hound {}", super::fetches::many("unused#", 2000));
    let sent_bytes = |cluster: &mut Cluster, lines: &str| {
        let mut bytes = 0;
        let reply =
            relay(cluster, lines, |_, fetches| bytes += fetches.iter().map(|it| it.encoded_len()).sum::<usize>());
        (reply.0, bytes)
    };
    // No leader knows a definition that is not committed yet.
    let search = "FT.SEARCH all hound LIMIT 0 0";
    let (reply, bytes) = sent_bytes(cluster, &format!("MULTI; {synonyms}; {search}; EXEC"));
    assert!(reply == "*2 +OK *1 :67" && bytes > synonyms.len(), "{reply}, {bytes} bytes");
    cluster.pass(200);
    let (reply, bytes) = sent_bytes(cluster, search);
    assert!(reply == "*1 :67" && bytes < 1000, "{reply}, {bytes} bytes");
}
