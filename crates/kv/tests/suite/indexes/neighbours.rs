//! Among equal distances, the KNN of FT.SEARCH chooses the documents with the oldest last writes.

use super::*;

const KNN: &str = "FT.SEARCH i *=>[KNN\t4\t@v\t$v\tAS\td] SORTBY d NOCONTENT DIALECT 2 PARAMS 2 v 4545";

/// Writes `d0` to `d39` in this order with equal vectors, to two ranges.
fn write_equal_vectors(world: &mut World) {
    world.split(key::encode_prefix(0, b"d3").into(), u64::MAX);
    world.write("EVAL for\tn=0,39\tdo\tredis.call('hset','d'..n,'v','5555')end 0");
}

/// Checks the neighbours with each set of ranges as the remote ones.
fn assert_neighbours(world: &World, shards: fn(Vec<Range<Bytes>>) -> Shards, keys: &str) {
    let expected =
        Reply::Array([Reply::Integer(4)].into_iter().chain(words(keys).into_iter().map(Reply::Bulk)).collect());
    for remote in [0..0, 0..1, 1..2, 0..2] {
        let shards = shards(world.leaders[remote.clone()].iter().map(|it| it.span.clone()).collect());
        assert_eq!(Sharded { store: &world.store, shards }.reply(&words(KNN)), expected, "{keys} {remote:?}");
    }
}

#[test]
fn knn_ties_follow_the_last_write_in_journals_segments_and_ranges() {
    let mut world = World::new(1, 100_000);
    write_equal_vectors(&mut world);
    for (line, keys) in [
        ("HSET x n 1", "d0 d1 d2 d3"),
        ("HSET d0 g new", "d1 d2 d3 d4"),
        ("HSET d2 other 1", "d1 d3 d4 d5"),
        ("EXPIRE d3 9000", "d1 d4 d5 d6"),
        ("HSET d39 v 4555", "d39 d1 d4 d5"),
    ] {
        world.write(line);
        assert_neighbours(&world, Shards::Ranges, keys);
        world.rest();
        assert_neighbours(&world, Shards::Ranges, keys);
    }
}

#[test]
fn knn_ties_go_by_key_in_all_ranges_while_one_has_old_segments() {
    let mut world = World::of("SCHEMA v VECTOR FLAT 6 TYPE INT8 DIM 4 DISTANCE_METRIC L2");
    write_equal_vectors(&mut world);
    world.rest();
    assert_neighbours(&world, Shards::WithOld, "d0 d1 d10 d11");
    // The coordinator meets these before it learns the order from the other range.
    world.write("EVAL for\tn=19,0,-1\tdo\tredis.call('hset','d'..n,'v','4555')end 0");
    assert_neighbours(&world, Shards::WithOld, "d0 d1 d10 d11");
    world.rest();
    assert_neighbours(&world, Shards::Ranges, "d19 d18 d17 d16");
}
