//! Autocomplete suggestion dictionaries. They are read with DUMP, and a large dictionary is written with FT.SUGADD.

use dstore_rdb::{ModuleName, ModuleParts, RdbError};

use super::{Availability, Pages, ValueType, WHOLE};
use crate::command::{Command, Key};
use crate::digest::Digest;
use crate::module_value::{ModuleDecodeResult, ModuleDecoder, ModuleValue, RDB_TYPE_MODULE};
use crate::pieces::CommandSink;
use crate::rdb_format::RdbFormat;
use crate::target::PROBE_KEY;

pub(super) const TYPE: ValueType = ValueType {
    has_independent_pieces: true,
    module: Some(ModuleDecoder {
        matches_prefix: |start| open_suggestions_module_value(start, 0).is_some(),
        read: decode_suggestions_value,
    }),
    pages: Pages::None("its suggestions are too many for DUMP"),
    availability: Some(Availability {
        plural: "suggestions",
        probe: &["FT.SUGLEN", PROBE_KEY],
        format: RdbFormat::Redis74,
        needs_search: true,
        left_out: "they hold suggestions",
        loaded_by: None,
    }),
    ..WHOLE
};

#[derive(Hash)]
struct Suggestion {
    text: Vec<u8>,
    score_bits: u32,
    payload: Vec<u8>,
}

impl Suggestion {
    /// The commands that add this suggestion to a key.
    fn build_add_commands(&self, key: &Key) -> Vec<Command> {
        let text = self.text.strip_suffix(b"\0").unwrap_or(&self.text);
        let add = |score: f32| {
            key.build_command(
                "FT.SUGADD",
                &[text, format!("{:e}", f64::from(score)).as_bytes(), b"INCR", b"PAYLOAD", &self.payload],
            )
        };
        // FT.SUGADD ignores a score of 0, so reach 0 by adding 1 and then -1.
        let score = f32::from_bits(self.score_bits);
        if score == 0.0 { vec![add(1.0), add(-1.0)] } else { vec![add(score)] }
    }
}

impl ModuleValue for Vec<Suggestion> {
    fn digest(&self, digest: &mut Digest) {
        for suggestion in self {
            digest.add_module_value_part(suggestion);
        }
    }

    fn pieces(&self, to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        self.iter().flat_map(|suggestion| suggestion.build_add_commands(to)).try_for_each(sink)
    }
}

fn decode_suggestions_value(value: &[u8], string_bytes_max: usize) -> ModuleDecodeResult {
    let all = open_suggestions_module_value(value, string_bytes_max).and_then(|parts| parse_suggestions(parts).ok());
    Ok(all.map(|all| Box::new(all) as _))
}

fn open_suggestions_module_value(value: &[u8], string_bytes_max: usize) -> Option<ModuleParts<'_>> {
    let parts = ModuleParts::new(value.strip_prefix(&[RDB_TYPE_MODULE])?, string_bytes_max).ok()?;
    (parts.name() == ModuleName::SUGGESTIONS && parts.version() == 1).then_some(parts)
}

fn parse_suggestions(mut parts: ModuleParts<'_>) -> Result<Vec<Suggestion>, RdbError> {
    let mut all = Vec::new();
    for _ in 0..parts.integer()? {
        let mut suggestion = Suggestion {
            text: parts.string()?,
            score_bits: (parts.double()? as f32).to_bits(),
            payload: parts.string()?,
        };
        // Redis saves an extra byte after a suggestion's payload.
        suggestion.payload.pop();
        all.push(suggestion);
    }
    parts.end().map(|()| all)
}

#[cfg(test)]
mod tests {
    use dstore_resp::Reply;

    use super::*;
    use crate::pages::{PageReader, PageSource};

    /// A cluster in which every key is a dictionary of suggestions.
    struct Dictionaries;

    impl PageSource for Dictionaries {
        fn call(&mut self, command: &Command) -> anyhow::Result<Reply> {
            assert!(command.has_name_in(&["TYPE"]), "{command}");
            Ok(Reply::Status("trietype0".into()))
        }

        fn call_unchecked(&mut self, command: &Command) -> anyhow::Result<Reply> {
            self.call(command)
        }
    }

    #[test]
    fn a_dictionary_that_is_not_dumped_does_not_pass_for_a_missing_key() {
        let mut digest = Digest::new(0, |ms| ms);
        PageReader::new(&mut Dictionaries, &Key { database: 0, name: "k".into() })
            .add_value_to_digest(&mut digest)
            .unwrap();
        assert_eq!(digest.kind_if_unexpired_at(0), Some(dstore_rdb::Kind::Module));
    }
}
