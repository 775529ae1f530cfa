//! Tests of aggregations. Compatibility with Redis is covered further by the recorded replies in `tests/ecosystem/oracle`.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::budget::ScopedBudget;
use crate::memory::MemoryDocuments;

fn words(line: &str) -> Vec<Bytes> {
    line.split_whitespace().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn shown(reply: &Reply) -> String {
    let joined = |items: Vec<String>| items.join(" ");
    match reply {
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(text) => String::from_utf8_lossy(text).into(),
        Reply::Array(items) => format!("[{}]", joined(items.iter().map(shown).collect())),
        Reply::Map(pairs) => {
            format!("({})", joined(pairs.iter().map(|(name, value)| shown(name) + "=" + &shown(value)).collect()))
        }
        other => format!("{other:?}"),
    }
}

struct Shop {
    index: IndexDefinition,
    documents: MemoryDocuments,
}

impl Shop {
    fn of(hashes: impl IntoIterator<Item = impl AsRef<str>>) -> Shop {
        let mut documents = MemoryDocuments::default();
        for (number, hash) in hashes.into_iter().enumerate() {
            let pairs = words(hash.as_ref()).chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
            documents.set_hash(format!("{number:04}").as_bytes(), pairs);
        }
        Shop {
            index: IndexDefinition::create(b"shop", &words("SCHEMA name TEXT SORTABLE kind TAG price NUMERIC"))
                .unwrap(),
            documents,
        }
    }

    fn small() -> Shop {
        Shop::of([
            "name Pear kind fruit price 10",
            "name Fig kind fruit price 2.50",
            "name Plum kind fruit",
            "name Salt",
        ])
    }

    fn large() -> Shop {
        Shop::of((0..2000).map(|price| format!("kind k{} price {price}", price % 2)))
    }

    fn within(&self, line: &str, work_max: usize, bytes_max: usize) -> Result<String, Error> {
        let documents = self.documents.index_view_with_budget(&self.index, work_max, bytes_max);
        aggregate(&self.index, &words(line), ProtocolVersion::Resp2, &documents).map(|reply| shown(&reply))
    }

    fn ask(&self, line: &str) -> String {
        self.within(line, usize::MAX, usize::MAX).unwrap_or_else(|error| error.to_string())
    }
}

#[test]
fn an_error_in_a_late_row_gives_no_partial_answer() {
    for limit in ["", "LIMIT 0 3"] {
        assert!(Shop::small().ask(&format!("* {limit} APPLY @price*2")).starts_with("price: has no value"));
    }
}

#[test]
fn reducers_skip_missing_numbers() {
    let reducers =
        ["SUM 1 price AS s", "AVG 1 price AS a", "MIN 1 price AS m", "QUANTILE 2 price 1 AS q"].join(" REDUCE ");
    assert_eq!(
        Shop::small().ask(&format!("* GROUPBY 1 @kind REDUCE {reducers}")),
        "[2 (kind=Null s=nan a=nan m=inf q=nan) (kind=fruit s=12.5 a=6.25 m=2.5 q=10)]"
    );
    assert_eq!(Shop::small().ask("* GROUPBY 0 REDUCE FIRST_VALUE 3 name BY price AS f"), "[1 (f=fig)]");
}

#[test]
fn loading_all_fields_keeps_their_spelling_and_sorts_numbers_as_numbers() {
    assert_eq!(Shop::small().ask("* LOAD * SORTBY 1 @price MAX 1"), "[4 (price=2.50 name=Fig kind=fruit)]");
    assert_eq!(Shop::small().ask("* FILTER @name=='salt' LOAD *"), "[1 (name=Salt)]");
}

#[test]
fn collect_projects_sorts_and_limits_the_rows_of_a_group() {
    let collect =
        |args: &str| Shop::small().ask(&format!("* GROUPBY 0 REDUCE COLLECT {} {args} AS c", words(args).len()));
    assert_eq!(collect("FIELDS 2 @__key @kind SORTBY 1 @price LIMIT 1 1"), "[1 (c=[(__key=0000 kind=fruit)])]");
    assert_eq!(collect("FIELDS 1 @kind DISTINCT LIMIT 0 2"), "[1 (c=[(kind=fruit) ()])]");
    assert_eq!(collect("FIELDS * SORTBY 2 @price DESC LIMIT 0 1"), "[1 (c=[(price=10)])]");
}

#[test]
fn matched_terms_are_those_of_the_query_that_a_document_has() {
    let shop = Shop::of(["name pear,figs", "name plum"]);
    assert_eq!(shop.ask("fig*|pear|plum APPLY matched_terms() AS m"), "[2 (m=[figs pear]) (m=[plum])]");
    assert_eq!(shop.ask("fig*|pear APPLY matched_terms(1) AS m"), "[1 (m=[figs])]");
    assert_eq!(shop.ask("* APPLY matched_terms() AS m"), "[2 (m=Null) (m=Null)]");
}

#[test]
fn a_sample_comes_from_the_whole_group() {
    let sample = "* GROUPBY 0 REDUCE RANDOM_SAMPLE 2 price 200 AS s GROUPBY 1 @s";
    let quarters = "APPLY floor(@s/500) AS q GROUPBY 1 @q REDUCE COUNT 0 AS n FILTER @n>30&&@n<70";
    assert_eq!(Shop::large().ask(&format!("{sample} LIMIT 0 0")), "[200]");
    assert_eq!(Shop::large().ask(&format!("{sample} {quarters} LIMIT 0 0")), "[4]");
}

#[test]
fn a_limit_ends_the_search_unless_the_count_is_wanted() {
    let shop = Shop::large();
    assert_eq!(shop.within("* LOAD 1 price LIMIT 1 1", 20_000, usize::MAX).unwrap(), "[2 (price=1)]");
    assert_eq!(shop.ask("* WITHCOUNT LOAD 1 price LIMIT 1 1"), "[2000 (price=1)]");
    assert_eq!(shop.ask("* FILTER @price<7 LIMIT 0 0"), "[7]");
}

#[test]
fn memory_grows_only_with_what_a_step_keeps() {
    let shop = Shop::large();
    let fits = |line: &str| shop.within(line, usize::MAX, 20_000).is_ok();
    assert!(fits("* LOAD * APPLY upper(@kind) SORTBY 2 @price DESC MAX 3"));
    assert!(
        !fits("* LOAD 1 price") && !fits("* SORTBY 1 @price LIMIT 1999 1") && !fits("* GROUPBY 1 @price LIMIT 0 0")
    );
    for reducer in
        ["AVG 1 price", "FIRST_VALUE 4 price BY price DESC", "RANDOM_SAMPLE 2 price 5", "COLLECT 5 FIELDS * LIMIT 0 3"]
    {
        assert!(fits(&format!("* GROUPBY 1 @kind REDUCE {reducer}")), "{reducer}");
    }
    for reducer in ["COUNT_DISTINCT 1 price", "QUANTILE 2 price 0.5", "COLLECT 2 FIELDS *"] {
        assert!(!fits(&format!("* GROUPBY 1 @kind REDUCE {reducer} LIMIT 0 0")), "{reducer}");
    }
}

#[test]
fn exponential_requests_are_stopped() {
    let doubling = format!("* {}", "APPLY format('%s%s',@name,@name) AS name ".repeat(60));
    assert_eq!(Shop::small().within(&doubling, usize::MAX, 1 << 20), Err(Error::Stopped));
    let lists: String = (0..60).map(|number| format!("APPLY split('a,a') AS p{number} ")).collect();
    let keys: String = (0..60).map(|number| format!("@p{number} ")).collect();
    assert_eq!(Shop::small().within(&format!("* {lists} GROUPBY 60 {keys}"), 1 << 22, usize::MAX), Err(Error::Stopped));
}

#[test]
fn the_work_for_one_row_is_limited() {
    let shop = Shop::of(vec![format!("long {}", "x".repeat(1 << 20)); 3]);
    let lengths = |count| shop.ask(&format!("* LOAD 1 long FILTER {} LIMIT 0 0", "+strlen(@long)".repeat(count)));
    assert_eq!(lengths(400), "[3]");
    assert!(lengths(600).contains("too much work"));
    let lists: String = (0..60).map(|number| format!("APPLY split('a,a') AS p{number} ")).collect();
    let keys: String = (0..60).map(|number| format!("@p{number} ")).collect();
    assert!(shop.ask(&format!("* LOAD 1 long {lists} GROUPBY 61 @long {keys}")).contains("too much work"));
}

#[test]
fn any_budget_gives_the_whole_answer_or_none() {
    let shop = Shop::small();
    let line = "* LIMIT 0 3 APPLY upper(@name) AS big GROUPBY 1 @kind REDUCE TOLIST 1 big SORTBY 1 @kind";
    let outcomes = [Err(Error::Stopped), Ok(shop.ask(line))];
    for amount in (0..20_000).step_by(20) {
        assert!(outcomes.contains(&shop.within(line, amount, usize::MAX)));
        assert!(outcomes.contains(&shop.within(line, usize::MAX, amount)));
    }
    assert!(shop.within(line, 20_000, 20_000).is_ok());
}

#[test]
fn groupings_and_arguments_are_limited() {
    let repeated = |clause: &str, times| Shop::small().ask(&format!("* {}", clause.repeat(times)));
    assert_eq!(repeated("GROUPBY 0 ", GROUPBY_CLAUSES_MAX), "[1 ()]");
    assert!(repeated("GROUPBY 0 ", GROUPBY_CLAUSES_MAX + 1).contains("limited to"));
    assert_eq!(repeated("FILTER 1 ", AGGREGATION_ARGUMENTS_MAX / 2 - 1), "[4 () () () ()]");
    assert!(repeated("FILTER 1 ", AGGREGATION_ARGUMENTS_MAX / 2).contains("limited to"));
}

#[test]
fn a_cursor_is_one_page_with_options_for_the_caller() {
    let line = "* WITHCURSOR MAXIDLE 999999999 COUNT 2";
    assert_eq!(Shop::small().ask(line), "[[4 () () () ()] 0]");
    assert_eq!(cursor_options(&words(line)), Some(CursorOptions { count: 2, idle_ms_max: 300_000 }));
    assert_eq!(cursor_options(&words("WITHCURSOR LOAD 1 WITHCURSOR")), None);
}

#[test]
fn columns_give_the_values_of_the_documents_and_save_reading_them() {
    let long = format!("name Yam price 1e1 kind {}", "x".repeat(65));
    let hashes = Shop::of(["name Pear kind A,b price 10", "name Fig kind a price 2.50", "name fig", &long]);
    let schema =
        words("ON JSON SCHEMA $.name AS name TEXT SORTABLE $.kind AS kind TAG $.price AS price NUMERIC SORTABLE");
    let mut json =
        Shop { index: IndexDefinition::create(b"shop", &schema).unwrap(), documents: MemoryDocuments::default() };
    for text in [r#"{"name":"Fig","kind":["a"],"price":[3,1]}"#, r#"{"name":null,"kind":true,"price":2}"#, "{}"] {
        let value =
            dstore_json::Value::parse(text.as_bytes(), &ScopedBudget::new(&hashes.documents.index_view(&hashes.index)));
        json.documents.set_json(text.as_bytes(), value.unwrap());
    }
    for (steps, loads) in [
        ("GROUPBY 1 @name REDUCE COUNT 0 REDUCE SUM 1 @price", [0, 0]),
        ("LOAD 1 @__key SORTBY 2 @price DESC MAX 2", [0, 0]),
        ("FILTER exists(@price) APPLY @price*2", [0, 0]),
        ("GROUPBY 1 @kind REDUCE COUNT 0", [1, 1]),
        ("SORTBY 1 @price DIALECT 3", [0, 1]),
        ("LOAD 1 @name", [0, 1]),
    ] {
        for (shop, loads) in [&hashes, &json].into_iter().zip(loads) {
            let indexed = shop.documents.clone_with_new_segment(&shop.index, |key| key.last() == Some(&b'1'));
            let indexed = indexed.clone_with_new_segment(&shop.index, |_| true);
            let args = words(&format!("AGGREGATE QUERY * {steps}"));
            let reply = crate::commands::profile::profile(
                &shop.index,
                &args,
                ProtocolVersion::Resp2,
                &indexed.index_view(&shop.index),
            );
            let reply = shown(&reply.unwrap());
            assert!(reply[1..].starts_with(&shop.ask(&format!("* {steps}"))), "{steps}: {reply}");
            assert!(reply.contains(&format!(r#"Simple("Loader") Simple("Counter")={loads})"#)), "{steps}: {reply}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_pipeline_agrees_with_a_model(items in prop::collection::vec((0..9, -9..9), 0..40), offset in 0..4_usize, count in 1..6_usize) {
        let mut sums = BTreeMap::new();
        for (kind, price) in items.iter().filter(|(_, price)| *price != 3) {
            *sums.entry(kind).or_insert(0) += price;
        }
        let mut sums = Vec::from_iter(sums);
        sums.sort_by_key(|&(kind, sum)| (-sum, kind));
        let rows: String = sums.iter().skip(offset).take(count).map(|(kind, sum)| format!(" (kind={kind} sum={sum})")).collect();

        let shop = Shop::of(items.iter().map(|(kind, price)| format!("kind {kind} price {price}")));
        let steps = "FILTER @price!=3 GROUPBY 1 @kind REDUCE SUM 1 price AS sum SORTBY 3 @sum DESC @kind";
        prop_assert_eq!(shop.ask(&format!("* {steps} LIMIT {offset} {count}")), format!("[{}{rows}]", sums.len()));
    }
}
