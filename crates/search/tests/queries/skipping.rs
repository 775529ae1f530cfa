//! Searches skip the terms, operands, rows and shapes that cannot change their replies.

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};
use dstore_search::{Dictionaries, search, spell_check, tag_values};

use crate::neighbours::noise;
use crate::support::{Fixture, indexed, words};

fn below(limit: usize, seed: usize) -> usize {
    ((noise(seed as u64) + 1.0) * 500_000.0) as usize % limit
}

fn random_word(letters: &[&[u8]], length: usize, seed: usize) -> Vec<u8> {
    Vec::from_iter((0..length).flat_map(|at| letters[below(letters.len(), 16 * seed + at)].iter().copied()))
}

/// An indexed document with `needle`, and so many random words of six letters.
fn vocabulary(definition: &str, count: usize) -> Fixture {
    let alphabet = Vec::from_iter(b"abcdefghijklmnopqrstuvwxyz".chunks(1));
    let mut fixture = Fixture::with(definition, &["needle"]);
    for key in 0..count / 1_000 {
        let text = Vec::from_iter((0..1_000).map(|at| random_word(&alphabet, 6, 1_000 * key + at))).join(&b',');
        fixture.documents.set_hash(key.to_string().as_bytes(), vec![("t".into(), text.into())]);
    }
    indexed(&fixture)
}

#[test]
fn fuzzy_words_are_those_within_the_levenshtein_distance() {
    let letters: [&[u8]; _] = [b"a", b"b", b"c", "é".as_bytes(), "ж".as_bytes()];
    let terms = Vec::from_iter((0..400).map(|at| String::from_utf8(random_word(&letters, 1 + at % 7, at)).unwrap()));
    let mut fixture = Fixture::new("STOPWORDS 0 SCHEMA t TEXT NOSTEM");
    for (key, term) in terms.iter().enumerate() {
        fixture.set(&key.to_string(), &[("t", term)]);
    }
    let unindexed = fixture.documents.clone();
    fixture = indexed(&fixture);
    // With a limit, the fixture builds no segments of its own.
    fixture.work_max -= 1;
    for documents in [fixture.documents.clone(), unindexed] {
        fixture.documents = documents;
        for (word, edits) in terms[..21].iter().zip([1, 2, 3].into_iter().cycle()) {
            let near = terms.iter().filter(|term| strsim::levenshtein(word, term) <= edits).count();
            let query = format!("{0}{word}{0}", "%".repeat(edits));
            assert_eq!(fixture.search(&query, "LIMIT 0 0"), near.to_string(), "{query}");
        }
    }
}

#[test]
fn a_fuzzy_scan_skips_no_term_with_invalid_bytes() {
    let letters: [&[u8]; _] = [b"a", b"b", b"\xE2", b"\x82", "€".as_bytes(), b"\xFF", "\u{FFFD}".as_bytes()];
    let mut fixture = Fixture::new("STOPWORDS 0 SCHEMA t TEXT NOSTEM");
    for key in 0..300 {
        let term = random_word(&letters, 1 + key % 4, key);
        fixture.documents.set_hash(key.to_string().as_bytes(), vec![("t".into(), term.into())]);
    }
    // The fixture compares the replies with and without segments.
    for query in ["%aba%", "%b€a%", "%a\u{FFFD}b%", "%%€€ab%%"] {
        assert_ne!(fixture.search(query, "LIMIT 0 0").parse::<u32>().unwrap(), 0, "{query}");
    }
}

#[test]
fn a_fuzzy_word_reads_a_small_part_of_the_vocabulary() {
    let mut fixture = vocabulary("SCHEMA t TEXT NOSTEM", 20_000);
    // Testing each term takes more than 1,000,000.
    fixture.work_max = 150_000;
    // One of the random words is `xeadle`.
    assert_eq!(fixture.search("%neadle%", "NOCONTENT"), "2 a 8");
    let documents = fixture.documents.index_view_with_budget(&fixture.index, fixture.work_max, usize::MAX);
    let reply = spell_check(&fixture.index, &words("neadle"), ProtocolVersion::Resp2, &documents, &Dictionaries::new());
    assert!(format!("{:?}", reply.unwrap()).contains("needle"));
}

#[test]
fn with_a_suffix_trie_only_the_first_search_reads_all_terms() {
    let mut fixture = vocabulary("SCHEMA t TEXT NOSTEM WITHSUFFIXTRIE", 34_000);
    fixture.work_max -= 1;
    assert_eq!(fixture.search("*eedle", "NOCONTENT"), "1 a");
    // A scan takes more than 68,000.
    fixture.work_max = 10_000;
    for (query, expected) in [("*eedle", "1 a"), ("*needle", "1 a"), ("*aneedle", "0"), ("*qqqqq", "0")] {
        assert_eq!(fixture.search(query, "NOCONTENT"), expected, "{query}");
    }
    fixture.work_max = usize::MAX - 1;
    for suffix in ["ab", "zz", "kqa", "zzz"] {
        let [sorted, scanned] = [format!("*{suffix}"), format!("w'*{suffix}'")].map(|query| fixture.keys(&query));
        assert_eq!(sorted, scanned);
    }
}

#[test]
fn a_suffix_trie_changes_no_result() {
    let texts = ["unbreakable", "breakable,able", "ble", "remarkable", "tablet", "le", "naïveté"];
    let [with, without] = ["WITHSUFFIXTRIE", ""]
        .map(|option| Fixture::with(&format!("SCHEMA t TEXT PHONETIC dm:en {option} t AS g TAG {option}"), &texts));
    for suffix in ["e", "le", "able", "rkable", "eakable", "unbreakable", "té", "BL"] {
        for query in [format!("*{suffix}"), format!("@g:{{*{suffix}}}")] {
            assert_eq!(with.search(&query, "WITHSCORES"), without.search(&query, "WITHSCORES"), "{query}");
        }
    }
}

/// Documents with ten words each, of which lower numbers are more frequent, and with a number and a static score.
fn prose(count: usize) -> Fixture {
    let mut fixture = Fixture::new("SCORE_FIELD s SCHEMA t TEXT n NUMERIC");
    for key in 0..count {
        let word = |at| format!("w{} ", below(1 + below(30, 20 * key + at), 20 * key + 10 + at));
        let (text, number) = (String::from_iter((0..10).map(word)), (key % 7).to_string());
        fixture.set(&key.to_string(), &[("t", &text), ("n", &number), ("s", ["1", "0.5", "1"][key % 3])]);
    }
    fixture
}

const PRUNED_SCORERS: [&str; 5] = ["BM25STD", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX"];

#[test]
fn each_scorer_prunes_to_the_same_page() {
    let mut fixture = prose(150);
    fixture.work_max -= 1;
    let pages = |fixture: &Fixture| {
        let queries = ["w1|w2", "w0 w1", "w3|@n:[2 4]", "(w1)=>{$weight: 0.3} ~w2 -w9", "w1*|w0", "*", "@n:[1 5] ~w4"];
        let page = |query, scorer| fixture.search(query, &format!("SCORER {scorer} WITHSCORES NOCONTENT LIMIT 1 3"));
        queries.map(|query| PRUNED_SCORERS.map(|scorer| page(query, scorer)))
    };
    let unpruned = pages(&fixture);
    fixture = indexed(&fixture);
    assert_eq!(pages(&fixture), unpruned);
}

/// The least work with which a search succeeds, to within a tenth.
fn work_of(fixture: &Fixture, query: &str, options: &str) -> usize {
    let args = [vec![Bytes::from(query.to_owned())], words("DIALECT 2 NOCONTENT"), words(options)].concat();
    let succeeds = |work_max| {
        let documents = fixture.documents.index_view_with_budget(&fixture.index, work_max, usize::MAX);
        search(&fixture.index, &args, ProtocolVersion::Resp2, &documents).is_ok()
    };
    assert!(succeeds(usize::MAX), "{query}");
    std::iter::successors(Some(1_000), |work| Some(work + work / 10)).find(|&work| succeeds(work)).unwrap()
}

#[test]
fn each_scorer_scores_few_of_many_matches() {
    let mut fixture = prose(1_000);
    fixture = indexed(&fixture);
    // This scorer has no bounds, and needs no positions.
    let unpruned = work_of(&fixture, "w1|w2", "SCORER BM25STD.TANH LIMIT 0 3");
    for scorer in PRUNED_SCORERS {
        let work = work_of(&fixture, "w1|w2", &format!("SCORER {scorer} LIMIT 0 3"));
        assert!(work < unpruned * 2 / 3, "{scorer}: {work} of {unpruned}");
    }
}

#[test]
fn the_work_of_a_union_is_linear_in_its_operands() {
    let mut fixture = Fixture::new("SCHEMA t TEXT");
    for key in 0..400 {
        fixture.set(&key.to_string(), &[("t", &format!("w{key}"))]);
    }
    fixture = indexed(&fixture);
    let [few, many] = [40, 400].map(|count| Vec::from_iter((0..count).map(|at| format!("w{at}"))).join("|"));
    let (few, many) = (work_of(&fixture, &few, ""), work_of(&fixture, &many, ""));
    assert!(many < 13 * few, "{few} and {many}");
}

#[test]
fn the_work_of_many_unions_is_linear_in_their_number() {
    let mut fixture = Fixture::new("SCHEMA t TEXT");
    let text = Vec::from_iter((0..200).map(|union| format!("w{union}x0"))).join(" ");
    for key in 0..50 {
        fixture.set(&key.to_string(), &[("t", &text)]);
    }
    fixture = indexed(&fixture);
    let union = |union: usize| format!("({})", Vec::from_iter((0..8).map(|at| format!("w{union}x{at}"))).join("|"));
    let [few, many] = [20, 200].map(|count| work_of(&fixture, &Vec::from_iter((0..count).map(union)).join(" "), ""));
    assert!(many < 13 * few, "{few} and {many}");
}

#[test]
fn a_large_union_matches_operands_of_every_kind() {
    let mut fixture = Fixture::with("SCHEMA t TEXT n NUMERIC", &["red", "big cat", "big", "dogs", "none", "owl red"]);
    fixture.set("g", &[("t", "none"), ("n", "5")]);
    let padding = "|p1|p2|p3|p4|p5|p6|p7|p8";
    for (query, expected) in [
        ("red|(big cat)|do*", "4 a b d f"),
        ("(@n:[5 5])|(-red big)", "3 b c g"),
        ("(-none)|owl", "5 a b c d f"),
        ("((@n:[5 5]|owl) (none|red))|cat", "3 b f g"),
    ] {
        let padded = format!("{query}{padding}");
        assert_eq!(fixture.keys(&padded), expected, "{query}");
        assert_eq!(fixture.search(&padded, "WITHSCORES"), fixture.search(query, "WITHSCORES"), "{query}");
    }
}

#[test]
fn the_values_of_a_tag_field_are_listed_without_their_rows() {
    let mut fixture = Fixture::new("SCHEMA t TAG");
    for key in 0..1_000 {
        fixture.set(&key.to_string(), &[("t", &format!("t{:02}", key % 20))]);
    }
    fixture = indexed(&fixture);
    fixture.set("new", &[("t", "T07,a,z")]);
    // Reading the rows takes 8,000 more.
    let documents = fixture.documents.index_view_with_budget(&fixture.index, 8_000, usize::MAX);
    let tags = ["a".into()].into_iter().chain((0..20).map(|at| format!("t{at:02}"))).chain(["z".into()]);
    let expected = Reply::Set(tags.map(|tag: String| Reply::Bulk(tag.into())).collect());
    assert_eq!(tag_values(&fixture.index, &words("t"), ProtocolVersion::Resp2, &documents), Ok(expected));
}

/// Squares with a side of 0.8 on a grid of 12 by 12, in the field `t`.
fn squares(system: &str) -> Fixture {
    let mut fixture = Fixture::new(&format!("SCHEMA t GEOSHAPE {system}"));
    for at in 0..144 {
        let (x, y) = (at % 12, at / 12);
        fixture.set(&at.to_string(), &[("t", &format!("POLYGON(({x}.1 {y}.1,{x}.1 {y}.9,{x}.9 {y}.9,{x}.9 {y}.1))"))]);
    }
    fixture
}

fn shape_options(shape: &str) -> String {
    format!("PARAMS 2 p {}", shape.replace(' ', "\t"))
}

#[test]
fn a_shape_whose_box_is_inside_the_query_is_not_parsed() {
    for system in ["FLAT", "SPHERICAL"] {
        let mut fixture = squares(system);
        fixture = indexed(&fixture);
        for relation in ["WITHIN", "INTERSECTS", "DISJOINT"] {
            let options = shape_options("POLYGON((-1 -1,-1 13,13 13,13 -1))");
            let work = work_of(&fixture, &format!("@t:[{relation} $p]"), &options);
            // Parsing a square takes more than 1,000.
            assert!(work < 144 * 1_000, "{system} {relation}: {work}");
        }
    }
}

#[test]
fn boxes_decide_as_their_shapes_do() {
    let queries = [
        "POLYGON((1 1,1 9,9 9,9 1))",
        "POLYGON((1.1 1.1,8.9 1.1,8.9 8.9,1.1 8.9))",
        "POLYGON((0 0,11 2,4 11))",
        "POLYGON((0 0,11 0,11 5,5 5,5 11,0 11))",
        "POLYGON((0 0,11 0,11 11,0 11),(3 3,7 3,7 7,3 7))",
    ];
    for system in ["FLAT", "SPHERICAL"] {
        let mut fixture = squares(system);
        fixture.work_max -= 1;
        let run = |fixture: &Fixture| {
            let find = |relation, shape| {
                let options = format!("NOCONTENT LIMIT 0 200 {}", shape_options(shape));
                fixture.search(&format!("@t:[{relation} $p]"), &options)
            };
            queries.map(|shape| ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"].map(|relation| find(relation, shape)))
        };
        let tested = run(&fixture);
        assert!(tested[0][0].starts_with("64 "), "{}", tested[0][0]);
        fixture = indexed(&fixture);
        assert_eq!(run(&fixture), tested, "{system}");
    }
}
