//! `docs/reference/redis-compatibility.md` and the command table say the same, and the page leaves out no command or option of Redis or
//! Valkey.

mod common;

use std::collections::{BTreeMap, BTreeSet};

use common::is_unlisted;
use common::redis::Redis;
use dstore_resp::{CommandId, CommandSpec, Reply, answer_command, instead};

fn text() -> String {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/redis-compatibility.md");
    std::fs::read_to_string(path).expect("the page is there")
}

/// Commands of the page, in lower case with a bar before a subcommand, and their status and remarks.
fn page() -> BTreeMap<String, (String, String)> {
    let mut commands = BTreeMap::new();
    for line in text().lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let ["", names, status @ ("exact" | "differs" | "not yet"), remarks, ..] = cells.as_slice() else { continue };
        for name in names.split('`').map(str::trim).filter(|name| !name.is_empty()) {
            let name = name.to_ascii_lowercase().replace(' ', "|");
            let before = commands.insert(name.clone(), ((*status).to_owned(), (*remarks).to_owned()));
            assert_eq!(before, None, "{name} is on the page twice");
        }
    }
    commands
}

#[test]
fn the_page_knows_what_is_here_and_what_is_not() {
    let page = page();
    assert!(page.len() > 300, "only {} commands on the page", page.len());
    let (text, here) = (text(), CommandSpec::all().iter().map(|spec| spec.full_name).collect::<Vec<_>>());
    for spec in CommandSpec::all() {
        let name = spec.full_name;
        // These need no status there.
        if is_unlisted(name) {
            let written = format!("`{}`", name.replace('|', " ").to_ascii_uppercase());
            assert!(text.contains(&written), "{name} is not in docs/reference/redis-compatibility.md");
            continue;
        }
        let (status, _) =
            page.get(name).unwrap_or_else(|| panic!("{name} is not in docs/reference/redis-compatibility.md"));
        assert_ne!(status, "not yet", "{name} is here");
    }
    for (name, _) in page.iter().filter(|(_, (status, _))| *status != "not yet") {
        assert!(here.contains(&name.as_str()), "{name} is not here");
    }
}

/// Adds the commands and subcommands in an answer of COMMAND DOCS, each with the words of its options.
fn collect(docs: &Reply, commands: &mut BTreeMap<String, BTreeSet<String>>) {
    let Reply::Map(docs) = docs else { panic!("COMMAND DOCS gives a map") };
    for (name, docs) in docs {
        commands.entry(word(name).to_ascii_lowercase()).or_default().extend(tokens(docs));
        field(docs, "subcommands").into_iter().for_each(|subcommands| collect(subcommands, commands));
    }
}

fn tokens(docs: &Reply) -> Vec<String> {
    let inner = if let Some(Reply::Array(arguments)) = field(docs, "arguments") { &arguments[..] } else { &[] };
    field(docs, "token").map(word).into_iter().chain(inner.iter().flat_map(tokens)).collect()
}

fn field<'a>(docs: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Map(fields) = docs else { panic!("{docs:?} is no map") };
    fields.iter().find(|(key, _)| word(key) == name).map(|(_, value)| value)
}

fn word(reply: &Reply) -> String {
    let Reply::Bulk(bytes) = reply else { panic!("{reply:?} is no string") };
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn every_command_and_option_of_redis_and_valkey_is_here_or_has_a_reason() {
    let (page, mut theirs, mut ours) = (page(), BTreeMap::new(), BTreeMap::new());
    for server in [Redis::start(), Redis::start_valkey()] {
        let mut client = server.connect();
        client.line("HELLO 3");
        collect(&client.line("COMMAND DOCS").1, &mut theirs);
    }
    collect(&answer_command(CommandId::CommandDocs, &["COMMAND".into(), "DOCS".into()]).unwrap(), &mut ours);
    let mut lacking = Vec::new();
    for (name, options) in &theirs {
        let remarks = page.get(name).map_or("", |(_, remarks)| remarks);
        let is_explained = || name.split('|').take(1).chain([&name[..]]).any(|name| instead(name.as_bytes()).is_some());
        match ours.get(name) {
            Some(built) => {
                let unnamed = options.difference(built).filter(|option| !remarks.contains(&format!("`{option}`")));
                lacking.extend(unnamed.map(|option| format!("{name} {option}")));
            }
            None if remarks.is_empty() || !is_explained() => lacking.push(name.clone()),
            None => {}
        }
    }
    assert!(lacking.is_empty(), "build these, or give reasons on the page and in `absent.rs`: {lacking:#?}");
    let unknown: Vec<_> = page.keys().filter(|name| !theirs.contains_key(*name) && !is_unlisted(name)).collect();
    assert!(unknown.is_empty(), "nothing else is on the page: {unknown:?}");
}
