//! `redis`: runs commands, logs, and registers the functions of libraries.

use bytes::Bytes;
use dstore_lua::{Argument, End, Shortcut, Slot, shortcut};
use dstore_rdb::{Decimal, ScoreText};
use dstore_resp::{CommandSpec, ProtocolVersion, Reply};
use mlua::{Lua, MultiValue, Value};

use crate::header::{BAD_NAME, Flags, is_name};
use crate::host::{LogLevel, with_host};
use crate::natives::{Answer, Natives, number, one, truncated};
use crate::refusal::Refusal;
use crate::reply::{error_table, error_text, fill, general_ns, to_lua};
use crate::source::sha1_hex;
use crate::state::{RUNNING, Registered, State, end};

/// Converts the arguments of a command.
fn request<'a>(state: &State, args: impl ExactSizeIterator<Item = Argument<'a>>) -> Result<Vec<Bytes>, &'static str> {
    let spend = |ns| state.spend(ns).map_err(|_| "ERR the script was ended");
    let mut bytes_left = state.bytes_max;
    let mut request = Vec::with_capacity(args.len());
    for arg in args {
        let word = match arg {
            Argument::Text(text) => {
                // A script can hold one long string and pass it many times.
                if text.len() > bytes_left {
                    dstore_lua::end(End::OutOfMemory);
                    return Err("ERR the command is too long");
                }
                spend(text.len() as u64 / 8)?;
                Bytes::copy_from_slice(text)
            }
            Argument::Number(number) => {
                spend(general_ns(number))?;
                // Beyond 2^62, Redis writes an exponent, which no command takes as an integer.
                match number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
                    true => Bytes::copy_from_slice(&Decimal::new(number as i64)),
                    false => Bytes::copy_from_slice(&ScoreText::new(number)),
                }
            }
            Argument::Nil | Argument::Other => {
                return Err("ERR Lua redis lib command arguments must be strings or integers");
            }
        };
        bytes_left = bytes_left.saturating_sub(word.len());
        request.push(word);
    }
    if request.is_empty() {
        return Err("ERR Please specify at least one argument for this redis lib call");
    }
    Ok(request)
}

/// Larger replies take the way that makes room for them first.
const PLAIN_BYTES_MAX: usize = 64 << 10;

/// Runs a command, and returns its reply if that is plain.
struct Command;

impl Shortcut for Command {
    fn call<'a>(arguments: impl ExactSizeIterator<Item = Argument<'a>>, result: Slot<'_>) {
        RUNNING.with_borrow(|state| {
            let reply = match request(state, arguments) {
                Ok(request) => with_host(|host| host.call(request)).and_then(Result::ok),
                Err(why) => dstore_lua::ended().is_none().then(|| Reply::error(why)),
            };
            if let Some(reply) = reply.as_ref().filter(|reply| reply.bytes_len() <= PLAIN_BYTES_MAX) {
                fill(result, reply, state.resp3.get());
            }
            *state.reply.borrow_mut() = reply;
        });
    }
}

/// Converts the reply that [`Command`] has left. Returns whether it is an error, too. There is none if the host has ended the script.
fn finish(lua: &Lua, state: &State) -> mlua::Result<(bool, Value)> {
    let reply = state.reply.take().ok_or_else(|| end(End::Halted))?;
    state.reserve(lua, reply.bytes_len())?;
    Ok((matches!(reply, Reply::Error(_)), to_lua(lua, reply, state.resp3.get())?))
}

/// Registers the parts of `redis.call`, and of `redis.pcall`, which returns an error instead of raising it.
fn commands(natives: &Natives<'_>) -> mlua::Result<()> {
    for (name, raises) in [("finish_call", true), ("finish_pcall", false)] {
        let state = natives.state.clone();
        let function = natives.lua.create_function(move |lua, ()| {
            let failed = |error| Ok((true, Value::Table(error_table(lua, format!("ERR {error}").as_bytes())?)));
            let finished: mlua::Result<_> = finish(lua, &state).or_else(failed);
            finished.map(|(is_error, reply)| (!(is_error && raises), reply))
        })?;
        natives.table.raw_set(name, function)?;
    }
    natives.table.raw_set("command", shortcut::<Command>(natives.lua)?)
}

/// Maximum length of a log line, as in Redis; longer lines are cut.
const LOG_BYTES_MAX: usize = 1024;

/// `redis.log`
fn log(lua: &Lua, args: &[Value]) -> Answer {
    let [level, words @ ..] = args else { return Err("redis.log() requires two arguments or more.".into()) };
    if words.is_empty() {
        return Err("redis.log() requires two arguments or more.".into());
    }
    let Some(level) = number(lua, Some(level)) else {
        return Err("First argument must be a number (log level).".into());
    };
    let level = match truncated(level) {
        0 => LogLevel::Debug,
        1 => LogLevel::Verbose,
        2 => LogLevel::Notice,
        3 => LogLevel::Warning,
        _ => return Err("Invalid log level.".into()),
    };
    let mut line = Vec::new();
    for word in words {
        if line.len() >= LOG_BYTES_MAX {
            break;
        }
        if let Some(word) = lua.coerce_string(word.clone())? {
            line.extend_from_slice(if line.is_empty() { b"" } else { b" " });
            let word = word.as_bytes();
            line.extend_from_slice(&word[..word.len().min(LOG_BYTES_MAX - line.len())]);
        }
    }
    with_host(|host| host.log(level, &line));
    Ok(MultiValue::new())
}

pub(crate) fn give(natives: &Natives<'_>) -> mlua::Result<()> {
    commands(natives)?;
    for (name, field) in [("error_reply", "err"), ("status_reply", "ok")] {
        natives.add(name, move |lua, state, args| {
            let [Value::String(text)] = args else {
                return Ok(one(Value::Table(error_table(lua, b"ERR wrong number or type of arguments")?)));
            };
            state.spend(text.as_bytes().len() as u64 / 4)?;
            let text = if field == "err" { state.string(lua, &error_text(&text.as_bytes()))? } else { args[0].clone() };
            Ok(one(Value::Table(lua.create_table_from([(field, text)])?)))
        })?;
    }
    natives.add("sha1hex", |lua, state, args| {
        let [value] = args else { return Err("wrong number of arguments".into()) };
        let text = lua.coerce_string(value.clone())?.map_or_else(|| lua.create_string(""), Ok)?;
        state.spend(500 + text.as_bytes().len() as u64)?;
        Ok(one(Value::String(lua.create_string(sha1_hex(&text.as_bytes()))?)))
    })?;
    natives.add("log", |lua, _, args| log(lua, args))?;
    natives.add("setresp", |lua, state, args| {
        let [version] = args else { return Err("redis.setresp() requires one argument.".into()) };
        let protocol = match number(lua, Some(version)).map(f64::trunc) {
            Some(2.0) => ProtocolVersion::Resp2,
            Some(3.0) => ProtocolVersion::Resp3,
            _ => return Err("RESP version must be 2 or 3.".into()),
        };
        state.resp3.set(protocol == ProtocolVersion::Resp3);
        with_host(|host| host.set_protocol(protocol));
        Ok(MultiValue::new())
    })?;
    natives.add("acl_check_cmd", |lua, state, args| {
        let texts: Vec<_> = args.iter().map(|arg| arg.as_string().map(|text| text.as_bytes())).collect();
        let arguments = args.iter().zip(&texts).map(|(arg, text)| match text {
            Some(text) => Argument::Text(text),
            None => number(lua, Some(arg)).map_or(Argument::Other, Argument::Number),
        });
        let request = request(state, arguments);
        let request = request.map_err(|why| Refusal::Text(why.trim_start_matches("ERR ").to_owned()))?;
        if CommandSpec::find(&request).is_some_and(|spec| !spec.arity_allows(request.len())) {
            return Err("Wrong number of args for redis.acl_check_cmd()".into());
        }
        match with_host(|host| host.may_call(&request)) {
            Some(None) => Err("Invalid command passed to redis.acl_check_cmd()".into()),
            may => Ok(one(Value::Boolean(may.flatten().unwrap_or(false)))),
        }
    })?;
    natives.add("register", register)
}

/// The price of a byte of a function's name or description.
const KEPT_BYTE_NS: u64 = 32;

/// `redis.register_function`, with its arguments in a table. Returns the name of the function.
fn register(lua: &Lua, state: &State, args: &[Value]) -> Answer {
    let Some(Value::Table(spec)) = args.first() else {
        return Err(
            "calling redis.register_function with a single argument is only applicable to Lua table (representing \
            named arguments)."
                .into(),
        );
    };
    let text = |value: Value, name: &str| match lua.coerce_string(value)? {
        Some(text) => {
            // The copy is outside the interpreter's limit of memory. Its price bounds it.
            state.spend(text.as_bytes().len() as u64 * KEPT_BYTE_NS)?;
            Ok(text.to_string_lossy())
        }
        None => Err(Refusal::Text(format!("{name} argument given to redis.register_function must be a string"))),
    };
    let (mut name, mut description, mut flags, mut has_callback) = (None, None, Flags::default(), false);
    for pair in spec.pairs::<Value, Value>() {
        let (key, value) = pair?;
        let Some(key) = lua.coerce_string(key)? else {
            return Err("named argument key given to redis.register_function is not a string".into());
        };
        match (&key.as_bytes()[..], value) {
            (b"function_name", value) => name = Some(text(value, "function_name")?),
            (b"description", value) => description = Some(text(value, "description")?),
            (b"callback", Value::Function(_)) => has_callback = true,
            (b"callback", _) => {
                return Err("callback argument given to redis.register_function must be a function".into());
            }
            (b"flags", Value::Table(names)) => {
                for flag in names.sequence_values::<Value>() {
                    state.spend(50)?;
                    match flag? {
                        Value::String(name) if flags.set(&name.as_bytes()) => {}
                        _ => return Err("unknown flag given".into()),
                    }
                }
            }
            (b"flags", _) => {
                return Err(
                    "flags argument to redis.register_function must be a table representing function flags".into()
                );
            }
            _ => return Err("unknown argument given to redis.register_function".into()),
        }
    }
    let name = name.ok_or("redis.register_function must get a function name argument")?;
    if !has_callback {
        return Err("redis.register_function must get a callback argument".into());
    }
    if !is_name(name.as_bytes()) {
        return Err(BAD_NAME.into());
    }
    let mut registered = state.registered.borrow_mut();
    let key = name.to_ascii_lowercase();
    if registered.contains_key(&key) {
        return Err("Function already exists in the library".into());
    }
    let found_by = lua.create_string(&key)?;
    registered.insert(key, Registered { name, description, flags });
    Ok(one(Value::String(found_by)))
}
