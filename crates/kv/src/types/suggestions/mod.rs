//! The suggestions of FT.SUGADD: texts with scores, found by a prefix in any case.
//!
//! ```text
//! head with a generation | count (u64) | bytes of the sub-records (u64)
//! table Suggestions   text in lower case | 0xFF | text             score (f32) | payload
//! table Rankings      prefix | 0xFF | rank (u32) | text            nothing
//! ```
//!
//! Texts are UTF-8, which has no byte 0xFF. A short prefix matches much of the key, so its suggestions are also stored in the order of the reply.
//!
//! Lookups compare by case folding, which joins more texts than lower case does. So they visit each stored [spelling](spellings) of a prefix.

mod commands;
pub(super) mod descriptor;
mod dump;
pub(crate) mod handlers;
mod lookup;
mod rank;
mod spellings;

use bytes::{Buf, Bytes};
use dstore_storage::layout::head::{Head, Kind};
use smallvec::SmallVec;

use self::rank::{Match, Rank};
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::own_error::OwnError;
use crate::eval::size::RECORD_OVERHEAD_BYTES;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::{Records, Table};

/// As in Redis.
const TEXT_CHARS_MAX: usize = 255;
/// A lookup reads the payloads of all suggestions that match.
const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// Prefixes up to this length have rankings. It is part of the stored format.
const RANKED_CHARS_MAX: usize = 2;
const SEPARATOR: u8 = 0xFF;

const INVALID_SCORE: &str = "ERR invalid score";

type KeyBuf = SmallVec<[u8; 64]>;

/// The suggestions of a key, with the changes of a command.
pub(crate) struct Suggestions<'a> {
    slot: Slot,
    records: Records<'a>,
    len: u64,
    bytes: u64,
    expires_at_ms: Option<u64>,
}

/// A record of the table of suggestions.
struct Entry<'r> {
    lower: &'r str,
    text: &'r str,
    score: f32,
    payload: &'r [u8],
}

impl<'r> Entry<'r> {
    fn decode(key: &'r [u8], mut record: &'r [u8]) -> Option<Entry<'r>> {
        let mut texts = key.split(|&byte| byte == SEPARATOR).map(str::from_utf8);
        let score = record.try_get_f32().ok()?;
        Some(Entry { lower: texts.next()?.ok()?, text: texts.next()?.ok()?, score, payload: record })
    }
}

/// Unlike `str::to_lowercase`, it treats a character the same at the end of a prefix and within a word.
fn lower_case(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_lowercase() } else { text.chars().flat_map(char::to_lowercase).collect() }
}

/// The text, if it can be a suggestion.
fn checked(text: &[u8]) -> Result<&str, Stop> {
    str::from_utf8(text).ok().filter(|text| text.chars().nth(TEXT_CHARS_MAX).is_none()).ok_or_else(|| {
        Stop::own(
            OwnError::SuggestionSize,
            format!("ERR a suggestion must be UTF-8 of at most {TEXT_CHARS_MAX} characters"),
        )
    })
}

/// The text of a suggestion, with its key in the table of suggestions.
struct Text<'t> {
    original: &'t str,
    lower: String,
    key: KeyBuf,
}

impl<'t> Text<'t> {
    fn new(original: &'t str) -> Text<'t> {
        let lower = lower_case(original);
        let key = concat_key(&[lower.as_bytes(), &[SEPARATOR], original.as_bytes()]);
        Text { original, lower, key }
    }

    /// Its keys in the table of rankings.
    fn ranking_keys(&self, score: f32) -> impl Iterator<Item = KeyBuf> {
        let ends = (0..=self.lower.len()).filter(|&end| self.lower.is_char_boundary(end));
        ends.take(1 + RANKED_CHARS_MAX).map(move |end| {
            let prefix = &self.lower[..end];
            let rank = Rank::of(self.original, score, prefix, Match::without_typo(self.original == prefix));
            concat_key(&[prefix.as_bytes(), &[SEPARATOR], &rank.0, self.original.as_bytes()])
        })
    }

    /// The bytes of its key and record in the table of suggestions.
    fn entry_bytes(&self, payload: &[u8]) -> u64 {
        (self.key.len() + size_of::<f32>() + payload.len()) as u64
    }
}

fn concat_key(parts: &[&[u8]]) -> KeyBuf {
    let mut key = KeyBuf::new();
    parts.iter().for_each(|part| key.extend_from_slice(part));
    key
}

impl<'a> Suggestions<'a> {
    /// None if the key does not exist.
    pub(crate) fn read(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Option<Suggestions<'a>>, Stop> {
        let slot = evaluation.open_as(Kind::Suggestions, key)?;
        let Some(record) = slot.live() else { return Ok(None) };
        let mut fields = record.value(evaluation.view)?;
        let (Some(generation), Ok(len), Ok(bytes)) =
            (record.head.generation, fields.try_get_u64(), fields.try_get_u64())
        else {
            return Err(Record::corrupt(slot.data_key()));
        };
        let records = Records::new(evaluation.view, slot.data_key(), generation);
        Ok(Some(Suggestions { expires_at_ms: slot.expires_at_ms(), slot, records, len, bytes }))
    }

    /// Empty suggestions, which replace whatever the slot holds.
    fn new(evaluation: &Evaluation<'a>, slot: Slot, version: u64) -> Result<Suggestions<'a>, Stop> {
        evaluation.check_key(&slot)?;
        let records = Records::new(evaluation.view, slot.data_key(), version);
        Ok(Suggestions { slot, records, len: 0, bytes: 0, expires_at_ms: None })
    }

    /// The estimated size of the sub-records.
    pub(crate) fn bytes(&self) -> u64 {
        let records = self.len * (2 + RANKED_CHARS_MAX) as u64;
        self.bytes + records * (self.slot.data_key().len() + RECORD_OVERHEAD_BYTES) as u64
    }

    fn corrupt(&self) -> Stop {
        Record::corrupt(self.slot.data_key())
    }

    /// The score and payload of a text.
    fn get(&self, text: &Text<'_>) -> Result<Option<(f32, Bytes)>, Stop> {
        let Some(mut record) = self.records.get(Table::Suggestions, &text.key)? else { return Ok(None) };
        Ok(Some((record.try_get_f32().map_err(|_| self.corrupt())?, record)))
    }

    /// Removes a text that has this score and payload.
    fn remove(&mut self, text: &Text<'_>, score: f32, payload: &[u8]) {
        self.bytes -= text.entry_bytes(payload);
        self.records.remove(Table::Suggestions, &text.key);
        for key in text.ranking_keys(score) {
            self.bytes -= key.len() as u64;
            self.records.remove(Table::Rankings, &key);
        }
        self.len -= 1;
    }

    /// Adds a text that is not there.
    fn insert(&mut self, text: &Text<'_>, score: f32, payload: &[u8]) -> Result<(), Stop> {
        self.put_entry(text, score, payload)?;
        for key in text.ranking_keys(score) {
            self.bytes += key.len() as u64;
            self.records.put(Table::Rankings, &key, Bytes::new());
        }
        self.len += 1;
        Ok(())
    }

    /// Replaces the `old` score and payload of a text. It writes only the rankings that change.
    fn update(&mut self, text: &Text<'_>, old: (f32, &[u8]), score: f32, payload: &[u8]) -> Result<(), Stop> {
        let (old_score, old_payload) = old;
        self.put_entry(text, score, payload)?;
        self.bytes -= text.entry_bytes(old_payload);
        for (old_key, key) in text.ranking_keys(old_score).zip(text.ranking_keys(score)) {
            if key != old_key {
                self.records.remove(Table::Rankings, &old_key);
                self.records.put(Table::Rankings, &key, Bytes::new());
            }
        }
        Ok(())
    }

    fn put_entry(&mut self, text: &Text<'_>, score: f32, payload: &[u8]) -> Result<(), Stop> {
        if score.is_nan() {
            return Err(Stop::error(INVALID_SCORE));
        }
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(Stop::own(
                OwnError::SuggestionSize,
                format!("ERR a payload may have {PAYLOAD_BYTES_MAX} bytes"),
            ));
        }
        self.bytes += text.entry_bytes(payload);
        self.records.put_parts(Table::Suggestions, &text.key, &[&score.to_be_bytes(), payload]);
        Ok(())
    }

    /// Stores the changes. The key goes with its last suggestion.
    fn store(self, evaluation: &mut Evaluation<'a>, version: u64) -> Result<(), Stop> {
        if self.len == 0 {
            evaluation.remove(&self.slot);
            return Ok(());
        }
        let generation = Some(self.records.generation());
        let head = Head { generation, ..Head::of(Kind::Suggestions, version, self.expires_at_ms) };
        evaluation.put_whole(self.slot, head, [&self.len.to_be_bytes(), &self.bytes.to_be_bytes()])?;
        self.records.store(&mut evaluation.changes);
        Ok(())
    }
}
