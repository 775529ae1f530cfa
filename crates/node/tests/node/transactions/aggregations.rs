//! Aggregations that run at remote ranges, and cursors whose rows are in a temporary file.

use super::shard_requests::fill;
use super::*;

const STEPS: [&str; 11] = [
    "GROUPBY 1 @t REDUCE COUNT 0 REDUCE AVG 1 @n REDUCE MIN 1 @n REDUCE MAX 1 @n REDUCE STDDEV 1 @n",
    "APPLY split(@t) AS w GROUPBY 1 @w REDUCE QUANTILE 2 @n 0.3 REDUCE TOLIST 1 @g REDUCE COUNT_DISTINCT 1 @n",
    "GROUPBY 0 REDUCE FIRST_VALUE 3 @__key BY @n REDUCE RANDOM_SAMPLE 2 @n 3",
    "LOAD 1 @__key FILTER @n<9 SORTBY 2 @n DESC LIMIT 2 7 FILTER @n!=8",
    "LOAD * SORTBY 1 @n MAX 4",
    "LOAD 1 @__key FILTER @n>40 LIMIT 30 5",
    "LOAD 1 @__key LIMIT 45 20 WITHCOUNT",
    "LOAD 1 @__key LIMIT 20 3",
    "FILTER @n>40 LIMIT 0 0",
    "LIMIT 0 60 GROUPBY 1 @g REDUCE SUM 1 @g",
    "LOAD 1 absent APPLY @absent+1",
];

/// Limits under which a shard's answer has a few rows, and nearly every cursor is spooled.
fn small_limits() -> NodeLimits {
    NodeLimits { portion_bytes_max: 3000, fetched_bytes_max: 4000, ..crate::driver::limits() }
}

fn cursor_of(page: &str) -> String {
    page.rsplit_once(':').unwrap_or_else(|| panic!("{page}")).1.to_owned()
}

#[test]
fn partial_results_merge_into_the_reply_of_one_range() {
    let (whole, mixed) = (&mut Cluster::of_one(), &mut spread::cut_cluster_with(small_limits()));
    assert_eq!(mixed.relocate(RangeId(3), 5, 3).error, "");
    let [expected, merged] = [(whole, 1), (mixed, 3)].map(|(cluster, node)| {
        fill(cluster);
        run(cluster, 1, &format!("HSET z40 p {}", "x".repeat(600_000)));
        STEPS.map(|steps| run(cluster, node, &format!("FT.AGGREGATE all dog|word1 {steps}")))
    });
    assert_eq!(expected.iter().filter(|reply| reply.starts_with('-')).count(), 1);
    assert_eq!(merged, expected);
}

#[test]
fn a_full_last_page_leaves_its_cursor_open() {
    let cluster = &mut Cluster::of_one();
    run(cluster, 1, "FT.CREATE i SCHEMA n TAG; HSET a n 1; HSET b n 2");
    let [read, deleted, short] =
        [2, 2, 3].map(|count| cursor_of(&run(cluster, 1, &format!("FT.AGGREGATE i * WITHCURSOR COUNT {count}"))));
    assert_eq!(run(cluster, 1, &format!("FT.CURSOR READ i {read}")), "*2 *1 :0 :0");
    assert_eq!(run(cluster, 1, &format!("FT.CURSOR DEL i {deleted}")), "+OK");
    assert_eq!(short, "0");
}

#[test]
fn a_cursor_pages_through_more_than_a_reply_may_hold_and_shows_one_moment() {
    let mut limits = small_limits();
    limits.commands.reply_bytes_max = 200_000;
    let mut uncut = Cluster::with_limits(limits.clone(), &[], &NODES);
    (1..=3).for_each(|node| uncut.back(node));
    uncut.pass(400);
    let follower = uncut.leader(RangeId(1)).unwrap() % 3 + 1;
    for (cluster, node, hello) in
        [(&mut uncut, follower, "HELLO 3"), (&mut spread::cut_cluster_with(limits), 3, "HELLO 2")]
    {
        let keys =
            Vec::from_iter(["a", "k", "z"].iter().flat_map(|prefix| (10..30).map(move |at| format!("{prefix}{at}"))));
        let writes = Vec::from_iter(keys.iter().map(|key| format!("HSET {key} n ={key} p {}", "x".repeat(5000))));
        run(cluster, 1, &format!("FT.CREATE i SCHEMA n TAG; {}", writes.join("; ")));
        cluster.pass(40);
        assert!(run(cluster, node, "FT.AGGREGATE i * LOAD *").contains("more memory"));
        let mut pages = vec![run(cluster, node, &format!("{hello}; FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 15"))];
        let read = format!("{hello}; FT.CURSOR READ i {}", cursor_of(&pages[0]));
        run(cluster, 1, "DEL z29; HSET k15 n changed; HSET z0 n =new");
        pages.extend((0..4).map(|_| run(cluster, node, &read)));
        for (page, keys) in pages.iter().zip(keys.chunks(15).chain([&[][..]])) {
            assert_eq!(Vec::from_iter(page.split(' ').filter_map(|word| word.strip_prefix('='))), keys);
            assert_eq!(cursor_of(page) == "0", keys.is_empty());
        }
    }
}

#[test]
fn a_read_survives_lost_blocks_but_not_the_loss_of_the_file() {
    let cluster = &mut Cluster::with_limits(small_limits(), &[], &NODES);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(400);
    let leader = cluster.leader(RangeId(1)).unwrap();
    let node = leader % 3 + 1;
    run(cluster, 1, &format!("FT.CREATE i SCHEMA n TAG; HSET a n 1; HSET b n 2 p {}", "x".repeat(5000)));
    let [queued, kept, lost] = [(); 3].map(|()| {
        format!("FT.CURSOR READ i {}", cursor_of(&run(cluster, node, "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 1")))
    });
    assert!(run(cluster, node, &format!("MULTI; {queued}; EXEC")).contains("$1 n $1 2"));
    cluster.withholds = |_, _, method, _| method == dstore_wire::spool::SPOOL_BLOCK.number;
    assert!(run(cluster, node, &kept).starts_with("-TRYAGAIN"));
    assert!(run(cluster, node, &format!("MULTI; {kept}; EXEC")).contains("outside MULTI"));
    cluster.withholds = |_, _, _, _| false;
    assert!(run(cluster, node, &kept).contains("$1 n $1 2"));
    cluster.restart(leader, NODES[leader as usize - 1].1, true);
    cluster.back(leader);
    cluster.pass(100);
    assert_eq!(run(cluster, node, &lost), "-Cursor not found");
}
