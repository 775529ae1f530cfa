//! A script's result and its count of work depend on its input alone; and what scripts may use beyond Lua 5.1.

#![allow(clippy::disallowed_methods, reason = "the host of tests has a clock")]

mod common;

use std::time::Duration;

use common::{Clocked, run};
use dstore_resp::Reply;
use dstore_script::{Halt, Interpreter, Limits, Script, sha1_hex};

fn host() -> Clocked {
    Clocked::new(Duration::MAX)
}

/// The reply, and the work without that of the compiler.
fn observe(interpreter: &mut Interpreter, source: &str) -> (Reply, u64) {
    let script = Script { sha: &sha1_hex(source.as_bytes()), source: source.as_bytes() };
    interpreter.compile(script, &mut host()).expect("nothing ends it").expect(source);
    let mut host = host();
    let reply = run(interpreter, source, &mut host).expect("nothing ends it");
    assert!(!matches!(reply, Reply::Error(_)), "{source}: {reply:?}");
    (reply, host.spent_ns)
}

#[test]
fn a_used_interpreter_answers_and_counts_as_a_new_one() {
    let mut used = Interpreter::new(Limits::default());
    for source in [
        r#"return cjson.encode(cjson.decode('{"k1":1,"k20":2,"k300":3,"name":4,"id":5}'))"#,
        "return {tostring({}), tostring(type), tostring(redis), tostring(KEYS), tostring(function() end), tostring(('x'):gmatch('x'))}",
        "local t, o = {}, {} for i = 1, 30 do t[{}] = i t[function() end] = -i t[coroutine.create(function() end)] = 0 end \
         for _, v in pairs(t) do o[#o + 1] = v end return o",
        "local o = {} for k in pairs(_G) do o[#o + 1] = k end return o",
        "local t = {('x'):rep(1e5)} return {collectgarbage('count'), gcinfo()}",
        "local t, n = setmetatable({}, {__mode = 'v'}), 0 for i = 1, 3e4 do t[i] = {} end for _ in pairs(t) do n = n + 1 end return n",
        "local t = {} for i = 1, 3000 do t['k' .. i * 7 % 50] = i t['k' .. i * 11 % 50] = nil local s = ('x'):rep(9000) .. i end \
         return cjson.encode(t)",
        "local n = 0 local function f() n = n + 1 f() end pcall(f) return n",
        "return {pcall(redis.call, 'nothing'), pcall(cjson.decode, '['), tostring({}), gcinfo()}",
    ] {
        let expected = observe(&mut Interpreter::new(Limits::default()), source);
        for round in 1..6 {
            observe(&mut used, &format!("local t = {{}} for i = {round} * 777, 1, -1 do t['k' .. i] = {{}} end"));
            assert_eq!(observe(&mut used, source), expected, "{source}");
        }
    }
}

#[test]
fn every_call_finds_a_library_as_it_was_loaded() {
    let mut interpreter = Interpreter::new(Limits::default());
    for (body, expected) in [
        ("n = n + 1 return n", 1),
        ("t[1] = t[1] + 1 return t[1]", 3),
        ("rawset(t, 1, t[1] + 1) return t[1]", 3),
        ("table.insert(t, 0) return #t", 3),
        ("table.remove(t) return #t", 1),
        ("local first = t[1] table.sort(t) return first", 2),
        ("local x = t.x or 0 setmetatable(t, {__index = {x = 1}}) return x", 0),
        ("return tonumber(digits())", 1),
    ] {
        let source = format!(
            "#!lua name=a\nlocal n, t, digits = 0, {{2, 1}}, ('123'):gmatch('.') redis.register_function('f', function() {body} end)"
        );
        let library = Script { sha: body, source: source.as_bytes() };
        for _ in 0..3 {
            assert_eq!(
                interpreter.run_function((library, "f"), (&[], &[]), &mut host()),
                Ok(Reply::Integer(expected)),
                "{body}"
            );
        }
    }
}

#[test]
fn what_a_library_holds_takes_no_memory_from_a_script() {
    let mut interpreter = Interpreter::new(Limits { memory_bytes_max: 8 << 20, ..Limits::default() });
    let source = b"#!lua name=a\nlocal s = ('x'):rep(3e6) redis.register_function('f', function() return #s end)";
    interpreter.load_library(Script { sha: "a", source }, &mut host()).expect("nothing ends it").expect("it loads");
    assert_eq!(observe(&mut interpreter, "return #('y'):rep(7e6)").0, Reply::Integer(7_000_000));
}

#[test]
fn walking_a_long_string_is_linear() {
    let mut interpreter = Interpreter::new(Limits::default());
    for walk in [
        "for word in s:gmatch('[^,]+') do end",
        "local at = 0 repeat at = s:find(',', at + 1, true) until not at",
        "local at = 0 repeat at = s:find('%p', at + 1) until not at",
        "local at = 1 repeat at = s:match(',()', at) until not at",
        "s:gsub('%a+', function() end)",
        "for at = 1, #s, 7 do struct.unpack('c7', s, at) end",
        "for at = 0, #s - 1, 7 do cmsgpack.unpack_one(s, at) end",
    ] {
        let (_, work) = observe(&mut interpreter, &format!("local s = ('abcdef,'):rep(20000) {walk}"));
        assert!(work < 20_000_000, "{work}: {walk}");
    }
}

#[test]
fn the_host_can_end_a_compilation() {
    let mut interpreter = Interpreter::new(Limits::default());
    for source in ["local x ".to_owned() + &"x=1 ".repeat(200_000), format!("local x return {}x", "x or ".repeat(5000))]
    {
        let mut host = host();
        host.spent_ns_max = 4_000_000;
        assert_eq!(interpreter.compile(Script { sha: "a", source: source.as_bytes() }, &mut host), Err(Halt));
        assert!(host.spent_ns < 4_100_000, "{}", host.spent_ns);
    }
}

#[test]
fn extensions_keep_their_meaning() {
    let mut interpreter = Interpreter::new(Limits::default());
    for line in include_str!("extensions.txt").lines() {
        let (source, expected) = line.split_once(" --> ").expect("a result follows");
        assert_eq!(observe(&mut interpreter, source).0, Reply::Bulk(expected.into()), "{source}");
    }
}
