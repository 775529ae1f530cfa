//! Decodes the indexes and dictionaries of an RDB file into commands. The server that executes these validates the definitions.

use bytes::Bytes;
use dstore_rdb::{ModuleName, ModuleParts};

use super::definition::{Definition, counted_arguments, field_options};
use super::numbers::{self, field, index};

/// Decodes the search module's RDB data into the commands that recreate its indexes, synonyms, aliases or dictionaries.
/// `None` if the encoding is unknown.
pub fn saved_commands(parts: ModuleParts<'_>) -> Option<Vec<Vec<Bytes>>> {
    let mut reader = Reader(parts);
    let commands = match (reader.0.name(), reader.0.version(), reader.integer()?) {
        (ModuleName::INDEXES, numbers::INDEXES_VERSION, numbers::BEFORE_KEYS) => reader.list(Reader::index)?,
        (ModuleName::DICTIONARIES, numbers::DICTIONARIES_VERSION, numbers::BEFORE_KEYS) => Vec::new(),
        (ModuleName::DICTIONARIES, numbers::DICTIONARIES_VERSION, numbers::AFTER_KEYS) => {
            reader.list(Reader::dictionary)?
        }
        _ => return None,
    };
    reader.0.end().ok()?;
    Some(commands.into_iter().flatten().collect())
}

struct Reader<'a>(ModuleParts<'a>);

impl Reader<'_> {
    fn integer(&mut self) -> Option<u64> {
        self.0.integer().ok()
    }

    fn flags(&mut self, known: u64) -> Option<u64> {
        self.integer().filter(|flags| flags & !known == 0)
    }

    fn is_set(&mut self) -> Option<bool> {
        Some(self.flags(1)? == 1)
    }

    fn integer_word(&mut self) -> Option<Bytes> {
        Some(self.integer()?.to_string().into())
    }

    fn float_word(&mut self) -> Option<Bytes> {
        Some(format!("{:?}", self.0.double().ok()?).into())
    }

    fn one_of(&mut self, names: &'static str) -> Option<Bytes> {
        names.split(' ').nth(self.integer()?.try_into().ok()?).map(Bytes::from)
    }

    fn bytes(&mut self) -> Option<Bytes> {
        self.0.string().ok().map(Bytes::from)
    }

    fn text(&mut self) -> Option<Bytes> {
        let mut text = self.0.string().ok()?;
        (text.pop()? == 0).then(|| text.into())
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.integer()?).map(|_| item(self)).collect()
    }

    fn dictionary(&mut self) -> Option<Vec<Vec<Bytes>>> {
        let name = self.text()?;
        let terms = self.list(|reader| reader.text().filter(|_| reader.0.double().is_ok()))?;
        Some(Vec::from_iter((!terms.is_empty()).then(|| [vec!["FT.DICTADD".into(), name], terms].concat())))
    }

    fn index(&mut self) -> Option<Vec<Vec<Bytes>>> {
        let name = self.text()?;
        let flags = self.flags(index::KNOWN)?;
        let has = |flag: u64| flags & flag != 0;
        let fields = self.list(Reader::field)?;
        let mut definition = Definition { name: name.clone(), fields, options: self.rule()?, ..Definition::default() };
        for (word, is_set) in [
            ("NOOFFSETS", !has(index::OFFSETS)),
            ("NOFIELDS", !has(index::FIELDS)),
            ("NOFREQS", !has(index::FREQUENCIES)),
            ("NOHL", !has(index::HIGHLIGHTS)),
            ("MAXTEXTFIELDS", has(index::MANY_TEXT_FIELDS)),
        ] {
            definition.options.extend(is_set.then(|| word.into()));
        }
        if has(index::STOP_WORDS) {
            definition.options.extend(counted_arguments("STOPWORDS", self.list(Reader::bytes)?));
        }
        if has(index::SYNONYMS) {
            for _ in 0..self.integer()? {
                let word = self.text()?;
                for group in self.list(Reader::text)? {
                    definition.synonyms.entry(group).or_default().push(word.clone());
                }
            }
        }
        let lifetime_ms = self.integer()?;
        if has(index::TEMPORARY) {
            definition.options.extend(["TEMPORARY".into(), (lifetime_ms / 1000).to_string().into()]);
        }
        let mut commands = definition.commands();
        commands.extend(self.list(|reader| Some(vec!["FT.ALIASADD".into(), reader.text()?, name.clone()]))?);
        Some(commands)
    }

    fn rule(&mut self) -> Option<Vec<Bytes>> {
        let mut words = vec!["ON".into(), self.text()?];
        words.extend(counted_arguments("PREFIX", self.list(Reader::text)?));
        for option in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
            if self.is_set()? {
                words.extend([option.into(), self.text()?]);
            }
        }
        words.extend(["SCORE".into(), self.float_word()?, "LANGUAGE".into(), self.one_of(numbers::LANGUAGES)?]);
        Some(words)
    }

    fn field(&mut self) -> Option<Vec<Bytes>> {
        let name = self.text()?;
        let mut words = if self.is_set()? { vec![self.text()?, "AS".into(), name] } else { vec![name] };
        let bit = self.integer().filter(|bits| bits.is_power_of_two())?;
        let kind = numbers::TYPES.split(' ').nth(bit.trailing_zeros() as usize)?;
        let flags = self.flags(field::OPTIONS.iter().map(|(flag, _)| flag).sum())?;
        let _sort_position = self.integer()?;
        words.push(kind.into());
        match kind {
            "TEXT" => {
                let _number = self.integer()?;
                words.extend(["WEIGHT".into(), self.float_word()?]);
            }
            "TAG" => {
                match self.integer()? {
                    numbers::PLAIN_TAG => {}
                    numbers::CASE_SENSITIVE_TAG => words.push("CASESENSITIVE".into()),
                    _ => return None,
                }
                let separator = self.bytes()?;
                if separator != "\0" {
                    words.extend(["SEPARATOR".into(), separator]);
                }
            }
            "GEOSHAPE" => words.push(self.one_of(numbers::COORDINATES)?),
            "VECTOR" => words.extend(self.vector()?),
            _ => {}
        }
        words.extend(field_options(flags));
        Some(words)
    }

    fn vector(&mut self) -> Option<Vec<Bytes>> {
        let _blob_bytes = self.integer()?;
        let (algorithm, tuning) = match self.integer()? {
            numbers::FLAT => ("FLAT", "BLOCK_SIZE"),
            first if [first, self.integer()?, self.integer()?] == numbers::HNSW => {
                ("HNSW", "M EF_CONSTRUCTION EF_RUNTIME")
            }
            _ => return None,
        };
        let mut words = vec!["TYPE".into(), self.one_of(numbers::ELEMENTS)?, "DIM".into(), self.integer_word()?];
        words.extend(["DISTANCE_METRIC".into(), self.one_of(numbers::METRICS)?]);
        let _is_multiple = self.is_set()?;
        let _capacity = self.integer()?;
        for option in tuning.split(' ') {
            words.extend([option.into(), self.integer_word()?]);
        }
        Some(counted_arguments(algorithm, words).collect())
    }
}
