//! Reads the TOML file as people write it. A form with only one possible meaning is understood; any other gets its line and a remedy.
//!
//! No message repeats a line, which may contain a password.

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::de::DeserializeOwned;
use toml::{Spanned, Table, Value};

use crate::secret_text;

/// The text of a file in UTF-8 or UTF-16. Comments may have any encoding.
pub(super) fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = secret_text::decode(bytes);
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    match text.lines().position(|line| tidy(line).contains(['\0', char::REPLACEMENT_CHARACTER])) {
        Some(index) => Err(format!("line {}: this is no text in UTF-8; save the file in that encoding", index + 1)),
        None => Ok(text),
    }
}

/// Reads settings, all of which must be optional. An error begins with its line.
pub(super) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let tidied: String = text.lines().map(|line| tidy(line) + "\n").collect();
    let text = if text.parse::<Table>().is_ok() { text } else { &tidied };
    let index_at = |offset: usize| text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    let at = |offset: usize, why: &dyn Display| format!("line {}: {why}", index_at(offset) + 1);
    let entries: BTreeMap<Spanned<String>, Value> = toml::from_str(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        at(offset, &syntax_remedy(text.lines().nth(index_at(offset)).unwrap_or_default()).unwrap_or(error.message()))
    })?;
    let mut entries = Vec::from_iter(entries);
    entries.sort_by_key(|(key, _)| key.span().start);
    let mut table = Table::new();
    for (key, value) in entries {
        let after_key = &text[key.span().end..];
        let (offset, key) =
            (key.span().start, key.get_ref().trim_start_matches('-').to_ascii_lowercase().replace('-', "_"));
        // A mode is octal with and without `0o`, so its digits count, and not the number that TOML makes of them.
        let value = if key == "unixsocketperm" && value.is_integer() { written(after_key).into() } else { value };
        let value = fit::<T>(&key, value).map_err(|why| at(offset, &why))?;
        if table.insert(key.clone(), value).is_some() {
            return Err(at(offset, &format!("{key} is set twice; remove one")));
        }
    }
    table.try_into().map_err(|error| error.message().to_owned())
}

/// The number behind the first `=`, as it is written.
fn written(text: &str) -> &str {
    text.split(['=', '#', '\n']).nth(1).unwrap_or_default().trim()
}

/// The line without its comment. Outside of quotes, the invisible characters of web pages become spaces.
fn tidy(line: &str) -> String {
    let (mut tidied, mut quote, mut is_escaped) = (String::new(), None, false);
    for mut c in line.chars() {
        match (quote, c) {
            _ if std::mem::take(&mut is_escaped) => {}
            (Some('"'), '\\') => is_escaped = true,
            (Some(open), _) => quote = quote.filter(|_| c != open),
            (None, '"' | '\'') => quote = Some(c),
            (None, '#') => break,
            (None, _) if c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}') => c = ' ',
            (None, _) => {}
        }
        tidied.push(c);
    }
    tidied
}

fn syntax_remedy(line: &str) -> Option<&'static str> {
    let line = line.trim();
    Some(match line.split_once('=').map(|(_, value)| value.trim()) {
        _ if line.contains(['“', '”', '„', '‘', '’']) => "it has typographic quotes; replace them with \"",
        _ if line.starts_with(';') || line.starts_with("//") => "a comment begins with #",
        None if line.starts_with(|c: char| c.is_alphabetic() || "-{`".contains(c)) => {
            "the file is TOML; write key = \"value\""
        }
        Some(value) if !value.contains(['"', '\'', '[']) && value.parse::<Value>().is_err() => {
            "write the value in quotes: key = \"value\""
        }
        Some(value) if value.ends_with([',', ';']) && !value.starts_with('[') => {
            "remove the sign at the end of the line"
        }
        _ => return None,
    })
}

/// The value in the type that its key has.
fn fit<T: DeserializeOwned>(key: &str, value: Value) -> Result<Value, String> {
    if value.is_table() {
        return Err(format!("the file has no sections such as [{key}]; all keys stand at the top level"));
    }
    let check = |value: &Value| {
        let alone = Table::from_iter([(key.to_owned(), value.clone())]);
        alone.try_into::<T>().map(drop).map_err(|error| error.message().to_owned())
    };
    let Err(why) = check(&value) else { return Ok(value) };
    if why.starts_with("unknown field") {
        let is_shared = ["databases", "maxmemory", "maxmemory_policy", "notify_keyspace_events"].contains(&key);
        let command = || format!("CONFIG SET {}", key.replace('_', "-"));
        return Err(if is_shared {
            format!("{key} is a setting of the whole cluster: use {}", command())
        } else {
            why
        });
    }
    let forms = match &value {
        Value::String(text) => readings(text.trim()),
        Value::Boolean(is_on) if key == "tls_auth_clients" => vec![if *is_on { "yes" } else { "no" }.into()],
        _ => Vec::new(),
    };
    forms.into_iter().find(|form| check(form).is_ok()).ok_or_else(|| {
        let why = match why.rsplit_once(", expected ") {
            Some((_, "usize" | "u64" | "u32" | "u16" | "u8")) => {
                format!("{value} is not a whole number in its range; write only digits")
            }
            Some((_, "a boolean")) => format!("{value} is neither true nor false"),
            // The parser of the text says which form it takes.
            Some((_, "a string")) => check(&value.to_string().into()).err().unwrap_or(why),
            _ => why,
        };
        format!("{key}: {why}")
    })
}

/// What a text may stand for.
fn readings(text: &str) -> Vec<Value> {
    let word = text.to_ascii_lowercase();
    let plain = match &*word {
        "true" | "yes" | "on" => Some(Value::Boolean(true)),
        "false" | "no" | "off" => Some(Value::Boolean(false)),
        _ => word.replace('_', "").parse().ok().map(Value::Integer),
    };
    let list = Value::Array(text.split(',').map(|item| item.trim().into()).collect());
    // Only a fixed value may have any case: `1M` may mean a month, and must not become a minute.
    let fixed = word.starts_with(char::is_alphabetic).then(|| word.replace('_', "-").into());
    plain.into_iter().chain([text.into()]).chain(fixed).chain([list]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    fn read(bytes: impl AsRef<[u8]>) -> Result<String, String> {
        parse::<Settings>(&decode(bytes.as_ref())?).map(|settings| format!("{settings:?}"))
    }

    #[test]
    fn forms_with_one_meaning_are_understood() {
        for (text, plain) in [
            ("clients_max = \"2000\"", "clients_max = 2000"),
            ("\u{feff}clients_max\u{a0}=\u{200b}2000 # it's\r\n", "clients_max = 2000"),
            ("data_dir\u{a0}= \"a\\\"\u{a0}#b\"", "data_dir = 'a\"\u{a0}#b'"),
            ("--Data-Dir = 'D'\rlog_level = 'INFO'", "data_dir = 'D'\nlog_level = 'info'"),
            ("log_level = 'WARNING'\nreads = 'read_index'", "log_level = 'warn'\nreads = 'read-index'"),
            ("io_uring = 'No'\ntls_auth_clients = false", "io_uring = false\ntls_auth_clients = 'no'"),
            ("peers = 'A:1, b:2'", "peers = ['A:1', 'b:2']"),
            ("memory_bytes_max = '1.5Gi'", "memory_bytes_max = 1610612736"),
        ] {
            assert_eq!(read(text), Ok(format!("{:?}", toml::from_str::<Settings>(plain).unwrap())), "{text}");
        }
        let utf16 = Vec::from_iter("\u{feff}clients_max = 5\r\n".encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(read(utf16).unwrap(), read(b"clients_max = 5 # f\xfcnf").unwrap());
    }

    #[test]
    fn other_forms_get_their_line_and_a_remedy() {
        for (line, remedy) in [
            ("requirepass = “hunter”", "typographic quotes"),
            ("requirepass = hunter", "in quotes"),
            ("requirepass: hunter", "write key = "),
            ("requirepass = true", "a text in quotes"),
            ("; a note", "begins with #"),
            ("[server]\nlisten = 'a:1'", "no sections"),
            ("clients_max = '2,000'", "clients_max: \"2,000\" is not a whole number"),
            ("memory_bytes_max = 1.5", "such as 4096"),
            ("listen = 6379", "write host:port"),
            ("repair_after = 300", "such as 500ms"),
            ("data-dir = 'e'", "set twice"),
        ] {
            let error = read(format!("data_dir = 'd'\n{line}")).unwrap_err();
            assert!(error.starts_with("line 2: ") && error.contains(remedy) && !error.contains("hunter"), "{error}");
        }
        assert!(read(b"data_dir = 'f\xfcr'").unwrap_err().contains("UTF-8"));
    }

    #[test]
    fn a_unit_keeps_its_case() {
        assert!(read("backup_keep_for = '1m'").is_ok());
        for month in ["1M", "P1M"] {
            assert!(read(format!("backup_keep_for = '{month}'")).unwrap_err().contains("is not a time"), "{month}");
        }
    }
}
