//! A script's result depends on its input alone, and the limits let through what Redis does in a few seconds.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::collections::BTreeSet;

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::process::{Dstore, PATIENCE};
use dstore_testkit::scratch::Scratch;

/// Too long for the event loop: what follows runs on another thread.
const ELSEWHERE: &str = "for i = 1, 3e6 do end";

fn with_node<R>(name: &str, test: impl FnOnce(&mut dyn FnMut(&[&str]) -> Reply) -> R) -> R {
    let scratch = Scratch::new(name);
    let node = Dstore::on(&scratch.directory("data")).start(&scratch).unwrap();
    // A million calls take half a minute of processor time in a build for tests.
    let mut client = Client::connect(node.address(), 5 * PATIENCE).unwrap();
    test(&mut |words| client.call(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()).unwrap())
}

#[test]
fn json_is_that_of_redis_on_every_thread() {
    let document = r#"{"name":"a","id":2,"email":"e","age":4,"city":"c"}"#;
    let of_redis = Reply::Bulk(br#"{"name":"a","id":2,"city":"c","age":4,"email":"e"}"#.to_vec());
    with_node("script-json", |call| {
        for round in 0..100 {
            let script =
                format!("{} return cjson.encode(cjson.decode(ARGV[1]))", if round % 10 == 0 { ELSEWHERE } else { "" });
            assert_eq!(call(&["EVAL", &script, "0", document]), of_redis);
        }
    });
}

#[test]
fn objects_have_the_same_names_after_every_start() {
    let script = "return {tostring({}), tostring(redis.call)}";
    let first = with_node("script-names", |call| call(&["EVAL", script, "0"]));
    assert_eq!(with_node("script-names-again", |call| call(&["EVAL", &format!("{ELSEWHERE} {script}"), "0"])), first);
}

#[test]
fn every_run_draws_other_random_numbers() {
    let script = "return {math.random(1000000000), math.random(1000000000)}";
    with_node("script-random", |call| {
        let library = format!(
            "#!lua name=a\nredis.register_function{{function_name='f', flags={{'no-writes'}}, callback=function() {script} end}}"
        );
        call(&["FUNCTION", "LOAD", &library]);
        for (command, what) in [("EVAL", script), ("EVAL_RO", script), ("FCALL", "f"), ("FCALL_RO", "f")] {
            let drawn: BTreeSet<String> = (0..50).map(|_| format!("{:?}", call(&[command, what, "0"]))).collect();
            assert_eq!(drawn.len(), 50, "{command}");
        }
    });
}

#[test]
fn a_script_scans_and_deletes_thousands_of_keys() {
    with_node("script-scan", |call| {
        call(&["EVAL", "for i = 1, 5000 do redis.call('SET', 'key:' .. i, i) end", "0"]);
        let script = "local at, n = '0', 0 repeat local found = redis.call('SCAN', at) at = found[1] \
            for _, key in ipairs(found[2]) do n = n + redis.call('DEL', key) end until at == '0' return n";
        assert_eq!(call(&["EVAL", script, "0"]), Reply::Integer(5000));
        assert_eq!(call(&["DBSIZE"]), Reply::Integer(0));
    });
}

#[test]
fn a_script_splits_a_long_argument() {
    with_node("script-split", |call| {
        for split in [
            "for _ in ARGV[1]:gmatch('[^,]+') do",
            "local at = 0 while at < #ARGV[1] do at = ARGV[1]:find(',', at + 1, true)",
        ] {
            let script = format!("local n = 0 {split} n = n + 1 end return n");
            assert_eq!(call(&["EVAL", &script, "0", &"abcdef,".repeat(20_000)]), Reply::Integer(20_000));
        }
    });
}

#[test]
fn a_script_adds_a_million_members() {
    with_node("script-million", |call| {
        let script = "for i = 1, 1000000 do redis.call('SADD', KEYS[1], i) end return redis.call('SCARD', KEYS[1])";
        assert_eq!(call(&["EVAL", script, "1", "s"]), Reply::Integer(1_000_000));
        assert_eq!(call(&["SISMEMBER", "s", "777777"]), Reply::Integer(1));
    });
}
