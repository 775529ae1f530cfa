//! From Redis 8.8 into a cluster, and by `dstore export` back to Redis and on to Valkey.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::process::{PATIENCE, Server, dstore_program, run_to_end, start_redis_like};
use dstore_testkit::python::{redis8_server, valkey_server};
use dstore_testkit::ranges::split;

use super::{Pair, assert_has, call, compare_exactly, requirements};

/// Exports the running cluster into a new directory. Returns the output.
pub(super) fn export(pair: &Pair, directory: &str, flags: &[&str], code: i32) -> String {
    let directory = pair.scratch.directory(directory);
    let mut command = Command::new(dstore_program());
    command.current_dir(&directory).args(["export", "dump.rdb", "--connect", &pair.cluster.address(0).to_string()]);
    let output = run_to_end(command.args(flags), b"");
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert_eq!(directory.read_dir().unwrap().count(), 1, "only the file is left");
    String::from_utf8(output.stdout).unwrap()
}

/// Starts a server on an export.
pub(super) fn load(program: fn(&Path) -> PathBuf, pair: &Pair, directory: &str) -> Server {
    start_redis_like(&program(&requirements()), &pair.scratch, &pair.scratch.path().join(directory), &["--save", ""])
}

#[test]
fn what_the_commands_of_redis_8_write_comes_back_equal() {
    let pair = Pair::new("round-trip", &["--appendonly", "yes", "--appendfsync", "always"], &[]);
    split(pair.cluster.address(0), "m2");
    let import = pair.follow();
    pair.source(&include_str!("redis8.txt").trim().replace('\n', ";"));
    let output = import.switch();
    assert!(!output.contains("refused") && !output.contains("repaired"), "{output}");
    pair.source("CLIENT UNPAUSE");
    assert_has(&export(&pair, "redis", &[], 0), "from 8.8 on");
    let redis = load(redis8_server, &pair, "redis");
    compare_exactly(pair.redis.address(), redis.address());
    let again = "DBSIZE; SELECT 1; DBSIZE; XADD once IDMP producer first * f v; XADD once IDMPAUTO automatic * f w";
    assert_eq!(call(redis.address(), again), pair.source(again));

    assert_has(&export(&pair, "valkey", &["--for", "valkey"], 1), "2 streams lose");
    compare_exactly(pair.redis.address(), load(valkey_server, &pair, "valkey").address());

    pair.import(&[&pair.file("appendonlydir"), "--existing", "delete"]).ends_with(Some(0));
    pair.compare();
}

#[test]
fn a_file_has_the_oldest_version_that_holds_all_data() {
    let pair = Pair::new("versions", &[], &[]);
    pair.node("SET a 1 EX 3600; RPUSH l a; SADD s a; ZADD z 1 a; XADD x 1-1 f v; HSET h f 1 g 2 kept 3");
    assert_has(&export(&pair, "both", &[], 0), "Redis and Valkey load it");
    for server in [load(redis8_server, &pair, "both"), load(valkey_server, &pair, "both")] {
        compare_exactly(pair.cluster.address(0), server.address());
    }
    pair.node("HEXPIRE h 3600 FIELDS 1 f; HEXPIRE h 7200 FIELDS 1 g");
    assert_has(&export(&pair, "fields", &[], 0), "from 7.4 on");
    compare_exactly(pair.cluster.address(0), load(redis8_server, &pair, "fields").address());
    assert_has(&export(&pair, "old", &["--for", "redis-7.2"], 1), "1 keys are NOT in the file");

    let send = |address, args: &[&[u8]]| Client::connect(address, PATIENCE).unwrap().call(args).unwrap();
    let Reply::Bulk(payload) = send(pair.cluster.address(0), &[b"DUMP", b"h"]) else { panic!("no payload") };
    send(pair.redis.address(), &[b"RESTORE", b"h", b"0", &payload]);
    let deadlines = "HPEXPIRETIME h FIELDS 3 f g kept";
    assert_eq!(pair.source(deadlines), pair.node(deadlines));
}

#[test]
fn a_file_with_a_series_that_needs_redis_8_6_is_not_for_an_older_server() {
    let pair = Pair::new("new-series", &[], &[]);
    pair.node("TS.ADD plain 1 1");
    assert_has(&export(&pair, "plain", &[], 0), "from 7.4 on");
    pair.node("TS.ADD gaps 1 nan; TS.CREATE counts; TS.CREATERULE plain counts AGGREGATION countall 10");
    assert_has(&export(&pair, "new", &[], 0), "from 8.8 on");
    assert_has(&export(&pair, "old", &["--for", "redis-7.4"], 1), "2 keys are NOT in the file");
}

/// Loads a library that has this code, and a function of its name. Returns whether the server takes it.
fn load_library(address: SocketAddr, name: &str, code: &str) -> bool {
    let source = format!("#!lua name={name}{code}\nredis.register_function('{name}', function() return 1 end)");
    let reply = Client::connect(address, PATIENCE).unwrap().call(&[b"FUNCTION", b"LOAD", source.as_bytes()]);
    // An error of Lua may quote half a letter, which the client takes for a broken reply.
    matches!(reply, Ok(Reply::Bulk(_)))
}

fn has_library(server: &Server, name: &str) -> bool {
    !call(server.address(), &format!("FUNCTION LIST LIBRARYNAME {name}")).is_empty()
}

#[test]
fn a_library_is_left_out_and_named_if_and_only_if_the_server_would_refuse_it() {
    let libraries = [
        "\nlocal x = 1_000",
        "\nlocal x = 0b101",
        "\nlocal x = 0x1.8p1",
        "\nlocal x = 0x1p-1",
        "\nlocal größe = 1",
        "\nlocal function f() for i = 1, 2 do continue end end",
        "\nconst x = 1",
        "\nlocal x = 1;;",
        "\nlocal x = 'a\\z\n b'",
        "\nredis.register_function('a\\u{41}', function() end)",
        "\nlocal x = ('%s'):format(true)",
        "\nlocal x = ('%a'):format(1)",
        "\nlocal x = ('a'):match('[^\\0]')",
        "\nserver.register_function('of_valkey', function() return server.call('PING') end)",
        "\nlocal x = redis.SERVER_NAME .. server.VALKEY_VERSION .. redis.VALKEY_VERSION_NUM",
        "\nlocal x = 'a\0b'",
        "\x0c",
        "\r\nlocal continue, const = '1_000 \\\\x41', [[a[[b]]; const = 0x1p4 -- größe;;",
        "\nlocal function f() return ('%a'):format(1) end",
    ];
    let pair = Pair::new("libraries", &[], &[]);
    pair.node("SET a 1");
    let name = |at: usize| format!("library{at:02}");
    for (at, code) in libraries.iter().enumerate() {
        assert!(load_library(pair.cluster.address(0), &name(at), code), "{code}");
    }
    assert_eq!(pair.node("FCALL of_valkey 0"), "PONG");
    for (loader, program) in [("redis", redis8_server as fn(&Path) -> PathBuf), ("valkey", valkey_server)] {
        let output = export(&pair, loader, &["--for", loader], 1);
        let server = load(program, &pair, loader);
        assert_eq!(call(server.address(), "GET a"), "1");
        for (at, code) in libraries.iter().enumerate() {
            let is_named = output.contains(&format!("{}: ", name(at)));
            assert_eq!(has_library(&server, &name(at)), !is_named, "{code}\n{output}");
            assert!(!is_named || !load_library(server.address(), &name(at), code), "{loader} takes {code}");
        }
    }
}

#[test]
fn a_library_whose_strings_change_is_exported_with_a_warning() {
    let pair = Pair::new("escapes", &[], &[]);
    assert!(load_library(pair.cluster.address(0), "plain", ""));
    assert_has(&export(&pair, "plain", &[], 0), "Redis and Valkey load it");
    assert!(load_library(pair.cluster.address(0), "escaped", "\nlocal x = '\\x41'"));
    assert_has(&export(&pair, "escaped", &[], 1), "1 libraries work DIFFERENTLY");
    assert!(has_library(&load(redis8_server, &pair, "escaped"), "escaped"));
}

#[test]
fn documents_come_back_from_an_export_with_their_indexes() {
    let pair = Pair::new("documents", &[], &[]);
    let large = format!("[{}1]", "1.5,".repeat(10_000));
    pair.node(&format!("JSON.SET large $ {large}; JSON.SET small $ 12; EXPIREAT small 9000000000"));
    export(&pair, "whole", &[], 0);
    pair.node("FT.CREATE numbers ON JSON SCHEMA $[0] AS first NUMERIC; FT.ALIASADD latest numbers");
    export(&pair, "out", &[], 0);
    let output = export(&pair, "bare", &["--no-search"], 1);
    for line in ["2 keys are JSON documents", "FT.CREATE numbers", "FT.ALIASADD latest numbers"] {
        assert_has(&output, line);
    }
    pair.node("FLUSHALL");
    let file = pair.scratch.path().join("out/dump.rdb");
    pair.import(&[file.to_str().unwrap()]).ends_with(Some(0));
    assert_eq!(pair.node("JSON.MGET large small .; EXPIRETIME small"), format!("{large} 12 9000000000"));
    assert_eq!(pair.node("FT.SEARCH latest @first>1 NOCONTENT DIALECT 2"), "1 large");
}
