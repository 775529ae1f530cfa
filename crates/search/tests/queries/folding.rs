//! Case folding of words and tags, and the rules of the older segment format.

use dstore_search::tag_values;

use crate::support::{Fixture, words};

#[test]
fn spellings_that_differ_in_case_find_each_other() {
    let groups = [
        &["Straße", "STRASSE", "STRAẞE"][..],
        &["ΟΔΟΣ", "οδος", "οδοσ"],
        &["İstanbul", "istanbul", "I\u{307}STANBUL"],
        &["ﬁlm", "FILM"],
        &["5µm", "5ΜM"],
    ];
    for group in groups {
        let fixture = Fixture::with("SCHEMA t TEXT t AS g TAG t AS c TAG CASESENSITIVE", group);
        for word in group {
            for form in ["_", "\"_\"", "_*", "*_", "*_*", "w'_'", "%_%", "@g:{_}", "@g:{_*}"] {
                let query = form.replace('_', word);
                assert_eq!(fixture.search(&query, "LIMIT 0 0"), group.len().to_string(), "{query}");
            }
            assert_eq!(fixture.search(&format!("@c:{{{word}}}"), "LIMIT 0 0"), "1", "{word}");
        }
    }
}

#[test]
fn every_letter_is_found_by_its_other_cases() {
    let letters = ('\0'..'\u{20000}').filter(|&it| it != 'ı' && !it.to_lowercase().eq(it.to_uppercase()));
    let text = String::from_iter(letters);
    let fixture = Fixture::with("SCHEMA t TAG", &[&text, &text.to_uppercase(), &text.to_lowercase()]);
    assert_eq!(fixture.search("@t:{$p}", &format!("LIMIT 0 0 PARAMS 2 p {text}")), "3");
}

#[test]
fn a_turkish_index_tells_the_dotted_i_from_the_dotless_one() {
    let mut fixture =
        Fixture::with("LANGUAGE turkish STOPWORDS 1 MI SCHEMA t TEXT", &["İstanbul", "IRMAK", "sık mı", "KİTAPLARI"]);
    fixture.index.update_synonyms(&words("1 Irmak nehir")).unwrap();
    for (query, expected) in [
        ("istanbul", "1 a"),
        ("ırmak", "1 b"),
        ("nehir", "1 b"),
        ("SIK", "1 c"),
        ("SİK", "0"),
        ("mı", "0"),
        ("kitap", "1 d"),
    ] {
        assert_eq!(fixture.keys(query), expected, "{query}");
    }
}

#[test]
fn fullwidth_letters_and_digits_are_those_of_ascii() {
    let fixture = Fixture::with("LANGUAGE chinese SCHEMA t TEXT", &["手机２５６ＧＢ版", "256GB"]);
    assert_eq!([fixture.keys("256gb"), fixture.keys("２５６ｇＢ")], ["2 a b"; 2]);
    assert_eq!(fixture.search("256gb 手机", "HIGHLIGHT TAGS [ ]").replace("][", ""), "1 a t=[手机２５６ＧＢ]版");
}

#[test]
fn stop_words_synonyms_and_highlights_are_folded() {
    let mut fixture = Fixture::with("STOPWORDS 1 daß SCHEMA t TEXT", &["DASS die Straße", "Weg", "STRASSE"]);
    fixture.index.update_synonyms(&words("1 straße strasse weg")).unwrap();
    assert_eq!([fixture.keys("dass"), fixture.keys("weg")], ["0", "3 a b c"]);
    assert_eq!(fixture.search("strasse die", "HIGHLIGHT TAGS [ ]"), "1 a t=DASS [die] [Straße]");
}

#[test]
fn listed_tags_are_only_in_lower_case() {
    let list = |values: &[&str]| Fixture::with("SCHEMA t TAG", values).run(tag_values, "t", "");
    assert_eq!(list(&["Straße,Ä", "οδος"]), "straße ä οδος");
    assert_eq!(list(&["Straße", "STRASSE"]), "strasse straße");
    assert_eq!(list(&["Straße,STRASSE"]), "strasse straße");
}
