//! Only the source decides what has expired, however far the import lags, and however it ends.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::process::{PATIENCE, Signal, dstore_program, until};
use dstore_testkit::requests::Random;
use dstore_testkit::seed::{number, seed};

use super::{Import, Pair, assert_has};

/// `#` becomes the number of a key, `?` a small number, `%` 1 to 5 s in milliseconds, and `@` a type.
const WRITES: &[&str] = &[
    "SET string:# ? PX %",
    "SET string:# ? KEEPTTL",
    "SETEX string:# 2 ?",
    "GETEX string:# PX %",
    "APPEND string:# ?",
    "MSETEX 2 string:# ? string:# ? PX %",
    "SETBIT string:# ? 1",
    "INCR counter:#",
    "INCRBYFLOAT counter:# 0.5",
    "PFADD log:# ? ?",
    "RPUSH list:# ? ? ?",
    "LMOVE list:# list:# LEFT RIGHT",
    "SADD set:# ? ? ?",
    "SPOP set:#",
    "SUNIONSTORE set:# set:# set:#",
    "ZADD zset:# ? ? ? ?",
    "GEOADD zset:# ? ? ?",
    "ZPOPMIN zset:#",
    "HSET hash:# ? ? ? ?",
    "HINCRBY hash:# ? 1",
    "HINCRBYFLOAT hash:# ? 0.5",
    "HSETEX hash:# PX % FIELDS 2 ? ? ? ?",
    "HPEXPIRE hash:# % FIELDS 3 ? ? ?",
    "HPEXPIRE hash:# % GT FIELDS 3 ? ? ?",
    "HGETEX hash:# EX 3600 FIELDS 2 ? ?",
    "HPERSIST hash:# FIELDS 3 ? ? ?",
    "XADD stream:# MAXLEN 10 * ? ?",
    "XGROUP CREATE stream:# group 0 MKSTREAM",
    "XREADGROUP GROUP group ? COUNT 2 STREAMS stream:# >",
    "XAUTOCLAIM stream:# group ? 0 0 COUNT 1",
    "PEXPIRE @:# %",
    "PEXPIRE @:# %",
    "PEXPIRE @:# % NX",
    "PEXPIRE @:# % GT",
    "PEXPIRE @:# % LT",
    "EXPIRE @:# 3600 XX",
    "EXPIRE @:# 3600 XX",
    "PERSIST @:#",
    "PERSIST @:#",
    "RENAME @:# @:#",
    "COPY @:# @:# DB 1 REPLACE",
    "MOVE @:# 0",
    "MULTI;INCR counter:#;PEXPIRE @:# %;EXEC",
    "EVAL return(redis.call('RESTORE',KEYS[2],%,redis.call('DUMP',KEYS[1]),'REPLACE')) 2 @:# @:#",
    "SELECT 0",
    "SELECT 1",
];
const TYPES: [&str; 8] = ["string", "counter", "log", "list", "set", "zset", "hash", "stream"];

/// Sends a random write. Fails when the connection is closed.
fn write(client: &mut Client, random: &mut Random) -> std::io::Result<()> {
    let (pattern, kind) = (random.pick(WRITES).to_string(), random.pick(&TYPES).to_string());
    let fill = |letter| match letter {
        '#' => random.below(12).to_string(),
        '?' => random.below(8).to_string(),
        '%' => (1000 + random.below(4001)).to_string(),
        '@' => kind.clone(),
        letter => String::from(letter),
    };
    for command in pattern.chars().map(fill).collect::<String>().split(';') {
        let reply = client.call(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>())?;
        assert!(
            !matches!(&reply, Reply::Error(error) if error.contains("syntax") || error.contains("unknown")),
            "{command}"
        );
    }
    Ok(())
}

/// Stops the import `stops` times while it follows, and on some seeds also while it loads or switches.
fn follow_random_load(seed: u64, stops: usize, stop: Duration) {
    let pair = Pair::new(&format!("random-{seed}"), &[], &[]);
    let (mut client, mut random) = (Client::connect(pair.redis.address(), PATIENCE).unwrap(), Random(seed));
    (0..2000).for_each(|_| write(&mut client, &mut random).unwrap());
    let writer = thread::spawn(move || {
        while (0..20).try_for_each(|_| write(&mut client, &mut random)).is_ok() {
            sleep(Duration::from_millis(50));
        }
    });
    // Without a comparison of all keys, no repair hides a fault.
    let url = pair.url();
    let mut import = pair.import(&[&url[..], "--no-compare"][..1 + (seed % 2) as usize]);
    let stand_still = |import: &super::Import| {
        import.signal(Signal::STOP);
        sleep(stop);
        import.signal(Signal::CONT);
    };
    let mut times = Random(!seed);
    import.wait_for("loading");
    if stops > 1 && times.below(2) == 0 {
        stand_still(&import);
    }
    import.wait_for("following");
    for _ in 0..stops {
        sleep(Duration::from_millis(times.below(2000)));
        stand_still(&import);
    }
    import.go_on();
    if stops > 1 && times.below(2) == 0 {
        import.wait_for("restoring deadlines");
        stand_still(&import);
    }
    import.wait_for("ready");
    let compared = pair.compare();
    import.go_on();
    let output = import.ends_with(Some(0));
    writer.join().unwrap();
    let (before_switch, _) = output.split_once("restoring deadlines").unwrap();
    assert!(!before_switch.contains("repaired") && !before_switch.contains("refused"), "{output}");
    let changes = output.lines().find(|line| line.contains("changes applied")).unwrap();
    print!("seed {seed}: {changes}, {} repairs; equal: {compared}", output.matches("repaired").count());
}

#[test]
fn a_random_load_with_short_deadlines_is_copied_exactly() {
    let (first, seeds, next) = (seed(), number("IMPORT_SEEDS", 1), AtomicUsize::new(0));
    let (stops, stop) = if seeds > 1 { (3, Duration::from_secs(10)) } else { (1, Duration::from_secs(4)) };
    thread::scope(|scope| {
        for _ in 0..5 {
            scope.spawn(|| {
                while let Some(at) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|at| *at < seeds) {
                    follow_random_load(first.wrapping_add(at as u64), stops, stop);
                }
            });
        }
    });
}

#[test]
fn a_renewal_arrives_however_late() {
    let pair = Pair::new("renewal", &[], &[]);
    let import = pair.follow();
    import.signal(Signal::STOP);
    pair.source(
        "MULTI; SET session v PX 200; SET kept v PX 200; HSETEX hash PX 200 FIELDS 3 a 1 b 2 c 3; SET gone v PX 200; \
         EXPIRE session 3600; PERSIST kept; HEXPIRE hash 3600 FIELDS 1 a; HPERSIST hash FIELDS 1 b; EXEC",
    );
    until("the first deadlines have passed", || (pair.source("GET gone; HGET hash c") == "nil nil").then_some(()));
    import.signal(Signal::CONT);
    pair.wait_applied();
    assert_eq!(pair.node("MGET session kept gone; HMGET hash a b c"), "v v nil 1 2 nil");
    let output = import.switch();
    assert!(!output.contains("repaired"), "{output}");
    pair.compare();
}

#[test]
fn deadlines_are_restored_however_an_import_ends() {
    let pair = Pair::new("ended", &[], &[]);
    let postponed = || {
        let import = pair.follow();
        pair.source("SET key v EX 3600; HSETEX hash EX 3600 FIELDS 1 f v");
        pair.wait_applied();
        assert_ne!(pair.node("PEXPIRETIME key"), pair.source("PEXPIRETIME key"));
        import
    };
    // A terminal that closes sends SIGHUP twice.
    for signals in [&[Signal::TERM][..], &[Signal::HUP, Signal::HUP], &[Signal::USR2]] {
        let import = postponed();
        signals.iter().for_each(|signal| import.signal(*signal));
        assert_has(&import.ends_with(None), "restoring deadlines");
        pair.compare();
    }

    drop(postponed());
    pair.import(&["--restore-deadlines"]).ends_with(Some(0));
    pair.compare();

    pair.node("FLUSHALL");
    drop(postponed());
    assert_has(&pair.follow().switch(), "continuing");
    pair.compare();
}

#[test]
fn an_import_under_nohup_outlives_its_terminal() {
    let pair = Pair::new("nohup", &[], &[]);
    pair.source("SET key v EX 3600");
    let mut command = Command::new("nohup");
    command.arg(dstore_program()).args(["import", &pair.url(), "--connect", &pair.cluster.address(0).to_string()]);
    let mut import = Import::spawn(command, Stdio::null(), &pair.scratch);
    import.wait_for("following");
    import.signal(Signal::HUP);
    pair.wait_applied();
    import.switch();
}
