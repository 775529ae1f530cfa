//! Finds import cycles between the top-level modules of a crate: such modules can only be read together.
//!
//! The files of one module may use each other, and every module may use what the crate's root defines.

use std::collections::{BTreeMap, BTreeSet};

use crate::checks::Complaint;
use crate::source::{mask, production_code};

/// For each module, the modules that it uses, each with a file that does so.
type Uses<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a str>>;

/// The imports that are part of a cycle. `files` are a crate's paths below `src/`, with their texts.
pub(crate) fn cycles(directory: &str, files: &[(&str, &str)]) -> Vec<Complaint> {
    let (roots, files): (Vec<_>, Vec<_>) = files
        .iter()
        .filter(|(file, _)| !file.split(['/', '.']).any(|part| part == "tests" || part == "bin"))
        .map(|(file, text)| (*file, production_code(&mask(text))))
        .partition(|(file, _)| ["lib.rs", "main.rs"].contains(file));
    // The module behind each name in the root: modules themselves, and what the root imports from them.
    let mut owners: BTreeMap<&str, &str> = files.iter().map(|(file, _)| (first_word(file), first_word(file))).collect();
    for import in roots.iter().flat_map(|(_, code)| code.split(';')).filter_map(|item| item.split_once("use ")) {
        let mut words = import.1.split(is_separator).filter(|word| !["", "crate", "self"].contains(word));
        if let Some(&owner) = words.next().and_then(|module| owners.get(module)) {
            words.for_each(|word| _ = owners.entry(word).or_insert(owner));
        }
    }
    let mut uses = Uses::new();
    for (file, code) in &files {
        let own = first_word(file);
        let used = names_from_root(file, code).into_iter().filter_map(|name| owners.get(name).copied());
        uses.entry(own).or_default().extend(used.filter(|used| *used != own).map(|used| (used, *file)));
    }
    let imports = uses.iter().flat_map(|(own, used)| used.iter().map(move |(used, file)| (own, used, file)));
    imports
        .filter(|(own, used, _)| reachable(&uses, used).contains(*own))
        .map(|(own, used, file)| format!("{directory}/src/{file}: uses `{used}`, which depends on `{own}`"))
        .collect()
}

fn is_separator(letter: char) -> bool {
    !letter.is_alphanumeric() && letter != '_'
}

fn first_word(text: &str) -> &str {
    text.trim_start().split(is_separator).next().unwrap_or_default()
}

/// The names that a file takes from the crate's root: `a` and `c` for `crate::{a::b, c}`.
fn names_from_root<'a>(file: &str, code: &'a str) -> Vec<&'a str> {
    let up_to_root = "super::".repeat(file.trim_end_matches("/mod.rs").split('/').count());
    let mut names = Vec::new();
    for path in code.split("crate::").skip(1).chain(code.split(&up_to_root).skip(1)) {
        names.push(first_word(path));
        let mut depth = 0;
        for (at, letter) in path.char_indices() {
            depth += i32::from(letter == '{') - i32::from(letter == '}');
            match (depth, letter) {
                (0, _) => break,
                (1, '{' | ',') => names.push(first_word(&path[at + 1..])),
                _ => {}
            }
        }
    }
    names
}

fn reachable<'a>(uses: &Uses<'a>, from: &'a str) -> BTreeSet<&'a str> {
    let (mut reached, mut left) = (BTreeSet::new(), vec![from]);
    while let Some(module) = left.pop() {
        left.extend(uses[module].keys().copied().filter(|next| reached.insert(*next)));
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cycle_of_four_modules_is_found_however_they_name_each_other() {
        let files = [
            ("lib.rs", "mod a; mod b; mod c; mod d;\npub use a::A;"),
            ("a.rs", "use crate::{e::{c, d}, b::{self, B as Other}};"),
            ("b/mod.rs", "pub struct B(super::c::C);"),
            ("c/inner.rs", "use super::super::d;"),
            ("d.rs", "fn run(_: crate::A) {}"),
        ];
        let found = cycles("crates/x", &files);
        assert_eq!((found.len(), &*found[2]), (4, "crates/x/src/c/inner.rs: uses `d`, which depends on `c`"));
        for broken in 0..files.len() {
            let mut files = files;
            files[broken].1 = "// use crate::a::A;";
            assert_eq!(cycles("crates/x", &files), [""; 0], "without {}", files[broken].0);
        }
    }

    #[test]
    fn the_files_of_one_module_may_use_each_other() {
        let files = [("a/b.rs", "use super::c;"), ("a/c.rs", "use crate::a::b;"), ("c.rs", "use crate::a;")];
        assert_eq!(cycles("crates/x", &files), [""; 0]);
    }

    #[test]
    fn tests_may_use_all() {
        let user = "#[cfg(test)]\nmod tests { use crate::{a::A, b::B}; }";
        assert_eq!(cycles("crates/x", &[("a.rs", user), ("b.rs", user)]), [""; 0]);
    }
}
