//! Large documents harm no search for other documents, and are found by their covered fields.

use super::*;

/// The memory of a reply.
const BYTES_MAX: usize = 1 << 20;
/// The cost of a search that reads a few pages of each document.
const COST_MAX: u64 = 150_000;

const REFUSED: &str = "ERR the fields that the index 'i' covers in this document need too much";

fn world_with(lines: &[&str]) -> World {
    let mut world = World::new(1, 100_000);
    world.write("FT.DROPINDEX i");
    world.set_reply_bytes_max(256 << 20);
    for line in lines {
        let reply = world.write(line);
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }
    world.set_reply_bytes_max(BYTES_MAX);
    world
}

/// A document of 280 KB, which takes 10 MB when it is parsed.
fn large_json() -> String {
    format!(r#"{{"g":"blue","n":7,"rows":[{}]}}"#, [r#"{"x":1,"y":2}"#].repeat(20_000).join(","))
}

/// The texts and numbers of a reply.
fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Array(all) | Reply::Set(all) => Vec::from_iter(all.iter().map(flat)).join(" "),
        Reply::Map(all) => Vec::from_iter(all.iter().flat_map(|(name, value)| [flat(name), flat(value)])).join(" "),
        Reply::Bulk(text) | Reply::Status(text) | Reply::Error(text) => String::from_utf8_lossy(text).into(),
        Reply::Simple(text) => (*text).into(),
        Reply::Integer(number) => number.to_string(),
        other => format!("{other:?}"),
    }
}

impl World {
    fn set_reply_bytes_max(&mut self, bytes: usize) {
        self.store.limits.reply_bytes_max = bytes;
        self.plain.limits.reply_bytes_max = bytes;
    }

    /// Runs a check before the first scan, with segments, with the key `large` in the journal, and with its new row.
    fn in_each_state(&mut self, check: impl Fn(&mut World)) {
        for _ in 0..2 {
            check(self);
            self.rest();
            check(self);
            assert_eq!(self.disagreements(), 0);
            self.write("EXPIRE large 1000");
        }
    }

    #[track_caller]
    fn assert_info(&mut self, parts: &[&str]) {
        let info = flat(&self.store.run(&words("FT.INFO i")));
        assert!(parts.iter().all(|part| info.contains(part)), "{info}");
    }

    /// `n` is a small field of the document `large`.
    fn assert_reads_only_named_fields(&mut self, n: &str) {
        self.in_each_state(|world| {
            for (line, expected) in [
                ("FT.SEARCH i @g:{red} NOCONTENT", "1 small"),
                ("FT.SEARCH i * SORTBY g NOCONTENT", "2 large small"),
                ("FT.SEARCH i * INKEYS 1 large LIMIT 0 0", "1"),
                (&format!("FT.SEARCH i @g:{{blue}} RETURN 3 {n} AS n"), "1 large n 7"),
                (&format!("FT.AGGREGATE i @g:{{blue}} LOAD 3 {n} AS n"), "1 n 7"),
                ("FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT_DISTINCT 1 @g AS tags", "1 tags 2"),
                ("FT.TAGVALS i g", "blue red"),
            ] {
                assert_eq!(flat(&world.write(line)), expected, "{line}");
                assert!(world.cost(line) < COST_MAX, "{line}: {}", world.cost(line));
            }
            world.assert_info(&["num_docs 2 ", "hash_indexing_failures 0 "]);
        });
    }
}

#[test]
fn only_the_named_paths_of_a_json_document_are_read() {
    let world = &mut world_with(&[
        "FT.CREATE i ON JSON FILTER @g!='' SCHEMA $.g AS g TAG $.rows[-1].x AS x NUMERIC",
        r#"JSON.SET small $ {"g":"red"}"#,
        &format!("JSON.SET large $ {}", large_json()),
        &format!("SET string {}", "x".repeat(2 * BYTES_MAX)),
        &format!("HSET hash $.g {}", "x".repeat(2 * BYTES_MAX)),
    ]);
    world.assert_reads_only_named_fields("$.n");
    assert!(flat(&world.write("FT.SEARCH i * RETURN 1 $..x")).ends_with("at the key 'large'"));
    world.set_reply_bytes_max(4 * BYTES_MAX);
    assert!(flat(&world.write("FT.SEARCH i @x:[1,1]")) == format!("1 large $ {}", large_json()));
    assert!(flat(&world.write("FT.AGGREGATE i @x:[1,1] LOAD * DIALECT 3")) == format!("1 $ [{}]", large_json()));
    assert_eq!(world.write("FT.DROPINDEX i DD"), Reply::OK);
    assert_eq!(world.write("DBSIZE"), Reply::Integer(2));
}

#[test]
fn a_drop_whose_keys_exceed_the_memory_deletes_nothing_and_says_why() {
    let world = &mut world_with(&["FT.CREATE i SCHEMA g TAG"]);
    (0..200).for_each(|number| _ = world.write(&format!("HSET {number:0200} g red")));
    world.set_reply_bytes_max(20_000);
    assert!(flat(&world.write("FT.DROPINDEX i DD")).ends_with("delete some documents first"));
    assert_eq!(world.write("DBSIZE"), Reply::Integer(200));
}

#[test]
fn only_the_named_fields_of_a_hash_are_read() {
    let many_fields = String::from_iter((0..5_000).map(|at| format!(" f{at} {at:0200}")));
    let schema = String::from_iter((0..12).map(|at| format!(" t{at} TEXT")));
    for rest in [many_fields, format!(" blob {}", "x".repeat(2 * BYTES_MAX))] {
        let world = &mut world_with(&[
            &format!("FT.CREATE i FILTER @kind==1 SCHEMA g TAG{schema}"),
            "HSET small g red kind 1",
            &format!("HSET large g blue kind 1 n 7{rest}"),
            "HEXPIRE large 1000 FIELDS 1 n",
        ]);
        world.assert_reads_only_named_fields("n");
        assert_eq!(flat(&world.write("FT.SEARCH i @g:{blue} RETURN 1 g HIGHLIGHT")), "1 large g blue");
        assert!(flat(&world.write("FT.SEARCH i *")).ends_with("at the key 'large'"));
        world.write(&(0..99).fold("FT.ALTER i SCHEMA ADD".to_owned(), |line, at| line + &format!(" u{at} TAG")));
        assert_eq!(flat(&world.write("FT.SEARCH i @g:{blue} NOCONTENT")), "1 large");
        assert_eq!(world.write("FT.DROPINDEX i DD"), Reply::OK);
        assert_eq!(world.write("DBSIZE"), Reply::Integer(0));
    }
}

#[test]
fn a_document_whose_covered_fields_exceed_the_limits_is_counted_and_named() {
    let json = |text: &str| [r#"JSON.SET small $ {"g":"red"}"#.to_owned(), format!("JSON.SET large $ {text}")];
    let hash = ["HSET small g red t a".to_owned(), format!("HSET large g red t {}", "x".repeat(2 * BYTES_MAX))];
    let deep = format!("{}1{}", "[".repeat(100), "]".repeat(100));
    for (definition, [small, large]) in [
        ("ON JSON SCHEMA $.g AS g TAG $..x AS x NUMERIC", json(&large_json())),
        ("ON JSON SCHEMA $.g AS g TAG $.rows AS rows TAG", json(&large_json())),
        ("ON JSON SCHEMA $.g AS g TAG $..*..*..*..*..*..*.x AS x TAG", json(&deep)),
        ("SCHEMA g TAG t TEXT", hash.clone()),
        ("FILTER @t!='' SCHEMA g TAG", hash),
    ] {
        let world = &mut world_with(&[&format!("FT.CREATE i {definition}"), &small, &large]);
        world.in_each_state(|world| {
            assert_eq!(flat(&world.write("FT.SEARCH i * NOCONTENT")), "1 small", "{definition}");
            world.assert_info(&["num_docs 1 ", "hash_indexing_failures 1 ", "or work last indexing error key large"]);
        });
        world.rest();
        assert!(world.cost("FT.SEARCH i *") < COST_MAX);
        world.write("COPY small large REPLACE");
        world.assert_info(&["num_docs 2 ", "hash_indexing_failures 0 "]);
    }
}

/// A document with so many small objects.
fn objects(count: usize) -> String {
    format!(r#"{{"rows":[{}]}}"#, [r#"{"t":"ab"}"#].repeat(count).join(","))
}

#[test]
fn a_wide_path_needs_less_than_150_bytes_for_each_object() {
    let world = &mut world_with(&["FT.CREATE i ON JSON SCHEMA $..t AS t TAG"]);
    world.set_reply_bytes_max(60_000 * 150 * 8 / 7);
    assert_eq!(world.write(&format!("JSON.SET large $ {}", objects(60_000))), Reply::OK);
    world.in_each_state(|world| assert_eq!(flat(&world.write("FT.SEARCH i @t:{ab} NOCONTENT")), "1 large"));
}

#[test]
fn a_write_is_refused_if_an_index_would_leave_its_document_out() {
    for (definition, write) in [
        ("ON JSON PREFIX 1 doc SCHEMA $..t AS t TAG", format!("JSON.SET @ $ {}", objects(60_000))),
        ("PREFIX 1 doc SCHEMA t TEXT", format!("HSET @ t {}", "x".repeat(7 * BYTES_MAX))),
    ] {
        let world = &mut world_with(&[&format!("FT.CREATE i {definition}")]);
        world.set_reply_bytes_max(6 * BYTES_MAX);
        assert!(!matches!(world.write(&write.replace('@', "uncovered")), Reply::Error(_)));
        assert!(flat(&world.write(&write.replace('@', "doc"))).starts_with(REFUSED), "{definition}");
        assert_eq!(world.write("EXISTS doc"), Reply::Integer(0));
    }
}

#[test]
fn a_document_that_grows_by_small_writes_is_found_until_one_is_refused() {
    let world =
        &mut world_with(&["FT.CREATE i ON JSON SCHEMA $..t AS t TAG", &format!("JSON.SET large $ {}", objects(1))]);
    world.set_reply_bytes_max(16 * BYTES_MAX);
    let append = format!("JSON.ARRAPPEND large $.rows{}", r#" {"t":"ab"}"#.repeat(2_000));
    let refusal = (0..200).map(|_| world.write(&append)).find(|reply| matches!(reply, Reply::Error(_)));
    assert!(flat(&refusal.unwrap()).starts_with(REFUSED));
    assert_eq!(flat(&world.write("FT.SEARCH i @t:{ab} NOCONTENT")), "1 large");
    assert_eq!(flat(&world.write("JSON.ARRTRIM large $.rows 0 60000")), "60001");
}

#[test]
fn a_filter_that_is_too_costly_for_one_document_keeps_only_that_out() {
    let filter = format!("strlen(format('{}'{}))>0", "%s".repeat(40), ",@t".repeat(40));
    let world = &mut world_with(&[
        "HSET small t a",
        &format!("HSET large t {}", "x".repeat(8 << 20)),
        &format!("FT.CREATE i FILTER {filter} SCHEMA g TAG"),
    ]);
    world.set_reply_bytes_max(256 << 20);
    assert!(flat(&world.write("COPY large other")).starts_with(REFUSED));
    assert_eq!(flat(&world.write("FT.SEARCH i * NOCONTENT")), "1 small");
    world.rest();
    world.assert_info(&["hash_indexing_failures 1 ", "last indexing error key large"]);
}

#[test]
fn a_document_that_is_too_large_for_a_segment_is_counted_and_named() {
    let large = format!("HSET large g {}", "x".repeat(dstore_search::INDEXED_BYTES_PER_DOCUMENT_MAX));
    let world = &mut world_with(&["FT.CREATE i SCHEMA g TAG", &large]);
    world.set_reply_bytes_max(256 << 20);
    world.in_each_state(|world| world.assert_info(&["num_docs 1 ", "oversized_docs 1 last_oversized_key large"]));
}

#[test]
fn the_check_accepts_an_oversized_row_for_a_document_that_it_could_index() {
    let large = format!("HSET large t {}", "x,".repeat(50_000));
    let world = &mut world_with(&["FT.CREATE i SCHEMA t TEXT t AS u TEXT t AS v TEXT", &large]);
    world.set_reply_bytes_max(110_000);
    world.rest();
    world.set_reply_bytes_max(256 << 20);
    assert!(world.cost("FT.SEARCH i dog") > COST_MAX, "the row is oversized");
    assert_eq!(world.disagreements(), 0);
}
