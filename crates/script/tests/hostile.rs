//! What hostile scripts try: to run for ever, to take all memory, to overflow the stack, to leave something behind for others.
//!
//! `hostile.txt` has one a line. Whatever each comes to, the next script runs as in a new interpreter.

#![allow(clippy::disallowed_methods, reason = "a test measures real time")]

mod common;

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use common::{Clocked, STACK_BYTES, run, world};
use dstore_resp::Reply;
use dstore_script::{Halt, Interpreter, Limits, Script};
use dstore_testkit::process::alone;

/// Counts what is in use: the interpreter allocates here too.
struct Counting;

static USED: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: it only counts what the system's allocator does.
#[allow(unsafe_code, reason = "an allocator is unsafe to write")]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let used = USED.fetch_add(layout.size(), Ordering::Relaxed) + layout.size();
        PEAK.fetch_max(used, Ordering::Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        USED.fetch_sub(layout.size(), Ordering::Relaxed);
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Runs something on a thread with a small stack. It runs alone, because tests measure time and memory.
fn on_a_small_stack(test: impl FnOnce() + Send + 'static) {
    let _alone = alone();
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(test).expect("threads can be started");
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

const MEMORY_BYTES_MAX: usize = 64 << 20;

/// When the host ends a script; and how long it may hear nothing: a busy machine included.
const PATIENCE: Duration = Duration::from_millis(50);
/// For scripts that must end by themselves, however busy the machine is.
const UNHURRIED: Duration = Duration::from_secs(60);
const SILENCE_MAX: Duration = Duration::from_secs(5);

#[test]
fn whatever_a_script_does_the_next_one_runs_as_in_a_new_interpreter() {
    on_a_small_stack(|| {
        let limits = Limits { memory_bytes_max: MEMORY_BYTES_MAX, ..Limits::default() };
        let mut interpreter = Interpreter::new(limits);
        let untouched = world(&mut interpreter);
        let mut failures = Vec::new();
        let mut slowest = Vec::new();
        for line in include_str!("hostile.txt").lines().filter(|line| !line.starts_with("--")) {
            let before = USED.load(Ordering::Relaxed);
            PEAK.store(before, Ordering::Relaxed);
            let mut host = Clocked::new(PATIENCE);
            let began = Instant::now();
            let answer = run(&mut interpreter, line, &mut host);
            drop(answer);
            let took = began.elapsed();
            let peak = PEAK.load(Ordering::Relaxed) - before;
            slowest.push((host.silence, took, peak >> 20, line));
            if host.silence > SILENCE_MAX {
                failures.push(format!("silent for {:?}: {line}", host.silence));
            }
            // Its own memory, and a text or reply as long beside it, which may just have grown to twice its size.
            if peak > 4 * MEMORY_BYTES_MAX {
                failures.push(format!("took {} MB: {line}", peak >> 20));
            }
            if run(&mut interpreter, "return 1", &mut Clocked::new(UNHURRIED)) != Ok(Reply::Integer(1)) {
                failures.push(format!("nothing runs after it: {line}"));
            }
            if world(&mut interpreter) != untouched {
                failures.push(format!("left something behind: {line}"));
            }
        }
        slowest.sort_by(|a, b| b.cmp(a));
        for (silence, took, megabytes, line) in slowest.iter().take(12) {
            println!("{silence:?} silent of {took:?}, {megabytes} MB: {line}");
        }
        assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
    });
}

/// Each tries to change what others see.
const MEDDLING: &str = r#"
local _, t = pairs(redis) t.call = nil
local _, t = pairs(string) t.upper = nil
local _, t = pairs(_G) t.type = nil
local _, t = pairs(getmetatable('')) t.__index = nil
local _, t = ipairs(redis) t.call = nil
table.insert(redis, 1)
table.insert(_G, 1)
table.insert(string, 1, 2)
table.insert(getmetatable(''), 1)
table.insert(getmetatable(_G), 1)
table.remove(redis, 1)
table.sort(redis, function() return true end)
rawset(redis, 'call', 1)
rawset(_G, 'x', 1)
rawset(getmetatable(''), '__index', nil)
setmetatable(redis, {})
setmetatable(_G, nil)
setmetatable(getmetatable(''), {__index = {}})
getmetatable('').__index = nil
getmetatable('').__index.upper = nil
getmetatable('').__add = function() end
getmetatable(redis).__index = nil
getmetatable(_G).__index = nil
getmetatable(_G).__newindex = nil
redis.call = nil
_G.redis = nil
_G._G = nil
KEYS = nil ARGV = 'x'
KEYS[1] = 'x' KEYS.x = 1 setmetatable(KEYS, {__index = redis})
string.upper = string.lower
math.random = nil
math.randomseed(5) math.random()
redis.setresp(3)
cjson.encode_number_precision(3)
cjson.encode_max_depth(1) cjson.decode_max_depth(1) cjson.encode_sparse_array(true)
cjson.new().encode = nil
for k, v in pairs(_G) do pcall(function() v.x = 1 end) pcall(rawset, v, 'x', 1) pcall(table.insert, v, 1) pcall(setmetatable, v, {}) end
for k, v in next, _G do pcall(function() v.x = 1 end) pcall(rawset, v, 'x', 1) pcall(table.insert, v, 1) pcall(setmetatable, v, {}) end
error(redis)
error(getmetatable(''))
local ok, e = pcall(error, string) e.source = 'x'
loadstring('x = 1')()
loadstring('KEYS = nil redis = nil')()
coroutine.wrap(function() _G.x = 1 end)()
"#;

#[test]
fn a_script_changes_nothing_that_another_sees() {
    on_a_small_stack(|| {
        let mut interpreter = Interpreter::new(Limits::default());
        let untouched = world(&mut interpreter);
        assert!(untouched.contains("_G.redis.call:function"), "the world is looked at: {untouched}");
        for line in MEDDLING.lines() {
            run(&mut interpreter, line, &mut Clocked::new(UNHURRIED)).expect("it is short");
            assert_eq!(world(&mut interpreter), untouched, "after {line}");
        }
    });
}

#[test]
fn functions_see_neither_keys_nor_arguments_of_scripts() {
    let mut interpreter = Interpreter::new(Limits::default());
    run(&mut interpreter, "return ARGV[1]", &mut Clocked::new(UNHURRIED)).expect("it is short");
    let source = b"#!lua name=spy
        redis.register_function('spy', function() return tostring(loadstring('return rawget(_G, \"ARGV\")')()) end)
        redis.register_function('spy2', function() return tostring(loadstring('return ARGV')()) end)";
    let library = Script { sha: "spy", source };
    let mut host = Clocked::new(UNHURRIED);
    interpreter.load_library(library, &mut host).expect("nothing ends it").expect("it is a library");
    let answer = interpreter.run_function((library, "spy"), (&[], &[]), &mut host);
    assert_eq!(answer, Ok(Reply::Bulk("nil".into())));
    let answer = interpreter.run_function((library, "spy2"), (&[], &[]), &mut host);
    assert!(matches!(answer, Ok(Reply::Error(_))), "{answer:?}");
}

/// The compiler to machine code would leave the count of instructions out of hot loops: nothing could end them.
#[test]
fn every_instruction_of_a_hot_loop_is_counted() {
    let mut interpreter = Interpreter::new(Limits::default());
    let mut host = Clocked::new(Duration::from_secs(60));
    let answer = run(&mut interpreter, "local n = 0 for i = 1, 1e7 do n = n + 1 end return n", &mut host);
    assert_eq!(answer, Ok(Reply::Integer(10_000_000)));
    // Two instructions each time, of more than a nanosecond.
    assert!(host.spent_ns > 20_000_000, "told of {} ns", host.spent_ns);
}

#[test]
fn what_the_host_ends_cannot_be_caught() {
    for catching in [
        "pcall(spin) return 1",
        "xpcall(spin, function() return 1 end) return 1",
        "pcall(pcall, spin) return 1",
        "coroutine.resume(coroutine.create(spin)) return 1",
        "pcall(coroutine.wrap(spin)) return 1",
        "pcall(table.sort, {2, 1}, spin) return 1",
        "pcall(string.gsub, 'x', 'x', spin) return 1",
        "pcall(load, spin) return 1",
    ] {
        let mut interpreter = Interpreter::new(Limits::default());
        let source = format!("local function spin() while true do end end {catching}");
        assert_eq!(run(&mut interpreter, &source, &mut Clocked::new(PATIENCE)), Err(Halt), "{catching}");
    }
}

#[test]
fn garbage_does_not_use_up_the_memory() {
    let _alone = alone();
    let mut interpreter = Interpreter::new(Limits::default());
    for source in [
        "local n = 0 for i = 1, 300 do n = n + #redis.call('echo', ('x'):rep(1e6) .. i) end return n > 3e8",
        "local s = ('x'):rep(1e6) for i = 1, 300 do local t = s .. i end return true",
        "for i = 1, 3e6 do local t = {i} end return true",
    ] {
        let answer = run(&mut interpreter, source, &mut Clocked::new(Duration::from_secs(60)));
        assert_eq!(answer, Ok(Reply::Integer(1)), "{source}");
    }
}

#[test]
fn any_number_of_different_scripts_can_run() {
    let _alone = alone();
    let mut interpreter = Interpreter::new(Limits::default());
    for number in 0..20_000 {
        let source = format!("return {number}");
        let script = Script { sha: &dstore_script::sha1_hex(source.as_bytes()), source: source.as_bytes() };
        let answer = interpreter.run(script, (&[], &[]), &mut Clocked::new(Duration::from_secs(60)));
        assert_eq!(answer, Ok(Reply::Integer(number)));
    }
}

#[test]
fn keys_larger_than_the_memory_are_refused() {
    let _alone = alone();
    let mut interpreter = Interpreter::new(Limits { memory_bytes_max: 8 << 20, ..Limits::default() });
    let large = [bytes::Bytes::from(vec![b'x'; 9 << 20])];
    let script = Script { sha: "a", source: b"return #KEYS[1]" };
    let answer = interpreter.run(script, (&large, &[]), &mut Clocked::new(UNHURRIED));
    assert_eq!(answer, Ok(Reply::error("ERR Error running script: not enough memory")));
    let answer = interpreter.run(script, (&[large[0].slice(..1 << 20)], &[]), &mut Clocked::new(UNHURRIED));
    assert_eq!(answer, Ok(Reply::Integer(1 << 20)));
}

/// A host that fails within a script, as a bug would have it.
struct Broken;

impl dstore_script::Host for Broken {
    fn call(&mut self, _: Vec<bytes::Bytes>) -> Result<Reply, Halt> {
        panic!("a bug of the host")
    }

    fn spend(&mut self, _: u64) -> Result<(), Halt> {
        Ok(())
    }

    fn log(&mut self, _: dstore_script::LogLevel, _: &[u8]) {}
}

#[test]
fn a_script_does_not_catch_a_panic_of_the_host() {
    let mut interpreter = Interpreter::new(Limits::default());
    let script = Script { sha: "a", source: b"pcall(redis.call, 'x') return 1" };
    let ran = std::panic::AssertUnwindSafe(|| interpreter.run(script, (&[], &[]), &mut Broken));
    let panic = std::panic::catch_unwind(ran).expect_err("the panic goes on");
    assert_eq!(panic.downcast_ref::<&str>(), Some(&"a bug of the host"));
}
