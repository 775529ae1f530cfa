//! An aggregation reads columns in key order, at a low cost for each row, and loads only the documents that its result depends on.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use dstore_resp::{CommandId, ProtocolVersion};
use dstore_search::{RowPage, RowSpool, aggregate, aggregate_with_spool, execute_shard_request, profile};

use crate::counted::Counted;
use crate::support::{Fixture, indexed, show, words};

const DOCUMENTS: usize = 600;

/// The keys are `000` and up. No column has the field `note`.
fn shop() -> Fixture {
    let mut fixture = Fixture::new("SCHEMA kind TAG SORTABLE n NUMERIC SORTABLE title TEXT SORTABLE");
    for n in 0..DOCUMENTS {
        let (kind, title, note) = (format!("k{}", n % 3), format!("T{n}"), format!("N{n}"));
        fixture.set(&format!("{n:03}"), &[("kind", &kind), ("n", &n.to_string()), ("title", &title), ("note", &note)]);
    }
    fixture
}

/// The same documents in two segments, whose keys alternate in short runs.
fn indexed_shop() -> Fixture {
    let mut fixture = shop();
    let first = fixture.documents.clone_with_new_segment(&fixture.index, |key| key[2] % 4 == 0);
    fixture.documents = first.clone_with_new_segment(&fixture.index, |_| true);
    fixture
}

fn loaded_documents(fixture: &Fixture, steps: &str) -> usize {
    let (args, documents) =
        (words(&format!("AGGREGATE QUERY * {steps}")), fixture.documents.index_view(&fixture.index));
    let reply = show(&profile(&fixture.index, &args, ProtocolVersion::Resp2, &documents).unwrap());
    reply.split_once("Loader Counter=").unwrap().1.split(' ').next().unwrap().parse().unwrap()
}

#[test]
fn rows_of_segments_and_unindexed_documents_arrive_in_key_order() {
    let (fixture, keys) = (shop(), Vec::from_iter((0..DOCUMENTS).map(|n| format!("__key={n:03}"))));
    assert_eq!(fixture.run(aggregate, "*", "LOAD 1 @__key"), format!("{DOCUMENTS} {}", keys.join(" ")));
    assert_eq!(fixture.run(aggregate, "@n:[8 11]", "LOAD 1 note"), "4 note=N8 note=N9 note=N10 note=N11");
    assert_eq!(fixture.run(aggregate, "*", "LOAD 1 n LIMIT 9 2"), "11 n=9 n=10");
}

#[test]
fn a_row_costs_little_work_unless_a_step_keeps_it() {
    let mut fixture = indexed_shop();
    for (steps, work_per_row, reply) in [
        ("GROUPBY 0 REDUCE COUNT 0 AS c", 60, "1 c=600"),
        ("GROUPBY 1 @kind REDUCE COUNT 0 AS c", 100, "3 kind=k0 c=200 kind=k1 c=200 kind=k2 c=200"),
        ("GROUPBY 1 @kind REDUCE MAX 1 @n AS m", 110, "3 kind=k0 m=597 kind=k1 m=598 kind=k2 m=599"),
        ("SORTBY 4 @kind ASC @n ASC MAX 2", 90, "600 kind=k0 n=0 kind=k0 n=3"),
    ] {
        fixture.work_max = work_per_row * DOCUMENTS;
        assert_eq!(fixture.run(aggregate, "*", steps), reply, "{steps}");
        fixture.work_max = 30 * DOCUMENTS;
        assert_eq!(fixture.run(aggregate, "*", steps), "the work was stopped", "{steps}");
    }
}

#[test]
fn an_aggregation_loads_only_the_documents_whose_values_it_keeps() {
    let (unindexed, indexed) = (shop(), indexed_shop());
    for (steps, loads, reply) in [
        ("GROUPBY 1 @kind REDUCE FIRST_VALUE 1 @title AS f", 0, "3 kind=k0 f=t0 kind=k1 f=t1 kind=k2 f=t2"),
        ("LOAD 1 note GROUPBY 1 @kind REDUCE FIRST_VALUE 1 @note AS f", 3, "3 kind=k0 f=N0 kind=k1 f=N1 kind=k2 f=N2"),
        ("LOAD 1 note GROUPBY 0 REDUCE FIRST_VALUE 3 @note BY @n AS f", 1, "1 f=N0"),
        ("LOAD 1 note GROUPBY 0 REDUCE FIRST_VALUE 4 @n BY @note DESC AS f", DOCUMENTS, "1 f=99"),
        ("LOAD 1 note GROUPBY 0 REDUCE COUNT 0 AS c", 0, "1 c=600"),
        ("LOAD 1 note GROUPBY 0 REDUCE COUNT_DISTINCT 1 @note AS c", DOCUMENTS, "1 c=600"),
        ("LOAD 1 note GROUPBY 0 REDUCE COLLECT 6 FIELDS 1 @note LIMIT 1 1 AS c", DOCUMENTS, "1 c=note=N1"),
        ("LOAD 1 note GROUPBY 1 @note LIMIT 0 1", DOCUMENTS, "600 note=N0"),
        ("LOAD 1 note SORTBY 1 @n MAX 2", 2, "600 note=N0 n=0 note=N1 n=1"),
        ("LOAD 1 note SORTBY 2 @note DESC MAX 1", DOCUMENTS, "600 note=N99"),
    ] {
        assert_eq!(unindexed.run(aggregate, "*", steps), reply, "{steps}");
        assert_eq!(loaded_documents(&indexed, steps), loads, "{steps}");
    }
}

#[test]
fn only_the_rows_inside_a_window_are_loaded() {
    let (unindexed, indexed) = (shop(), indexed_shop());
    for (steps, loads, reply) in [
        ("LOAD * LIMIT 0 0", 0, "600"),
        ("LOAD * SORTBY 1 @note LIMIT 0 0", 0, "600"),
        ("LOAD 1 note LIMIT 500 2 WITHCOUNT", 2, "600 note=N500 note=N501"),
        ("LOAD 1 note FILTER @n>=100 LIMIT 5 1", 1, "6 note=N105 n=105"),
        ("LOAD 1 note FILTER @n==7", 1, "1 note=N7 n=7"),
        ("LOAD 1 note FILTER @note=='N7' LIMIT 0 1", 8, "1 note=N7"),
        ("LOAD 1 note SORTBY 2 @n DESC MAX 3", 3, "600 note=N599 n=599 note=N598 n=598 note=N597 n=597"),
        ("LOAD 1 note APPLY 0-@n AS m SORTBY 1 @m LIMIT 9 1", 1, "600 note=N590 n=590 m=-590"),
        ("LOAD * SORTBY 2 @n DESC LIMIT 2 1", 1, "600 n=597 kind=k0 title=T597 note=N597"),
        ("LOAD * FILTER @n<9 SORTBY 2 @title DESC MAX 1", 1, "9 n=8 title=T8 kind=k2 note=N8"),
        ("LOAD 1 note LIMIT 3 2 GROUPBY 0 REDUCE TOLIST 1 @note AS l", 2, "1 l=N3 N4"),
        ("LOAD 1 note SORTBY 2 @n DESC MAX 2 FILTER @note=='N598'", 2, "599 note=N598 n=598"),
        ("LOAD 1 title LIMIT 0 2", 0, "2 title=T0 title=T1"),
        ("LOAD * GROUPBY 1 @title LIMIT 0 1", 0, "600 title=T0"),
    ] {
        assert_eq!(unindexed.run(aggregate, "*", steps), reply, "{steps}");
        assert_eq!(loaded_documents(&indexed, steps), loads, "{steps}");
    }
}

#[test]
fn a_shard_loads_a_tied_row_only_if_it_stays_in_a_large_window() {
    let mut fixture = Fixture::new("SCHEMA kind TAG SORTABLE");
    for n in 0..1_000 {
        fixture.set(&format!("{n:03}"), &[("kind", "k"), ("note", "N")]);
    }
    let (Fixture { index, documents, .. }, page) =
        (indexed(&fixture), RowPage { bytes_max: 1 << 20, ..RowPage::default() });
    // In descending order, the last 300 rows replace the first 300.
    for (order, loads) in [("ASC", 300), ("DESC", 600)] {
        let args = words(&format!("* LOAD 1 note SORTBY 2 @kind {order} MAX 300"));
        let counted = Counted::new(documents.index_view(&index));
        let answer =
            execute_shard_request(CommandId::FtAggregate, &index, &args, false, Some(&page), &counted).unwrap();
        assert_eq!((counted.loads.get(), answer.unlisted, answer.items.len()), (loads, 700, 0), "{order}");
    }
}

#[test]
fn a_row_that_is_loaded_late_shows_the_texts_of_its_numbers() {
    let fixture = Fixture::with("SCHEMA t NUMERIC SORTABLE", &["1e1", "2.50", "+3"]);
    let run = |steps| fixture.run(aggregate, "*", steps);
    assert_eq!(run("LOAD * FILTER to_str(@t)!='3' SORTBY 1 @t"), "2 t=2.50 t=1e1");
    assert_eq!(run("LOAD * FILTER @t>5"), "1 t=1e1");
    assert!(run("LOAD * APPLY @t AS u SORTBY 1 @u MAX 1").starts_with("3 t=2.50 u=2.5"));
}

#[test]
fn columns_give_the_scalars_of_json_and_leave_other_values_to_the_documents() {
    let tags = [r#""A\"é""#, r#""""#, r#""true""#, "true", "false"];
    let numbers = ["1", "1.0", "-0.0", "1e300", "-9007199254740992"];
    for (kind, scalars, others) in [
        ("TAG", &tags[..], &["null", "[]", r#"["a"]"#, r#"[null,"b"]"#][..]),
        ("TEXT", &tags[..3], &["null", r#"["a","b"]"#]),
        ("NUMERIC", &numbers, &["null", "[2]"]),
    ] {
        for sortable in ["", "SORTABLE"] {
            let mut fixture = Fixture::new(&format!("ON JSON SCHEMA $.u AS u {kind} {sortable}"));
            for (key, value) in scalars.iter().chain(others).enumerate() {
                fixture.set_json(&key.to_string(), &format!(r#"{{"u":{value}}}"#));
            }
            fixture.set_json("none", "{}");
            for steps in ["GROUPBY 1 @u REDUCE COUNT 0", "LOAD 1 @u", "SORTBY 2 @u DESC", "LOAD 1 @u FILTER exists(@u)"]
            {
                for steps in [2, 3].map(|dialect| format!("{steps} DIALECT {dialect}")) {
                    assert!(fixture.run(aggregate, "*", &steps).contains(" u="), "{kind} {sortable} {steps}");
                    let is_sort_value = !sortable.is_empty() && !steps.contains("LOAD") && steps.ends_with('2');
                    let loads = if is_sort_value { 0 } else { others.len() };
                    assert_eq!(loaded_documents(&indexed(&fixture), &steps), loads, "{kind} {sortable} {steps}");
                }
            }
        }
    }
}

#[test]
fn a_column_gives_the_first_of_several_json_values_until_dialect_3() {
    let mut fixture = Fixture::new("ON JSON SCHEMA $.u[*] AS u TAG $.n AS n NUMERIC");
    fixture.set_json("a", r#"{"u":["x","y"],"n":9007199254740993}"#);
    for (dialect, loads, reply) in [(2, 0, "1 u=x n=9007199254740992"), (3, 1, r#"1 u=["x","y"] n=[9007199254740993]"#)]
    {
        let steps = format!("LOAD 2 @u @n DIALECT {dialect}");
        assert_eq!(fixture.run(aggregate, "*", &steps), reply);
        assert_eq!(loaded_documents(&indexed(&fixture), &steps), loads);
    }
}

#[test]
fn a_sort_by_score_prunes_its_matches_and_still_counts_them() {
    let mut fixture = Fixture::new("SCHEMA t TEXT");
    for n in 0..DOCUMENTS {
        let text = format!("{} {}", "dog ".repeat(1 + n % 4), ["cat", "cat cow", "hen hen hen"][n % 3]);
        fixture.set(&format!("{n:03}"), &[("t", &text)]);
    }
    for query in ["dog", "dog|cat|cow", "dog cat", "do*", "*"] {
        for scorer in ["BM25STD", "TFIDF", "DISMAX", "BM25STD.NORM"] {
            let run = |filter| {
                let steps =
                    format!("SCORER {scorer} ADDSCORES LOAD 1 @__key {filter} SORTBY 2 @__score DESC LIMIT 2 4");
                fixture.run(aggregate, query, &steps)
            };
            assert_eq!(run(""), run("FILTER 1"), "{query} {scorer}");
        }
    }
    let mut fixture = indexed(&fixture);
    let [pruned, unpruned] = ["2 @__score DESC", "3 @__score DESC @__score"].map(|order| {
        Vec::from_iter(0..1024).partition_point(|work_per_row| {
            fixture.work_max = work_per_row * DOCUMENTS;
            !fixture.run(aggregate, "dog", &format!("ADDSCORES SORTBY {order}")).starts_with("600 __score=")
        })
    });
    assert!(3 * pruned < 2 * unpruned, "{pruned} {unpruned}");
}

#[test]
fn ties_of_a_sort_keep_their_order_of_arrival_unless_it_descends() {
    let sorted = |order| shop().run(aggregate, "*", &format!("LOAD 1 n SORTBY 2 @kind {order} MAX 2"));
    assert_eq!(sorted("ASC"), "600 n=0 kind=k0 n=3 kind=k0");
    assert_eq!(sorted("DESC"), "600 n=599 kind=k2 n=596 kind=k2");
}

#[test]
fn equal_values_form_one_group_wherever_they_come_from() {
    let mut fixture = Fixture::new("SCHEMA n NUMERIC SORTABLE t TAG");
    let long = "x".repeat(100);
    for (key, n, t) in [("a", "0", "b,a"), ("b", "-0", &long), ("c", "1e1", "a"), ("d", "10", "a"), ("e", "2", "a,b")] {
        fixture.set(key, &[("n", n), ("t", t)]);
    }
    fixture.set("f", &[("t", "c")]);
    let run = |steps| fixture.run(aggregate, "*", steps);
    assert_eq!(run("GROUPBY 1 @n REDUCE COUNT 0 AS c"), "4 n=Null c=1 n=0 c=2 n=2 c=1 n=10 c=2");
    assert_eq!(run("LOAD * GROUPBY 0 REDUCE TOLIST 1 @n AS l"), "1 l=0 2 1e1");
    assert_eq!(run("APPLY split(@t) AS w GROUPBY 0 REDUCE COUNT_DISTINCT 1 @w AS c"), "1 c=5");
    assert_eq!(
        run("APPLY split(@t) AS w GROUPBY 2 @w @n REDUCE COUNT 0 AS c LIMIT 0 4"),
        "7 w=a n=0 c=1 w=a n=2 c=1 w=a n=10 c=2 w=b n=0 c=1"
    );
}

struct MemorySpool(Rc<RefCell<Vec<u8>>>);

impl RowSpool for MemorySpool {
    fn threshold_bytes(&self) -> usize {
        10_000
    }

    fn append(&mut self, encoded: &[u8]) -> bool {
        self.0.borrow_mut().extend_from_slice(encoded);
        true
    }

    fn finish(self: Box<Self>, rows: u64) -> Option<Bytes> {
        Some(format!("rows:{rows}").into())
    }
}

#[test]
fn a_cursor_spools_its_later_rows_and_pays_once_for_each_byte() {
    let (mut fixture, notes) = (Fixture::new("SCHEMA kind TAG"), Vec::from_iter((0..50).map(|n| format!("{n:04000}"))));
    for (n, note) in notes.iter().enumerate() {
        fixture.set(&format!("{n:02}"), &[("note", note)]);
    }
    let indexed = fixture.documents.clone_with_new_segment(&fixture.index, |_| true);
    for (protocol, before, behind) in [
        (ProtocolVersion::Resp2, "*2\r\n", ""),
        (ProtocolVersion::Resp3, "%2\r\n+extra_attributes\r\n%1\r\n", "+values\r\n*0\r\n"),
    ] {
        let (documents, file) = (indexed.index_view_with_budget(&fixture.index, 50 * 5_000, 40_000), Rc::default());
        let (args, spool) = (words("* LOAD * WITHCURSOR COUNT 1"), Box::new(MemorySpool(Rc::clone(&file))));
        let reply = show(&aggregate_with_spool(&fixture.index, &args, protocol, &documents, Some(spool)).unwrap());
        assert!(reply.contains(&notes[0]) && reply.ends_with("rows:49"));
        let rows = notes[1..].iter().map(|note| format!("{before}$4\r\nnote\r\n$4000\r\n{note}\r\n{behind}"));
        assert!(*file.borrow() == String::from_iter(rows).as_bytes());
    }
}
