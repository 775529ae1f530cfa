//! Only `tools/transfer` names a type of value. The other tools ask its table, so a new type changes none of them.
//!
//! The names come from the list of kinds and from the command table, so the rule also knows the types that are added later. It reads
//! production code with its messages, and no comments. It cannot forbid the everyday words among the names, such as *set* and *stream*.

use std::collections::BTreeSet;

use crate::checks::Complaint;
use crate::source::{mask, mask_comments, production_part};

const KINDS_FILE: &str = "crates/storage/src/layout/head.rs";
const ROWS_DIRECTORY: &str = "crates/resp/src/command/rows/";

/// `transfer` itself, and the workloads of `dstore bench`, which send example commands.
const EXEMPT: &[&str] = &["tools/transfer/", "tools/ctl/src/bench/workloads.rs"];

/// The kinds whose names also mean something else. They are found only behind `Kind::`, and as a whole string.
const EVERYDAY_KINDS: &[&str] = &["String", "Hash", "List", "Set", "Stream", "Json", "Array", "CountMin"];
/// Other words for types.
const SYNONYMS: &[&str] = &["zset", "sketch", "bloom", "cuckoo", "json document"];

/// The groups of the command table that belong to no type. A row of a module is `Generic`, so its file decides.
const TYPELESS_GROUPS: &[&str] = &["Generic", "Transactions", "PubSub", "Scripting", "Connection", "Server", "Cluster"];
/// The files whose `Generic` rows belong to no type, except for the commands of suggestions.
const TYPELESS_FILES: &[&str] =
    &["basic", "hybrid", "moving", "redis_8", "search", "search_extras", "server", "sizes", "wrappers"];
/// The tools keep their own progress in strings, and these are also subcommands of CONFIG.
const OWN_COMMANDS: &[&str] = &["GET", "SET"];

/// The items of `dstore_rdb` that are about files, and not about the values of some type.
const TYPELESS_RDB_ITEMS: &[&str] = &[
    "Entry",
    "Event",
    "FileReader",
    "FileWriter",
    "Kind",
    "ModuleName",
    "ModuleParts",
    "RdbError",
    "functions_in",
    "seal_payload",
];
/// The module data that holds no value.
const TYPELESS_MODULE_NAMES: &[&str] = &["INDEXES", "DICTIONARIES"];

/// A name that means something else in one file: `(file, name, what it means)`.
pub(crate) type Exception = (&'static str, &'static str, &'static str);

/// What names a type.
struct Vocabulary {
    /// The variants of the kinds, each with the reply of TYPE.
    kinds: Vec<(String, String)>,
    commands: BTreeSet<String>,
}

/// The places in the other tools that name a type, and the exceptions that are no longer needed. `files` are the Rust files of the repository.
pub(crate) fn mentions(files: &[(&str, &str)], exceptions: &[Exception]) -> Vec<Complaint> {
    let vocabulary = Vocabulary::read(files);
    assert!(vocabulary.kinds.len() >= 16 && vocabulary.commands.len() >= 250, "the tables have another form now");
    let (mut complaints, mut unused) = (Vec::new(), exceptions.to_vec());
    for (path, text) in files.iter().filter(|(path, _)| is_watched(path)) {
        for name in vocabulary.find_in(text) {
            match unused.iter().position(|(file, own, _)| file == path && *own == name) {
                Some(index) => _ = unused.remove(index),
                None => complaints.push(format!(
                    "{path}: `{name}` belongs to a type of value: move that into tools/transfer, and ask its `ValueType`"
                )),
            }
        }
    }
    complaints
        .extend(unused.iter().map(|(file, name, _)| format!("{file}: `{name}` is gone: take it off the exceptions")));
    complaints
}

fn is_watched(path: &str) -> bool {
    path.starts_with("tools/")
        && !EXEMPT.iter().any(|start| path.starts_with(start))
        && !path.split(['/', '.']).any(|part| part == "tests")
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The lower-case words of a text, also those within identifiers, each behind a space.
fn plain_words(text: &str) -> String {
    let (mut words, mut previous) = (String::new(), ' ');
    for c in text.chars() {
        if c.is_alphanumeric() {
            if !previous.is_alphanumeric() || (c.is_uppercase() && previous.is_lowercase()) {
                words.push(' ');
            }
            words.push(c.to_ascii_lowercase());
        }
        previous = c;
    }
    words
}

/// The names that follow `prefix::` in the code: one, or all in the braces of an import.
fn names_behind<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    let mut names = Vec::new();
    for (at, found) in code.match_indices(&format!("{prefix}::")).filter(|(at, _)| !code[..*at].ends_with(is_word_char))
    {
        let rest = &code[at + found.len()..];
        match rest.strip_prefix('{').and_then(|list| list.split_once('}')) {
            Some((list, _)) => names.extend(list.split(',').map(str::trim).filter(|name| !name.is_empty())),
            None => names.extend(rest.split(|c| !is_word_char(c)).next()),
        }
    }
    names
}

impl Vocabulary {
    fn read(files: &[(&str, &str)]) -> Vocabulary {
        let (mut kinds, mut commands) = (Vec::new(), BTreeSet::new());
        for (path, text) in files {
            if *path == KINDS_FILE {
                let arms = text.lines().filter_map(|line| line.trim().strip_prefix("Kind::")?.split_once(" => \""));
                kinds.extend(arms.map(|(variant, name)| (variant.to_owned(), name.trim_end_matches("\",").to_owned())));
            } else if let Some(file) = path.strip_prefix(ROWS_DIRECTORY).and_then(|file| file.strip_suffix(".rs")) {
                let code = mask_comments(text);
                for row in code.split(";\n") {
                    let name = row.split('"').nth(1).unwrap_or_default().to_uppercase();
                    let groups = row.split(" in ").skip(1).filter_map(|rest| Some(rest.split_once("(\"")?.0));
                    let is_typed = groups.take(1).any(|group| {
                        !TYPELESS_GROUPS.contains(&group) || (group == "Generic" && !TYPELESS_FILES.contains(&file))
                    });
                    if (is_typed || name.starts_with("FT.SUG")) && !name.is_empty() && !OWN_COMMANDS.contains(&&*name) {
                        commands.insert(name);
                    }
                }
            }
        }
        Vocabulary { kinds, commands }
    }

    fn find_in(&self, text: &str) -> BTreeSet<String> {
        let masked = mask(text);
        let (code, with_literals) = (production_part(&masked, &masked), production_part(&mask_comments(text), &masked));
        let literals =
            with_literals.bytes().zip(code.bytes()).map(|(own, masked)| if own == masked { b' ' } else { own });
        let (literals, words) =
            (String::from_utf8_lossy(&Vec::from_iter(literals)).into_owned(), plain_words(&with_literals));

        let mut found = BTreeSet::new();
        let is_variant = |name: &&str| *name == "Module" || self.kinds.iter().any(|(variant, _)| variant == name);
        found.extend(names_behind(&code, "Kind").into_iter().filter(is_variant).map(|name| format!("Kind::{name}")));
        for (prefix, allowed) in
            [("dstore_rdb", TYPELESS_RDB_ITEMS), ("ModuleName", TYPELESS_MODULE_NAMES), ("Group", TYPELESS_GROUPS)]
        {
            let others = names_behind(&code, prefix).into_iter().filter(|name| !allowed.contains(name));
            found.extend(others.map(|name| format!("{prefix}::{name}")));
        }
        found.extend(self.kinds.iter().map(|(_, name)| format!("\"{name}\"")).filter(|name| literals.contains(name)));
        let own_words =
            self.kinds.iter().map(|(variant, _)| variant.as_str()).filter(|it| !EVERYDAY_KINDS.contains(it));
        for name in own_words.chain(SYNONYMS.iter().copied()) {
            if words.contains(&plain_words(name)) || words.contains(&format!(" {}", name.to_lowercase())) {
                found.insert(plain_words(name).trim().to_owned());
            }
        }
        // A command in a message is in upper case, so that `append` stays a word. A whole string may have any case.
        let in_messages =
            literals.split(|c: char| !c.is_ascii_uppercase() && c != '.').map(|word| word.trim_matches('.'));
        found.extend(in_messages.filter(|word| self.commands.contains(*word)).map(str::to_owned));
        let is_whole_string = |name: &&String| literals.contains(&format!("\"{}\"", name.to_lowercase()));
        found.extend(self.commands.iter().filter(is_whole_string).cloned());
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: &str = "match self {\n    Kind::Hash => \"hash\",\n    Kind::RoaringBitmap => \"roar-TYPE\",\n}";
    const BASIC_ROWS: &str = "rows! {\n Del \"del\" 2 in Generic(\"1\");\n HSet \"hset\" 4\n in Hash(\"2\");\n}";
    const NEW_ROWS: &str = "//! Rows for \"bitmaps\".\nrows! {\n RbAdd \"rb.add\" 3 in Generic(\"9\");\n}";

    fn find(text: &str) -> String {
        let [basic, new] = ["basic", "roaring"].map(|file| format!("{ROWS_DIRECTORY}{file}.rs"));
        let vocabulary = Vocabulary::read(&[(KINDS_FILE, KINDS), (&basic, BASIC_ROWS), (&new, NEW_ROWS)]);
        Vec::from_iter(vocabulary.find_in(text)).join(", ")
    }

    #[test]
    fn a_type_is_found_by_each_of_its_names_also_if_it_is_new() {
        for (text, expected) in [
            ("head.kind == head::Kind::Hash", "Kind::Hash"),
            ("use head::Kind::{Hash};", "Kind::Hash"),
            ("name == \"hash\" || name == b\"roar-TYPE\"", "\"hash\", \"roar-TYPE\""),
            ("let has_roaring_bitmaps = true;", "roaring bitmap"),
            ("say(\"some roaring bitmaps are lost\")", "roaring bitmap"),
            ("call(&[b\"HSET\", key]); say(\"Try RB.ADD.\")", "HSET, RB.ADD"),
            ("name == \"rb.add\"", "RB.ADD"),
            ("use dstore_rdb::{\n    Event, StreamPart,\n};", "dstore_rdb::StreamPart"),
            ("name == ModuleName::JSON", "ModuleName::JSON"),
        ] {
            assert_eq!(find(text), expected, "{text}");
        }
    }

    #[test]
    fn comments_tests_and_everyday_words_are_free() {
        let text = "// Kind::Hash, HSET\nfn f() { hash(\"DEL\", ErrorKind::Hash, \"a hash\") }\n#[cfg(test)]\nmod tests { \"HSET\" }";
        assert_eq!(find(text), "");
        assert!(is_watched("tools/import/src/lib.rs") && !is_watched("tools/transfer/src/lib.rs"));
    }
}
