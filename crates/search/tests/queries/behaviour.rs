//! What Redis 8 added, and where DSTORE differs on purpose.

use dstore_search::{IndexDefinition, indexed_keys, info, profile, spell_check};

use crate::support::{Fixture, refusal, words};

#[test]
fn the_stored_form_is_stable() {
    let stored = b"\x01\0\0\0\x05\0\0\0\x09FT.CREATE\0\0\0\x01i\0\0\0\x06SCHEMA\0\0\0\x01t\0\0\0\x03TAG";
    assert_eq!(Fixture::new("SCHEMA t TAG").index.encode(), stored);
    assert!(
        (0..=stored.len()).all(|length| IndexDefinition::decode(&stored[..length]).is_ok() == (length == stored.len()))
    );
}

#[test]
fn the_stored_form_keeps_names_that_look_like_options() {
    let mut fixture = Fixture::with("SCHEMA t TEXT", &["zebra"]);
    fixture.index.alter(&words("SCHEMA ADD weight NUMERIC")).unwrap();
    fixture.index.update_synonyms(&words("group zebra SKIPINITIALSCAN")).unwrap();
    fixture.index = IndexDefinition::decode(&fixture.index.encode()).unwrap();
    assert_eq!(fixture.keys("skipinitialscan -@weight:[0 1]"), "1 a");
}

#[test]
fn a_failed_alter_changes_nothing() {
    let mut fixture = Fixture::new("SCHEMA t TEXT");
    assert!(fixture.index.alter(&words("SCHEMA ADD n NUMERIC t TAG")).is_err());
    assert_eq!(fixture.keys("@n:[0 1]"), "Unknown field at offset 0 near n");
}

#[test]
fn missing_features_are_refused() {
    assert!(refusal("TEMPORARY 5 SCHEMA t TEXT").contains("is not supported"));
    for option in ["WITHSCORES EXPLAINSCORE", "FORMAT EXPAND", "EXPANDER mine"] {
        assert!(Fixture::new("SCHEMA t TEXT").search("*", option).contains("supported"), "{option}");
    }
}

#[test]
fn a_field_of_another_type_is_an_error_from_dialect_2_on() {
    let fixture = Fixture::with("SCHEMA t TEXT", &["x"]);
    assert_eq!(fixture.search("x @t:{x}", ""), "Expected a TAG field at offset 2 near t");
    assert_eq!(fixture.search("x @t:{x}", "DIALECT 1"), "0");
}

#[test]
fn a_value_of_the_wrong_type_keeps_its_document_out() {
    let fixture = Fixture::with("SCHEMA t NUMERIC", &["1", "one"]);
    assert_eq!(indexed_keys(&fixture.index, &fixture.documents.index_view(&fixture.index)), Ok(words("a")));
    assert!(fixture.run(info, "", "").contains("error=Invalid numeric value: 'one' last indexing error key=b"));
}

#[test]
fn case_is_ignored_beyond_ascii() {
    let fixture = Fixture::with("SCHEMA t TEXT t AS g TAG", &["ÉCOLE"]);
    assert_eq!(fixture.keys("école Éc* w'?cole' %ecole% @g:{École}"), "1 a");
}

#[test]
fn a_tag_of_several_words_keeps_its_case_and_its_stop_words() {
    let fixture = Fixture::with("SCHEMA t TAG CASESENSITIVE", &["Lord of the Rings", "lord of rings"]);
    assert_eq!(fixture.keys("@t:{Lord of the Rings}"), "1 a");
}

#[test]
fn a_fuzzy_word_does_not_find_an_empty_text() {
    assert_eq!(Fixture::with("SCHEMA t TEXT INDEXEMPTY", &["", "x"]).keys("%%go%%"), "1 b");
}

#[test]
fn slop_sees_every_form_of_a_word() {
    let fixture = Fixture::with("SCHEMA t TEXT", &["dogs jumped x x dog x x jump", "dogs x jumped"]);
    assert_eq!(fixture.keys("(dog jump)=>{$slop: 0}"), "1 a");
}

#[test]
fn the_variants_of_bm25_scale_its_scores() {
    let fixture = Fixture::with("SCHEMA t TEXT", &["foo baz", "foo bar"]);
    let scores = |query, scorer| fixture.search(query, &format!("NOCONTENT WITHSCORES {scorer}"));
    assert_eq!(scores("foo ~bar", ""), "2 b 0.8755 a 0.1823");
    assert_eq!(scores("foo ~bar", "SCORER BM25STD.NORM"), "2 b 1.0000 a 0.2083");
    assert_eq!(scores("bar", "SCORER BM25STD.TANH BM25STD_TANH_FACTOR 1"), "1 b 0.6000");
    assert_eq!(scores("bar=>{$weight: 2}", ""), "1 b 1.3863");
}

#[test]
fn a_pattern_scores_by_its_best_term() {
    let fixture = Fixture::with("SCHEMA t TEXT", &["bar baz", "bar foo"]);
    assert_eq!(fixture.search("ba*", "NOCONTENT WITHSCORES"), "2 a 0.6931 b 0.1823");
}

#[test]
fn the_nearest_of_a_documents_vectors_counts() {
    let mut fixture = Fixture::new("ON JSON SCHEMA $[*] AS v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2");
    for (key, vectors) in [("a", "[[-1,0],null,[65,68]]"), ("b", "[[65,66]]"), ("c", "[[65,128]]"), ("d", "[]")] {
        fixture.set_json(key, vectors);
    }
    assert_eq!(fixture.search("*=>[KNN 9 @v $v AS d]", "PARAMS 2 v AA SORTBY d RETURN 1 d"), "2 b d=1 a d=9");
}

#[test]
fn a_zero_vector_is_farthest_by_cosine() {
    let fixture = Fixture::with("SCHEMA t VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC COSINE", &["\0\0", "BB"]);
    assert_eq!(fixture.search("*=>[KNN 9 @t $v AS d]", "PARAMS 2 v AA SORTBY d RETURN 1 d"), "2 b d=0 a d=nan");
}

#[test]
fn arrays_sort_by_their_first_value_and_nulls_last() {
    let mut fixture = Fixture::new("ON JSON SCHEMA $ AS n NUMERIC");
    for (key, value) in [("a", "null"), ("b", "[10,1]"), ("c", "9")] {
        fixture.set_json(key, value);
    }
    assert_eq!(fixture.search("*", "NOCONTENT SORTBY n"), "3 c b a");
    assert_eq!(fixture.search("*", "NOCONTENT SORTBY n DESC"), "3 b c a");
}

#[test]
fn summarize_shortens_only_long_texts() {
    let mut fixture = Fixture::new("SCHEMA t TEXT u TEXT g TAG");
    fixture.set("a", &[("t", "one two three four"), ("u", "one two"), ("g", "one two three four")]);
    assert_eq!(fixture.search("*", "SUMMARIZE FRAGS 1 LEN 1"), "1 a t=one two u=one two g=one two three four");
}

#[test]
fn spelling_suggests_the_commonest_words_first() {
    let fixture = Fixture::with("SCHEMA t TEXT", &["dig dog", "dog cat"]);
    let reply =
        fixture.run(|index, args, protocol, all| spell_check(index, args, protocol, all, &[].into()), "dag cat", "");
    assert_eq!(reply, "TERM dag 1.0000 dog 0.5000 dig");
}

#[test]
fn a_search_walks_once_and_loads_only_its_page() {
    let reply = Fixture::with("SCHEMA t TEXT", &["x", "x", "y"]).run(profile, "SEARCH", "QUERY x LIMIT 0 1");
    assert!(
        reply.starts_with("2 a t=x") && reply.contains("SCAN Counter=3") && reply.contains("Loader Counter=1"),
        "{reply}"
    );
}
