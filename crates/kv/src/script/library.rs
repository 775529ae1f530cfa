//! Functions: libraries are loaded once and available on every node.

use bytes::{BufMut, Bytes, BytesMut};
use dstore_call::ArgumentReader;
use dstore_rdb::{dump_functions, functions_in};
use dstore_resp::{CommandId, CommandSpec, Reply, glob_matches_nocase, wrong_subcommand};
use dstore_script::{Flags, Function, Library, Script};
use dstore_storage::layout::library::{Table, key};

use super::{check_flush, check_memory, keys_and_args, run, sha_of, store, with_interpreter};
use crate::eval::block::Block;
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, Handler};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::run::run as run_command;

/// Maximum length of a library or function name, since it is part of a key.
const NAME_BYTES_MAX: usize = 255;

/// The stored record of a function.
struct Record {
    /// The name as written in its library; lookups ignore case.
    name: String,
    /// SHA-1 of the library's text.
    sha: String,
    flags: Flags,
    library: String,
    description: Option<String>,
}

impl Record {
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_slice(self.sha.as_bytes());
        out.put_u8(self.flags.bits());
        for name in [&self.name, &self.library] {
            out.put_u8(name.len() as u8);
            out.put_slice(name.as_bytes());
        }
        if let Some(description) = &self.description {
            out.put_u8(1);
            out.put_slice(description.as_bytes());
        }
        out.freeze()
    }

    fn decode(record: &[u8]) -> Option<Record> {
        let (sha, rest) = record.split_at_checked(40)?;
        let (&flags, rest) = rest.split_first()?;
        let (name, rest) = short_text(rest)?;
        let (library, rest) = short_text(rest)?;
        let description = rest.split_first().map(|(_, description)| text(description));
        Some(Record { name, sha: text(sha), flags: Flags::of_bits(flags), library, description })
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Reads a length-prefixed text. Returns it and the rest.
fn short_text(bytes: &[u8]) -> Option<(String, &[u8])> {
    let (&len, rest) = bytes.split_first()?;
    let (found, rest) = rest.split_at_checked(usize::from(len))?;
    Some((text(found), rest))
}

/// The key of a function's record.
fn key_of(name: &[u8]) -> Bytes {
    key(Table::Functions, &name.to_ascii_lowercase())
}

/// Whether the first argument of EVAL, EVALSHA or FCALL is, or names, code with the flag `no-writes`. `get` reads a stored record.
pub fn declares_no_writes(command: CommandId, code: &[u8], get: impl Fn(&[u8]) -> Option<Bytes>) -> bool {
    let of_text = |text: &[u8]| dstore_script::Header::of(text).ok().map(|header| header.flags);
    let flags = match command {
        CommandId::Eval => of_text(code),
        _ if code.len() > NAME_BYTES_MAX => None,
        CommandId::EvalSha => get(&key(Table::Texts, &code.to_ascii_lowercase())).and_then(|text| of_text(&text)),
        _ => get(&key_of(code)).and_then(|record| Record::decode(&record)).map(|record| record.flags),
    };
    flags.is_some_and(|flags| flags.no_writes)
}

/// The text of an existing library.
fn library_text(evaluation: &Evaluation<'_>, sha: &str) -> Result<Bytes, Stop> {
    store::text(evaluation, sha)?.ok_or_else(|| Stop::error("ERR Library not found"))
}

/// The function with this name.
fn function(evaluation: &Evaluation<'_>, name: &[u8]) -> Result<Option<Record>, Stop> {
    let at = key_of(name);
    let Some(record) = evaluation.view.get(&at)? else { return Ok(None) };
    let record = Record::decode(&record).ok_or(ViewError::Corrupt { key: at, reason: CorruptReason::Collection })?;
    Ok(Some(record))
}

/// All functions, by name.
fn functions(evaluation: &Evaluation<'_>) -> Result<Vec<Record>, Stop> {
    let all = store::all(evaluation, Table::Functions)?;
    Ok(all.iter().filter_map(|(_, record)| Record::decode(record)).collect())
}

/// `FCALL function numkeys [key ...] [arg ...]`, and `FCALL_RO`
pub(crate) fn fcall(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let Some(found) = function(evaluation, &command.args[1])? else {
        return Err(Stop::error("ERR Function not found"));
    };
    let given = keys_and_args(command.args).map_err(|stop| match stop {
        Stop::Reply(Reply::Error(text)) if text == errors::NOT_AN_INTEGER => {
            Stop::error("ERR Bad number of keys provided")
        }
        stop => stop,
    })?;
    let is_read_only = command.spec.id == CommandId::FCallRo;
    if is_read_only && !found.flags.no_writes {
        return Err(Stop::error("ERR Can not execute a script with write flag using *_ro command."));
    }
    check_memory(evaluation, found.flags)?;
    let is_compiled = with_interpreter(evaluation.context.limits, |interpreter| interpreter.knows_library(&found.sha));
    let source = if is_compiled { Bytes::new() } else { library_text(evaluation, &found.sha)? };
    let library = Script { sha: &found.sha, source: &source };
    let name = String::from_utf8_lossy(&command.args[1]);
    run(evaluation, found.flags, |interpreter, host| interpreter.run_function((library, &name), given, host))
}

/// Compiles a library to read its functions.
fn read(evaluation: &mut Evaluation<'_>, source: &[u8]) -> Result<(Library, String), Stop> {
    let sha = sha_of(evaluation, source)?;
    let mut loaded = None;
    let reply = run(evaluation, Flags { no_writes: true, ..Flags::default() }, |interpreter, host| {
        loaded = Some(interpreter.load_library(Script { sha: &sha, source }, host)?);
        Ok(Reply::Null)
    })?;
    match loaded {
        Some(Ok(library)) => Ok((library, sha)),
        Some(Err(refusal)) => Err(Stop::Reply(refusal)),
        None => Err(Stop::Reply(reply)),
    }
}

/// Adds a library, replacing one with the same name if `replaces` is set. If it is refused, nothing is changed.
fn add(evaluation: &mut Evaluation<'_>, source: &Bytes, replaces: bool) -> Result<String, Stop> {
    store::check_size(source)?;
    let (Library { name, functions: new }, sha) = read(evaluation, source)?;
    if new.iter().map(|function| &function.name).chain([&name]).any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(Stop::own(OwnError::ScriptSize, "ERR names of libraries and functions may have 255 bytes"));
    }
    let at = key(Table::Libraries, name.as_bytes());
    let stored = evaluation.view.get(&at)?;
    let is_there = stored.is_some();
    if is_there && !replaces {
        return Err(Stop::Reply(Reply::error(format!("ERR Library '{name}' already exists"))));
    }
    // Applications load their libraries at each start, and a change holds up all ranges.
    if stored.is_some_and(|stored| stored == sha) {
        return Ok(name);
    }
    for Function { name: function_name, .. } in &new {
        if function(evaluation, function_name.as_bytes())?.is_some_and(|found| found.library != name) {
            return Err(Stop::Reply(Reply::error(format!("ERR Function {function_name} already exists"))));
        }
    }
    if is_there {
        remove(evaluation, &name)?;
    }
    for Function { name: function_name, description, flags } in new {
        let at = key_of(function_name.as_bytes());
        let record = Record { name: function_name, sha: sha.clone(), flags, library: name.clone(), description };
        store::put(evaluation, at, Some(record.encode()));
    }
    store::put(evaluation, key(Table::Texts, sha.as_bytes()), Some(source.clone()));
    store::put(evaluation, at, Some(sha.into()));
    Ok(name)
}

/// Removes a library and its functions. False if there is none.
fn remove(evaluation: &mut Evaluation<'_>, name: &str) -> Result<bool, Stop> {
    let at = key(Table::Libraries, name.as_bytes());
    let Some(sha) = evaluation.view.get(&at)? else { return Ok(false) };
    for function in functions(evaluation)?.iter().filter(|function| function.library == name) {
        store::put(evaluation, key_of(function.name.as_bytes()), None);
    }
    store::put(evaluation, key(Table::Texts, &sha), None);
    store::put(evaluation, at, None);
    Ok(true)
}

/// `FUNCTION LOAD [REPLACE] code`
pub(crate) fn load(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (source, options) = command.args[2..].split_last().ok_or_else(|| Stop::error(errors::SYNTAX))?;
    for option in options {
        if !option.eq_ignore_ascii_case(b"replace") {
            let text = format!("ERR Unknown option given: {}", String::from_utf8_lossy(option));
            return Err(Stop::Reply(Reply::error(text)));
        }
    }
    Ok(Reply::Bulk(add(evaluation, source, !options.is_empty())?.into()))
}

/// `FUNCTION DELETE library`
pub(crate) fn delete(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let name = String::from_utf8_lossy(&command.args[2]);
    if remove(evaluation, &name)? { Ok(Reply::OK) } else { Err(Stop::error("ERR Library not found")) }
}

/// Removes all libraries.
fn remove_all(evaluation: &mut Evaluation<'_>) -> Result<(), Stop> {
    for (name, sha) in store::all(evaluation, Table::Libraries)? {
        store::put(evaluation, key(Table::Texts, &sha), None);
        store::put(evaluation, key(Table::Libraries, &name), None);
    }
    for (name, _) in store::all(evaluation, Table::Functions)? {
        store::put(evaluation, key(Table::Functions, &name), None);
    }
    Ok(())
}

/// `FUNCTION FLUSH [ASYNC | SYNC]`
pub(crate) fn flush_functions(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if command.args.len() > 3 {
        return Err(Stop::Reply(wrong_subcommand(command.args)));
    }
    check_flush(&command.args[2..], "ERR FUNCTION FLUSH only supports SYNC|ASYNC option")?;
    remove_all(evaluation)?;
    Ok(Reply::OK)
}

/// The options of FUNCTION LIST: a pattern for names, and whether to include the code.
fn list_options(options: &[Bytes]) -> Result<(Option<&Bytes>, bool), Stop> {
    let (mut pattern, mut with_code) = (None, false);
    let mut options = ArgumentReader::new(options);
    while let Some(option) = options.next() {
        if !with_code && option.eq_ignore_ascii_case(b"withcode") {
            with_code = true;
        } else if pattern.is_none() && option.eq_ignore_ascii_case(b"libraryname") {
            pattern = Some(options.next().ok_or_else(|| Stop::error("ERR library name argument was not given"))?);
        } else {
            let text = format!("ERR Unknown argument {}", String::from_utf8_lossy(option));
            return Err(Stop::Reply(Reply::error(text)));
        }
    }
    Ok((pattern, with_code))
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
pub(crate) fn list(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (pattern, with_code) = list_options(&command.args[2..])?;
    let functions = functions(evaluation)?;
    let mut libraries = Vec::new();
    for (name, sha) in store::all(evaluation, Table::Libraries)? {
        if pattern.is_some_and(|pattern| !glob_matches_nocase(pattern, &name)) {
            continue;
        }
        let own = functions.iter().filter(|function| function.library.as_bytes() == &name[..]).map(|function| {
            let flags = function.flags.names().map(Reply::Simple).collect();
            let description = function.description.clone().map_or(Reply::Null, |text| Reply::Bulk(text.into()));
            Reply::Map(vec![
                (Reply::bulk_static("name"), Reply::Bulk(function.name.clone().into())),
                (Reply::bulk_static("description"), description),
                (Reply::bulk_static("flags"), Reply::Set(flags)),
            ])
        });
        let mut library = vec![
            (Reply::bulk_static("library_name"), Reply::Bulk(name.clone())),
            (Reply::bulk_static("engine"), Reply::bulk_static("LUA")),
            (Reply::bulk_static("functions"), Reply::Array(own.collect())),
        ];
        if with_code {
            let sha = String::from_utf8_lossy(&sha).into_owned();
            library.push((Reply::bulk_static("library_code"), Reply::Bulk(library_text(evaluation, &sha)?)));
        }
        libraries.push(Reply::Map(library));
    }
    Ok(Reply::Array(libraries))
}

/// `FUNCTION STATS`: reports no running function, since long ones run on another thread.
pub(crate) fn stats(evaluation: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    let count = |table| store::all(evaluation, table).map(|all| Reply::Integer(all.len() as i64));
    let engine = vec![
        (Reply::bulk_static("libraries_count"), count(Table::Libraries)?),
        (Reply::bulk_static("functions_count"), count(Table::Functions)?),
    ];
    Ok(Reply::Map(vec![
        (Reply::bulk_static("running_script"), Reply::Null),
        (Reply::bulk_static("engines"), Reply::Map(vec![(Reply::bulk_static("LUA"), Reply::Map(engine))])),
    ]))
}

/// `FUNCTION DUMP`
pub(crate) fn dump(evaluation: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    let libraries = store::all(evaluation, Table::Libraries)?;
    let texts = libraries.iter().map(|(_, sha)| library_text(evaluation, &String::from_utf8_lossy(sha)));
    let texts = texts.collect::<Result<Vec<Bytes>, _>>()?;
    Ok(Reply::Bulk(dump_functions(texts.iter().map(|text| &text[..])).into()))
}

/// `FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]`
pub(crate) fn restore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let policy = command.args.get(3).map(|policy| policy.to_ascii_lowercase());
    let wrong = || Stop::error("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.");
    let (flushes, replaces) = match policy.as_deref() {
        _ if command.args.len() > 4 => return Err(Stop::Reply(wrong_subcommand(command.args))),
        None | Some(b"append") => (false, false),
        Some(b"flush") => (true, false),
        Some(b"replace") => (false, true),
        Some(_) => return Err(wrong()),
    };
    let texts = functions_in(&command.args[2], evaluation.context.limits.value_bytes_max)
        .map_err(|_| Stop::error("ERR DUMP payload version or checksum are wrong"))?;
    // Each command sees the changes of those before it. If one is refused, nothing is changed.
    let mut block = Block::new(evaluation.view);
    let mut then = |handler: Handler, id: CommandId, args: &[Bytes]| {
        let command = Command { spec: CommandSpec::of(id), args };
        let outcome = run_command(handler, command, &[], &block, block.within(evaluation.context.borrowed()))?;
        let own_error = outcome.own_error;
        match block.take(outcome) {
            Reply::Error(text) if let Some(error) = own_error => Err(Stop::own(error, text)),
            // As in Redis, names have quotes only when a library is loaded.
            Reply::Error(text) => Err(Stop::Reply(Reply::error(String::from_utf8_lossy(&text).replace('\'', "")))),
            _ => Ok(()),
        }
    };
    if flushes {
        then(flush_functions, CommandId::FunctionFlush, &[Bytes::new(), Bytes::new()])?;
    }
    for text in texts {
        let mut args = vec![Bytes::new(); 2];
        args.extend(replaces.then(|| Bytes::from_static(b"REPLACE")));
        args.push(text.into());
        then(load, CommandId::FunctionLoad, &args)?;
    }
    let outcome = block.into_outcome(Reply::OK);
    Ok(evaluation.take_over(outcome))
}
