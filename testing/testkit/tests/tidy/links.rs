//! Finds dead links: in Markdown, and wherever a comment, a message or a script names a page. Links to other sites are not followed.

use std::collections::BTreeMap;

use crate::checks::Complaint;

/// All files of the repository by path, with their text; that of a binary file is empty.
pub(crate) type Files<'a> = BTreeMap<&'a str, &'a str>;

/// Where the Debian package installs the pages.
const INSTALLED: &str = "/usr/share/doc/dstore/";

/// The links of one file that lead to no file, or to no heading in it.
pub(crate) fn dead_links(path: &str, files: &Files<'_>) -> Vec<Complaint> {
    let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
    let package = path.split('/').take(2).collect::<Vec<_>>().join("/");
    let mut complaints = Vec::new();
    for (number, (line, is_code)) in lines(files[path]).enumerate() {
        let mut dead = Vec::new();
        if path.ends_with(".md") {
            let is_alive = |link: &str| match link.strip_prefix('#') {
                Some(anchor) => has_anchor(files[path], anchor),
                None => exists(directory, link, files),
            };
            dead.extend(links(line).into_iter().filter(|link| !is_code && !is_alive(link)));
            dead.extend(source_paths(line).filter(|name| !exists("", name, files)));
        }
        dead.extend(pages(line).filter(|page| {
            let page = page.strip_prefix(INSTALLED).unwrap_or(page);
            // A name without a directory may be that of any page.
            let anywhere =
                files.keys().filter(|_| !page.contains('/')).filter_map(|file| Some(file.rsplit_once('/')?.0));
            !["", "docs", directory, &package].into_iter().chain(anywhere).any(|base| exists(base, page, files))
        }));
        dead.sort_unstable();
        dead.dedup();
        complaints.extend(dead.iter().map(|link| format!("{path}:{}: {link} does not exist", number + 1)));
    }
    complaints
}

/// Each line, and whether it is in a fenced block of code.
fn lines(text: &str) -> impl Iterator<Item = (&str, bool)> {
    text.lines().scan(false, |is_code, line| {
        *is_code ^= line.trim_start().starts_with("```");
        Some((line, *is_code))
    })
}

/// The targets within the repository of `[text](target)`, `[name]: target` and HTML attributes.
fn links(line: &str) -> Vec<&str> {
    let mut targets = Vec::new();
    for start in ["](", "src=\"", "href=\""] {
        for (at, _) in line.match_indices(start) {
            let is_code = line[..at].matches('`').count() % 2 == 1 && line[at..].contains('`');
            targets.extend(line[at + start.len()..].split([')', '"', ' ']).next().filter(|_| !is_code));
        }
    }
    if let Some((name, rest)) = line.strip_prefix('[').and_then(|line| line.split_once("]: ")) {
        targets.extend(rest.split_whitespace().next().filter(|_| !name.contains([']', '^'])));
    }
    targets.retain(|target| !target.contains(':'));
    targets
}

fn is_in_path(character: char) -> bool {
    character.is_ascii_alphanumeric() || "_-./#".contains(character)
}

/// Words that name a page, with or without an anchor. What is left of a URL begins with `//`.
fn pages(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split("\\n").flat_map(|part| part.split(|character| !is_in_path(character)));
    words.map(|word| word.trim_end_matches('.')).filter(|word| {
        let stem = word.split('#').next().and_then(|file| file.strip_suffix(".md"));
        stem.is_some_and(|stem| !stem.is_empty() && !stem.starts_with("//"))
    })
}

/// Paths from the repository's root that stand alone between backticks.
fn source_paths(line: &str) -> impl Iterator<Item = &str> {
    let tops = ["crates/", "docs/", "packaging/", "scripts/", "testing/", "tests/e2e/", "tests/ecosystem/", "tools/"];
    line.split('`').filter(move |span| tops.iter().any(|top| span.starts_with(top)) && span.chars().all(is_in_path))
}

/// Whether `link`, seen from the directory `base`, names a directory, a file, or a heading of a page.
fn exists(base: &str, link: &str, files: &Files<'_>) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let mut parts = Vec::new();
    for part in base.split('/').chain(file.split('/')).filter(|part| !matches!(*part, "" | ".")) {
        if part != ".." {
            parts.push(part);
        } else if parts.pop().is_none() {
            return false;
        }
    }
    let path = parts.join("/");
    match files.get(path.as_str()) {
        Some(text) => anchor.is_empty() || !path.ends_with(".md") || has_anchor(text, anchor),
        None => files.keys().any(|file| file.strip_prefix(&path).is_some_and(|rest| rest.starts_with('/'))),
    }
}

/// Anchors are GitHub's: the heading in lower case, without punctuation, with hyphens for spaces, and numbered if it repeats.
fn has_anchor(page: &str, anchor: &str) -> bool {
    let mut seen = BTreeMap::new();
    lines(page).filter(|(line, is_code)| !is_code && line.starts_with('#')).any(|(line, _)| {
        let mut name = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        name.retain(|character| character.is_alphanumeric() || "-_".contains(character));
        match *seen.entry(name.clone()).and_modify(|count| *count += 1).or_insert(0) {
            0 => name == anchor,
            count => format!("{name}-{count}") == anchor,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dead(path: &str, text: &str) -> usize {
        let page = "# A node's `log`: why?\r\n```sh\n# comment\n```\n## Twice\n## Twice\n";
        dead_links(path, &Files::from([("docs/manual/a.md", page), ("docs/x.png", ""), (path, text)])).len()
    }

    #[test]
    fn links_to_missing_files_and_headings_are_found() {
        for link in
            ["manual/a.md#a-nodes-log-why", "./manual/a.md#twice-1", "x.png", "manual/", "#own", "https://x.io/b.md"]
        {
            assert_eq!(dead("docs/b.md", &format!("# Own\nSee [`a.md`]({link}).")), 0, "{link}");
        }
        for link in
            ["a.md", "docs/manual/a.md", "manual/a.md#comment", "manual/a.md#twice-2", "#no", "../../docs/x.png"]
        {
            assert_eq!(dead("docs/b.md", &format!("See [this]({link}).")), 1, "{link}");
        }
        assert_eq!(dead("docs/b.md", "[name]: y.png\n<img src=\"y.png\">\n`crates/gone.rs`"), 3);
        assert_eq!(dead("docs/b.md", "`f[0](x)`\n```\nf[0](x)\n```"), 0);
    }

    #[test]
    fn missing_pages_in_comments_and_messages_are_found() {
        assert_eq!(dead("a.rs", r#"say("see\ndocs/manual/a.md#twice."); // a.md, *.md"#), 0);
        assert_eq!(dead("a.rs", r#"say("see docs/a.md."); // docs/manual/a.md#once, c.md"#), 3);
        assert_eq!(dead("unit", "file:/usr/share/doc/dstore/docs/manual/a.md /usr/share/doc/dstore/docs/a.md"), 1);
    }
}
