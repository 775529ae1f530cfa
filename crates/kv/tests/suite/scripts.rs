//! Scripts and functions, here and in a real Redis: the requests of `scripts.txt`, one a line. ` | ` parts arguments, `~` is a new line in one.

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use crate::redis::{RedisServer, answer_of};
use crate::support::{Store, words};

#[test]
fn scripts_do_as_in_redis() {
    let server = RedisServer::start().expect("there is a redis-server to compare with");
    let (mut redis, mut ours) = (server.connect(), Store::new(1_000_000));
    let mut differences = Vec::new();
    for line in include_str!("scripts.txt").lines() {
        let request: Vec<Bytes> = line.split(" | ").map(|arg| Bytes::from(arg.replace('~', "\n"))).collect();
        let theirs = redis.pipeline(&[&request]).remove(0);
        let reply = answer_of(&ours.run(&request), ProtocolVersion::Resp2);
        if theirs != reply {
            differences.push(format!("{line}\n  Redis {theirs:?}\n  ours  {reply:?}"));
        }
        ours.data.check(false);
    }
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
}

#[test]
fn functions_come_back_from_a_dump_of_redis_and_ours_go_there() {
    let server = RedisServer::start().expect("there is a redis-server to compare with");
    let (mut redis, mut ours) = (server.connect(), Store::new(1_000_000));
    let code = |name: &str| {
        Bytes::from(format!("#!lua name={name}\nredis.register_function('{name}', function() return '{name}' end)"))
    };
    let load = |name: &str| vec![Bytes::from("function"), Bytes::from("load"), code(name)];
    let restore = |payload: &Bytes| vec![Bytes::from("function"), Bytes::from("restore"), payload.clone()];
    redis.pipeline(&[&load("there"), &load("too")]);
    let payload = redis.pipeline(&[&words("function dump")]).remove(0).bulk().clone();
    assert_eq!(ours.run(&restore(&payload)), Reply::OK);
    assert_eq!(ours.run(&words("fcall there 0")), Reply::Bulk("there".into()));
    let Reply::Bulk(payload) = ours.run(&words("function dump")) else { panic!("a dump is a string") };
    let answers = redis.pipeline(&[&words("function flush"), &restore(&payload), &words("fcall too 0")]);
    assert_eq!(answers[2].bulk(), &Bytes::from("too"));
}

#[test]
fn a_client_that_makes_new_scripts_all_the_time_fills_nothing() {
    let mut ours = Store::new(1_000_000);
    ours.run(&[Bytes::from("script"), Bytes::from("load"), Bytes::from("return 'stays'")]);
    let before = ours.data.0.len();
    for number in 0..1_500 {
        let script = Bytes::from(format!("return {number}"));
        assert_eq!(ours.run(&[Bytes::from("eval"), script, Bytes::from("0")]), Reply::Integer(number));
    }
    assert!(ours.data.0.len() - before <= 2 * 1_000 + 1, "{} records", ours.data.0.len() - before);
    let stays = dstore_script::sha1_hex(b"return 'stays'");
    assert_eq!(ours.run(&words(&format!("evalsha {stays} 0"))), Reply::Bulk("stays".into()));
}

#[test]
fn a_script_has_as_much_memory_as_the_node_gives_it() {
    let mut ours = Store::new(1_000_000);
    let script = Bytes::from("local all = {} for i = 1, 100000 do all[i] = {i} end return #all");
    let request = [Bytes::from("eval"), script, Bytes::from("0")];
    assert_eq!(ours.run(&request), Reply::Integer(100_000));
    ours.limits.script_memory_bytes_max = 4 << 20;
    assert!(matches!(ours.run(&request), Reply::Error(text) if text.ends_with(b"not enough memory")));
}

#[test]
fn a_script_that_needs_more_memory_runs_again_with_more_and_takes_effect_once() {
    let mut ours = Store::new(1_000_000);
    let script = "redis.call('incr', 'runs') local all = {} for i = 1, 100000 do all[i] = {i} end return #all";
    let request = ["eval", script, "0"].map(Bytes::from);
    (ours.limits.script_memory_bytes_max, ours.limits.large_script_memory_bytes_max) = (1 << 20, 16 << 20);
    assert_eq!(ours.run(&request), Reply::Integer(100_000));
    ours.limits.large_script_memory_bytes_max = 5 << 20;
    assert!(matches!(ours.run(&request), Reply::Error(text) if text.ends_with(b"not enough memory")));
    assert_eq!(ours.run(&words("get runs")), Reply::Bulk("1".into()));
}

#[test]
fn loading_the_same_library_again_changes_nothing() {
    let mut store = Store::new(1_000_000);
    let changes = [1, 1, 2].map(|number| {
        let code = format!("#!lua name=same\nredis.register_function('f', function() return {number} end)");
        let args = [Bytes::from("function"), "load".into(), "replace".into(), code.into()];
        let outcome = store.log(dstore_resp::resolve(&args).unwrap(), &args);
        assert_eq!(outcome.reply, dstore_resp::Reply::Bulk("same".into()));
        !outcome.changes.is_empty()
    });
    assert_eq!(changes, [true, false, true]);
}
