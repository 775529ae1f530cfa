//! Compares the results of random queries with simple reference models.

use dstore_resp::glob_matches;
use dstore_search::explain;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use crate::support::Fixture;

/// Document `n` of 32 satisfies clause `i` if bit `i` of `n` is set.
const CLAUSES: [&str; 5] = ["dog", "@u:ca*", "@g:{red|blue}", "@n:[(0 +inf]", "@p:[1 1 5 km]"];
const LANGUAGES: &str = "arabic armenian basque catalan danish dutch english finnish french german greek hindi hungarian indonesian \
    irish italian lithuanian nepali norwegian portuguese romanian russian serbian spanish swedish tamil turkish yiddish";
const TOKENS: &str = "( ) [ ] { } | - ~ * % \" ' w' \\ : ; , => == @t: @g:{ @n:[ @n @v @v:[ $v $slop: $weight: =>{ =>[KNN, AS, \
    VECTOR_RANGE, ismissing( dog the é 1, -1e9 .5 inf km";

/// All combinations of the clauses. The vectors get smaller with the keys.
fn combinations() -> Fixture {
    let mut fixture =
        Fixture::new("SCHEMA t TEXT u TEXT g TAG n NUMERIC p GEO v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2");
    for number in 0..32u8 {
        let choices = [
            ("t", ["cat", "dog"]),
            ("u", ["cow", "cat"]),
            ("g", ["x", "x,Red"]),
            ("n", ["0", "1"]),
            ("p", ["2,2", "1,1"]),
        ];
        let vector = char::from(b'z' - number).to_string();
        let pairs = (0..).zip(choices).map(|(bit, (name, values))| (name, values[usize::from(number >> bit & 1)]));
        fixture.set(&format!("{number:02}"), &Vec::from_iter(pairs.chain([("v", &vector[..])])));
    }
    fixture
}

/// A query, with a bit for each document that matches it.
fn formula() -> impl Strategy<Value = (String, u32)> {
    let clause = (0..CLAUSES.len())
        .prop_map(|bit| (CLAUSES[bit].to_owned(), (0..32u32).map(|n| (n >> bit & 1) << n).sum::<u32>()));
    clause.prop_recursive(5, 30, 2, |inner| {
        (0..7, inner.clone(), inner).prop_map(|(operator, (a, in_a), (b, in_b))| match operator {
            0 | 1 => (format!("({a}) ({b})"), in_a & in_b),
            2 | 3 => (format!("({a})|({b})"), in_a | in_b),
            4 | 5 => (format!("-({a})"), !in_a),
            _ => (format!("({a}) ~({b})"), in_a),
        })
    })
}

fn reply(total: usize, keys: impl Iterator<Item = usize>) -> String {
    keys.fold(total.to_string(), |reply, key| format!("{reply} {key:02}"))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn operators_are_those_of_sets((query, set) in formula(), dialect in 1..=4, count in 0..9usize) {
        let (fixture, total) = (combinations(), set.count_ones() as usize);
        let keys = (0..32).filter(|key| set >> key & 1 == 1);
        let options = format!("SCORER DOCSCORE NOCONTENT LIMIT 0 32 DIALECT {dialect}");
        prop_assert_eq!(fixture.search(&query, &options), reply(total, keys.clone()));
        let nearest = fixture.search(&format!("({query})=>[KNN {count} @v $v AS d]"), "PARAMS 2 v A SORTBY d NOCONTENT");
        prop_assert_eq!(nearest, reply(total.min(count), keys.rev().take(count)));
    }

    /// The fixture compares the replies with and without segments.
#[test]
fn the_best_scores_are_the_first_of_all((query, _) in formula(), weight in select(&[0.0, 0.3, 1.0, 1.0]), count in 1..4usize) {
    let (fixture, query) = (combinations(), format!("({query})=>{{$weight: {weight}}} | cow"));
    let [best, all] = [count, 32].map(|count| fixture.search(&query, &format!("WITHSCORES NOCONTENT LIMIT 0 {count}")));
    prop_assert!(all.starts_with(&best) && best.split(' ').count() == 1 + 2 * count);
}

#[test]
    fn a_page_is_a_part_of_the_sorted_matches(numbers in vec(-3..3i32, 0..30), offset in 0..9usize, count in 1..9usize) {
        let mut fixture = Fixture::new("SCHEMA n NUMERIC");
        for (key, number) in numbers.iter().enumerate() {
            fixture.set(&format!("{key:02}"), &[("n", &number.to_string())]);
        }
        let mut keys = Vec::from_iter(0..numbers.len());
        keys.sort_by_key(|&key| numbers[key]);
        for direction in ["ASC", "DESC"] {
            let page = fixture.search("*", &format!("NOCONTENT SORTBY n {direction} LIMIT {offset} {count}"));
            prop_assert_eq!(page, reply(keys.len(), keys.iter().copied().skip(offset).take(count)));
            keys.reverse();
        }
    }

    /// The texts differ only after a long prefix, or before it. Empty ones stand for documents without the field, which come last.
    #[test]
    fn a_page_by_text_is_a_part_of_all_matches(
        texts in vec(select(&["", "a", "b", "é", "2026-12-24t09:12:40", "2026-12-24t09:12:41"]), 9..40),
        count in 1..5usize,
    ) {
        let mut fixture = Fixture::new("SCHEMA g TAG SORTABLE n NUMERIC");
        for (key, text) in texts.iter().enumerate() {
            fixture.set(&format!("{key:02}"), &[if text.is_empty() { ("n", "1") } else { ("g", text) }]);
        }
        for direction in ["ASC", "DESC"] {
            let page = |count| fixture.search("*", &format!("NOCONTENT SORTBY g {direction} LIMIT 0 {count}"));
            prop_assert!(page(40).starts_with(&page(count)) && page(count).split(' ').count() == 1 + count);
        }
    }

    #[test]
    fn slop_counts_the_words_between(text in vec(select(&["w", "x", "y", "z"]), 0..12), slop in 0..3usize, in_order: bool) {
        let expected = text.windows((slop + 3).min(text.len()).max(1)).any(|window| {
            let mut rest = window.iter();
            ["x", "y", "z"].iter().all(|word| if in_order { rest.any(|next| next == word) } else { window.contains(word) })
        });
        let fixture = Fixture::with("SCHEMA t TEXT", &[&text.join(" ")]);
        prop_assert_eq!(fixture.keys(&format!("(x y z)=>{{$slop: {slop}; $inorder: {in_order}}}")) == "1 a", expected);
    }

    #[test]
    fn wildcards_are_globs(pattern in r"([xy*?]|\\\*){1,5}", tag in "[xy*]{1,5}") {
        let found = Fixture::with("SCHEMA t TAG", &[&tag]).keys(&format!("@t:{{w'{pattern}'}}"));
        prop_assert_eq!(found == "1 a", glob_matches(pattern.as_bytes(), tag.as_bytes()));
    }

    #[test]
    fn an_escaped_tag_finds_itself(tag in "[!-~é]([ -~é]{0,8}[!-~é])?", dialect in 1..=2) {
        let escaped: String = tag.chars().flat_map(|c| (!c.is_alphanumeric()).then_some('\\').into_iter().chain([c])).collect();
        let fixture = Fixture::with("SCHEMA t TAG SEPARATOR \x01", &[&tag, &format!("{tag}x")]);
        prop_assert_eq!(fixture.search(&format!("@t:{{{escaped}}}"), &format!("NOCONTENT DIALECT {dialect}")), "1 a");
    }

    #[test]
    fn any_word_finds_itself_in_any_language(
        words in vec("[a-z]{1,7}|[a-zà-öİß]{1,9}|[α-ω]{2,9}|[а-я]{2,9}|[ء-ي]{2,9}|[א-תա-ֆ]{2,9}|[अ-्அ-்]{2,9}", 30),
        language in select(Vec::from_iter(LANGUAGES.split(' '))),
    ) {
        let text = words.join(" ");
        let fixture = Fixture::with(&format!("LANGUAGE {language} SCHEMA t TEXT PHONETIC dm:en"), &[&text]);
        prop_assert_eq!(fixture.keys(&text), "1 a");
    }

    #[test]
    fn highlighting_only_adds_tags(text in r"(dogs|x|the|é|[ ,\\\n]){0,40}", length in 0..5) {
        let text = format!("{text}  dog {text}");
        let fixture = Fixture::with("SCHEMA t TEXT", &[&text]);
        prop_assert_eq!(fixture.search("dog", "HIGHLIGHT TAGS # #").replace('#', ""), format!("1 a t={text}"));
        let summary = fixture.search("dog", &format!("SUMMARIZE FRAGS 99 LEN {length} HIGHLIGHT"));
        prop_assert!(summary.contains("<b>dog</b>"));
    }

    #[test]
    fn search_and_explain_refuse_the_same_texts(queries in vec(vec(select(Vec::from_iter(TOKENS.split(' '))), 0..8), 20)) {
        let fixture = combinations();
        for (at, query) in queries.iter().map(|tokens| tokens.concat()).enumerate() {
            let options = format!("PARAMS 2 v 1 LIMIT 0 0 DIALECT {}", 1 + at % 2);
            let (count, plan) = (fixture.search(&query, &options), fixture.run(explain, &query, &options));
            let agree = if count.parse::<u8>().is_ok() { plan.ends_with('\n') } else { plan == count };
            prop_assert!(agree, "{}: {} and {}", query, count, plan);
        }
    }
}
