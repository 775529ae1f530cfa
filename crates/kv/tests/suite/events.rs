//! Keyspace notifications, here and in a real Redis: what each command of `events.txt` publishes.

use bytes::Bytes;
use dstore_kv::Events;
use dstore_resp::{CommandId, CommandSpec, Reply, resolve};

use crate::redis::{Answer, RedisServer};
use crate::support::{Store, words};

const KINDS: &str = "KEAnocmSTIV";

#[test]
fn commands_tell_what_they_did_as_in_redis() {
    let server = RedisServer::start().expect("there is a redis-server to compare with");
    let (mut redis, mut listener, mut ours) = (server.connect(), server.connect(), Store::new(1_000_000));
    redis.pipeline(&[&words(&format!("config set notify-keyspace-events {KINDS}"))]);
    listener.pipeline(&[&words("psubscribe __*")]);
    ours.state.shared.events = Events::parse(KINDS.as_bytes()).expect("these are kinds");
    let mut differences = Vec::new();
    for line in include_str!("events.txt").lines() {
        redis.pipeline(&[&words(line), &words("publish __end x")]);
        let mut theirs = Vec::new();
        loop {
            let Answer::Array(Some(parts)) = listener.read() else { panic!("a message is an array") };
            let text = |at: usize| String::from_utf8_lossy(parts[at].bulk()).into_owned();
            if text(2) == "__end" {
                break;
            }
            theirs.push((text(2), text(3)));
        }
        let args = words(line);
        let spec = resolve(&args).expect("it is a command");
        let outcome = ours.log(spec, &args);
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let told: Vec<_> = outcome.messages.iter().map(|one| (text(&one.channel), text(&one.payload))).collect();
        if told != theirs {
            differences.push(format!("{line}\n  Redis {theirs:?}\n  ours  {told:?}"));
        }
    }
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
}

#[test]
fn what_expires_is_told_once_by_the_sweep_or_by_who_writes_over_it() {
    let mut store = Store::new(1_000_000);
    store.state.shared.events = Events::parse(b"Ex").expect("these are kinds");
    store.run(&words("set swept v px 10"));
    store.run(&words("set replaced v px 10"));
    store.now_ms += 20;
    let set = store.log(CommandSpec::of(CommandId::Set), &words("set replaced w"));
    let payloads: Vec<_> = set.messages.iter().map(|message| &message.payload[..]).collect();
    assert_eq!(payloads, [b"replaced"]);
    let stamp = store.next_stamp();
    let sweep = dstore_kv::sweep(&store.data, &crate::support::owner(), stamp, 0, 100).unwrap();
    let told = store.state.shared.events.messages(&sweep.happened);
    let told: Vec<_> = told.iter().map(|message| (&message.channel[..], &message.payload[..])).collect();
    assert_eq!(told, [(&b"__keyevent@0__:expired"[..], &b"swept"[..])]);
}

#[test]
fn the_events_of_a_script_are_bounded() {
    let mut store = Store::new(1_000_000);
    store.state.shared.events = Events::parse(b"KEm$").expect("these are kinds");
    let script = "local key = string.rep('k', 4000) for _ = 1, 40000 do redis.call(ARGV[1], key) end";
    let mut repeat = |name| store.log(CommandSpec::of(CommandId::Eval), &["eval", script, "0", name].map(Bytes::from));
    let outcome = repeat("get");
    assert_eq!(outcome.reply, Reply::Null);
    assert!((2000..2100).contains(&outcome.messages.len()), "two messages each for 4 MiB of keys");
    let outcome = repeat("incr");
    assert_eq!(outcome.reply, Reply::error("ERR the script has too many keyspace events; nothing was done"));
    assert!(outcome.messages.is_empty());
}

#[test]
fn the_setting_is_written_as_redis_writes_it() {
    let server = RedisServer::start().expect("there is a redis-server to compare with");
    let mut redis = server.connect();
    for text in ["", "KEA", "AKE", "g$lshzxetdKE", "Elx", "xE", "KEAmn", "zK", "m", "n", "caoVS", "AocI"] {
        let set = [Bytes::from("config"), "set".into(), "notify-keyspace-events".into(), text.into()];
        let answers = redis.pipeline(&[&set, &words("config get notify-keyspace-events")]);
        let Answer::Array(Some(pair)) = &answers[1] else { panic!("a pair") };
        assert_eq!(Events::parse(text.as_bytes()).unwrap().text().as_bytes(), &pair[1].bulk()[..], "{text}");
    }
    assert_eq!(Events::parse(b"KEq"), None);
}
