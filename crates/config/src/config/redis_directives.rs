//! [`Directives`]: a `redis.conf` and the files that it includes, read by the rules of Redis.
//!
//! Some forms that Redis refuses are understood too, because they have only one meaning: a byte order mark, UTF-16, and a comment behind
//! a directive. No message repeats a line, which may contain a password.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, bail, ensure};
use dstore_resp::glob_matches;

use crate::secret_text;

/// Ends a file that includes itself.
const INCLUDE_DEPTH_MAX: usize = 16;

/// Parts of other names that Redis or Valkey has for a directive, and what stands for them here.
const ALIASES: [(&str, &str); 5] = [
    ("slave-announce-", "replica-announce-"),
    ("slaveof", "replicaof"),
    ("-max-ziplist-", "-max-listpack-"),
    ("commandlog-execution-slower-than", "slowlog-log-slower-than"),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
];

/// One line.
struct Directive {
    /// Its file and number, for errors.
    origin: String,
    args: Vec<String>,
}

/// The directives that are not translated yet. Taking one removes it.
#[derive(Default)]
pub(super) struct Directives {
    /// All lines of each name, in order.
    by_name: BTreeMap<String, Vec<Directive>>,
    /// The working directory of Redis. Each `dir` changes it at once, so it counts for later `include` lines.
    dir: PathBuf,
    /// The patterns of `include` that match no file.
    unmatched: Vec<String>,
}

impl Directives {
    /// Reads a file and those that it includes.
    pub(super) fn read(path: &Path) -> anyhow::Result<Directives> {
        let mut directives = Directives::default();
        directives.include(path, 0)?;
        ensure!(!directives.by_name.is_empty(), "{} has no directives", path.display());
        directives.by_name.remove("dir");
        Ok(directives)
    }

    fn include(&mut self, path: &Path, depth: usize) -> anyhow::Result<()> {
        let shown = path.display();
        ensure!(depth < INCLUDE_DEPTH_MAX, "{shown} includes itself");
        for (line, number) in lines(path)? {
            let origin = format!("{shown} line {number}");
            let Some((name, args)) = directive(&line).or_else(|| directive(&line.replace('\u{a0}', " "))) else {
                bail!("{origin}: this is no directive of Redis, which has a name, a space, and values")
            };
            let directive = Directive { origin, args };
            if name == "include" {
                let pattern = directive.path(&name)?;
                // Nobody knows where Redis was started. The directory of the file is the second guess.
                let files = [self.dir.join(pattern), path.with_file_name(pattern)].map(|pattern| matching(&pattern));
                match files.into_iter().find(|files| !files.as_ref().is_ok_and(Vec::is_empty)).transpose()? {
                    Some(files) => files.iter().try_for_each(|file| self.include(file, depth + 1))?,
                    None if is_pattern(pattern) => self.unmatched.push(pattern.to_owned()),
                    None => bail!("{}: cannot read {pattern}: there is no such file", directive.origin),
                }
                continue;
            }
            if name == "dir" {
                self.dir.push(directive.path(&name)?);
            }
            self.by_name.entry(name).or_default().push(directive);
        }
        Ok(())
    }

    /// The directory of Redis's files; empty if it is where Redis was started.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The patterns of `include` that match no file. Redis passes over them.
    pub(super) fn unmatched(&self) -> &[String] {
        &self.unmatched
    }

    /// The names of all that are left.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    /// The arguments of each line of a directive whose lines add up.
    pub(super) fn take_all(&mut self, name: &str) -> Vec<Vec<String>> {
        self.by_name.remove(name).unwrap_or_default().into_iter().map(|directive| directive.args).collect()
    }

    /// The arguments of the last line, with spaces between them; none if they are empty.
    pub(super) fn take_text(&mut self, name: &str) -> Option<String> {
        self.take_all(name).pop().map(|args| args.join(" ")).filter(|text| !text.is_empty())
    }

    /// The one argument of the last line, as `read` understands it; none if it is empty. `form` tells what it must be.
    pub(super) fn take_as<T>(
        &mut self,
        name: &str,
        form: &str,
        read: impl Fn(&str) -> Option<T>,
    ) -> anyhow::Result<Option<T>> {
        let Some(directive) = self.by_name.remove(name).and_then(|mut all| all.pop()) else { return Ok(None) };
        let value = Some(directive.only(name)?).filter(|value| !value.is_empty());
        value
            .map(|value| read(value).with_context(|| format!("{}: {name} must be {form}", directive.origin)))
            .transpose()
    }

    /// A whole number.
    pub(super) fn take_number<T: FromStr>(&mut self, name: &str) -> anyhow::Result<Option<T>> {
        self.take_as(name, "a number in its range", |text| text.parse().ok())
    }

    /// One of some words, which may have capitals.
    pub(super) fn take_choice(&mut self, name: &str, words: &[&'static str]) -> anyhow::Result<Option<&'static str>> {
        let find = |text: &str| words.iter().copied().find(|word| word.eq_ignore_ascii_case(text));
        self.take_as(name, &words.join(" or "), find)
    }

    /// A path. Redis opens it from its directory.
    pub(super) fn take_path(&mut self, name: &str) -> anyhow::Result<Option<String>> {
        let dir = self.dir.clone();
        self.take_as(name, "text in UTF-8", |path| is_text(path).then(|| dir.join(path).display().to_string()))
    }
}

impl Directive {
    fn only(&self, name: &str) -> anyhow::Result<&str> {
        let [value] = &self.args[..] else { bail!("{}: {name} takes one value", self.origin) };
        Ok(value)
    }

    fn path(&self, name: &str) -> anyhow::Result<&str> {
        let path = Some(self.only(name)?).filter(|path| is_text(path));
        path.with_context(|| format!("{}: {name} must be text in UTF-8", self.origin))
    }
}

fn is_text(value: &str) -> bool {
    !value.contains(char::REPLACEMENT_CHARACTER)
}

/// The lines of a file that are neither empty nor comments, with their numbers. Passwords and comments may have any encoding.
pub(super) fn lines(path: &Path) -> anyhow::Result<Vec<(String, usize)>> {
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let text = secret_text::decode(&bytes);
    // Redis drops the rest of a line there and joins the next one to it, which may make that a comment.
    ensure!(!text.contains('\0'), "{} is no text: it contains a zero byte", path.display());
    // Where lines end with a line feed, a carriage return does not end a comment.
    let end = if text.contains('\n') { '\n' } else { '\r' };
    let trimmed = text.split(end).map(|line| line.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}'));
    let counted = trimmed.zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    Ok(counted.map(|(line, number)| (line.to_owned(), number)).collect())
}

/// The name in lower case, and the arguments.
fn directive(line: &str) -> Option<(String, Vec<String>)> {
    let (first, mut rest) = word(line.as_bytes())?;
    let name = ALIASES.iter().fold(first.to_ascii_lowercase(), |name, (other, own)| name.replace(other, own));
    let mut args = Vec::new();
    while let Some(start) = rest.iter().position(|byte| !byte.is_ascii_whitespace() && *byte != b'\x0b') {
        // In the rules of a user, # begins the hash of a password.
        if rest[start] == b'#' && !args.is_empty() && !matches!(&*name, "user" | "rename-command") {
            break;
        }
        let (arg, after) = word(&rest[start..])?;
        args.push(arg);
        rest = after;
    }
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let has_values = match &args[..] {
        [] => matches!(&*name, "bind" | "save" | "sentinel"),
        [first, _, ..] => first != "=",
        [_] => true,
    };
    (is_name && has_values).then_some((name, args))
}

/// The first word without its quotes and escapes, and what follows it. None if a quote is not closed.
fn word(mut rest: &[u8]) -> Option<(String, &[u8])> {
    let (mut word, mut quote) = (Vec::new(), None);
    let digit = |byte: &u8| char::from(*byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    loop {
        let (byte, after) = match (quote, rest) {
            (None, [] | [b' ' | b'\t' | b'\r', ..]) => {
                return Some((String::from_utf8_lossy(&word).into_owned(), rest));
            }
            (Some(_), []) => return None,
            (None, [open @ (b'"' | b'\''), after @ ..]) => {
                quote = Some(*open);
                (None, after)
            }
            // Redis wants a space behind the quote; Valkey goes on with the word.
            (Some(open), [close, after @ ..]) if open == *close => {
                quote = None;
                (None, after)
            }
            (Some(b'"'), [b'\\', b'x', high, low, after @ ..])
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                (Some(digit(high)? << 4 | digit(low)?), after)
            }
            (Some(b'"'), [b'\\', letter, after @ ..]) => {
                let known = b"nrtba".iter().position(|known| known == letter);
                (Some(known.map_or(*letter, |at| b"\n\r\t\x08\x07"[at])), after)
            }
            (Some(b'\''), [b'\\', b'\'', after @ ..]) => (Some(b'\''), after),
            (_, [byte, after @ ..]) => (Some(*byte), after),
        };
        word.extend(byte);
        rest = after;
    }
}

fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// The files that a pattern names, in order, as `glob` of the C library finds them.
///
/// # Errors
///
/// A directory cannot be read. Redis may be able to, and find a password there.
fn matching(pattern: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let is_absent = |error: &std::io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    let mut found = vec![PathBuf::new()];
    for part in pattern {
        let Some(part) = part.to_str().filter(|part| is_pattern(part)).map(|part| part.replace("[!", "[^")) else {
            found.iter_mut().for_each(|path| path.push(part));
            continue;
        };
        for directory in std::mem::take(&mut found) {
            let cannot = || format!("cannot read {}", pattern.display());
            let entries = match directory.join(".").read_dir() {
                Err(error) if is_absent(&error) => continue,
                entries => entries.with_context(cannot)?,
            };
            for entry in entries {
                let name = entry.with_context(cannot)?.file_name();
                let is_hidden = name.as_encoded_bytes().starts_with(b".") && !part.starts_with('.');
                if !is_hidden && glob_matches(part.as_bytes(), name.as_encoded_bytes()) {
                    found.push(directory.join(name));
                }
            }
        }
    }
    // Redis reads a directory as an empty file.
    found.retain(|path| path.metadata().map_or_else(|error| !is_absent(&error), |found| !found.is_dir()));
    found.sort_by(|a, b| a.as_os_str().cmp(b.as_os_str()));
    Ok(found)
}

/// A size as Redis reads it: `1k` is 1000 bytes, and `1kb` is 1024.
pub(super) fn memory(text: &str) -> Option<u64> {
    dstore_kv::parse_bytes(text.strip_prefix('+').unwrap_or(text).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_as_in_redis() {
        for (line, expected) in [
            ("DIR\t/a  \r", "dir|/a"),
            (r#""Dir" "\x41\x4g\t\"\\ #""#, "dir|Ax4g\t\"\\ #"),
            (r"dir 'a\'b\n'", r"dir|a'b\n"),
            (r#"dir a"b c""#, "dir|ab c"),
            ("requirepass #a", "requirepass|#a"),
            ("requirepass =", "requirepass|="),
            ("port 1 # it's", "port|1"),
            ("user a on #5e88 -get", "user|a|on|#5e88|-get"),
            ("Slave-Announce-IP ''", "replica-announce-ip|"),
            ("bind", "bind|"),
        ] {
            let (name, args) = directive(line).expect(line);
            assert_eq!(format!("{name}|{}", args.join("|")), expected);
        }
        for line in ["dir \"a", "dir 'a\\'", "port", "port = 1", "*1 a"] {
            assert_eq!(directive(line), None, "{line}");
        }
    }

    #[test]
    fn sizes_have_the_units_of_redis() {
        assert_eq!(["7", "1k", "+1k", "1KB", "2gb"].map(memory), [7, 1000, 1000, 1024, 2 << 30].map(Some));
        assert_eq!(["", "k", "-1", "1 k", "1kib", "99999999999gb"].map(memory), [None; 6]);
    }
}
