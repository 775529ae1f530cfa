//! [`IndexDefinition`]: an index definition, as built by FT.CREATE, FT.ALTER and FT.SYNUPDATE. It holds no indexed data.
//!
//! A definition is stored as the commands that recreate it, and loading parses them again. Future releases must therefore accept every
//! command that this one accepts.
//!
//! ```text
//! index    = 01 command+
//! command  = count:u32 argument{count}      the name of the index is the second argument
//! argument = length:u32 byte{length}        numbers are big-endian
//! ```
//!
//! SKIPINITIALSCAN excludes the documents written before a command, but a stored command does not say when it ran. So the option is stored
//! as trailing entries `SKIP version:u64 subject...`. Each gives the first document version that its subject applies to. The subject is
//! empty for the whole index, a name for a field, or a word and its group for a synonym.

mod cached;
mod differences;
pub(crate) mod field_values;
pub(crate) mod new_fields;
pub(crate) mod skips;
mod vocabulary;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use bytes::{Buf, BufMut, Bytes};
use dstore_resp::Reply;
use sha2::{Digest as _, Sha256};

pub use self::cached::DefinitionDigest;
use crate::arguments::{Arguments, FloatIntegers, OptionError, uppercase_keyword};
use crate::budget::{Budget, ScopedBudget};
use crate::documents::Document;
use crate::documents::fields::FieldsToLoad;
use crate::error::{Error, excerpt, refuse, unsupported};
use crate::expression::Filter;
use crate::index::field_values::{FieldValues, IndexingOutcome, fields_for_indexing};
use crate::index::skips::{DefinitionPartId, InitialScanSkips};
use crate::index::vocabulary::Vocabulary;
use crate::numbers::parse_float;
use crate::schema::{DocumentType, FieldLocator, Schema};
use crate::segment::digest_of;
use crate::segment::format::SEGMENT_FORMAT;
use crate::tokenizer::{Folding, Language, StopWords, into_lowercase, lowercase_turkish_i};

/// The maximum size of a serialized index definition, including synonyms. Parsing a definition is not charged to any budget, so this limit
/// bounds the parsing time.
pub const DEFINITION_BYTES_MAX: usize = 256 << 10;
/// The maximum length of an index name or a synonym group name. Long names would waste space: each command stored in an index definition
/// repeats the index name, and each synonym term contains its group's name.
const NAME_BYTES_MAX: usize = 1024;
const DEFINITION_FORMAT_VERSION: u8 = 1;

/// The definition of an index.
#[derive(Clone, Debug)]
pub struct IndexDefinition {
    name: Bytes,
    /// The FT.CREATE command and all later FT.ALTER commands, each as its arguments.
    history: Vec<Vec<Bytes>>,
    pub(crate) schema: Schema,
    pub(crate) options: IndexOptions,
    /// The synonym groups of each word.
    pub(crate) synonyms: BTreeMap<Bytes, BTreeSet<Bytes>>,
    pub(crate) skips: InitialScanSkips,
    /// The index, fields or synonyms that the last command added with SKIPINITIALSCAN. `set_initial_scan_cutoff` moves them to `skips` once
    /// it knows the version that separates existing documents from new ones.
    pending_skips: Option<Vec<DefinitionPartId>>,
    derived: Derived,
}

/// Values that follow from a definition, and are computed at their first use. Each change of the definition resets them.
#[derive(Clone, Debug, Default)]
struct Derived {
    encoded: OnceLock<Vec<u8>>,
    fingerprint: OnceLock<[u8; 16]>,
    covered_fields: OnceLock<FieldsToLoad>,
    vocabulary: OnceLock<Vocabulary>,
}

/// The options of FT.CREATE before SCHEMA.
#[derive(Clone, Debug, Default)]
pub(crate) struct IndexOptions {
    source: DocumentType,
    prefixes: Vec<Bytes>,
    /// The FILTER expression: its source text and its parsed form.
    pub(crate) filter: Option<(Bytes, Filter)>,
    pub(crate) language: Language,
    pub(crate) language_field: Option<FieldLocator>,
    pub(crate) score: f32,
    pub(crate) score_field: Option<FieldLocator>,
    pub(crate) payload_field: Option<FieldLocator>,
    /// In lower case, as replies show them. Words are compared with those of the [`Vocabulary`].
    pub(crate) stop_words: StopWords,
    given_stop_words: Vec<Bytes>,
    pub(crate) no_frequencies: bool,
    pub(crate) no_fields: bool,
    pub(crate) no_offsets: bool,
    pub(crate) no_highlights: bool,
    pub(crate) max_text_fields: bool,
}

impl IndexOptions {
    /// Parses FT.CREATE's options, up to and including the keyword SCHEMA. Records in `skips_at` where each SKIPINITIALSCAN occurs, counted
    /// from the end of the arguments.
    fn parse(args: &mut Arguments<'_>, skips_at: &mut BTreeSet<usize>) -> Result<IndexOptions, Error> {
        let mut options = IndexOptions { score: 1.0, ..IndexOptions::default() };
        let (mut language_field, mut score_field, mut payload_field) = (None, None, None);
        while !args.accept("SCHEMA") {
            let Some(word) = args.next() else { return refuse("No schema found") };
            let option = uppercase_keyword(word);
            let invalid = |bad: OptionError| bad.for_option(&option);
            let mut value = || args.next_value().map_err(invalid);
            match option.as_str() {
                "ON" => match value()? {
                    source if uppercase_keyword(source) == "HASH" => options.source = DocumentType::Hash,
                    source if uppercase_keyword(source) == "JSON" => options.source = DocumentType::Json,
                    source => return refuse(format!("Invalid rule type: {}", excerpt(source))),
                },
                "PREFIX" => options.prefixes = args.next_counted_list().map_err(invalid)?.to_vec(),
                "FILTER" => {
                    let text = value()?;
                    options.filter = Some((text.clone(), Filter::parse(text)?));
                }
                "LANGUAGE" => options.language = Language::parse(value()?, "Invalid language")?,
                "SCORE" => match parse_float(value()?) {
                    Some(score @ 0.0..=1.0) => options.score = score as f32,
                    _ => return refuse("Invalid score"),
                },
                "LANGUAGE_FIELD" => language_field = Some(value()?),
                "SCORE_FIELD" => score_field = Some(value()?),
                "PAYLOAD_FIELD" => payload_field = Some(value()?),
                "STOPWORDS" => {
                    let words = args.next_counted_list().map_err(invalid)?;
                    options.stop_words = StopWords::Custom(words.iter().cloned().map(into_lowercase).collect());
                    options.given_stop_words = words.to_vec();
                }
                "NOFREQS" => options.no_frequencies = true,
                "NOFIELDS" => options.no_fields = true,
                "NOOFFSETS" => options.no_offsets = true,
                "NOHL" => options.no_highlights = true,
                "MAXTEXTFIELDS" => options.max_text_fields = true,
                "SKIPINITIALSCAN" => _ = skips_at.insert(args.rest().len()),
                // ASYNC and INDEXALL only control how Redis builds its index, so they are ignored.
                "ASYNC" => {}
                "INDEXALL" => _ = args.next_choice(&["ENABLE", "DISABLE"], |name| name).map_err(invalid)?,
                "TEMPORARY" => {
                    return unsupported("TEMPORARY is not supported: let the documents expire, and drop the index");
                }
                _ => return refuse(format!("Unknown argument `{}`", excerpt(word))),
            }
        }
        let locate = |identifier| FieldLocator::new(options.source, identifier);
        options.language_field = language_field.map(locate);
        options.score_field = score_field.map(locate);
        options.payload_field = payload_field.map(locate);
        options.no_highlights |= options.no_offsets;
        if options.prefixes.is_empty() {
            options.prefixes.push(Bytes::new());
        }
        Ok(options)
    }

    /// Whether `name` is the index's LANGUAGE_FIELD, SCORE_FIELD or PAYLOAD_FIELD. Replies omit these hash fields.
    pub(crate) fn is_hidden_field(&self, name: &[u8]) -> bool {
        [&self.language_field, &self.score_field, &self.payload_field]
            .into_iter()
            .flatten()
            .any(|field| field.identifier == name)
    }
}

impl IndexDefinition {
    /// Parses the arguments of FT.CREATE into a new definition, with the latest segment format.
    ///
    /// # Errors
    ///
    /// If the definition is invalid, or beyond a limit.
    pub fn create(name: &[u8], args: &[Bytes]) -> Result<IndexDefinition, Error> {
        check_name_length(name)?;
        let (mut command, float_integers) = (copy_command("FT.CREATE", name, args)?, FloatIntegers::default());
        let mut args = Arguments::of_definition(&command[2..], &float_integers);
        let mut skips_at = BTreeSet::new();
        let options = IndexOptions::parse(&mut args, &mut skips_at)?;
        if args.peek().is_none() {
            return refuse("Fields arguments are missing");
        }
        let mut schema = Schema::default();
        schema.source = options.source;
        schema.add_fields(&mut args)?;
        float_integers.normalize(&mut command);
        check_command_size(command.iter().map(Bytes::len))?;
        let kept = command.iter().rev().enumerate().rev().filter(|(behind, _)| !skips_at.contains(behind));
        Ok(IndexDefinition {
            name: command[1].clone(),
            history: vec![kept.map(|(_, word)| word.clone()).collect()],
            schema,
            options,
            synonyms: BTreeMap::new(),
            skips: InitialScanSkips::default(),
            pending_skips: (!skips_at.is_empty()).then(|| vec![DefinitionPartId::new()]),
            derived: Derived::default(),
        })
    }

    /// How the words of TEXT fields are compared. It is the same for all documents and queries, whatever their own language.
    pub(crate) fn word_folding(&self) -> Folding {
        if self.options.language.is_turkish() { Folding::Turkish } else { Folding::CaseAndWidth }
    }

    pub(crate) fn vocabulary(&self) -> &Vocabulary {
        self.derived.vocabulary.get_or_init(|| Vocabulary::of(self))
    }

    /// Finishes an FT.CREATE, FT.ALTER or FT.SYNUPDATE. If that command had SKIPINITIALSCAN, the index, fields or synonyms that it added
    /// will apply only to documents written at `version` or later.
    ///
    /// # Errors
    ///
    /// If the definition becomes too large. It must not be stored then.
    pub fn set_initial_scan_cutoff(&mut self, version: impl FnOnce() -> u64) -> Result<(), Error> {
        let Some(subjects) = self.pending_skips.take() else { return Ok(()) };
        check_definition_size(subjects.iter().flatten().map(Bytes::len).sum())?;
        let version = version();
        self.derived = Derived::default();
        for subject in subjects {
            self.skips.add(subject, version);
        }
        check_definition_size(self.encode().len())
    }

    /// Applies FT.ALTER, which adds fields to the schema.
    ///
    /// # Errors
    ///
    /// If the new definition is invalid, or beyond a limit. The index is then unchanged.
    pub fn alter(&mut self, args: &[Bytes]) -> Result<(), Error> {
        self.apply_change(IndexDefinition::add_fields, args)
    }

    /// Applies FT.SYNUPDATE, which adds words to a synonym group.
    ///
    /// # Errors
    ///
    /// If the arguments are invalid, or a limit is exceeded. The index is then unchanged.
    pub fn update_synonyms(&mut self, args: &[Bytes]) -> Result<(), Error> {
        self.apply_change(IndexDefinition::add_synonyms, args)
    }

    fn apply_change(
        &mut self,
        apply: fn(&mut IndexDefinition, &[Bytes]) -> Result<(), Error>,
        args: &[Bytes],
    ) -> Result<(), Error> {
        let mut changed = IndexDefinition { derived: Derived::default(), ..self.clone() };
        apply(&mut changed, args)?;
        if changed.pending_skips.is_none() {
            // As in Redis, altering an index without SKIPINITIALSCAN also indexes the documents skipped earlier.
            changed.skips = InitialScanSkips::default();
        }
        check_definition_size(changed.encode().len())?;
        *self = changed;
        Ok(())
    }

    fn add_fields(&mut self, args: &[Bytes]) -> Result<(), Error> {
        let mut args = Arguments::new(args);
        let skips = args.accept("SKIPINITIALSCAN");
        let mut command = copy_command("FT.ALTER", &self.name, args.rest())?;
        let float_integers = FloatIntegers::default();
        let mut args = Arguments::of_definition(&command[2..], &float_integers);
        if !args.accept("SCHEMA") {
            return refuse("ALTER must be followed by SCHEMA");
        }
        if !args.accept("ADD") {
            return refuse("Unknown action passed to ALTER SCHEMA");
        }
        if args.peek().is_none() {
            return refuse("No fields provided");
        }
        let known = self.schema.fields.len();
        self.schema.add_fields(&mut args)?;
        self.pending_skips =
            skips.then(|| self.schema.fields[known..].iter().map(|field| vec![field.name.clone()]).collect());
        float_integers.normalize(&mut command);
        self.history.push(command);
        Ok(())
    }

    fn add_synonyms(&mut self, args: &[Bytes]) -> Result<(), Error> {
        let command = copy_command("FT.SYNUPDATE", &self.name, args)?;
        let mut args = Arguments::new(&command[2..]);
        let group = args.next_value().map_err(|bad| bad.for_option("FT.SYNUPDATE"))?;
        check_name_length(group)?;
        self.pending_skips = args.accept("SKIPINITIALSCAN").then(Vec::new);
        for mut word in args.map(|word| word.to_vec()) {
            if self.word_folding() == Folding::Turkish {
                lowercase_turkish_i(&mut word);
            }
            let word = Bytes::from(into_lowercase(word));
            if self.synonyms.entry(word.clone()).or_default().insert(group.clone())
                && let Some(pending_skips) = &mut self.pending_skips
            {
                pending_skips.push(vec![word, group.clone()]);
            }
        }
        Ok(())
    }

    /// The reply to FT.SYNDUMP.
    pub fn synonyms_reply(&self) -> Reply {
        let list = |groups: &BTreeSet<Bytes>| Reply::Array(groups.iter().cloned().map(Reply::Bulk).collect());
        Reply::Map(self.synonyms.iter().map(|(word, groups)| (Reply::Bulk(word.clone()), list(groups))).collect())
    }

    /// The name given in FT.CREATE.
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// The indexed key prefixes: at least one, which may be empty. They may overlap.
    pub fn prefixes(&self) -> &[Bytes] {
        &self.options.prefixes
    }

    /// The type of the indexed keys: hash or JSON.
    pub fn document_type(&self) -> DocumentType {
        self.schema.source
    }

    /// All fields that must be loaded to index a document.
    pub fn covered_fields(&self) -> &FieldsToLoad {
        self.derived.covered_fields.get_or_init(|| fields_for_indexing(self))
    }

    /// Whether the index has a document of its type and prefixes. The document must come with its covered fields.
    ///
    /// # Errors
    ///
    /// If the budget runs out.
    pub fn contains(&self, document: Document<'_>, budget: &dyn Budget) -> Result<bool, Error> {
        let outcome = FieldValues::extract_within_limits(self, document, &ScopedBudget::new(budget))?;
        Ok(matches!(outcome, IndexingOutcome::Indexed(_)))
    }

    /// Whether the index would leave a document out, because its covered fields take too much memory or work.
    ///
    /// # Errors
    ///
    /// If the budget runs out.
    pub fn is_beyond_limits(&self, document: Document<'_>, budget: &dyn Budget) -> Result<bool, Error> {
        let outcome = FieldValues::extract_within_limits(self, document, &ScopedBudget::new(budget))?;
        Ok(matches!(outcome, IndexingOutcome::ExceedsLimits))
    }

    /// Whether a command with SKIPINITIALSCAN ran between two versions of a document, so that equal content may be indexed differently.
    pub fn distinguishes_versions(&self, one: u64, other: u64) -> bool {
        self.skips.last_skipped_scan_version(one) != self.skips.last_skipped_scan_version(other)
    }

    /// Returns the commands that recreate the index in this store or in Redis. They omit SKIPINITIALSCAN, so that the new index includes
    /// documents that were copied to the target before it was created.
    pub fn to_create_commands(&self) -> Vec<Vec<Bytes>> {
        let mut updates: BTreeMap<&Bytes, Vec<Bytes>> = BTreeMap::new();
        for (word, groups) in &self.synonyms {
            for group in groups {
                let update = updates.entry(group).or_insert_with(|| {
                    // If the first synonym is the word "skipinitialscan", write it twice: the parser takes the first copy as the option.
                    let option = (word == "skipinitialscan").then(|| word.clone());
                    ["FT.SYNUPDATE".into(), self.name.clone(), group.clone()].into_iter().chain(option).collect()
                });
                update.push(word.clone());
            }
        }
        self.history.iter().cloned().chain(updates.into_values()).collect()
    }

    /// Serializes the definition, in at most [`DEFINITION_BYTES_MAX`] bytes.
    pub fn encode(&self) -> Vec<u8> {
        self.encoded().to_vec()
    }

    fn encoded(&self) -> &[u8] {
        self.derived.encoded.get_or_init(|| self.serialize())
    }

    fn serialize(&self) -> Vec<u8> {
        let mut stored = vec![DEFINITION_FORMAT_VERSION];
        let skips = self.skips.iter().map(|(subject, version)| {
            [&["SKIP".into(), Bytes::copy_from_slice(&version.to_be_bytes())], &subject[..]].concat()
        });
        for command in self.to_create_commands().into_iter().chain(skips) {
            stored.put_u32(command.len() as u32);
            for argument in command {
                stored.put_u32(argument.len() as u32);
                stored.put(argument);
            }
        }
        stored
    }

    /// A hash of everything that the index's segments depend on: the definition, and its segment format.
    pub fn fingerprint(&self) -> [u8; 16] {
        *self
            .derived
            .fingerprint
            .get_or_init(|| digest_of(Sha256::new_with_prefix([SEGMENT_FORMAT]).chain_update(self.encoded())))
    }

    /// Deserializes a definition that [`IndexDefinition::encode`] wrote.
    ///
    /// # Errors
    ///
    /// If [`IndexDefinition::encode`] did not write these bytes.
    pub fn decode(stored: &[u8]) -> Result<IndexDefinition, Error> {
        check_definition_size(stored.len())?;
        let damaged = || Error::Refused("The stored definition of the index is damaged".into());
        let mut stored = stored.strip_prefix(&[DEFINITION_FORMAT_VERSION]).ok_or_else(damaged)?;
        let mut index = None;
        while !stored.is_empty() {
            match (decode_next_command(&mut stored).as_deref(), &mut index) {
                (Some([verb, name, args @ ..]), None) if verb == "FT.CREATE" => {
                    index = Some(IndexDefinition::create(name, args)?)
                }
                (Some([verb, _, args @ ..]), Some(index)) if verb == "FT.ALTER" => index.add_fields(args)?,
                (Some([verb, _, args @ ..]), Some(index)) if verb == "FT.SYNUPDATE" => index.add_synonyms(args)?,
                (Some([verb, version, subject @ ..]), Some(index)) if verb == "SKIP" => {
                    index.skips.add(subject.to_vec(), version.clone().try_get_u64().map_err(|_| damaged())?);
                }
                _ => return Err(damaged()),
            }
        }
        index.map(|index| IndexDefinition { pending_skips: None, ..index }).ok_or_else(damaged)
    }
}

fn decode_next_command(stored: &mut &[u8]) -> Option<Vec<Bytes>> {
    let count = stored.try_get_u32().ok()?;
    let take_argument = |_| {
        let length = stored.try_get_u32().ok()? as usize;
        stored.split_off(..length).map(Bytes::copy_from_slice)
    };
    (0..count).map(take_argument).collect()
}

/// Copies a command, so that the index does not keep the buffer of a connection alive.
fn copy_command(verb: &str, name: &[u8], args: &[Bytes]) -> Result<Vec<Bytes>, Error> {
    let words = [verb.as_bytes(), name].into_iter().chain(args.iter().map(|argument| &argument[..]));
    check_command_size(words.clone().map(<[u8]>::len))?;
    Ok(words.map(Bytes::copy_from_slice).collect())
}

fn check_command_size(word_lengths: impl Iterator<Item = usize>) -> Result<(), Error> {
    check_definition_size(1 + 4 + word_lengths.map(|length| 4 + length).sum::<usize>())
}

fn check_definition_size(stored_bytes: usize) -> Result<(), Error> {
    if stored_bytes > DEFINITION_BYTES_MAX {
        return unsupported(format!("The definition of an index is limited to {DEFINITION_BYTES_MAX} bytes"));
    }
    Ok(())
}

fn check_name_length(name: &[u8]) -> Result<(), Error> {
    if name.len() > NAME_BYTES_MAX {
        return unsupported(format!("A name is limited to {NAME_BYTES_MAX} bytes"));
    }
    Ok(())
}
