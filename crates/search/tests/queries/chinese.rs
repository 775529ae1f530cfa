//! Tests of Chinese text, which is indexed as character bigrams.

use crate::support::Fixture;

const TEXT: &str = "我非常喜欢编程，Redis支持主从同步。谢谢";

fn fixture() -> Fixture {
    Fixture::with("LANGUAGE chinese SCHEMA t TEXT", &[TEXT, "工程和编辑"])
}

#[test]
fn every_part_of_a_text_finds_it() {
    let (fixture, characters) = (fixture(), Vec::from_iter(TEXT.chars()));
    for part in (1..=characters.len()).flat_map(|len| characters.windows(len)).map(String::from_iter) {
        if part.replace("Redis", "").contains(|it: char| it.is_ascii()) || ["，", "。"].contains(&&*part) {
            continue;
        }
        for (query, dialect) in [format!("\"{part}\""), part].iter().flat_map(|query| [(query, 1), (query, 2)]) {
            assert_eq!(fixture.search(query, &format!("NOCONTENT INKEYS 1 a DIALECT {dialect}")), "1 a", "{query}");
        }
    }
}

#[test]
fn words_may_stand_apart_but_their_characters_may_not() {
    for (query, expected) in [
        ("编程", "1 a"),
        ("程", "2 a b"),
        ("同步编程", "1 a"),
        ("\"同步编程\"", "0"),
        ("\"喜欢 编程\"", "1 a"),
        ("喜欢猫编程", "0"),
        ("程编", "0"),
        ("-编程", "1 b"),
        ("主从同*", "1 a"),
        ("red*", "1 a"),
    ] {
        assert_eq!(fixture().keys(query), expected, "{query}");
    }
    assert!(fixture().keys("%编程%").starts_with("A Chinese pattern"));
    assert_eq!(Fixture::with("SCHEMA t TEXT", &[TEXT]).keys("编程"), "0");
}

#[test]
fn marks_and_fragments_keep_characters_whole() {
    let shown = |query, options| fixture().search(query, options);
    assert_eq!(shown("主从同", "HIGHLIGHT TAGS [ ]"), "1 a t=我非常喜欢编程，Redis支持[主从同]步。谢谢");
    assert_eq!(shown("喜欢", "SUMMARIZE LEN 2"), "1 a t=非常喜欢编程... ");
    assert_eq!(shown("同步", "SUMMARIZE LEN 9"), "1 a t=程，Redis支持主从同步。谢谢... ");
}
