//! Decodes the indexes and dictionaries of an RDB file into the commands that recreate them. Validating the definitions is left to the
//! server that executes the commands.

use bytes::Bytes;
use dstore_rdb::{ModuleName, ModuleParts};

use super::definition::{Definition, field_keywords_from_flags, keyword_with_count_and_values};
use super::numbers::{self, field, index};

/// Decodes the search module's RDB data into the commands that recreate its indexes, synonyms, aliases or dictionaries.
/// `None` if the encoding is unknown.
pub fn commands_from_rdb(parts: ModuleParts<'_>) -> Option<Vec<Vec<Bytes>>> {
    let mut reader = Reader(parts);
    let commands = match (reader.0.name(), reader.0.version(), reader.read_integer()?) {
        (ModuleName::INDEXES, numbers::INDEX_ENCODING_VERSION, numbers::AUX_BEFORE_KEYS) => {
            reader.read_list(Reader::read_index_commands)?
        }
        (ModuleName::DICTIONARIES, numbers::DICTIONARY_ENCODING_VERSION, numbers::AUX_BEFORE_KEYS) => Vec::new(),
        (ModuleName::DICTIONARIES, numbers::DICTIONARY_ENCODING_VERSION, numbers::AUX_AFTER_KEYS) => {
            reader.read_list(Reader::read_dictionary_commands)?
        }
        _ => return None,
    };
    reader.0.end().ok()?;
    Some(commands.into_iter().flatten().collect())
}

struct Reader<'a>(ModuleParts<'a>);

impl Reader<'_> {
    fn read_integer(&mut self) -> Option<u64> {
        self.0.integer().ok()
    }

    fn read_flags(&mut self, known: u64) -> Option<u64> {
        self.read_integer().filter(|flags| flags & !known == 0)
    }

    fn read_bool(&mut self) -> Option<bool> {
        Some(self.read_flags(1)? == 1)
    }

    fn read_integer_as_text(&mut self) -> Option<Bytes> {
        Some(self.read_integer()?.to_string().into())
    }

    fn read_float_as_text(&mut self) -> Option<Bytes> {
        Some(format!("{:?}", self.0.double().ok()?).into())
    }

    fn read_enum_name(&mut self, names: &'static str) -> Option<Bytes> {
        names.split(' ').nth(self.read_integer()?.try_into().ok()?).map(Bytes::from)
    }

    fn read_bytes(&mut self) -> Option<Bytes> {
        self.0.string().ok().map(Bytes::from)
    }

    fn read_c_string(&mut self) -> Option<Bytes> {
        let mut text = self.0.string().ok()?;
        (text.pop()? == 0).then(|| text.into())
    }

    fn read_list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.read_integer()?).map(|_| item(self)).collect()
    }

    fn read_dictionary_commands(&mut self) -> Option<Vec<Vec<Bytes>>> {
        let name = self.read_c_string()?;
        let terms = self.read_list(|reader| reader.read_c_string().filter(|_| reader.0.double().is_ok()))?;
        Some(Vec::from_iter((!terms.is_empty()).then(|| [vec!["FT.DICTADD".into(), name], terms].concat())))
    }

    fn read_index_commands(&mut self) -> Option<Vec<Vec<Bytes>>> {
        let name = self.read_c_string()?;
        let flags = self.read_flags(index::KNOWN_FLAGS)?;
        let has = |flag: u64| flags & flag != 0;
        let fields = self.read_list(Reader::read_field_args)?;
        let mut definition =
            Definition { name: name.clone(), fields, options: self.read_schema_rule_args()?, ..Definition::default() };
        for (word, is_set) in [
            ("NOOFFSETS", !has(index::STORES_TERM_OFFSETS)),
            ("NOFIELDS", !has(index::STORES_FIELD_MASKS)),
            ("NOFREQS", !has(index::STORES_FREQUENCIES)),
            ("NOHL", !has(index::STORES_HIGHLIGHT_OFFSETS)),
            ("MAXTEXTFIELDS", has(index::MANY_TEXT_FIELDS)),
        ] {
            definition.options.extend(is_set.then(|| word.into()));
        }
        if has(index::HAS_CUSTOM_STOP_WORDS) {
            definition.options.extend(keyword_with_count_and_values("STOPWORDS", self.read_list(Reader::read_bytes)?));
        }
        if has(index::HAS_SYNONYMS) {
            for _ in 0..self.read_integer()? {
                let word = self.read_c_string()?;
                for group in self.read_list(Reader::read_c_string)? {
                    definition.synonyms.entry(group).or_default().push(word.clone());
                }
            }
        }
        let lifetime_ms = self.read_integer()?;
        if has(index::TEMPORARY) {
            definition.options.extend(["TEMPORARY".into(), (lifetime_ms / 1000).to_string().into()]);
        }
        let mut commands = definition.into_create_commands();
        commands
            .extend(self.read_list(|reader| Some(vec!["FT.ALIASADD".into(), reader.read_c_string()?, name.clone()]))?);
        Some(commands)
    }

    fn read_schema_rule_args(&mut self) -> Option<Vec<Bytes>> {
        let mut words = vec!["ON".into(), self.read_c_string()?];
        words.extend(keyword_with_count_and_values("PREFIX", self.read_list(Reader::read_c_string)?));
        for option in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
            if self.read_bool()? {
                words.extend([option.into(), self.read_c_string()?]);
            }
        }
        words.extend([
            "SCORE".into(),
            self.read_float_as_text()?,
            "LANGUAGE".into(),
            self.read_enum_name(numbers::LANGUAGES)?,
        ]);
        Some(words)
    }

    fn read_field_args(&mut self) -> Option<Vec<Bytes>> {
        let name = self.read_c_string()?;
        let mut words = if self.read_bool()? { vec![self.read_c_string()?, "AS".into(), name] } else { vec![name] };
        let bit = self.read_integer().filter(|bits| bits.is_power_of_two())?;
        let kind = numbers::FIELD_TYPES.split(' ').nth(bit.trailing_zeros() as usize)?;
        let flags = self.read_flags(field::FLAG_KEYWORDS.iter().map(|(flag, _)| flag).sum())?;
        let _sort_position = self.read_integer()?;
        words.push(kind.into());
        match kind {
            "TEXT" => {
                let _number = self.read_integer()?;
                words.extend(["WEIGHT".into(), self.read_float_as_text()?]);
            }
            "TAG" => {
                match self.read_integer()? {
                    numbers::DEFAULT_TAG_FLAGS => {}
                    numbers::CASE_SENSITIVE_TAG_FLAGS => words.push("CASESENSITIVE".into()),
                    _ => return None,
                }
                let separator = self.read_bytes()?;
                if separator != "\0" {
                    words.extend(["SEPARATOR".into(), separator]);
                }
            }
            "GEOSHAPE" => words.push(self.read_enum_name(numbers::COORDINATE_SYSTEMS)?),
            "VECTOR" => words.extend(self.read_vector_args()?),
            _ => {}
        }
        words.extend(field_keywords_from_flags(flags));
        Some(words)
    }

    fn read_vector_args(&mut self) -> Option<Vec<Bytes>> {
        let _blob_bytes = self.read_integer()?;
        let (algorithm, tuning) = match self.read_integer()? {
            numbers::FLAT_ALGORITHM_CODE => ("FLAT", "BLOCK_SIZE"),
            first if [first, self.read_integer()?, self.read_integer()?] == numbers::HNSW_ALGORITHM_CODES => {
                ("HNSW", "M EF_CONSTRUCTION EF_RUNTIME")
            }
            _ => return None,
        };
        let mut words = vec![
            "TYPE".into(),
            self.read_enum_name(numbers::VECTOR_ELEMENT_TYPES)?,
            "DIM".into(),
            self.read_integer_as_text()?,
        ];
        words.extend(["DISTANCE_METRIC".into(), self.read_enum_name(numbers::DISTANCE_METRICS)?]);
        let _is_multiple = self.read_bool()?;
        let _capacity = self.read_integer()?;
        for option in tuning.split(' ') {
            words.extend([option.into(), self.read_integer_as_text()?]);
        }
        Some(keyword_with_count_and_values(algorithm, words).collect())
    }
}
