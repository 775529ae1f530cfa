//! Random users with random rules, here and in a real Redis 8.8: what ACL SETUSER answers, and whether a user may run random requests.
//!
//! The rules as we describe them are given to a second user there, who must have the same rights.
//!
//! Rules about databases are compared with a real Valkey 9.1, since Redis has none.
//!
//! `DIFFERENTIAL=n` tries that many users, `DSTORE_SEED=n` repeats a run.

#![allow(clippy::unwrap_used)] // tests fail by panicking

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_acl::{User, dry_run};
use dstore_resp::{Categories, CommandSpec, ProtocolVersion, encode};
use dstore_testkit::client::{Client, Reply, pack};
use dstore_testkit::process::{PATIENCE, start_redis_like};
use dstore_testkit::python::{oracle, requirements, valkey_server};
use dstore_testkit::requests::Random;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;

/// Users in an ordinary test run, and requests for each.
const USERS: u64 = 200;
const REQUESTS: u64 = 100;

const PATTERNS: [&str; 9] = ["*", "a", "a*", "b?", "[ab]x", "key:*", "", "ab", "\\*"];
const NAMES: [&str; 9] = ["a", "ab", "b", "bx", "ax", "key:1", "*", "", "other"];
const WORDS: [&str; 18] = [
    "a", "ab", "b", "bx", "key:1", "other", "1", "2", "0", "3", "GET", "STORE", "STREAMS", "BY", "COUNT", "LIMIT",
    "AND", "x*",
];

/// The commands that Redis has too, outside its modules.
fn commands() -> Vec<&'static CommandSpec> {
    let others = ["kv.", "sentinel", "commandlog", "delifeq", "client|capa", "client|maint", "script|show"];
    CommandSpec::all()
        .iter()
        .filter(|spec| spec.module().is_none() && !others.iter().any(|start| spec.full_name.starts_with(start)))
        .collect()
}

fn rule(random: &mut Random, commands: &[&CommandSpec]) -> String {
    let sign = random.pick(&["+", "-"]).to_owned();
    let command = commands[random.below(commands.len() as u64) as usize].full_name;
    let of_modules = ["json", "search", "bloom", "cuckoo", "cms", "topk", "tdigest", "timeseries"];
    let categories: Vec<&str> = Categories::all_names().filter(|name| !of_modules.contains(name)).collect();
    match random.below(16) {
        0..=4 => sign + "@" + random.pick(&categories),
        5..=7 => sign + command,
        8 => sign + "@all",
        9 | 10 => format!("~{}", random.pick(&PATTERNS)),
        11 => format!("%{}~{}", random.pick(&["R", "W", "rw", "WR", "", "RR", "x"]), random.pick(&PATTERNS)),
        12 => format!("&{}", random.pick(&PATTERNS)),
        13 => random
            .pick(&["resetkeys", "allkeys", "resetchannels", "allchannels", "nocommands", "reset", "clearselectors"])
            .to_owned(),
        14 => format!("+{command}|{}", random.pick(&WORDS)),
        _ => {
            let inner: Vec<String> = (0..random.below(4)).map(|_| rule(random, commands)).collect();
            format!("({})", inner.join(" "))
        }
    }
}

fn request(random: &mut Random, commands: &[&CommandSpec]) -> Vec<Bytes> {
    let spec = commands[random.below(commands.len() as u64) as usize];
    let mut args: Vec<Bytes> = spec.full_name.split('|').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    // Of a request with other options, Redis takes as keys what stands behind STREAMS. Such a request reads nothing.
    if let "xread" | "xreadgroup" = spec.full_name {
        let group = if spec.full_name == "xread" { &[][..] } else { &["GROUP", "g", "c"] };
        let (first, second) = (random.pick(&NAMES), random.pick(&NAMES));
        let rest = group.iter().copied().chain(["STREAMS", first, second, "0", "0"]);
        args.extend(rest.map(|word| Bytes::copy_from_slice(word.as_bytes())));
        return args;
    }
    // Redis lets everybody run a PFMERGE without sources, whatever its destination.
    let least = if spec.full_name == "pfmerge" { 3 } else { usize::from(spec.arity.unsigned_abs()) };
    let more = if spec.arity < 0 { random.below(5) as usize } else { 0 };
    while args.len() < least + more {
        let pool = if random.one_in(2) { &NAMES[..] } else { &WORDS };
        args.push(Bytes::copy_from_slice(random.pick(pool).as_bytes()));
    }
    // In a request with a wrong number of keys, Redis sees no keys at all. Here those that are certain are checked.
    for counted in spec.keys.iter().filter(|keys| keys.is_counted) {
        let at = usize::from(counted.first);
        args[at] = Bytes::from(((args.len() - at - 1) / usize::from(counted.step)).to_string());
    }
    args
}

/// Sends requests at once, and reads all replies.
fn ask(redis: &mut Client, requests: &[Vec<Bytes>]) -> Vec<Reply> {
    let mut bytes = Vec::new();
    for request in requests {
        pack(&mut bytes, &request.iter().map(|arg| &arg[..]).collect::<Vec<_>>());
    }
    redis.send(&bytes).unwrap();
    requests.iter().map(|_| redis.receive().unwrap()).collect()
}

fn words(first: &[&str], rest: &[Bytes]) -> Vec<Bytes> {
    first.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).chain(rest.iter().cloned()).collect()
}

/// What a client would read of our reply.
fn read(reply: &dstore_resp::Reply) -> Reply {
    let mut bytes = Vec::new();
    encode(reply, ProtocolVersion::Resp2, &mut bytes);
    let text = |from: usize| String::from_utf8(bytes[from..bytes.len() - 2].to_vec()).unwrap();
    match bytes[0] {
        b'+' => Reply::Simple(text(1)),
        b'-' => Reply::Error(text(1)),
        _ => Reply::Bulk(text(text(1).find('\n').unwrap() + 2).into_bytes()),
    }
}

fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        other => format!("{other:?}"),
    }
}

#[test]
fn users_have_the_rights_that_redis_gives_them() {
    let scratch = Scratch::new("acl");
    let server = start_redis_like(&oracle(), &scratch, scratch.path(), &["--save", ""]);
    let mut redis = Client::connect(server.address(), PATIENCE).unwrap();
    let (mut random, commands) = (Random(seed()), commands());
    let users = std::env::var("DIFFERENTIAL").map_or(USERS, |count| count.parse().unwrap());
    let (mut allowed, mut refused, mut differing) = (0, 0, BTreeMap::new());
    for _ in 0..users {
        let mut user = User::new(Bytes::from_static(b"u"));
        ask(&mut redis, &[words(&["ACL", "DELUSER", "u", "v"], &[]), words(&["ACL", "SETUSER", "u"], &[])]);
        for _ in 0..1 + random.below(8) {
            let rule = Bytes::from(rule(&mut random, &commands));
            let theirs = ask(&mut redis, &[words(&["ACL", "SETUSER", "u"], std::slice::from_ref(&rule))]).remove(0);
            let ours = match user.apply_all(std::slice::from_ref(&rule), false) {
                Ok(()) => Reply::Simple("OK".to_owned()),
                Err(why) => Reply::Error(format!("ERR {why}")),
            };
            assert_eq!(ours, theirs, "{rule:?} for {user:?}");
        }
        let line = user.line();
        let modifiers: Vec<Bytes> = line.split(|byte| *byte == b' ').skip(2).map(Bytes::copy_from_slice).collect();
        let copied = ask(&mut redis, &[words(&["ACL", "SETUSER", "v"], &modifiers)]).remove(0);
        assert_eq!(copied, Reply::Simple("OK".to_owned()), "{line:?}");
        for _ in 0..REQUESTS {
            let request = request(&mut random, &commands);
            let [theirs, copy] = ["u", "v"].map(|name| words(&["ACL", "DRYRUN", name], &request));
            let theirs = ask(&mut redis, &[theirs, copy]);
            let ours = read(&dry_run(user.name(), Some(&user), &request, 0));
            let same = theirs[0] == ours && shown(&theirs[1]).replace("User v", "User u") == shown(&ours);
            if !same {
                let what = format!("{request:?} for {line:?}: {}, in Redis {}", shown(&ours), shown(&theirs[0]));
                differing.insert(request[0].clone(), what);
            }
            if ours == Reply::Simple("OK".to_owned()) { allowed += 1 } else { refused += 1 }
        }
    }
    assert!(differing.is_empty(), "an example for each command: {differing:#?}");
    assert!(allowed > users && refused > users, "{allowed} requests were allowed and {refused} refused");
}

fn database_rules(random: &mut Random) -> String {
    let databases = [
        "db=0",
        "db=1",
        "DB=2,1,1",
        "db=0,3",
        "db=01,+2,16",
        "db=0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15",
        "alldbs",
        "resetdbs",
    ];
    let commands = random.pick(&["+@all", "+@all", "-@all", "+@all -select", "-@all +get"]);
    format!("{} {} {commands}", random.pick(&["~*", "~a*"]), random.pick(&databases))
}

fn split(line: &str) -> Vec<Bytes> {
    words(&Vec::from_iter(line.split(' ')), &[])
}

/// The values of the fields `databases` in a reply of ACL GETUSER, from its RESP2 text.
fn databases_in(text: &str) -> Vec<&str> {
    text.split("databases\r\n").skip(1).map(|rest| rest.split("\r\n").nth(1).unwrap()).collect()
}

/// The same from a reply that a client has read.
fn their_databases(reply: &Reply) -> Vec<String> {
    let Reply::Array(items) = reply else { return Vec::new() };
    let own = items.windows(2).filter(|pair| shown(&pair[0]) == "databases").map(|pair| shown(&pair[1]));
    own.chain(items.iter().flat_map(their_databases)).collect()
}

#[test]
fn users_have_the_databases_that_valkey_gives_them() {
    let scratch = Scratch::new("acl-databases");
    let server = start_redis_like(&valkey_server(&requirements()), &scratch, scratch.path(), &["--save", ""]);
    let mut valkey = Client::connect(server.address(), PATIENCE).unwrap();
    for rule in
        ["db=", "db=1,", "db=,1", "db=1,,2", "db=x", "db=-1", "db=2147483648", "db=99999999999999999999", "(db=)"]
    {
        let theirs = ask(&mut valkey, &[words(&["ACL", "SETUSER", "u", rule], &[])]).remove(0);
        let why = User::new(Bytes::from_static(b"u")).apply_all(&split(rule), false).unwrap_err();
        assert_eq!(Reply::Error(format!("ERR {why}")), theirs);
    }
    let (mut random, commands) = (Random(seed()), commands());
    let naming =
        ["SELECT 1", "SELECT 0", "SELECT 16", "SELECT x", "SWAPDB 1 2", "SWAPDB 0 3", "SWAPDB 0 x", "FLUSHALL"];
    let transfers = ["MOVE a 1", "MOVE a 3", "MOVE a 99", "COPY a ab", "COPY a ab DB 2", "COPY a ab DB 0 REPLACE"];
    let (mut refused, mut differing) = (0, BTreeMap::new());
    for _ in 0..USERS {
        let (mut rules, db) = (format!("reset &* {}", database_rules(&mut random)), random.below(4) as u8);
        let has_selector = random.one_in(2);
        if has_selector {
            rules += &format!(" (&* {})", database_rules(&mut random));
        }
        let mut user = User::new(Bytes::from_static(b"u"));
        user.apply_all(&split(&rules), false).unwrap();
        let setup =
            [&format!("ACL SETUSER u {rules}"), &format!("SELECT {db}"), "ACL GETUSER u", "ACL LIST"].map(split);
        let told = ask(&mut valkey, &setup);
        let (theirs, mut described) = (their_databases(&told[2]), Vec::new());
        encode(&user.describe(), ProtocolVersion::Resp2, &mut described);
        let ours = databases_in(str::from_utf8(&described).unwrap());
        if theirs.iter().all(|databases| databases == "alldbs") {
            assert!(!theirs.is_empty() && ours.is_empty(), "{rules}");
        } else {
            assert_eq!(ours, theirs, "{rules}");
            assert!(
                matches!(&told[3], Reply::Array(lines) if lines.contains(&Reply::Bulk(user.line().to_vec()))),
                "{rules}"
            );
        }
        let mut requests = Vec::from_iter((0..REQUESTS).map(|_| request(&mut random, &commands)));
        // Valkey does not check the source of MOVE and COPY, so they are compared only where the source is allowed.
        requests.retain(|request| request[0] != "move" && request[0] != "copy");
        let has_source = !has_selector
            && !shown(&read(&dry_run(user.name(), Some(&user), &split("GET a"), db))).contains("database");
        requests.extend(naming.iter().chain(transfers.iter().filter(|_| has_source)).map(|line| split(line)));
        let questions = Vec::from_iter(requests.iter().map(|request| words(&["ACL", "DRYRUN", "u"], request)));
        for (request, theirs) in requests.iter().zip(ask(&mut valkey, &questions)) {
            let (ours, theirs) = (shown(&read(&dry_run(user.name(), Some(&user), request, db))), shown(&theirs));
            let is_about_databases = ours.contains("access database") || theirs.contains("access database");
            refused += u64::from(is_about_databases);
            // An error means that Valkey lacks the command, or this form of it.
            if is_about_databases && ours != theirs && !theirs.starts_with("Error") {
                differing
                    .insert(request[0].clone(), format!("{request:?} in {db} for {rules}: {ours}, in Valkey {theirs}"));
            }
        }
    }
    assert!(differing.is_empty(), "an example for each command: {differing:#?}");
    assert!(refused > USERS, "only {refused} requests were refused for their database");
}
