//! What the node answers to the page: rights, counts, pages and limits.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use dstore_testkit::client::Reply;
use dstore_testkit::console::Console;
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{SMALL, Server, dstore_program, until};
use dstore_testkit::scratch::Scratch;
use serde_json::{Value, json};

use super::Site;

/// Posts a request, and repeats it while the node is busy or between leaders.
fn post(console: &mut Console, path: &str, body: &Value) -> (u16, Value) {
    let (status, body) =
        until(path, || Some(console.post(path, &body.to_string())).filter(|(status, _)| *status != 503));
    (status, serde_json::from_str(&body).unwrap())
}

fn log_in(site: &mut Site, rules: &str) -> Console {
    site.call(format!("ACL SETUSER bob reset on >look +info {rules}"));
    let mut console = Console::at(site.console);
    assert_eq!(post(&mut console, "login", &json!({ "name": "bob", "password": "look" })).0, 200);
    console
}

fn value(console: &mut Console, db: u8, key: &str) -> (u16, Value) {
    post(console, "data/value", &json!({ "db": db, "key": key }))
}

/// All pages of a listing or a value.
fn pages(console: &mut Console, path: &str, mut body: Value) -> Vec<Value> {
    let mut pages = Vec::new();
    loop {
        let (status, page) =
            until("the count", || Some(post(console, path, &body)).filter(|it| it.1["is_counted"] != false));
        assert_eq!(status, 200, "{page}");
        body["from"] = page["next"].clone();
        pages.push(page);
        if body["from"].is_null() {
            return pages;
        }
    }
}

fn rows(pages: &[Value]) -> impl Iterator<Item = &Value> {
    pages.iter().flat_map(|page| page["rows"].as_array().unwrap())
}

fn counts(pages: &[Value]) -> String {
    Vec::from_iter(rows(pages).map(|row| format!("{}={}", row["name"].as_str().unwrap(), row["keys"]))).join(" ")
}

#[test]
fn patterns_selectors_databases_and_commands_limit_what_is_listed_and_read() {
    let site = &mut Site::start(1);
    site.call("MSET app:1 v app:2:open v web:1:open v");
    site.repeat(600, "'set','secret:'..i,'secret'");
    site.call("COPY app:1 app:1 DB 1");
    for (rules, expected, keys) in [
        ("+@read ~app:* ~app:2* %W~secret:*", "app:=2", 2),
        ("+@read ~*:open", "app:=1 web:=1", 2),
        ("~* (+@read ~web:*) (+@read ~secret:* db=1) (+@write ~*)", "web:=1", 1),
    ] {
        let console = &mut log_in(site, rules);
        let listed = pages(console, "data/keys", json!({ "db": 0 }));
        assert_eq!((&*counts(&listed), &listed[0]["keys"]), (expected, &json!(keys)), "{rules}");
        assert!(!listed[0].to_string().contains("secret"), "{rules}");
        assert_eq!(pages(console, "data/keys", json!({ "db": 0, "prefix": "secret:" }))[0]["bytes"], 0);
        assert_eq!(pages(console, "data/keys", json!({ "db": 0, "pattern": "*ecr*" }))[0]["bytes"], 0);
        assert!(value(console, 0, "secret:1").1["text"].is_null(), "{rules}");
    }
    for rules in ["~*", "~* +@read db=1"] {
        let console = &mut log_in(site, rules);
        assert_eq!((post(console, "data/keys", &json!({ "db": 0 })).0, value(console, 0, "app:1").0), (403, 403));
        assert_eq!(post(console, "data/search", &json!({ "db": 1, "index": "i", "query": "*" })).0, 403);
        assert_eq!(value(console, 1, "app:1").1["text"] == "v", rules.contains("db=1"));
    }
    assert_eq!(post(&mut log_in(site, "~* +@read -scan"), "data/keys", &json!({ "db": 0 })).0, 403);
    let console = &mut log_in(site, "~* +@read -@string");
    assert!(value(console, 0, "app:1").1["refusal"].as_str().unwrap().starts_with("NOPERM"));
    // A client does not get the console's way to list keys.
    site.call("AUTH ann look");
    assert!(matches!(site.client.call(&[b"KV.SIZES", b"", b""]), Ok(Reply::Error(text)) if text.starts_with("NOPERM")));
}

#[test]
fn a_changed_user_a_foreign_host_and_a_node_in_doubt_get_nothing() {
    let site = &mut Site::start(3);
    site.call("SET app:1 v");
    let all = json!({ "db": 0 });
    for change in ["SETUSER bob resetkeys", "SETUSER bob off", "DELUSER bob"] {
        let console = &mut log_in(site, "+@read ~*");
        assert_eq!(post(console, "data/keys", &all).0, 200);
        site.call(format!("ACL {change}"));
        assert_eq!((post(console, "data/keys", &all).0, value(console, 0, "app:1").0), (401, 401), "{change}");
    }
    let anybody = &mut Console::at(site.console);
    for (host, status) in [("rebound.example:80", 401), ("127.0.0.1.example", 401), ("", 401), ("localhost:1", 200)] {
        anybody.host = host.to_owned();
        assert_eq!(value(anybody, 0, "app:1").0, status, "{host}");
    }
    site.call("CONFIG SET requirepass new");
    assert_eq!(value(anybody, 0, "app:1").0, 401);

    let console = &mut log_in(site, "+@read ~*");
    assert_eq!(post(console, "data/keys", &all).0, 200);
    site.cluster.kill(1);
    site.cluster.kill(2);
    until("the doubt", || console.post("data/keys", &all.to_string()).1.contains("confirmed its users").then_some(()));
}

#[test]
fn the_console_is_no_way_around_the_permissions_of_a_socket() {
    let (scratch, address) = (Scratch::in_memory("browse"), SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0])));
    let mut command = Command::new(dstore_program());
    command.current_dir(scratch.path()).args(["start", "--data-dir", "data", "--unixsocket", "s"]).args(SMALL);
    command.args(["--admin-listen", &address.to_string()]);
    let _node =
        Server::start(command, &scratch, "stderr", |line| line.contains(" listens on ").then_some(address)).unwrap();
    assert_eq!(value(&mut Console::at(address), 0, "key").0, 403);
}

#[test]
fn counts_are_exact_over_pages_and_ranges_and_need_no_transaction() {
    let site = &mut Site::start(3);
    site.repeat(1500, "'set','a:'..(i%150)..':'..i,'v'");
    site.repeat(250, "'set','flat'..i,'v'");
    site.call(b"MSET  empty a: v \xff\xff:1 v");
    dstore_testkit::ranges::split(site.cluster.address(0), "a:3:4,flat2,1/k");
    let console = &mut Console::at(site.console);
    let root = pages(console, "data/keys", json!({ "db": 0 }));
    assert_eq!((root.len(), rows(&root).count(), &root[0]["keys"]), (3, 253, &json!(1753)));
    assert!(counts(&root).starts_with("=1 a:=1501 flat1=1") && counts(&root).ends_with(r"\xff\xff:=1"));
    assert_eq!(rows(&root).map(|row| row["bytes"].as_u64().unwrap()).sum::<u64>(), root[0]["bytes"]);
    let transactions = site.call("INFO transactions");
    let level = pages(console, "data/keys", json!({ "db": 0, "prefix": "a:" }));
    assert_eq!(rows(&level).filter(|row| row["keys"] == 10 && row["is_counted"] == true).count(), 150);
    assert_eq!(site.call("INFO transactions"), transactions);
    assert_eq!(counts(&pages(console, "data/keys", json!({ "db": 0, "pattern": "*:1500" }))), "a:0:1500=1");
    let (first, last) = (value(console, 0, "").1, value(console, 0, r"\xff\xff:1").1);
    assert!(first["text"] == "empty" && last["text"] == "v" && first["range"] != last["range"], "{first} {last}");
}

#[test]
fn kv_sizes_works_for_clients_across_ranges_and_in_scripts() {
    let site = &mut Site::start(1);
    site.call("SET a value");
    site.repeat(300, "'hset','n',i,('v'):rep(99)");
    dstore_testkit::ranges::split(site.cluster.address(0), "m");
    let [a, n] = [("a", "string"), ("n", "hash")].map(|(key, kind)| {
        vec![Reply::Bulk(key.into()), Reply::Simple(kind.into()), site.call(format!("MEMORY USAGE {key}"))]
    });
    assert_eq!(site.call("KV.SIZES a z COUNT 1"), Reply::Array(vec![n[0].clone(), Reply::Array(a.clone())]));
    let both = Reply::Array(vec![Reply::Null, Reply::Array([a, n].concat())]);
    assert_eq!(site.call("KV.SIZES a "), both);
    assert_eq!(site.call("EVAL redis.call('set','zz',1)return(redis.call('kv.sizes','a','z')) 0"), both);
    assert_eq!(site.call("KV.SIZES z a"), Reply::Array(vec![Reply::Null, Reply::Array(Vec::new())]));
    assert!(matches!(site.client.call(&[b"KV.SIZES", b"a", b"z", b"COUNT", b"0"]), Ok(Reply::Error(_))));
}

#[test]
fn pages_give_each_member_once_and_are_no_use_of_their_key() {
    let site = &mut Site::start(1);
    site.call("CONFIG SET maxmemory-policy allkeys-lfu");
    site.call("CONFIG SET lfu-log-factor 0");
    let console = &mut Console::at(site.console);
    for (key, arguments) in [
        ("hset", "M,i"),
        ("sadd", "M"),
        ("rpush", "M"),
        ("zadd", "i,M"),
        ("xadd", "i,'f',M"),
        ("vadd", "'values',2,i,1,M"),
    ] {
        site.repeat(200, &format!("'{key}','{key}',{}", arguments.replace('M', "('m'):rep(99)..i")));
        let uses = site.call(format!("OBJECT FREQ {key}"));
        site.call("CONFIG RESETSTAT");
        let all = pages(console, "data/value", json!({ "db": 0, "key": key }));
        let Reply::Bulk(stats) = site.call("INFO commandstats") else { panic!("INFO is text") };
        assert!(!String::from_utf8(stats).unwrap().replace("cmdstat_config", "").contains("cmdstat_"), "{key}");
        let distinct = BTreeSet::from_iter(rows(&all).map(Value::to_string));
        assert_eq!((all.len(), rows(&all).count(), distinct.len()), (4, 200, 200), "{key}");
        assert_eq!(pages(console, "data/keys", json!({ "db": 0, "prefix": key }))[0]["bytes"], all[0]["bytes"]);
        assert!(
            matches!((site.call(format!("OBJECT FREQ {key}")), uses), (Reply::Integer(now), Reply::Integer(was)) if now <= was)
        );
    }
}

#[test]
fn long_texts_are_cut_or_paged_and_bad_requests_are_refused() {
    let site = &mut Site::start(1);
    let (console, long) = (&mut Console::at(site.console), "€".repeat(30_000));
    site.call(format!("SET string {long}"));
    site.call(format!("HSET hash field {long}"));
    site.call(format!("RPUSH list {long}"));
    site.call(format!("JSON.SET json $ {{\"a\":\"{long}\"}}"));
    for (key, part) in [("string", ""), ("hash", "field"), ("list", "-1"), ("json", ".a")] {
        let all = pages(console, "data/value", json!({ "db": 0, "key": key, "part": part }));
        let text = String::from_iter(all.iter().map(|page| page["text"].as_str().unwrap()));
        assert!(all.len() == 6 && text.trim_matches('"') == long, "{key}");
    }
    assert_eq!(
        value(console, 0, "hash").1["rows"][0][1],
        json!({ "text": long[..16_383], "len": 90_000, "is_cut": true })
    );
    site.repeat(5, r"'set',('\1'):rep(65000)..i,'v'");
    let listed = pages(console, "data/keys", json!({ "db": 0, "prefix": r"\x01" }));
    assert_eq!((listed.len(), rows(&listed).count()), (2, 5));
    assert_eq!(value(console, 0, listed[0]["rows"][0]["name"].as_str().unwrap()).1["text"], "v");
    for key in ["string", "hash", "list", "json"] {
        assert_eq!(post(console, "data/value", &json!({ "db": 0, "key": key, "from": i64::MAX.to_string() })).0, 200);
    }
    for bad in [json!({ "db": 16 }), json!({}), json!({ "db": 0, "pattern": "*".repeat(1025) })] {
        assert_eq!(post(console, "data/keys", &bad).0, 400);
    }
    assert_eq!(value(console, 0, "missing").0, 404);
}

#[test]
fn the_groups_consumers_and_pending_entries_of_a_stream_come_in_pages_by_the_users_rights() {
    let site = &mut Site::start(1);
    site.repeat(130, "'xadd','jobs',i..'-0','f','v'");
    site.repeat(120, "'xgroup','create','jobs','g'..(1120-i),0");
    site.repeat(60, "'xreadgroup','group','g1000','c'..(1060-i),'count',2,'streams','jobs','>'");
    let list = |list: &str| json!({ "db": 0, "key": "jobs", "list": list, "group": "g1000" });
    let names = |all: &[Value]| Vec::from_iter(rows(all).map(|row| row[0]["text"].as_str().unwrap().to_owned()));
    let console = &mut log_in(site, "+@read ~jobs");
    let groups = pages(console, "data/value", list("groups"));
    assert_eq!((groups.len(), names(&groups)), (3, Vec::from_iter((1000..1120).map(|it| format!("g{it}")))));
    let first = &groups[0]["rows"][0];
    assert_eq!(json!([first[1], first[2], first[3], first[4]["text"]]), json!([60, 120, 10, "120-0"]));
    let consumers = pages(console, "data/value", list("consumers"));
    assert_eq!((consumers.len(), names(&consumers)), (2, Vec::from_iter((1000..1060).map(|it| format!("c{it}")))));
    let pending = pages(console, "data/value", list("pending"));
    assert_eq!((pending.len(), names(&pending)), (3, Vec::from_iter((1..=120).map(|it| format!("{it}-0")))));
    let with = |name: &str, field: &str, text: &str| {
        let mut body = list(name);
        body[field] = text.into();
        body
    };
    assert_eq!(names(&pages(console, "data/value", with("pending", "consumer", "c1058"))), ["3-0", "4-0"]);
    assert_eq!(names(&pages(console, "data/value", with("groups", "from", &i64::MAX.to_string()))), [""; 0]);
    assert_eq!(post(console, "data/value", &list("other")).0, 400);
    let refusal = |console: &mut Console, body| post(console, "data/value", &body).1["refusal"].to_string();
    assert!(refusal(console, with("consumers", "group", "missing")).contains("NOGROUP"));
    assert!(refusal(console, with("pending", "from", "x")).contains("Invalid stream ID"));

    let console = &mut log_in(site, "+@read -xinfo -xpending ~jobs");
    for name in ["groups", "consumers", "pending"] {
        assert!(refusal(console, list(name)).contains("NOPERM"), "{name}");
    }
    assert_eq!(post(&mut log_in(site, "+@read ~other"), "data/value", &list("groups")).0, 403);
}

#[test]
fn only_the_page_of_a_deep_document_is_indented() {
    let site = &mut Site::start(1);
    let document = format!("{}{}1{}", "[".repeat(100), "1,".repeat(10_000), "]".repeat(100));
    site.call(format!("JSON.SET deep $ {document}"));
    let console = &mut Console::at(site.console);
    let all = pages(console, "data/value", json!({ "db": 0, "key": "deep" }));
    let text = String::from_iter(all.iter().map(|page| page["text"].as_str().unwrap()));
    assert_eq!((all.len(), text.split(r"\x0a").map(str::len).max()), (2, Some(2 * 16 + 2)));
    assert_eq!(String::from_iter(text.split(r"\x0a").map(str::trim_start)), document);

    site.call(format!("JSON.SET long $ [[\"{}\"]]", "x".repeat(600_000)));
    let late = json!({ "db": 0, "key": "long", "part": "$[0,0]", "from": "1200007" });
    assert_eq!(post(console, "data/value", &late).1["text"], "x\"]]");
}

#[test]
fn the_admin_port_answers_while_all_requests_for_data_wait() {
    let mut site = Site::start(1);
    site.call("CLIENT PAUSE 600000 ALL");
    let request = "POST /console/data/value HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
                   Content-Length: 18\r\n\r\n{\"db\":0,\"key\":\"k\"}";
    let send = |request: &str| {
        let mut stream = TcpStream::connect(site.console).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream
    };
    let mut waiting = Vec::new();
    until("a refusal", || {
        waiting.push(send(request));
        Console::at(site.console).post("data/forget", "{\"db\":0}").1.contains("busy").then_some(())
    });
    // The answer is 503 if the node's loop gets no processor for some seconds.
    until("the metrics", || {
        let metrics = std::io::read_to_string(send("GET /metrics HTTP/1.0\r\n\r\n")).unwrap();
        metrics.starts_with("HTTP/1.1 200").then_some(())
    });
}
