//! What users may do, by their rules, and how rules are shown and stored.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use bytes::Bytes;
use dstore_acl::{Denied, User, Users, categories, dry_run, password};
use dstore_resp::{CommandSpec, Reply, resolve};

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn user(rules: &str) -> User {
    let mut user = User::new(Bytes::from_static(b"u"));
    user.apply_all(&words(rules), false).unwrap();
    user
}

fn check(user: &User, request: &str) -> Result<(), Denied> {
    let args = words(request);
    user.check(resolve(&args).unwrap(), &args, 0)
}

fn line(rules: &str) -> String {
    String::from_utf8(user(rules).line().to_vec()).unwrap()
}

fn error(rules: &str) -> String {
    User::new(Bytes::new()).apply_all(&words(rules), false).unwrap_err()
}

#[test]
fn rights_for_keys_depend_on_what_a_command_does_to_them() {
    let user = user("+@all %R~read* %W~write* ~both*");
    for (request, expected) in [
        ("GET read", Ok(())),
        ("GET write", Err(Denied::Key(1))),
        ("SET write v", Ok(())),
        ("SET write v GET", Err(Denied::Key(1))),
        ("SET both v GET", Ok(())),
        ("COPY read write", Ok(())),
        ("COPY write read", Err(Denied::Key(1))),
        ("STRLEN write", Ok(())),
        ("STRLEN other", Err(Denied::Key(1))),
        ("SORT read STORE write", Ok(())),
        ("SORT read STORE read", Err(Denied::Key(3))),
        ("EVAL x 2 both read", Err(Denied::Key(4))),
        ("XREAD STREAMS read read other 1 1 1", Err(Denied::Key(4))),
        ("BITFIELD read GET u8 0", Ok(())),
        ("BITFIELD read SET u8 0 1", Err(Denied::Key(1))),
        ("PING", Ok(())),
    ] {
        assert_eq!(check(&user, request), expected, "{request}");
    }
}

#[test]
fn a_span_of_keys_needs_a_pattern_for_all_of_them() {
    let user = user("+@all ~app:* %W~log:*");
    assert_eq!(check(&user, "KV.RANGE app:a app:z"), Ok(()));
    assert_eq!(check(&user, "KV.RANGE app:a b"), Err(Denied::Key(1)));
    assert_eq!(check(&user, "KV.RANGE log:a log:b"), Err(Denied::Key(1)));
    assert_eq!(check(&user, "KV.WATCH app:x"), Ok(()));
    assert_eq!(check(&user, "KV.WATCH app"), Err(Denied::Key(1)));
}

#[test]
fn one_selector_must_allow_all_of_a_request() {
    let user = user("+mget ~key (+mget ~key ~other)");
    assert_eq!(check(&user, "MGET key other"), Ok(()));
    assert_eq!(check(&user, "GET key"), Err(Denied::Command));
    assert_eq!(check(&user, "MGET key other third"), Err(Denied::Key(3)), "that of the selector that came furthest");
}

#[test]
fn channels_are_matched_and_patterns_are_compared() {
    let user = user("+@all resetchannels &news &log:*");
    for (request, expected) in [
        ("PUBLISH news x", Ok(())),
        ("PUBLISH other x", Err(Denied::Channel(1))),
        ("SPUBLISH other x", Err(Denied::Channel(1))),
        ("SUBSCRIBE news log:1 x", Err(Denied::Channel(3))),
        ("PSUBSCRIBE log:*", Ok(())),
        ("PSUBSCRIBE log:1", Err(Denied::Channel(1))),
        ("UNSUBSCRIBE other", Ok(())),
    ] {
        assert_eq!(check(&user, request), expected, "{request}");
    }
}

#[test]
fn commands_can_be_allowed_with_a_first_argument_only() {
    let user = user("+select|0 +@connection -client +client|id -select +select|1");
    assert_eq!(check(&user, "SELECT 1"), Ok(()));
    assert_eq!(check(&user, "SELECT 0"), Err(Denied::Command));
    assert_eq!(check(&user, "CLIENT ID"), Ok(()));
    assert_eq!(check(&user, "CLIENT LIST"), Err(Denied::Command));
    assert_eq!(check(&user, "AUTH x"), Ok(()), "always allowed");
}

#[test]
fn sort_reads_other_keys_only_for_those_who_may_read_all() {
    let refusal = |rules: &str, request: &str| {
        let args = words(request);
        user(rules).refuses_options(resolve(&args).unwrap(), &args, 0)
    };
    let denied =
        |option| Some(Reply::error(format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")));
    assert_eq!(refusal("(+sort ~l ~v*)", "SORT l BY v*"), denied("BY"));
    assert_eq!(refusal("(+sort ~l %W~*)", "SORT l GET v*"), denied("GET"));
    assert_eq!(refusal("(+sort ~l %R~*)", "SORT l BY v*"), None);
    assert_eq!(refusal("(+sort ~l)", "SORT l BY nosort"), None);
    assert_eq!(refusal("(+get %R~*) (+sort ~l)", "SORT l BY v*"), denied("BY"));
}

#[test]
fn rules_are_shown_without_what_has_no_effect() {
    for (rules, shown) in [
        ("on", "user u on resetchannels -@all"),
        ("reset", "user u off sanitize-payload resetchannels -@all"),
        ("on nopass +@all ~* &*", "user u on nopass ~* &* +@all"),
        (
            "+@all -client +client|id +client|setname",
            "user u off resetchannels +@all -client +client|id +client|setname",
        ),
        ("+memory|doctor +memory", "user u off resetchannels -@all +memory"),
        ("+@all +client|id", "user u off resetchannels +@all"),
        ("+@all -get +get", "user u off resetchannels +@all"),
        ("+GET +@READ +SELECT|0 +select|0", "user u off resetchannels -@all +get +@read +select|0"),
        ("~a %RW~* ~b", "user u off ~a %RW~* ~b resetchannels -@all"),
        ("+psync +replconf +ping -module|load", "user u off resetchannels -@all +replconf +ping"),
        ("%R~a %w~a %r~b &c &c", "user u off ~a %R~b resetchannels &c -@all"),
        ("nopass ( +get ~x) (&*)", "user u off nopass resetchannels -@all (~x resetchannels -@all +get) (&* -@all)"),
    ] {
        assert_eq!(line(rules), shown, "{rules}");
        let user = user(rules);
        assert_eq!(User::from_record(Bytes::from_static(b"u"), &user.record()), user, "{rules}");
    }
}

#[test]
fn a_record_with_unknown_commands_is_read_and_a_broken_one_gives_no_rights() {
    let read = |record: &[u8]| User::from_record(Bytes::from_static(b"u"), record);
    assert_eq!(read(b"on\n+@all\n-command.of.tomorrow"), user("on +@all"));
    assert_eq!(read(b"on\n+@all\nnonsense"), User::new(Bytes::from_static(b"u")));
}

#[test]
fn passwords_are_kept_as_hashes() {
    let mut user = user("on >one >two");
    assert!(user.accepts(b"one") && user.accepts(b"two") && !user.accepts(b"three"));
    user.apply(b"<one").unwrap();
    assert!(!user.accepts(b"one") && user.accepts(b"two"));
    user.apply(b"off").unwrap();
    assert!(!user.accepts(b"two"));
    // SHA-256 of `abc`, from the standard.
    user.apply_all(&words("on #ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"), false).unwrap();
    assert!(user.accepts(b"abc") && !user.is_open());
    user.apply(b"nopass").unwrap();
    assert!(user.accepts(b"anything") && user.is_open());
    user.apply(b"resetpass").unwrap();
    assert!(!user.accepts(b"") && !format!("{user:?}").contains("ba78"));
}

#[test]
fn mistakes_are_named_and_change_nothing() {
    let modifier = |text: &str, why: &str| format!("Error in ACL SETUSER modifier '{text}': {why}");
    for (rules, text, why) in [
        ("+@all nope", "nope", "Syntax error"),
        ("+nope", "+nope", "Unknown command or category name in ACL"),
        ("+@nope", "+@nope", "Unknown command or category name in ACL"),
        ("+config|nope", "+config|nope", "Unknown command or category name in ACL"),
        ("-select|0", "-select|0", "Unknown command or category name in ACL"),
        ("+get|", "+get|", "Syntax error"),
        ("+config|get|port", "+config|get|port", "Allowing first-arg of a subcommand is not supported"),
        ("%~x", "%~x", "Syntax error"),
        ("%RR~x", "%RR~x", "Syntax error"),
        (
            "!12",
            "!12",
            "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
        ),
        ("<x", "<x", "The password you are trying to remove from the user does not exist"),
        ("(on)", "(on)", "Syntax error"),
        ("( +get nope )", "( +get nope )", "Syntax error"),
    ] {
        assert_eq!(error(rules), modifier(text, why));
    }
    assert!(error("allkeys ~x").contains("Try 'resetkeys'") && error("&* &x").contains("Try 'resetchannels'"));
    assert_eq!(error("on ( +get"), "Unmatched parenthesis in acl selector starting at '('.");
    let mut user = user("on +get");
    let before = user.clone();
    user.apply_all(&words("off nope"), false).unwrap_err();
    assert_eq!(user, before);
}

#[test]
fn the_default_user_is_unrestricted_until_something_is_taken_away() {
    let mut user = User::default_user(None);
    assert!(user.is_unrestricted() && user.is_open());
    user.apply(b"-flushall").unwrap();
    assert!(!user.is_unrestricted());
    assert_eq!(check(&user, "FLUSHALL"), Err(Denied::Command));
    user.apply(b"+flushall").unwrap();
    assert!(user.is_unrestricted());
}

#[test]
fn an_acl_file_is_read_or_all_its_mistakes_are_told() {
    let users = Users::parse(b"user alice on +get ~a (+set ~b)\r\n\nuser default on nopass ~* &* +@all\n").unwrap();
    let lines: Vec<Bytes> = users.iter().map(|user| user.line()).collect();
    assert_eq!(
        lines,
        [
            "user alice on ~a resetchannels -@all +get (~b resetchannels -@all +set)",
            "user default on nopass ~* &* +@all"
        ]
    );
    let commented = Users::parse("\u{feff}# the shop\r\n #user bob on >old\r\nuser alice on\r\n".as_bytes()).unwrap();
    assert!(commented.get(b"alice").is_some() && commented.get(b"bob").is_none());
    let broken = b"usr x\nuser a +nope nope nope\nuser a on\nuser b (+get\n";
    assert_eq!(
        Users::parse(broken).unwrap_err(),
        "users.acl:1 should start with user keyword followed by the username. users.acl:2: Error in applying operation '+nope': Unknown \
         command or category name in ACL. users.acl:2: Syntax error. WARNING: Duplicate user 'a' found on line 3. users.acl:4: Unmatched \
         parenthesis in selector definition.WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
    );
}

#[test]
fn files_of_newer_servers_and_of_people_are_loaded() {
    for (text, plain) in [
        (
            "user default on nopass sanitize-payload ~* &* alldbs +@all",
            "user default on nopass sanitize-payload ~* &* +@all",
        ),
        (
            "user a +@all -@timeseries -FT.synadd -migrate -cluster|meet (+ts.read ~k +get +ts.nrange)",
            "user a +@all -@timeseries -kv.cluster (~k +get)",
        ),
        ("user\ta\u{a0}on ~k\t+get # reads", "user a on ~k +get"),
        (" 1) \"user a on\"\n10) \"user b off\"", "user a on\nuser b"),
    ] {
        assert_eq!(Users::parse(text.as_bytes()).unwrap(), Users::parse(plain.as_bytes()).unwrap(), "{text}");
    }
    let users = Users::parse("user a on >x\u{a0}y ~* +@all -xackdel -@array".as_bytes()).unwrap();
    let (user, request) = (users.get(b"a").unwrap(), words("XACKDEL s g IDS 1 1-1"));
    assert!(user.accepts("x\u{a0}y".as_bytes()) && user.check(resolve(&request).unwrap(), &request, 0).is_err());
    let users = Users::parse(b"user a on +@all -@json -FT.search").unwrap();
    assert_eq!(users.get(b"a").unwrap().line(), "user a on resetchannels +@all -@json -ft.search");
    let users = Users::parse(b"user a on db=1,0 +@all").unwrap();
    assert_eq!(users.get(b"a").unwrap().line(), "user a on resetchannels db=0,1 +@all");
    assert!(Users::parse(b"\xFF\xFEu\0").unwrap_err().contains("UTF-16"));
}

#[test]
fn answers_need_no_state() {
    let Reply::Array(all) = categories(None) else { panic!("no array") };
    assert_eq!((all.len(), &all[0]), (30, &Reply::bulk_static("keyspace")));
    let Reply::Array(transaction) = categories(Some(&Bytes::from_static(b"TRANSACTION"))) else { panic!("no array") };
    assert!(transaction.contains(&Reply::bulk_static("multi")) && !transaction.contains(&Reply::bulk_static("get")));
    assert_eq!(categories(Some(&Bytes::from_static(b"x"))), Reply::error("ERR Unknown category 'x'"));

    let user = Arc::new(user("+get ~a"));
    let dry = |line: &str| dry_run(user.name(), Some(&user), &words(line), 0);
    assert_eq!(dry("GET a"), Reply::OK);
    assert_eq!(dry("GET b"), Reply::bulk_static("User u has no permissions to access the 'b' key"));
    assert_eq!(dry("SET a"), Reply::error("ERR wrong number of arguments for 'set' command"));
    assert_eq!(dry("nope"), Reply::error("ERR Command 'nope' not found"));

    assert_eq!(password(Some(&Bytes::from_static(b"5")), || [0xAB; 32]), Reply::bulk_static("ab"));
    let mut calls = 0;
    let long = password(Some(&Bytes::from_static(b"4096")), || {
        calls += 1;
        [calls; 32]
    });
    assert!(matches!(long, Reply::Bulk(text) if text.len() == 1024) && calls == 16);
    assert!(matches!(password(Some(&Bytes::from_static(b"4097")), || [0; 32]), Reply::Error(_)));
}

#[test]
fn the_roles_of_the_documentation_do_what_it_says() {
    let page = include_str!("../../../docs/manual/users.md");
    let role = |name: &str| {
        let line = page.lines().find_map(|line| line.strip_prefix(&format!("ACL SETUSER {name} ")));
        user(line.unwrap_or_else(|| panic!("{name} is not on the page")))
    };
    let [viewer, writer, governor] = ["viewer", "writer", "governor"].map(role);
    for (request, who_may) in [
        ("GET k", [true, true, true]),
        ("INFO", [true, true, true]),
        ("CLIENT SETNAME x", [true, true, true]),
        ("SET k v", [false, true, true]),
        ("PUBLISH c m", [false, true, true]),
        ("EVAL x 0", [false, true, true]),
        ("KEYS *", [false, false, true]),
        ("FLUSHALL", [false, false, true]),
        ("CONFIG SET timeout 1", [false, false, true]),
        ("ACL SETUSER x", [false, false, true]),
        ("SHUTDOWN", [false, false, true]),
    ] {
        assert_eq!([&viewer, &writer, &governor].map(|user| check(user, request).is_ok()), who_may, "{request}");
    }
    assert!(governor.is_unrestricted() && viewer.accepts(b"look-password"));
}

#[test]
fn new_users_and_selectors_may_begin_with_all_channels() {
    let mut user = user("&news");
    user.apply_all(&words("reset (+get)"), true).unwrap();
    assert_eq!(user.line(), "user u off sanitize-payload &* -@all (&* -@all +get)");
    let error = user.apply_all(&words("&news"), true).unwrap_err();
    assert!(error.contains("start with an empty list of channels"), "{error}");
}

#[test]
fn every_category_is_shown_as_it_was_given() {
    let Reply::Array(all) = categories(None) else { panic!("no array") };
    for category in all {
        let Reply::Bulk(name) = category else { panic!("no name") };
        let name = String::from_utf8(name.to_vec()).unwrap();
        assert_eq!(line(&format!("+@all -@{name}")), format!("user u off resetchannels +@all -@{name}"));
        assert_eq!(line(&format!("+@{name}")), format!("user u off resetchannels -@all +@{name}"));
    }
    assert!(CommandSpec::all().len() > 300);
}

#[test]
fn no_key_leaves_or_enters_a_forbidden_database() {
    let tenant = user("+@all ~* &* db=1,2");
    for (db, request, expected) in [
        (1, "COPY a b DB 2 REPLACE", Ok(())),
        (1, "MOVE a 2", Ok(())),
        (0, "SWAPDB 1 2", Ok(())),
        (0, "COPY a b DB 1", Err(Denied::Database(0))),
        (0, "COPY a b", Err(Denied::Database(0))),
        (0, "MOVE a 1", Err(Denied::Database(0))),
        (1, "COPY a b REPLACE DB 0", Err(Denied::Database(0))),
        (1, "COPY a b DB 2 db 0", Err(Denied::Database(0))),
        (0, "KV.RANGE a z", Err(Denied::Database(0))),
        (0, "KV.WATCH a", Err(Denied::Database(0))),
    ] {
        let args = words(request);
        assert_eq!(tenant.check(resolve(&args).unwrap(), &args, db), expected, "{request} in {db}");
    }
}

#[test]
fn every_command_that_a_range_evaluates_on_keys_needs_its_database() {
    let nowhere = user("+@all ~* &* resetdbs");
    for spec in CommandSpec::all().iter().filter(|spec| spec.is_evaluated() && !spec.is_container()) {
        // These concern the code of scripts or a setting, which all databases share, or no data at all.
        if ["script|", "function|", "ft.config", "pfselftest", "|help"].iter().any(|part| spec.full_name.contains(part))
        {
            continue;
        }
        let args = vec![Bytes::from_static(b"1"); usize::from(spec.arity.unsigned_abs())];
        assert!(matches!(nowhere.check(spec, &args, 0), Err(Denied::Database(_))), "{}", spec.full_name);
    }
}

#[test]
fn the_right_to_all_keys_counts_only_in_the_databases_of_its_selector() {
    let (sort, backup) = (words("SORT a BY w*"), words("KV.BACKUP NEXT"));
    let mixed = user("+@all ~a (+@all ~* db=1)");
    let refuses = |db| mixed.refuses_options(resolve(&sort).unwrap(), &sort, db).is_some();
    assert_eq!([refuses(0), refuses(1)], [true, false]);
    let spec = resolve(&backup).unwrap();
    assert!(!mixed.may_read_all(spec, &backup) && !mixed.may_write_all(spec, &backup));
    assert_eq!(User::from_record(mixed.name().clone(), &mixed.record()), mixed);
}

#[test]
fn categories_allow_no_more_than_in_redis_8_and_forbid_no_less_than_the_flags_say() {
    let create = "FT.CREATE i SCHEMA a TAG";
    for (rules, kept, forbidden) in [
        ("~* +@read +@write -@dangerous", "FT.SEARCH i x;JSON.SET k $ 1;FT.SUGADD k a 1;GET k", create),
        ("~* +@write", "FT.DROPINDEX i", "FT.ALTER i SCHEMA ADD a TAG;FT.ALIASDEL a;FT.DICTADD d a;VREM k a"),
        ("~* +@read", "JSON.DEBUG MEMORY k;FT.AGGREGATE i x", "FT.INFO i;FT._LIST;FT.SUGLEN k;VCARD k"),
        ("~* +@WRITE +FT.Create", create, "FT.ALIASDEL a"),
        ("~* +@search +@write", create, "VREM k a"),
        ("~* allcommands -@admin", "VCARD k;FT.INFO i", "FT._LIST"),
        ("~* +@all -@search +@write", "VREM k a", create),
        ("+@all reset ~* +@write", "SET k v", create),
        ("~* +@slow +json.debug", "FT._LIST;JSON.DEBUG MEMORY k", "JSON.GET k;FT.SEARCH i x"),
        ("+ft.config|get +@dangerous", "FT.CONFIG GET a", "FT.CONFIG SET a b"),
        ("~a +vcard (~b +@read) (~c +@all)", "VCARD a;GET b;VCARD c", "VCARD b"),
        ("~* +@all -@write", "VCARD k;FT.INFO i", "VREM k a;FT.CREATE i SCHEMA a TAG"),
        ("~* +@all -@write -vrem +@write", create, "VREM k a"),
    ] {
        let user = user(rules);
        assert_eq!(User::from_record(user.name().clone(), &user.record()), user, "{rules}");
        for request in kept.split(';') {
            assert_eq!(check(&user, request), Ok(()), "{rules}: {request}");
        }
        for request in forbidden.split(';') {
            assert!(check(&user, request).is_err(), "{rules}: {request}");
        }
    }
    let lost = Vec::from_iter(user("+@all -@write").commands_only_in_redis().map(|spec| spec.full_name));
    assert!(lost.contains(&"ft.create") && lost.contains(&"vadd") && !lost.contains(&"json.set"), "{lost:?}");
}

#[test]
fn a_rule_that_names_the_command_of_a_tool_is_enough() {
    for (rules, request, is_allowed) in [
        ("+kv.backup", "KV.BACKUP NEXT", true),
        ("+@all -sync", "KV.BACKUP NEXT", false),
        ("+@all -sync +kv.backup", "KV.BACKUP NEXT", true),
        ("+kv.backup -@admin", "KV.BACKUP NEXT", false),
        ("+kv.cluster|check", "KV.CLUSTER CHECK x", true),
        ("+@all -failover +kv.cluster|check", "KV.CLUSTER REMOVE x", false),
        ("+kv.user", "KV.USER DEL x", false),
        ("~* +kv.cas", "KV.CAS k 0 v", false),
    ] {
        let stored = User::from_record(Bytes::new(), &user(rules).record());
        assert_eq!(check(&stored, request).is_ok(), is_allowed, "{rules}");
    }
}

#[test]
fn the_users_that_the_manual_gives_to_tools_may_run_their_commands() {
    for (page, start, requests) in [
        (include_str!("../../../docs/manual/backup.md"), "+ping +info", "KV.STAMP;KV.BACKUP NEXT"),
        (include_str!("../../../docs/manual/console.md"), "+@read +info", "KV.SIZES a b;FT._LIST;VCARD k;FT.SUGLEN k"),
        (
            include_str!("../../../docs/manual/export.md"),
            "+@read +@connection",
            "KV.STAMP;KV.BACKUP NEXT;KV.VDUMP k 0;KV.TSDUMP k;VCARD k;FT._LIST;FT.INFO i;FT.SYNDUMP i;FT.DICTDUMP d;FT.EXPLAIN i x",
        ),
        (
            include_str!("../../../docs/reference/command-line.md"),
            "+@read +@write",
            "KV.RANGE a b;KV.VERSION k;KV.VRESTORE k x;KV.TSRESTORE k x;KV.TSMERGE k 0 x;KV.TSBACKFILL k 0 x;KV.XMERGE k GROUP g",
        ),
    ] {
        let rules = page[page.find(start).unwrap()..].split(['`', '\n']).next().unwrap();
        let user = user(&format!("~* {rules}"));
        for request in requests.split(';') {
            assert_eq!(check(&user, request), Ok(()), "{rules}: {request}");
        }
    }
}
