//! Answers of `COMMAND` and of the `HELP` subcommands, generated from the command table.

use bytes::Bytes;

use super::arguments;
use super::flags::{Categories, CommandFlags, KeyFlags};
use super::key_positions::KeyPositions;
use super::table::{CommandId, CommandSpec};
use crate::glob::glob_matches_nocase;
use crate::reply::Reply;

/// Answers `COMMAND` and its subcommands. `id` is the command that [`resolve`](super::resolve()) found for the request;
/// for any other command the result is `None`.
pub fn answer_command(id: CommandId, args: &[Bytes]) -> Option<Reply> {
    Some(match id {
        CommandId::Command => info(&[]),
        CommandId::CommandCount => Reply::Integer(top_level().count() as i64),
        CommandId::CommandDocs => docs(&args[2..]),
        CommandId::CommandGetKeys => get_keys(&args[2..], |_, key| Reply::Bulk(key.clone())),
        CommandId::CommandGetKeysAndFlags => {
            get_keys(&args[2..], |flags, key| Reply::Array(vec![Reply::Bulk(key.clone()), name_set(flags.names())]))
        }
        CommandId::CommandHelp => help(CommandId::Command),
        CommandId::CommandInfo => info(&args[2..]),
        CommandId::CommandList => list(&args[2..]),
        _ => return None,
    })
}

/// The help text of a container command, which its `HELP` subcommand returns.
pub fn help(container: CommandId) -> Reply {
    let spec = CommandSpec::of(container);
    let name = spec.full_name.to_ascii_uppercase();
    let mut lines = vec![format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];
    for subcommand in spec.subcommands().iter().filter(|subcommand| subcommand.name() != "help") {
        let usage = arguments::usage(&arguments::parse(subcommand.arguments), " ");
        let line = format!("{} {usage}", subcommand.name().to_ascii_uppercase());
        lines.push(line.trim_end().to_owned());
        lines.push(format!("    {}.", subcommand.summary));
    }
    lines.push("HELP".to_owned());
    lines.push("    Print this help.".to_owned());
    Reply::Array(lines.into_iter().map(|line| Reply::Status(Bytes::from(line))).collect())
}

fn top_level() -> impl Iterator<Item = &'static CommandSpec> {
    CommandSpec::all().iter().filter(|spec| spec.parent.is_none())
}

fn name_set(names: impl Iterator<Item = &'static str>) -> Reply {
    Reply::Set(names.map(Reply::Simple).collect())
}

/// `COMMAND INFO [name ...]`: all commands, or the named ones, with null for an unknown name.
fn info(names: &[Bytes]) -> Reply {
    if names.is_empty() {
        return Reply::Array(top_level().map(describe).collect());
    }
    Reply::Array(names.iter().map(|name| CommandSpec::lookup_full(name).map_or(Reply::Null, describe)).collect())
}

fn describe(spec: &'static CommandSpec) -> Reply {
    let [keys, more, counted] = spec.keys;
    // The old single key specification covers both groups of keys, but not counted keys.
    let last = if more.first == 0 { keys.last } else { more.last };
    Reply::Array(vec![
        Reply::bulk_static(spec.full_name),
        Reply::Integer(spec.arity.into()),
        name_set(spec.flags.names()),
        Reply::Integer(keys.first.into()),
        Reply::Integer(last.into()),
        Reply::Integer(keys.step.into()),
        name_set(spec.categories().names()),
        Reply::Set(spec.tips.iter().map(|tip| Reply::bulk_static(tip)).collect()),
        Reply::Set(
            [keys, more, counted]
                .into_iter()
                .filter_map(describe_keys)
                .chain(describe_unknown_keys(spec.id))
                .chain(describe_named_keys(spec.id))
                .collect(),
        ),
        describe_subcommands(spec.subcommands()),
    ])
}

/// In RESP3, Redis returns an array if there are subcommands, and an empty set if there are none.
fn describe_subcommands(subcommands: &'static [CommandSpec]) -> Reply {
    if subcommands.is_empty() {
        return Reply::Set(Vec::new());
    }
    Reply::Array(subcommands.iter().map(describe).collect())
}

/// The key specification: where the search for keys begins, and how it continues.
fn describe_keys(keys: KeyPositions) -> Option<Reply> {
    if keys.first == 0 {
        return None;
    }
    let last = if keys.last < 0 { i64::from(keys.last) } else { i64::from(keys.last) - i64::from(keys.first) };
    let text = Reply::bulk_static;
    let search = |kind, spec| Reply::Map(vec![(text("type"), text(kind)), (text("spec"), Reply::Map(spec))]);
    let mut fields = Vec::new();
    if !keys.notes.is_empty() {
        fields.push((text("notes"), text(keys.notes)));
    }
    fields.push((text("flags"), name_set(keys.flags.names())));
    let begin = vec![(text("index"), Reply::Integer(keys.first.into()))];
    fields.push((text("begin_search"), search("index", begin)));
    let number = |name, number| (text(name), Reply::Integer(number));
    fields.push(if keys.is_counted {
        let find = vec![number("keynumidx", 0), number("firstkey", 1), number("keystep", keys.step.into())];
        (text("find_keys"), search("keynum", find))
    } else {
        let find = vec![number("lastkey", last), number("keystep", keys.step.into()), number("limit", 0)];
        (text("find_keys"), search("range", find))
    });
    Some(Reply::Map(fields))
}

/// Keys that no key specification can find: those in the options of SORT.
fn describe_unknown_keys(id: CommandId) -> Vec<Reply> {
    let read = (
        "For the optional BY/GET keyword. It is marked 'unknown' because the key names derive from the content of the key \
         we sort",
        KeyFlags::RO.with(KeyFlags::ACCESS),
    );
    let stored = (
        "For the optional STORE keyword. It is marked 'unknown' because the keyword can appear anywhere in the argument \
         array",
        KeyFlags::OW.with(KeyFlags::UPDATE),
    );
    let unknown = match id {
        CommandId::Sort => vec![read, stored],
        CommandId::SortRo => vec![read],
        _ => Vec::new(),
    };
    let text = Reply::bulk_static;
    let search = || Reply::Map(vec![(text("type"), text("unknown")), (text("spec"), Reply::Map(Vec::new()))]);
    let describe = |(notes, flags): (&'static str, KeyFlags)| {
        Reply::Map(vec![
            (text("notes"), text(notes)),
            (text("flags"), name_set(flags.names())),
            (text("begin_search"), search()),
            (text("find_keys"), search()),
        ])
    };
    unknown.into_iter().map(describe).collect()
}

/// Keys that follow a keyword: those in the options of GEORADIUS, and those of XREAD.
fn describe_named_keys(id: CommandId) -> Vec<Reply> {
    let stored = (KeyFlags::OW.with(KeyFlags::UPDATE), [0, 0]);
    // The second half of these arguments are ids.
    let read = (KeyFlags::RO.with(KeyFlags::ACCESS), [-1, 2]);
    let (words, from, (flags, [last, limit])) = match id {
        CommandId::GeoRadius => (&["STORE", "STOREDIST"][..], 6, stored),
        CommandId::GeoRadiusByMember => (&["STORE", "STOREDIST"][..], 5, stored),
        CommandId::XRead => (&["STREAMS"][..], 1, read),
        CommandId::XReadGroup => (&["STREAMS"][..], 4, read),
        _ => return Vec::new(),
    };
    let text = Reply::bulk_static;
    let number = |name, number| (text(name), Reply::Integer(number));
    let search = |kind, spec| Reply::Map(vec![(text("type"), text(kind)), (text("spec"), Reply::Map(spec))]);
    let describe = |word| {
        let begin = vec![(text("keyword"), text(word)), number("startfrom", from)];
        let find = vec![number("lastkey", last), number("keystep", 1), number("limit", limit)];
        Reply::Map(vec![
            (text("flags"), name_set(flags.names())),
            (text("begin_search"), search("keyword", begin)),
            (text("find_keys"), search("range", find)),
        ])
    };
    words.iter().copied().map(describe).collect()
}

/// `COMMAND DOCS [name ...]`: all commands, or the named ones that exist.
fn docs(names: &[Bytes]) -> Reply {
    let entry = |spec: &'static CommandSpec| (Reply::bulk_static(spec.full_name), document(spec));
    if names.is_empty() {
        return Reply::Map(top_level().map(entry).collect());
    }
    Reply::Map(names.iter().filter_map(|name| CommandSpec::lookup_full(name)).map(entry).collect())
}

fn document(spec: &'static CommandSpec) -> Reply {
    let text = Reply::bulk_static;
    let mut fields = vec![
        (text("summary"), text(spec.summary)),
        (text("since"), text(spec.since)),
        (text("group"), text(spec.group_name())),
        (text("complexity"), text(spec.complexity)),
    ];
    if let Some((since, instead)) = spec.deprecated {
        fields.push((text("doc_flags"), Reply::Set(vec![Reply::Simple("deprecated")])));
        fields.push((text("deprecated_since"), text(since)));
        fields.push((text("replaced_by"), text(instead)));
    }
    if matches!(
        spec.id,
        CommandId::Debug | CommandId::PfDebug | CommandId::PfSelfTest | CommandId::ReplConf | CommandId::RestoreAsking
    ) {
        fields.push((text("doc_flags"), Reply::Set(vec![Reply::Simple("syscmd")])));
    }
    if !spec.arguments.is_empty() {
        fields.push((text("arguments"), arguments::describe(&arguments::parse(spec.arguments))));
    }
    if spec.is_container() {
        let subcommands = spec.subcommands().iter().map(|sub| (text(sub.full_name), document(sub))).collect();
        fields.push((text("subcommands"), Reply::Map(subcommands)));
    }
    Reply::Map(fields)
}

/// `COMMAND LIST [FILTERBY MODULE module | ACLCAT category | PATTERN pattern]`, including subcommands.
fn list(filter: &[Bytes]) -> Reply {
    let names = |keep: &dyn Fn(&CommandSpec) -> bool| {
        let kept = CommandSpec::all().iter().filter(|spec| keep(spec));
        Reply::Array(kept.map(|spec| Reply::bulk_static(spec.full_name)).collect())
    };
    let [filter_by, kind, value] = filter else {
        return match filter {
            [] => names(&|_| true),
            _ => Reply::error("ERR syntax error"),
        };
    };
    if !filter_by.eq_ignore_ascii_case(b"filterby") {
        return Reply::error("ERR syntax error");
    }
    match kind.to_ascii_lowercase().as_slice() {
        b"module" => names(&|spec| spec.module().is_some_and(|module| module.as_bytes() == value)),
        b"aclcat" => {
            let category = Categories::named(value);
            names(&|spec| category.is_some_and(|category| spec.categories().has(category)))
        }
        b"pattern" => names(&|spec| glob_matches_nocase(value, spec.full_name.as_bytes())),
        _ => Reply::error("ERR syntax error"),
    }
}

/// `COMMAND GETKEYS command arg ...`; `GETKEYSANDFLAGS` also returns each key's flags.
fn get_keys(args: &[Bytes], describe: impl Fn(KeyFlags, &Bytes) -> Reply) -> Reply {
    let found = CommandSpec::lookup(&args[0]).and_then(|spec| match args.get(1) {
        Some(subcommand) if spec.is_container() => spec.subcommand(subcommand),
        _ => Some(spec),
    });
    let Some(spec) = found else {
        return Reply::error("ERR Invalid command specified");
    };
    if spec.id.is_wrapper()
        && let Some(inner) = super::Wrapped::split(args).command()
    {
        return get_keys(inner, describe);
    }
    let reads_streams = matches!(spec.id, CommandId::XRead | CommandId::XReadGroup);
    if !reads_streams && !spec.keys.iter().any(|keys| keys.are_any()) {
        return Reply::error("ERR The command has no key arguments");
    }
    if !spec.arity_allows(args.len()) {
        return Reply::error("ERR Invalid number of arguments specified for command");
    }
    let found: Vec<Reply> = spec.key_uses(args).map(|(at, flags)| describe(flags, &args[at])).collect();
    if found.is_empty() && !spec.flags.has(CommandFlags::NO_MANDATORY_KEYS) {
        return Reply::error("ERR Invalid arguments specified for command");
    }
    Reply::Array(found)
}
