//! Matches with equal scores or sort keys come in the order of their last writes.

use super::*;

/// The numbers in the keys of a reply.
fn numbers(reply: &Reply) -> String {
    let Reply::Array(keys) = reply else { panic!("{reply:?}") };
    let number =
        |key: &Reply| if let Reply::Bulk(key) = key { Some(key[1..].escape_ascii().to_string()) } else { None };
    Vec::from_iter(keys.iter().filter_map(number)).join(" ")
}

impl World {
    /// The numbers in the first keys that a search for all documents returns.
    fn order(&mut self, options: &str) -> String {
        numbers(&self.write(&format!("FT.SEARCH i * NOCONTENT {options}")))
    }

    /// The values of the field `name` in the rows of an aggregation, which must not depend on which ranges are remote.
    fn aggregated_names(&self, steps: &str) -> String {
        let request = words(&format!("FT.AGGREGATE i * LOAD 1 name {steps}"));
        let [reply, others @ ..] = [0..0, 0..1, 1..2, 0..2].map(|remote| {
            let shards = Shards::Ranges(self.leaders[remote].iter().map(|it| it.span.clone()).collect());
            Sharded { store: &self.store, shards }.reply(&request)
        });
        assert!(others.iter().all(|other| *other == reply), "{steps}: {reply:?} {others:?}");
        let Reply::Array(rows) = &reply else { panic!("{reply:?}") };
        let pairs = rows.iter().flat_map(|row| if let Reply::Map(pairs) = row { &pairs[..] } else { &[] });
        let names = pairs.filter_map(|pair| match pair {
            (Reply::Bulk(field), Reply::Bulk(name)) if field == "name" => Some(name.escape_ascii().to_string()),
            _ => None,
        });
        Vec::from_iter(names).join(" ")
    }

    /// The costs of the first page by score, and of the one by `n`.
    fn page_costs(&mut self) -> [u64; 2] {
        ["", " SORTBY n"].map(|options| self.cost(&format!("FT.SEARCH i * NOCONTENT{options}")))
    }
}

#[test]
fn ties_follow_the_last_write_in_journals_segments_and_ranges() {
    let mut world = World::new(1, 100_000);
    world.split(key::encode_prefix(0, b"d3").into(), u64::MAX);
    world.write("EVAL for\tn=0,39\tdo\tredis.call('hset','d'..n,'n',1)end 0");
    for (line, first, last) in [
        ("HSET x n 1", "0 1 2", "39 38"),
        ("HSET d0 n 1 g new", "1 2 3", "0 39"),
        ("HSET d2 other 1", "1 3 4", "2 0"),
        ("EXPIRE d3 9000", "1 4 5", "3 2"),
        ("HSET d2 other 2", "1 4 5", "2 3"),
        ("HSET d3 g new", "1 4 5", "3 2"),
    ] {
        world.write(line);
        for _ in 0..2 {
            assert_eq!([world.order("LIMIT 0 3"), world.order("SORTBY n LIMIT 0 3")], [first; 2], "{line}");
            assert_eq!(world.order("SORTBY n DESC LIMIT 0 2"), last, "{line}");
            world.rest();
        }
        assert_eq!(world.disagreements(), 0);
    }
    assert_eq!(world.order("LIMIT 5 4"), "8 9 10 11");
}

#[test]
fn ties_of_an_aggregation_follow_the_last_write_in_journals_segments_and_ranges() {
    let mut world = World::new(1, 100_000);
    world.split(key::encode_prefix(0, b"d3").into(), u64::MAX);
    world.write("EVAL for\tn=0,39\tdo\tredis.call('hset','d'..n,'n',1,'name',n)end 0");
    for (line, first, last) in [
        ("HSET x n 1", "0 1 2", "39 38 37"),
        ("HSET d0 g new", "1 2 3", "0 39 38"),
        ("HSET d2 other 1", "1 3 4", "2 0 39"),
        ("EXPIRE d3 9000", "1 4 5", "3 2 0"),
    ] {
        world.write(line);
        for _ in 0..2 {
            for steps in ["SORTBY 1 @n", "FILTER @n>0 SORTBY 1 @n", "ADDSCORES SORTBY 1 @__score"] {
                assert_eq!(world.aggregated_names(&format!("{steps} MAX 3")), first, "{line} {steps}");
            }
            for steps in ["SORTBY 2 @n", "APPLY @n+1 AS m SORTBY 2 @m", "ADDSCORES SORTBY 2 @__score"] {
                assert_eq!(world.aggregated_names(&format!("{steps} DESC MAX 3")), last, "{line} {steps}");
            }
            assert!(world.aggregated_names("SORTBY 2 @n DESC MAX 1000").starts_with(last), "{line}");
            world.rest();
        }
    }
}

#[test]
fn a_shard_lists_the_sorted_rows_that_are_too_large_once_loaded() {
    let mut world = World::new(1, 100_000);
    world.split(key::encode_prefix(0, b"d3").into(), u64::MAX);
    world.write("EVAL for\tn=0,11\tdo\tredis.call('hset','d'..n,'n',n,'name',n,'pad',('x'):rep(n*60000))end 0");
    world.rest();
    assert_eq!(world.aggregated_names("LOAD 1 pad SORTBY 2 @n DESC MAX 9"), "11 10 9 8 7 6 5 4 3");
}

#[test]
fn first_value_finds_the_oldest_write_in_journals_segments_and_ranges() {
    let mut world = World::new(1, 100_000);
    world.split(key::encode_prefix(0, b"d3").into(), u64::MAX);
    world.write("EVAL for\tn=0,39\tdo\tredis.call('hset','d'..n,'n',n%2,'name',n)end 0");
    let request = words("FT.AGGREGATE i * LOAD 1 name GROUPBY 1 @n REDUCE FIRST_VALUE 1 @name AS first");
    let row = |n: &'static str, first: &'static str| {
        Reply::Map(
            [("n", n), ("first", first)]
                .map(|(name, value)| (Reply::Bulk(name.into()), Reply::Bulk(value.into())))
                .into(),
        )
    };
    for (line, even, odd) in [
        ("HSET x n 1", "0", "1"),
        ("HSET d0 g new", "2", "1"),
        ("HSET d1 other 1", "2", "3"),
        ("EXPIRE d3 9000", "2", "5"),
        ("HSET d2 other 1", "4", "5"),
    ] {
        world.write(line);
        let expected = Reply::Array(vec![Reply::Integer(2), row("0", even), row("1", odd)]);
        for _ in 0..2 {
            for remote in [0..0, 0..1, 1..2, 0..2] {
                let shards = Shards::Ranges(world.leaders[remote.clone()].iter().map(|it| it.span.clone()).collect());
                assert_eq!(Sharded { store: &world.store, shards }.reply(&request), expected, "{line} {remote:?}");
            }
            world.rest();
        }
    }
}

#[test]
fn later_versions_cost_a_search_little() {
    let mut world = World::new(1, 1_000_000);
    world.load(0..300);
    let fresh = world.cost("FT.SEARCH i * NOCONTENT");
    for number in (0..300).rev() {
        world.write(&format!("HSET d{number} other 1"));
    }
    world.rest();
    assert_eq!(world.documents_read("*"), 0);
    assert!(world.cost("FT.SEARCH i * NOCONTENT") < 3 * fresh, "{fresh}");
}

#[test]
fn only_rows_that_can_enter_the_page_are_joined_with_later_versions() {
    let costs = |bounds: &str, also: &str| {
        let mut world = World::new(1, 10_000_000);
        world.write(&format!("EVAL for\tn={bounds}\tdo\tredis.call('hset','d'..n,'n',1){also}end 0"));
        world.rest();
        world.page_costs()
    };
    let plain = costs("1000,2999", "");
    let expiring = costs("1000,2999", "redis.call('expire','d'..n,9000)");
    // A join costs 10 for each of the 2,000 rows.
    assert!(expiring[0] < plain[0] + 10_000 && expiring[1] < plain[1] + 10_000, "{plain:?} {expiring:?}");
    let reversed = costs("2999,1000,-1", "");
    assert!(reversed[0] < plain[0] + 10_000, "{plain:?} {reversed:?}");
}

#[test]
fn all_ranges_order_ties_by_key_while_one_has_old_segments() {
    let mut world = World::of("SCHEMA n NUMERIC");
    world.split(key::encode_prefix(0, b"d3").into(), u64::MAX);
    world.write("EVAL for\tn=0,39\tdo\tredis.call('hset','d'..n,'n',1,'name',n)end 0");
    world.rest();
    for remote in [0..0, 0..1, 1..2, 0..2] {
        let spans = Vec::from_iter(world.leaders[remote.clone()].iter().map(|it| it.span.clone()));
        for (shards, first, last) in
            [(Shards::WithOld(spans.clone()), "0 1 10", "9 8 7"), (Shards::Ranges(spans), "0 1 2", "39 38 37")]
        {
            let view = Sharded { store: &world.store, shards };
            let orders = ["", " SORTBY n", " SORTBY n DESC"]
                .map(|options| numbers(&view.reply(&words(&format!("FT.SEARCH i * NOCONTENT LIMIT 0 3{options}")))));
            assert_eq!(orders, [first, first, last], "{remote:?}");
        }
    }
}
