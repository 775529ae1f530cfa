//! Indexes whose documents lie in several ranges.

use super::*;

const RED: &str = "FT.SEARCH all @color:{red} NOCONTENT SORTBY n";

fn indexed() -> Cluster {
    let mut cluster = cut_cluster();
    run(&mut cluster, 1, "HSET a color red n 1; HSET k color blue n 2; HSET z color red n 3; SET m red");
    assert_eq!(run(&mut cluster, 3, "FT.CREATE all SCHEMA color TAG n NUMERIC"), "+OK");
    cluster
}

#[test]
fn a_search_sees_the_changes_of_its_multi_or_script_and_no_expired_document() {
    let cluster = &mut indexed();
    (1..=3).for_each(|node| assert_eq!(run(cluster, node, RED), "*3 :2 $1 a $1 z"));
    assert_eq!(run(cluster, 3, &format!("MULTI; HSET k color red; DEL a; {RED}; EXEC")), "*3 :0 :1 *3 :2 $1 k $1 z");
    let script = "redis.call('rename','z','b')return(redis.call('ft.search','all','@n:[3\\0323]','nocontent'))";
    assert_eq!(run(cluster, 3, &format!("EVAL {script} 1 z")), "*2 :1 $1 b");
    run(cluster, 3, "PEXPIRE b 200; HPEXPIRE k 200 FIELDS 2 color n");
    cluster.pass(21);
    assert_eq!(run(cluster, 3, "FT.SEARCH all *"), "*1 :0");
}

#[test]
fn replies_have_the_shape_of_the_protocol_that_reads_them() {
    let cluster = &mut indexed();
    assert_eq!(run(cluster, 3, "JSON.SET b $ 1; JSON.SET y $ 1; JSON.NUMINCRBY y $ 1"), "$3 [2]");
    assert_eq!(run(cluster, 3, "HELLO 3; JSON.NUMINCRBY y $ 1"), "*1 :3");
    assert_eq!(run(cluster, 3, "HELLO 3; JSON.TYPE y; JSON.TYPE b; JSON.TYPE y"), "*1 $7 integer");
    assert!(run(cluster, 3, &format!("HELLO 3; {RED}")).starts_with('%'));
    let call = "return(redis.call('json.numincrby','y','$',0)) 1 y";
    let lines = format!("HELLO 3; MULTI; EVAL redis.setresp(3){call}; EVAL {call}; JSON.NUMINCRBY b $ 0; EXEC");
    assert_eq!(run(cluster, 3, &lines), "*3 *1 :3 $3 [3] *1 :1");
}

#[test]
fn a_user_finds_and_counts_only_its_own_keys_and_changes_only_its_own_indexes() {
    let cluster = &mut indexed();
    run(cluster, 1, "FT.ALIASADD main all; ACL SETUSER ann on nopass +@all -config ~z* (+get ~a)");
    let mut as_ann = |lines: &str| run(cluster, 3, &format!("AUTH ann any; {lines}"));
    assert_eq!(as_ann(RED), "*2 :1 $1 z");
    assert_eq!(as_ann("FT.SEARCH all * INKEYS 1 a"), "*1 :0");
    assert_eq!(as_ann("MULTI; FT.TAGVALS all color; EXEC"), "*1 *1 $3 red");
    assert_eq!(as_ann("EVAL return(redis.call('ft.search','all','*','limit',0,0)) 0"), "*1 :1");
    assert_eq!(as_ann("FT.CREATE own PREFIX 1 z SCHEMA n NUMERIC"), "+OK");
    for refused in [
        "FT.DROPINDEX all",
        "FT.ALTER main SCHEMA ADD m TAG",
        "FT.ALIASUPDATE main own",
        "FT.ALIASDEL main",
        "FT.CONFIG SET DEFAULT_DIALECT 2",
        "FT.CREATE wide SCHEMA n NUMERIC",
    ] {
        assert!(as_ann(refused).starts_with("-NOPERM"), "{refused}");
    }
    assert_eq!(as_ann("FT.DROPINDEX own DD; DBSIZE"), ":3");
}

#[test]
fn a_user_learns_and_changes_no_name_or_term_of_another() {
    let cluster = &mut indexed();
    for (owner, word) in [("mine", "cat"), ("theirs", "hidden")] {
        let lines = [
            format!("FT.CREATE {owner} PREFIX 1 {owner}: SCHEMA t TEXT; FT.ALIASADD {owner}-alias {owner}"),
            format!("HSET {owner}:1 t {word} color {word}; FT.SYNUPDATE {owner} group {word}"),
            format!("FT.DICTADD {owner}:words {word}; TS.CREATE {owner}:load LABELS kind load"),
        ];
        run(cluster, 1, &lines.join("; "));
    }
    run(cluster, 1, "FT.ALTER all SCHEMA ADD t TEXT; FT.DICTADD shared dog");
    run(cluster, 1, "ACL SETUSER ann on nopass +@all ~mine:* %R~shared");
    let mut as_ann = |lines: &str| run(cluster, 3, &format!("AUTH ann any; {lines}"));
    for (line, own) in [
        ("KEYS *", "*2 $6 mine:1 $9 mine:load"),
        ("SCAN 0 COUNT 100", "*2 $1 0 *2 $6 mine:1 $9 mine:load"),
        ("TS.QUERYINDEX kind=load", "*1 $9 mine:load"),
        ("FT._LIST", "*2 +all +mine"),
        ("FT._LIST _OTHERS", "*2 *2 $10 mine-alias $4 mine *2 $10 mine:words $6 shared"),
        ("FT.DICTDUMP mine:words", "*1 $3 cat"),
        ("FT.DICTDUMP shared", "*1 $3 dog"),
        ("FT.SYNDUMP mine", "*2 $3 cat *1 $5 group"),
        ("FT.TAGVALS all color", "*1 $3 cat"),
        ("FT.SPELLCHECK all hiddem", "*1 *3 +TERM $6 hiddem *0"),
    ] {
        assert_eq!(as_ann(line), own, "{line}");
        assert_eq!(as_ann(&format!("MULTI; {line}; EXEC")), format!("*1 {own}"), "{line}");
        let called = as_ann(&format!("EVAL return(redis.call(unpack(ARGV))) 0 {line}"));
        assert!(
            called.starts_with('*') && !called.contains("theirs") && !called.contains("hidden"),
            "{line}: {called}"
        );
    }
    for line in [
        "RANDOMKEY",
        "TS.MGET FILTER kind=load",
        "FT.INFO theirs",
        "FT.INFO theirs-alias",
        "FT.EXPLAIN theirs x",
        "FT.SYNDUMP theirs",
        "FT.SYNDUMP all",
        "FT.DICTDUMP theirs:words",
        "FT.DICTDEL theirs:words hidden",
        "FT.DICTADD shared x",
        "FT.SPELLCHECK mine hiddem TERMS INCLUDE theirs:words",
    ] {
        assert!(as_ann(line).starts_with("-NOPERM"), "{line}");
    }
    assert_eq!(as_ann("FT.DICTDEL mine:words cat"), ":1");
}

#[test]
fn indexes_and_aliases_outlast_restarts_and_splits_but_not_a_flush() {
    let cluster = &mut indexed();
    cluster.flush();
    run(cluster, 2, "FT.ALIASADD main all; SELECT 1; FLUSHDB");
    split(cluster, "d");
    cluster.restart(2, "two:1", false);
    cluster.back(2);
    cluster.pass(3 * ELECTION_TIMEOUT);
    assert_eq!(run(cluster, 2, "FT.SEARCH main * LIMIT 0 0"), "*1 :3");
    assert_eq!(run(cluster, 2, "SELECT 1; FT.SEARCH main *"), "-main: no such index");
    assert_eq!(run(cluster, 3, "FLUSHDB; FT._LIST"), "*0");
    assert_eq!(run(cluster, 1, "FT.CREATE all SCHEMA n NUMERIC; FT.SEARCH main *"), "-main: no such index");
    assert_eq!(run(cluster, 1, "FT.ALIASADD main all; FT.DROPINDEX main; FT.ALIASDEL main"), "-Alias does not exist");
}

#[test]
fn a_search_needs_only_the_ranges_of_its_prefixes_and_is_never_partial() {
    let cluster = &mut indexed();
    silence_range_4(cluster);
    cluster.pass(1000);
    assert!(run(cluster, 3, RED).starts_with("-NOQUORUM"));
    assert_eq!(run(cluster, 3, "FT.CREATE some PREFIX 3 k a a1 SCHEMA n NUMERIC; FT.SEARCH some * LIMIT 0 0"), "*1 :2");
}

#[test]
fn a_cursor_shows_one_moment_to_its_user_until_it_is_idle() {
    let cluster = &mut indexed();
    run(cluster, 1, "ACL SETUSER ann on nopass +@all ~*");
    let aggregate = "FT.AGGREGATE all * SORTBY 1 @n WITHCURSOR COUNT 2 MAXIDLE 2000";
    let [first, idle, resp3] = ["", "", "HELLO 3; "].map(|hello| {
        let reply = run(cluster, 3, &format!("{hello}{aggregate}"));
        assert_eq!(reply.matches("$1 n").count(), 2, "{reply}");
        format!("FT.CURSOR READ all {}", reply.rsplit_once(':').unwrap().1)
    });
    run(cluster, 1, "DEL z");
    assert_eq!(run(cluster, 3, &format!("AUTH ann any; {first}")), "-Cursor not found");
    assert_eq!(run(cluster, 2, &first), "-Cursor not found");
    assert_eq!(run(cluster, 3, &first), "*2 *2 :3 *2 $1 n $1 3 :0");
    assert_eq!(run(cluster, 3, &first), "-Cursor not found");
    let last = run(cluster, 3, &format!("HELLO 3; {resp3}"));
    assert!(last.contains("%1 $1 n $1 3") && last.ends_with(":0"), "{last}");
    cluster.pass(200);
    assert_eq!(run(cluster, 3, &idle), "-Cursor not found");
}

#[test]
fn a_cursor_ends_with_the_rights_that_have_chosen_its_rows() {
    let cluster = &mut indexed();
    run(cluster, 1, "ACL SETUSER ann on nopass +@all ~*");
    let reply = run(cluster, 3, "AUTH ann any; FT.AGGREGATE all * LOAD 1 n WITHCURSOR COUNT 1");
    let read = format!("AUTH ann any; FT.CURSOR READ all {}", reply.rsplit_once(':').unwrap().1);
    assert!(run(cluster, 3, &read).contains("$1 n $1 2"));
    run(cluster, 1, "ACL SETUSER ann resetkeys");
    assert_eq!(run(cluster, 3, &read), "-Cursor not found");
}

#[test]
fn a_search_by_an_alias_does_not_need_the_metadata_range() {
    let cluster = &mut indexed();
    run(cluster, 1, "FT.ALIASADD main all");
    silence_metadata(cluster);
    cluster.pass(1000);
    assert_eq!(run(cluster, 3, "FT.SEARCH main * LIMIT 0 0"), "*1 :3");
}

#[test]
fn a_drop_reports_the_documents_that_it_deletes() {
    let cluster = &mut indexed();
    run(cluster, 2, "CONFIG SET notify-keyspace-events Eg; SUBSCRIBE __keyevent@0__:del");
    assert_eq!(run(cluster, 3, "FT.DROPINDEX all DD; KEYS *"), "*1 $1 m");
    assert_eq!(String::from_iter(replies(cluster, 2, 3).iter().filter_map(|event| event.chars().last())), "akz");
}

#[test]
fn dictionaries_suggestions_and_the_old_commands_work_across_ranges() {
    let cluster = &mut indexed();
    assert_eq!(run(cluster, 2, "FT.DICTADD d red; FT.DICTADD d blue"), ":1");
    assert_eq!(run(cluster, 3, "FT.SPELLCHECK all rid TERMS INCLUDE d"), "*1 *3 +TERM $3 rid *1 *2 $1 0 $3 red");
    assert_eq!(run(cluster, 3, "FT.SUGADD b Red 1; RENAME b y; FT.SUGGET y rid FUZZY"), "*1 $3 Red");
    assert_eq!(run(cluster, 3, "FT.ADD all b 1 FIELDS n 4; FT.DEL all z; FT.MGET all b z"), "*2 *2 $1 n $1 4 $-1");
    assert_eq!(run(cluster, 3, "FT.DEL none a"), "-Unknown Index name");
    assert!(run(cluster, 3, "FT.ALIASADD main all; INFO search").contains("search_number_of_indexes:1 "));
    assert_eq!(run(cluster, 3, "FLUSHALL; FT.DICTDUMP d"), "*0");
    let lines = "MULTI; HSET a n 1; FT.CREATE new SKIPINITIALSCAN SCHEMA n TAG; HSET z n 1; EXEC";
    assert_eq!(run(cluster, 3, &format!("{lines}; FT.SEARCH new * NOCONTENT")), "*2 :1 $1 z");
}

#[test]
fn the_default_dialect_holds_for_the_whole_cluster() {
    let cluster = &mut indexed();
    let query = "FT.SEARCH all @n==2 NOCONTENT";
    assert_eq!(run(cluster, 2, "FT.CONFIG SET DEFAULT_DIALECT 2"), "+OK");
    assert_eq!(run(cluster, 3, query), "*2 :1 $1 k");
    assert!(run(cluster, 3, &format!("{query} DIALECT 1")).starts_with('-'));
    assert!(run(cluster, 1, "CONFIG GET search-default-dialect").ends_with("$1 2"));
}

#[test]
fn the_example_of_the_manual_gives_its_replies() {
    let (cluster, page) = (&mut cut_cluster(), include_str!("../../../../../docs/manual/search.md"));
    let (client, example) = (cluster.connect(3), page.split("```").nth(1).unwrap());
    for exchange in example.split("\n> ").skip(1) {
        let (line, shown) = exchange.split_once('\n').unwrap();
        let parts = line.split('\'').enumerate();
        let words =
            parts.flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() });
        let now = cluster.now;
        cluster.machine(3).node.handle_request(now, client, words.map(Into::into).collect()).unwrap();
        let reply = replies(cluster, 3, 1).remove(0);
        let got = reply
            .split(' ')
            .filter(|word| !word.starts_with(['*', '$']))
            .map(|word| word.trim_start_matches([':', '+']));
        let shown = shown.split_whitespace().filter(|word| !word.ends_with(')')).map(|word| word.trim_matches('"'));
        assert_eq!(Vec::from_iter(got), Vec::from_iter(shown), "{line}");
    }
}
