//! An error that Redis lacks discards the whole MULTI or script.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{
    Block, Caller, Cursors, DatabaseSet, Direction, Limits, Meter, Mode, Outcome, OwnError, PausedKeys, RangeState,
    ScriptOptions, Subscribers, View, ViewError, Visitor, describe_receipt,
};
use dstore_node::NodeLimits;
use dstore_range::eval::{Evaluator, Settings};
use dstore_resp::{CommandFlags, Reply, resolve};
use dstore_storage::layout::{Stamp, key};
use dstore_wire::{Command, Work};

use crate::driver::cluster::Cluster;
use crate::driver::{Driver, limits};

const NOW_MS: u64 = 1_000_000;
const DISCARDED: &str = "EXECABORT Transaction discarded because of: ";

/// No data. A command that reads the key `bug` panics.
struct Empty;

impl View for Empty {
    fn get(&self, wanted: &[u8]) -> Result<Option<Bytes>, ViewError> {
        assert!(key::encode(0, b"bug") != wanted, "the bug of this test");
        Ok(None)
    }

    fn scan(&self, _: Range<&[u8]>, _: Direction, _: &mut Visitor<'_>) -> Result<(), ViewError> {
        Ok(())
    }

    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        Ok(0)
    }
}

/// The way to one error.
struct Case {
    /// Commands that prepare the data.
    before: Vec<String>,
    /// Changes the settings afterwards.
    tune: fn(&mut Settings),
    /// A command that fails, or after `lua ` a statement that does.
    failing: String,
}

fn fails(failing: &str) -> Case {
    Case { before: Vec::new(), tune: |_| (), failing: failing.to_owned() }
}

impl Case {
    fn after(mut self, line: &str) -> Case {
        self.before.push(line.to_owned());
        self
    }

    fn with(self, tune: fn(&mut Settings)) -> Case {
        Case { tune, ..self }
    }
}

fn small_replies(settings: &mut Settings) {
    settings.limits.commands.reply_bytes_max = 2000;
}

fn full_quota(settings: &mut Settings) {
    settings.state.shared.set("maxmemory-db", b"1 1 noeviction").unwrap().unwrap();
    settings.state.full = DatabaseSet::of(1);
}

/// A new error needs its arm here.
fn case_of(error: OwnError) -> Case {
    let long = |bytes: usize| "x".repeat(bytes);
    match error {
        OwnError::Bug => fails("GET bug"),
        OwnError::Space => fails("MOVE keep 1").with(full_quota),
        OwnError::TimeAhead => fails("SET k v EX 10").with(|it| it.limits.commands.time_ahead_ms_max = 0),
        OwnError::KeySize => fails(&format!("SET {} v", long(65 << 10))),
        OwnError::ValueSize => fails("SETBIT k 4000000000 1"),
        OwnError::EntrySize => {
            fails(&format!("XADD k * a {0} b {0}", long(600))).with(|it| it.limits.commands.value_bytes_max = 1000)
        }
        OwnError::ReplySize => {
            fails("LRANGE k 0 -1").after(&format!("RPUSH k{}", " a".repeat(1000))).with(small_replies)
        }
        OwnError::PatternSize => fails(&format!("KEYS {}", long(2000))),
        OwnError::SwapSize => fails("SWAPDB 0 1").after(&format!("SET k {}", long(33 << 20))),
        OwnError::FeedCount => (1..=16)
            .fold(fails(&format!("KV.WATCH {}", long(17))), |case, len| case.after(&format!("KV.WATCH {}", long(len)))),
        OwnError::UsersSize => fails(&format!("KV.USER SET  u ~{}", long(65 << 10))),
        OwnError::Unsupported => fails("lua redis.pcall('MIGRATE', 'localhost', 1, 'keep', 0, 1)"),
        OwnError::SketchPages => {
            let items: String = (0..3900).map(|item| format!(" {item} 1")).collect();
            fails(&format!("CMS.INCRBY k{items}")).after("CMS.INITBYDIM k 400000 40")
        }
        OwnError::SketchSize => fails("CMS.INITBYDIM k 100000000 10"),
        OwnError::JsonSize => {
            fails(&format!("JSON.SET k $ \"{}\"", long(2000))).with(|it| it.limits.commands.value_bytes_max = 1000)
        }
        OwnError::JsonMemory => {
            fails("JSON.GET k").after(&format!("JSON.SET k $ \"{}\"", long(3000))).with(small_replies)
        }
        OwnError::JsonWork => {
            fails(&format!("JSON.GET k ${}", ".a".repeat(20_000))).after("JSON.SET k $ 1").with(small_replies)
        }
        OwnError::JsonPath => fails(&format!("JSON.GET k $.{}", long(65 << 10))).after("JSON.SET k $ 1"),
        OwnError::RegexSize => fails("ARGREP k - + RE ((a{255}){255}){255}").after("ARSET k 0 a"),
        OwnError::SeriesSize => fails(&format!("TS.CREATE k LABELS a {}", long(2 << 20))),
        OwnError::VectorSetSize => fails(&format!("VADD k VALUES 1 1 {}", long(65 << 10))),
        OwnError::SuggestionSize => fails(&format!("FT.SUGADD k {} 1", long(300))),
        OwnError::CatalogSize => fails(&format!("FT.DICTADD {} term", long(300))),
        OwnError::SearchRequest => fails("FT.SEARCH i * EXPLAINSCORE").after("FT.CREATE i SCHEMA t TEXT"),
        OwnError::SearchCost => fails("FT.SEARCH i *")
            .after("FT.CREATE i SCHEMA t TEXT")
            .after(&format!("HSET k t a other {}", long(3000)))
            .with(small_replies),
        OwnError::ScriptSize => fails(&format!("lua --[[{}]]", long(4 << 20))),
        OwnError::ScriptMemory => fails("lua ('x'):rep(2^30)"),
        OwnError::ScriptChanges => {
            fails("lua local value = ('x'):rep(2^20) for key = 1, 80 do redis.pcall('SET', key, value) end")
        }
        OwnError::ScriptQuestions => fails("lua redis.pcall('INFO')"),
        OwnError::PausedKey => fails("lua redis.pcall('SET', 'paused', 1)"),
        OwnError::ScriptKilled => fails("lua while true do end"),
    }
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn command(args: Vec<Bytes>) -> Command {
    Command::new(resolve(&args).unwrap(), args, 0)
}

/// A script that writes, does all to ignore the error of this case, and deletes a key.
fn script_of(case: &Case, error: OwnError) -> Command {
    let (statement, arguments) = match case.failing.strip_prefix("lua ") {
        Some(statement) => (statement, Vec::new()),
        None => ("redis.pcall(unpack(ARGV))", words(&case.failing)),
    };
    let text =
        format!("redis.call('SET', 'new', 1) pcall(function() {statement} end) return redis.call('DEL', 'keep')");
    let mut script = command([vec!["EVAL".into(), text.into(), "0".into()], arguments].concat());
    let paused = Vec::from_iter(
        (error == OwnError::PausedKey).then(|| PausedKeys { databases: Vec::new(), patterns: vec!["paused".into()] }),
    );
    let options = ScriptOptions { takes_questions: true, paused, ..Default::default() };
    let caller = Caller::new(options, &Subscribers::default());
    if error == OwnError::ScriptKilled {
        caller.kill();
    }
    script.caller = Some(Arc::new(caller));
    script
}

fn evaluate(work: &Work, data: &dyn View, settings: &Settings, step: u64) -> Outcome {
    let (mut cursors, meter) = (Cursors::new(0), Meter::new(u64::MAX));
    let mode = Mode::Write { stamp: Stamp::from_ms(NOW_MS + step), ordinal: 0 };
    Evaluator::new(NOW_MS, settings, &mut cursors, &meter).evaluate_without_watch_check(work, data, mode).unwrap()
}

fn multi(failing: Command, has_once: bool) -> Work {
    let mut commands = vec![command(words("SET new 1")), failing, command(words("DEL keep"))];
    let once =
        describe_receipt((b"user", b"id"), 60, (true, false), commands.iter().map(|it| (0, it.spec, &it.args[..])));
    commands[0].once = has_once.then(|| Arc::new(once));
    Work::Block { watched: Vec::new(), commands }
}

fn alone(mut command: Command, has_once: bool) -> Work {
    let once =
        describe_receipt((b"user", b"id"), 60, (false, false), [(0, command.spec, &command.args[..])].into_iter());
    command.once = has_once.then(|| Arc::new(once));
    Work::One(command)
}

#[test]
fn each_own_error_discards_its_command_its_multi_and_its_script() {
    let mut wrong = Vec::new();
    for &error in OwnError::ALL {
        let (case, mut data) = (case_of(error), Block::new(&Empty));
        let commands = Limits { measures_scripts: false, ..Limits::default() };
        let limits = NodeLimits { commands, ..NodeLimits::default() };
        let mut settings = Settings { limits, state: RangeState::default() };
        for (step, line) in (0..).zip(case.before.iter().map(String::as_str).chain(["SET keep 1"])) {
            let outcome = evaluate(&Work::One(command(words(line))), &data, &settings, step);
            if let Reply::Error(text) = data.take(outcome) {
                wrong.push(format!("{error:?}, step {step}: {text:?}"));
            }
        }
        (case.tune)(&mut settings);
        let plain = (!case.failing.starts_with("lua ")).then(|| command(words(&case.failing)));
        let is_for_scripts = plain.as_ref().is_none_or(|plain| !plain.spec.flags.has(CommandFlags::NOSCRIPT));
        for failing in plain.into_iter().chain(is_for_scripts.then(|| script_of(&case, error))) {
            let works = [false, true].map(|once| [alone(failing.clone(), once), multi(failing.clone(), once)]);
            for work in works.as_flattened() {
                let Outcome { reply, changes, messages, own_error, .. } = evaluate(work, &data, &settings, 100);
                let is_multi = matches!(work, Work::Block { .. });
                let says_so =
                    matches!(&reply, Reply::Error(text) if text.starts_with(DISCARDED.as_bytes()) == is_multi);
                if own_error != Some(error) || !says_so || !changes.is_empty() || !messages.is_empty() {
                    wrong.push(format!(
                        "{error:?}, {}: {own_error:?} {:.200}",
                        failing.spec.full_name,
                        format!("{reply:?}")
                    ));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Runs a test with a client at each node, with one range and with two. The test sends pipelines, and gets the last reply.
fn everywhere(test: impl Fn(&mut dyn FnMut(&str) -> String)) {
    let limits = NodeLimits { commands: Limits { reply_bytes_max: 4000, ..limits().commands }, ..limits() };
    for cuts in [&[][..], &["m"]] {
        let mut cluster = Cluster::with_limits(limits.clone(), cuts, &[(1, "one:1"), (2, "two:2"), (3, "three:3")]);
        (1..=3).for_each(|id| cluster.back(id));
        cluster.pass(300);
        for node in 1..=3 {
            let client = cluster.connect(node);
            test(&mut |lines| lines.split("; ").map(|line| cluster.request(node, client, line)).last().unwrap());
        }
    }
}

#[test]
fn a_list_that_is_too_long_to_return_stays() {
    let too_long = "ERR reply exceeds maximum allowed size (reply-bytes-max)";
    everywhere(|say| {
        say(&format!("FLUSHALL; RPUSH queue{}", " a".repeat(1000)));
        for start in ["MULTI", "MULTI; KV.ONCE id"] {
            let reply = say(&format!("{start}; SET a 1; LRANGE queue 0 -1; DEL queue; EXEC"));
            assert_eq!(reply, format!("-{DISCARDED}{too_long}"));
        }
        assert_eq!(say("MULTI; GET a; LRANGE queue 0 -1; EXEC"), format!("-{DISCARDED}{too_long}"));
        let script = "redis.call('set','a',1)redis.pcall('lrange','queue',0,-1)redis.call('del','queue')";
        let reply = say(&format!("EVAL {script} 2 a queue"));
        assert_eq!(reply, format!("-ERR not executed: the script was discarded because of: {too_long}"));
        assert_eq!([say("LLEN queue"), say("EXISTS a")], [":1000", ":0"]);
    });
}

#[test]
fn after_an_error_of_redis_the_other_commands_run() {
    everywhere(|say| {
        let reply = say("SET z text; MULTI; SET a 1; INCR z; SETRANGE z 600000000 x; DEL z; EXEC");
        assert!(reply.starts_with("*4 +OK -ERR value is not an integer") && reply.ends_with(":1"), "{reply}");
        assert_eq!(say("EVAL redis.pcall('lpush','a',1)return(redis.call('del','a')) 1 a"), ":1");
    });
}

#[test]
fn a_quota_that_refuses_a_script_drops_its_writes_to_other_databases() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.request_args(client, ["CONFIG", "SET", "maxmemory-db", "1 1 noeviction"].map(Bytes::from).to_vec());
    assert_eq!(driver.settle(client, "SET k 1"), "+OK | +OK");
    driver.pass(2000);
    let script = "redis.call('del','k')redis.call('select',1)redis.pcall('set','k',1)";
    assert!(driver.settle(client, &format!("EVAL {script} 0")).starts_with("-OOM "));
    assert_eq!(driver.settle(client, "EXISTS k"), ":1");
}

#[test]
fn a_limit_of_a_command_that_the_node_answers_discards_its_multi() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.settle(client, "SET keep 1");
    let long = "x".repeat(2000);
    let with_long_names = ["PUBLISH @ message", "SUBSCRIBE @", "CLIENT SETNAME @", "CLIENT TRACKING ON BCAST PREFIX @"];
    let prefixes = String::from_iter((1000..=2000).map(|number| format!(" PREFIX {number}")));
    let many_prefixes = format!("CLIENT TRACKING ON BCAST{prefixes}");
    let unsupported = ["DEBUG SLEEP 0", "REPLICAOF localhost 1", "CONFIG SET activedefrag yes"];
    for line in with_long_names.into_iter().chain(["HELLO 2 SETNAME @", &many_prefixes]).chain(unsupported) {
        for request in ["MULTI", &line.replace('@', &long), "DEL keep"] {
            driver.settle(client, request);
        }
        assert!(driver.settle(client, "EXEC").starts_with("-EXECABORT "), "{line}");
        assert_eq!(driver.settle(client, "EXISTS keep"), ":1", "{line}");
    }
}
