//! [`Definition`]: an index imported from Redis, held as command arguments, and the commands that recreate it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::numbers::field;
use crate::arguments::uppercase_keyword;

/// The keywords of field options. FT.CREATE would mistake a field named like one of these for an option of the previous field, so the
/// import adds such a field with FT.ALTER.
const FIELD_OPTION_KEYWORDS: &str =
    "NOSTEM PHONETIC WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING SORTABLE UNF NOINDEX WEIGHT SEPARATOR CASESENSITIVE";

#[derive(Default)]
pub(super) struct Definition {
    pub(super) name: Bytes,
    /// The arguments of FT.CREATE before SCHEMA.
    pub(super) options: Vec<Bytes>,
    /// The arguments of each field, starting with its identifier.
    pub(super) fields: Vec<Vec<Bytes>>,
    /// The words of each synonym group.
    pub(super) synonyms: BTreeMap<Bytes, Vec<Bytes>>,
}

impl Definition {
    pub(super) fn into_create_commands(self) -> Vec<Vec<Bytes>> {
        let command = |verb: &'static str, args: &[Bytes]| [&[verb.into(), self.name.clone()], args].concat();
        let (mut commands, mut last) = (Vec::new(), command("FT.CREATE", &self.options));
        last.push("SCHEMA".into());
        for (at, field) in self.fields.iter().enumerate() {
            if at > 0 && FIELD_OPTION_KEYWORDS.split(' ').any(|option| option == uppercase_keyword(&field[0])) {
                commands.push(std::mem::replace(&mut last, command("FT.ALTER", &["SCHEMA".into(), "ADD".into()])));
            }
            last.extend_from_slice(field);
        }
        commands.push(last);
        for (group, words) in &self.synonyms {
            // If the first synonym is the word SKIPINITIALSCAN, write it twice: the first is parsed as the option.
            let option = words.first().filter(|word| uppercase_keyword(word) == "SKIPINITIALSCAN");
            commands.push(command(
                "FT.SYNUPDATE",
                &Vec::from_iter([group].into_iter().chain(option).chain(words).cloned()),
            ));
        }
        commands
    }
}

/// Builds a keyword with a length-prefixed argument list, such as `PREFIX 2 a b`.
pub(super) fn keyword_with_count_and_values(word: impl Into<Bytes>, values: Vec<Bytes>) -> impl Iterator<Item = Bytes> {
    [word.into(), values.len().to_string().into()].into_iter().chain(values)
}

/// The trailing FT.CREATE options of a field with these RDB flags.
pub(super) fn field_keywords_from_flags(flags: u64) -> impl Iterator<Item = Bytes> {
    let options = field::FLAG_KEYWORDS.into_iter().filter(move |(flag, _)| flags & flag != 0);
    options.flat_map(|(_, words)| words.split(' ')).map(Bytes::from)
}
