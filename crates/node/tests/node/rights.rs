//! Rights cannot be walked around: not by DSTORE's own commands, by listing names, or by reading a log.

use bytes::Bytes;
use dstore_node::SessionId;
use dstore_resp::{CommandId, CommandSpec, instead};

use crate::driver::Driver;

/// Gives the user `ann` exactly these rules, and returns a new client of it.
fn ann_with(driver: &mut Driver, rules: &str) -> SessionId {
    let (chief, ann) = (driver.connect(), driver.connect());
    assert_eq!(driver.settle(chief, &format!("ACL SETUSER ann reset on >pw {rules}")), "+OK");
    assert_eq!(driver.settle(ann, "AUTH ann pw"), "+OK");
    ann
}

/// A request for a command, with as many arguments as it needs.
fn request_for(spec: &CommandSpec) -> String {
    let mut words = Vec::from_iter(spec.full_name.split('|'));
    words.resize(spec.arity.unsigned_abs().into(), "1");
    words.join(" ")
}

#[test]
fn every_own_command_needs_the_rights_of_the_redis_commands_whose_job_it_does() {
    // The first changes only its connection, and the others have the rights of the command inside them.
    let without_job = [CommandId::KvOrder, CommandId::KvOnce, CommandId::KvAtomic];
    let driver = &mut Driver::new();
    let chief = driver.connect();
    for spec in CommandSpec::all().iter().filter(|spec| !spec.is_container() && !without_job.contains(&spec.id)) {
        let (name, needed, request) = (spec.full_name, spec.needed_rights(), request_for(spec));
        if needed.is_empty() {
            assert!(!name.starts_with("kv.") || spec.name() == "help", "the row of {name} lacks `needs(...)`");
            continue;
        }
        ann_with(driver, &format!("~* &* +{name} +{}", needed.join(" +")));
        assert_eq!(driver.settle(chief, &format!("ACL DRYRUN ann {request}")), "+OK", "{name}");
        for lacking in needed {
            let is_known = CommandSpec::lookup_full(lacking.as_bytes()).is_some_and(|it| it.needed_rights().is_empty());
            assert!(is_known || instead(lacking.as_bytes()).is_some(), "{lacking} is no command of Redis");
            let ann = ann_with(driver, &format!("~* &* +@all -{lacking}"));
            let refusal = format!("-NOPERM User ann has no permissions to run the '{name}' command");
            assert_eq!(driver.settle(ann, &request), refusal, "without {lacking}");
            assert_eq!(driver.settle(ann, &format!("KV.ONCE id {request}")), refusal, "without {lacking}");
            let called = driver.settle(ann, &format!("EVAL return(redis.call(unpack(ARGV))) 0 {request}"));
            assert!(called.contains("no permissions to run") || called.contains("not allowed from script"), "{called}");
            assert_eq!(driver.settle(ann, "MULTI"), "+OK");
            assert_eq!(driver.settle(ann, &request), refusal, "without {lacking}");
            assert!(driver.settle(ann, "EXEC").starts_with("-EXECABORT"));
        }
    }
}

#[test]
fn a_user_without_acl_and_config_cannot_give_itself_more_keys() {
    let driver = &mut Driver::new();
    let ann = ann_with(driver, "~app:* +@all -acl -config");
    for line in ["KV.USER SET  ann ~*", "KV.LOADUSERS FORCE user\tann\ton\tnopass\t~*\t+@all", "KV.SETTING maxmemory 1"]
    {
        assert!(driver.settle(ann, line).starts_with("-NOPERM"), "{line}");
    }
    assert_eq!(driver.settle(ann, "GET other"), "-NOPERM No permissions to access a key");
    // The gateway makes KV.USER of this request, which needs no further right.
    let ann = ann_with(driver, "+acl|setuser");
    assert_eq!(driver.settle(ann, "ACL SETUSER bob on"), "+OK");
}

#[test]
fn invalidations_for_prefixes_name_only_the_keys_of_the_user() {
    let driver = &mut Driver::new();
    let (ann, chief) = (ann_with(driver, "~mine:* +@all db=0"), driver.connect());
    driver.settle(ann, "HELLO 3");
    assert_eq!(driver.settle(ann, "CLIENT TRACKING ON BCAST"), "+OK");
    for line in ["SET theirs:1 v", "MSET theirs:2 v mine:1 v", "SELECT 1", "SET mine:elsewhere v"] {
        assert_eq!(driver.settle(chief, line), "+OK");
    }
    assert_eq!(driver.replies(ann), ">2 $10 invalidate *1 $6 mine:1");
}

#[test]
fn no_spelling_of_a_command_brings_a_password_into_the_slow_log_or_to_a_monitor() {
    let driver = &mut Driver::new();
    let (watcher, chief) = (driver.connect(), driver.connect());
    assert_eq!(driver.settle(chief, "ACL SETUSER u on >hidden +@all ~* &*"), "+OK");
    assert_eq!(driver.settle(chief, "CONFIG SET slowlog-log-slower-than 0"), "+OK");
    assert_eq!(driver.settle(watcher, "MONITOR"), "+OK");
    for line in [
        "HELLO 2 SETNAME auth AUTH u hidden",
        "hello 2 auth u hidden setname x AUTH u hidden",
        "HELLO 2 AUTH hidden",
        "HELLO AUTH u hidden",
        "HELLO 2 u hidden",
        "HELLO 2 SETNAME AUTH u hidden",
        "ACL DRYRUN u AUTH hidden",
        "ACL DRYRUN u HELLO 3 AUTH u hidden",
        "ACL DRYRUN u ACL SETUSER v >hidden",
        "ACL DRYRUN u ACL DRYRUN u KV.ONCE id EX 5 CONFIG SET requirepass hidden",
        "ACL DRYRUN u MIGRATE host 1 k 0 5 AUTH hidden",
        "COMMAND GETKEYS AUTH hidden",
        "COMMAND GETKEYSANDFLAGS KV.LOADUSERS hidden",
        "CONFIG SET require-pass hidden",
        "KV.SETTING requirepass hidden",
        "KV.CLUSTER INVITE hidden",
        "EVAL return(redis.pcall('command','getkeys','auth','hid'..'den')) 0",
    ] {
        driver.settle(chief, line);
        let (logged, shown) = (driver.settle(chief, "SLOWLOG GET -1"), driver.replies(watcher));
        assert!(!logged.contains("hidden") && !shown.contains("hidden"), "{line}: {logged}\n{shown}");
    }
    let logged = driver.settle(chief, "SLOWLOG GET -1");
    assert!(logged.contains("$7 SETNAME $4 auth $4 AUTH $10 (redacted) $10 (redacted)"), "{logged}");
    assert!(logged.contains("$6 DRYRUN $1 u $4 AUTH $10 (redacted)"), "{logged}");
}

#[test]
fn a_certificate_names_the_user_of_a_client_while_that_user_is_on() {
    let driver = &mut Driver::new();
    let chief = ann_with(driver, "+@all");
    for line in ["ACL SETUSER pay on ~pay:* +@all", "ACL SETUSER old off +@all", "ACL SETUSER default >secret"] {
        assert_eq!(driver.settle(chief, line), "+OK");
    }
    let [pay, old, unknown] = ["pay", "old", "unknown"].map(|name| {
        let client = driver.connect();
        driver.node.present_certificate(driver.now, client, Bytes::from(name));
        client
    });
    for client in [old, unknown] {
        assert_eq!(driver.settle(client, "ACL WHOAMI"), "-NOAUTH Authentication required.");
    }
    assert_eq!(driver.settle(chief, "ACL LOG").matches("tls-cert").count(), 2);
    for (line, reply) in [
        ("ACL WHOAMI", "$3 pay"),
        ("GET other", "-NOPERM No permissions to access a key"),
        ("AUTH ann pw", "+OK"),
        ("ACL WHOAMI", "$3 ann"),
        ("RESET", "+RESET"),
        ("ACL WHOAMI", "$3 pay"),
    ] {
        assert_eq!(driver.settle(pay, line), reply);
    }
    assert_eq!(driver.settle(chief, "ACL DELUSER pay"), ":1");
    assert_eq!(driver.closed, [pay]);
}
