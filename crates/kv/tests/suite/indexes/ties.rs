//! Matches with equal scores or sort keys come in the order of their last writes.

use super::*;

impl World {
    /// The numbers in the first keys that a search for all documents returns.
    fn order(&mut self, options: &str) -> String {
        let Reply::Array(keys) = self.write(&format!("FT.SEARCH i * NOCONTENT {options}")) else { panic!("{options}") };
        let number =
            |key: &Reply| if let Reply::Bulk(key) = key { Some(key[1..].escape_ascii().to_string()) } else { None };
        Vec::from_iter(keys.iter().filter_map(number)).join(" ")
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
fn ties_go_by_key_until_the_upgrade_is_final() {
    let mut world = World::of_older_format("SCHEMA n NUMERIC");
    (0..12).for_each(|number| _ = world.write(&format!("HSET d{number} n 1")));
    world.rest();
    assert_eq!(world.order("LIMIT 0 3"), "0 1 10");
    world.finalize_upgrade();
    assert_eq!([world.order("LIMIT 0 3"), world.order("SORTBY n DESC LIMIT 0 3")], ["0 1 2", "11 10 9"]);
}
