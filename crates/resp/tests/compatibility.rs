//! `docs/reference/redis-compatibility.md` and the command table say the same, and the page leaves out no command of Redis.

mod common;

use std::collections::BTreeMap;

use common::is_later;
use common::redis::Redis;
use dstore_resp::{CommandSpec, Reply};

fn text() -> String {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/redis-compatibility.md");
    std::fs::read_to_string(path).expect("the page is there")
}

/// Commands of the page, in lower case with a bar before a subcommand, and their status.
fn page() -> BTreeMap<String, String> {
    let mut commands = BTreeMap::new();
    for line in text().lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let ["", names, status @ ("exact" | "differs" | "not yet"), ..] = cells.as_slice() else { continue };
        for name in names.split('`').map(str::trim).filter(|name| !name.is_empty()) {
            let name = name.to_ascii_lowercase().replace(' ', "|");
            let before = commands.insert(name.clone(), (*status).to_owned());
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
        // Those that are ours, or a Sentinel's, or came with later versions, have no status there.
        if name.starts_with("kv.") || name.starts_with("sentinel") || is_later(spec.since) {
            let written = format!("`{}`", name.replace('|', " ").to_ascii_uppercase());
            assert!(text.contains(&written), "{name} is not in docs/reference/redis-compatibility.md");
            continue;
        }
        let status = page.get(name).unwrap_or_else(|| panic!("{name} is not in docs/reference/redis-compatibility.md"));
        assert_ne!(status, "not yet", "{name} is here");
    }
    for (name, _) in page.iter().filter(|(_, status)| *status != "not yet") {
        assert!(here.contains(&name.as_str()), "{name} is not here");
    }
}

#[test]
fn every_command_of_redis_is_on_the_page() {
    let Some(redis) = Redis::start() else {
        return;
    };
    let page = page();
    let mut client = redis.connect();
    let (_, Reply::Array(listed)) = client.line("COMMAND LIST") else { panic!("COMMAND LIST gives an array") };
    for name in &listed {
        let Reply::Bulk(name) = name else { panic!("COMMAND LIST gave {name:?}") };
        let name = String::from_utf8_lossy(name);
        assert!(page.contains_key(&*name), "{name} is not in docs/reference/redis-compatibility.md");
    }
    assert_eq!(listed.len(), page.len(), "nothing else is on the page");
}
