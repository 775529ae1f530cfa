//! Splits a large JSON document into several commands. One JSON.SET could exceed the memory that a node allows a command.

use anyhow::Context as _;
use bytes::Bytes;

use crate::command::Key;
use crate::pieces::CommandSink;

/// An array or object is split if its text is longer than this.
const PIECE_BYTES_MAX: usize = 128 << 10;
const PIECE_ELEMENTS_MAX: usize = 1000;
/// An object is not split if the path of a member could get longer than this. A node accepts 64 KiB.
const PATH_BYTES_MAX: usize = 16 << 10;

/// The offset of the first `separator` in compact JSON text that is not within a string, array or object.
fn find_separator(text: &[u8], separator: u8) -> Option<usize> {
    let (mut depth, mut is_in_string, mut is_escaped) = (0usize, false, false);
    for (at, &byte) in text.iter().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ if byte == separator && depth == 0 => return Some(at),
            _ => {}
        }
    }
    None
}

/// The elements or members in the text between the brackets of an array or object.
fn items(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (item, behind) = rest.split_at(find_separator(rest, b',').unwrap_or(rest.len()));
        rest = behind.get(1..).unwrap_or_default();
        (!item.is_empty()).then_some(item)
    })
}

/// Splits a member of an object into its quoted name and its value.
fn split_member(member: &[u8]) -> (&[u8], &[u8]) {
    find_separator(member, b':').map_or((member, &[]), |at| (&member[..at], &member[at + 1..]))
}

/// Emits the commands that set the value at `path` of the document `to`. `text` is compact JSON.
pub(super) fn emit_json_commands(to: &Key, path: &str, text: &[u8], sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
    let set = |value: &[u8]| to.build_command("JSON.SET", &[path.as_bytes(), value]);
    let has_short_path = |member| path.len() + split_member(member).0.len() <= PATH_BYTES_MAX;
    match text {
        _ if text.len() <= PIECE_BYTES_MAX => sink(set(text)),
        [b'[', inner @ .., b']'] => {
            sink(set(b"[]"))?;
            emit_elements(to, path, inner, sink)
        }
        [b'{', inner @ .., b'}'] if items(inner).all(has_short_path) => {
            sink(set(b"{}"))?;
            for (name, value) in items(inner).map(split_member) {
                // A path has escapes only for the quote and the backslash.
                let name: String = serde_json::from_slice(name).context("the name of a member is invalid")?;
                let path = format!("{path}[\"{}\"]", name.replace('\\', r"\\").replace('"', "\\\""));
                emit_json_commands(to, &path, value, sink)?;
            }
            Ok(())
        }
        _ => sink(set(text)),
    }
}

fn emit_elements(to: &Key, path: &str, inner: &[u8], sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
    let (mut open, mut open_bytes) = (None, 0);
    for (at, element) in items(inner).enumerate() {
        let is_large = element.len() > PIECE_BYTES_MAX;
        let append = open.get_or_insert_with(|| to.build_command("JSON.ARRAPPEND", &[path.as_bytes()]));
        append.args.push(if is_large { "null".into() } else { Bytes::copy_from_slice(element) });
        open_bytes += element.len();
        if open_bytes > PIECE_BYTES_MAX || append.args.len() >= PIECE_ELEMENTS_MAX {
            open_bytes = 0;
            open.take().map_or(Ok(()), &mut *sink)?;
        }
        if is_large {
            emit_json_commands(to, &format!("{path}[{at}]"), element, sink)?;
        }
    }
    open.map_or(Ok(()), sink)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_arrays_and_objects_are_split() {
        let long = "x".repeat(PIECE_BYTES_MAX);
        let text = r#"{"a,\"}:\\\n":[1,{"b":"],"},["LONG"],2],"c":{}}"#.replace("LONG", &long);
        let mut commands = Vec::new();
        emit_json_commands(&Key { database: 0, name: "k".into() }, "$", text.as_bytes(), &mut |command| {
            commands.push(String::from_utf8(command.args.join(&b' ')).unwrap().replace(&long, "LONG"));
            Ok(())
        })
        .unwrap();
        let expected = [
            "JSON.SET k $ {}",
            "JSON.SET k A []",
            r#"JSON.ARRAPPEND k A 1 {"b":"],"} null"#,
            "JSON.SET k A[2] []",
            "JSON.ARRAPPEND k A[2] null",
            r#"JSON.SET k A[2][0] "LONG""#,
            "JSON.ARRAPPEND k A 2",
            r#"JSON.SET k $["c"] {}"#,
        ];
        assert_eq!(commands, expected.map(|it| it.replace(" A", concat!(r#" $["a,\"}:\\"#, "\n\"]"))));
    }
}
