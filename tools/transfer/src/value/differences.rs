//! [`Differences`]: the lines that list what differs between two values of a key. Their number and length are bounded, and users' bytes
//! are escaped.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_storage::date::time;
use serde_json::Value;

use crate::command::quote_truncated;

/// Further differences of one change are only counted.
pub(crate) const LINES_MAX: usize = 10;
/// Maximum bytes shown of a name or a value.
const BYTES_SHOWN: usize = 80;
/// Maximum number of fields shown of a stream's entry.
const ENTRY_FIELDS_SHOWN: usize = 4;
/// A list that one log entry has pushed at one end and trimmed at the other is recognized if it has moved by at most so many elements.
const LIST_SHIFT_MAX: usize = 100;

/// What a collection keeps under a name: that of a field, member or group, or the id of an entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Content {
    /// A member of a set.
    Nothing,
    Score(f64),
    Field {
        value: Bytes,
        deadline_ms: Option<u64>,
    },
    /// An element of a list or an array. Its name is its index.
    Element(Bytes),
    /// The fields and values of a stream's entry, in turns.
    Entry(Vec<Bytes>),
    Group {
        last_id: Bytes,
        consumers: i64,
        pending: i64,
    },
}

/// A part of a collection, with its name.
pub(crate) type Item = (Bytes, Content);

/// What differs between two values.
#[derive(Default)]
pub struct Differences {
    /// The first differences.
    pub lines: Vec<String>,
    /// The number of the others.
    pub omitted: u64,
}

impl Differences {
    fn push(&mut self, line: impl FnOnce() -> String) {
        if self.lines.len() < LINES_MAX { self.lines.push(line()) } else { self.omitted += 1 }
    }

    /// Adds a line for one item of a collection, unless it is unchanged.
    pub(crate) fn item(&mut self, name: &[u8], old: Option<&Content>, new: Option<&Content>) {
        if let Some(content) = old.or(new).filter(|_| old != new) {
            self.push(|| change_line(&describe_name(name, content), old.map(describe), new.map(describe)));
        }
    }

    /// Compares items by their names.
    pub(crate) fn named_items(&mut self, old: &[Item], new: &[Item]) {
        let [old_by_name, new_by_name] =
            [old, new].map(|items| BTreeMap::from_iter(items.iter().map(|(name, content)| (name, content))));
        for (name, content) in old {
            self.item(name, Some(content), new_by_name.get(name).copied());
        }
        for (name, content) in new.iter().filter(|(name, _)| !old_by_name.contains_key(name)) {
            self.item(name, None, Some(content));
        }
    }

    /// Compares two lists. A removed element has its old index, and an added one its new index.
    pub(crate) fn lists(&mut self, old: &[Item], new: &[Item]) {
        let is_same = |old: &Item, new: &Item| old.1 == new.1;
        let (old, new) = without_common_ends(old, new, is_same);
        // The number of elements at the end of `left` with which `right` begins.
        let overlap = |left: &[Item], right: &[Item]| {
            let mut tails = (1..left.len()).take(LIST_SHIFT_MAX).map(|shift| &left[shift..]);
            let begins =
                |tail: &&[Item]| tail.len() <= right.len() && tail.iter().zip(right).all(|(a, b)| is_same(a, b));
            tails.find(begins).map_or(0, <[Item]>::len)
        };
        let (removed, added) = match (overlap(old, new), overlap(new, old)) {
            (0, 0) if old.len() == new.len() => return self.named_items(old, new),
            (kept, other) if kept >= other => (&old[..old.len() - kept], &new[kept..]),
            (_, kept) => (&old[kept..], &new[..new.len() - kept]),
        };
        self.named_items(removed, &[]);
        self.named_items(&[], added);
    }

    /// Shows the old value of a string or document that is gone.
    pub(crate) fn former_text(&mut self, old: &[u8]) {
        self.push(|| format!("was {}", quote(old)));
    }

    /// Compares two strings. Of long ones, it shows the part that differs.
    pub(crate) fn texts(&mut self, old: &[u8], new: &[u8]) {
        if old == new {
            return;
        } else if old.len().max(new.len()) <= BYTES_SHOWN {
            return self.push(|| change_line("value", Some(quote(old)), Some(quote(new))));
        }
        let offset = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        let (old, new) = without_common_ends(old, new, u8::eq);
        self.push(|| change_line(&format!("at byte {offset}"), Some(quote(old)), Some(quote(new))));
    }

    /// Compares two JSON documents by paths, or as text if they nest too deep to parse.
    pub(crate) fn documents(&mut self, old: &[u8], new: &[u8]) {
        match [old, new].map(serde_json::from_slice::<Value>) {
            [Ok(old), Ok(new)] => self.json_values(&mut "$".to_owned(), Some(&old), Some(&new)),
            _ => self.texts(old, new),
        }
    }

    fn json_values(&mut self, path: &mut String, old: Option<&Value>, new: Option<&Value>) {
        let parent_bytes = path.len();
        let mut descend = |step: String, old: Option<&Value>, new: Option<&Value>| {
            path.push_str(&step);
            self.json_values(path, old, new);
            path.truncate(parent_bytes);
        };
        match (old, new) {
            _ if old == new => {}
            (Some(Value::Object(old)), Some(Value::Object(new))) => {
                for name in old.keys().chain(new.keys().filter(|name| !old.contains_key(*name))) {
                    descend(format!(".{name}"), old.get(name), new.get(name));
                }
            }
            (Some(Value::Array(old)), Some(Value::Array(new))) => {
                for index in 0..old.len().max(new.len()) {
                    descend(format!("[{index}]"), old.get(index), new.get(index));
                }
            }
            _ => self.push(|| {
                change_line(&format!("path {}", quote(path.as_bytes())), old.map(describe_json), new.map(describe_json))
            }),
        }
    }
}

/// Cuts off the items with which both slices begin, and those with which both end.
fn without_common_ends<'a, T>(old: &'a [T], new: &'a [T], is_same: impl Fn(&T, &T) -> bool) -> (&'a [T], &'a [T]) {
    let start = old.iter().zip(new).take_while(|(old, new)| is_same(old, new)).count();
    let (old, new) = (&old[start..], &new[start..]);
    let end = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| is_same(old, new)).count();
    (&old[..old.len() - end], &new[..new.len() - end])
}

fn quote(bytes: &[u8]) -> String {
    quote_truncated(bytes, BYTES_SHOWN)
}

fn change_line(name: &str, old: Option<String>, new: Option<String>) -> String {
    let (verb, content) = match (old, new) {
        (Some(old), Some(new)) => ("changed", format!("{old} -> {new}")),
        (Some(old), None) => ("removed", old),
        (None, new) => ("added", new.unwrap_or_default()),
    };
    if content.is_empty() { format!("{verb} {name}") } else { format!("{verb} {name}: {content}") }
}

fn describe_name(name: &[u8], content: &Content) -> String {
    match content {
        Content::Nothing | Content::Score(_) => format!("member {}", quote(name)),
        Content::Field { .. } => format!("field {}", quote(name)),
        Content::Element(_) => format!("element {}", name.escape_ascii()),
        Content::Entry(_) => format!("entry {}", name.escape_ascii()),
        Content::Group { .. } => format!("group {}", quote(name)),
    }
}

fn describe(content: &Content) -> String {
    match content {
        Content::Nothing => String::new(),
        Content::Score(score) => format!("score {}", dstore_rdb::ScoreText::new(*score).escape_ascii()),
        Content::Element(value) | Content::Field { value, deadline_ms: None } => quote(value),
        Content::Field { value, deadline_ms: Some(ms) } => format!("{} until {}", quote(value), time(*ms)),
        Content::Entry(words) => {
            let mut shown = Vec::from_iter(words.iter().take(2 * ENTRY_FIELDS_SHOWN).map(|word| quote(word)));
            shown.extend((words.len() > shown.len()).then(|| format!("... ({} fields)", words.len() / 2)));
            shown.join(" ")
        }
        Content::Group { last_id, consumers, pending } => {
            format!("read up to {}, consumers {consumers}, pending {pending}", last_id.escape_ascii())
        }
    }
}

fn describe_json(value: &Value) -> String {
    match value {
        Value::String(text) => quote(text.as_bytes()),
        Value::Array(_) | Value::Object(_) => format!("JSON {}", quote(value.to_string().as_bytes())),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(compare: impl FnOnce(&mut Differences)) -> String {
        let mut differences = Differences::default();
        compare(&mut differences);
        differences.lines.extend((differences.omitted > 0).then(|| format!("and {} more", differences.omitted)));
        differences.lines.join("; ")
    }

    #[test]
    fn a_list_shows_only_the_elements_that_came_or_went() {
        let list = |text: &str| {
            let item =
                |(at, byte): (usize, u8)| -> Item { (at.to_string().into(), Content::Element(vec![byte].into())) };
            Vec::from_iter(text.bytes().enumerate().map(item))
        };
        for (new, expected) in [
            ("abcd", ""),
            ("xabcd", r#"added element 0: "x""#),
            ("abd", r#"removed element 2: "c""#),
            ("xbcy", r#"changed element 0: "a" -> "x"; changed element 3: "d" -> "y""#),
            ("bcdx", r#"removed element 0: "a"; added element 3: "x""#),
            ("xabc", r#"removed element 3: "d"; added element 0: "x""#),
        ] {
            assert_eq!(lines(|it| it.lists(&list("abcd"), &list(new))), expected, "{new}");
        }
    }

    #[test]
    fn long_and_hostile_values_are_cut_and_escaped() {
        let long = "x".repeat(1000);
        let [old, new] = ["old", "\x1b[2J\n"].map(|middle| format!("{long}{middle}{long}"));
        assert_eq!(
            lines(|it| it.texts(old.as_bytes(), new.as_bytes())),
            r#"changed at byte 1000: "old" -> "\x1b[2J\n""#
        );
        let members = Vec::from_iter((0..25).map(|at| -> Item { (format!("{at}{long}").into(), Content::Nothing) }));
        let listed = lines(|it| it.named_items(&members, &[]));
        assert!(listed.len() < 1500 && listed.ends_with("\"... (1001 bytes); and 15 more"), "{listed}");
    }

    #[test]
    fn documents_are_compared_by_paths() {
        let [old, new] =
            [r#"{"a":[1,{"b":"x"}],"c":null,"d":2}"#, r#"{"a":[1,{"b":"\n"},[]],"d":2}"#].map(str::as_bytes);
        assert_eq!(
            lines(|it| it.documents(old, new)),
            r#"changed path "$.a[1].b": "x" -> "\n"; added path "$.a[2]": JSON "[]"; removed path "$.c": null"#
        );
    }
}
