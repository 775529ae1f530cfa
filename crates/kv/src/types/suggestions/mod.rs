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
use dstore_resp::Reply;
use dstore_storage::layout::head::{Head, Kind};

use self::rank::{Match, Rank};
use crate::eval::evaluation::{Evaluation, Slot};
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
    text.chars().flat_map(char::to_lowercase).collect()
}

/// The text, if it can be a suggestion.
fn checked(text: &[u8]) -> Result<&str, Stop> {
    str::from_utf8(text).ok().filter(|text| text.chars().nth(TEXT_CHARS_MAX).is_none()).ok_or_else(|| {
        Stop::Reply(Reply::error(format!("ERR a suggestion must be UTF-8 of at most {TEXT_CHARS_MAX} characters")))
    })
}

fn entry_key(text: &str) -> Vec<u8> {
    [lower_case(text).as_bytes(), &[SEPARATOR], text.as_bytes()].concat()
}

/// All records of a suggestion, each with its table and key.
fn records_of(text: &str, score: f32, payload: &[u8]) -> Vec<((Table, Vec<u8>), Bytes)> {
    let mut records = vec![((Table::Suggestions, entry_key(text)), [&score.to_be_bytes(), payload].concat().into())];
    let lower = lower_case(text);
    for end in (0..=lower.len()).filter(|&end| lower.is_char_boundary(end)).take(1 + RANKED_CHARS_MAX) {
        let prefix = &lower[..end];
        let rank = Rank::of(text, score, prefix, Match::without_typo(text == prefix));
        let key = [prefix.as_bytes(), &[SEPARATOR], &rank.0, text.as_bytes()].concat();
        records.push(((Table::Rankings, key), Bytes::new()));
    }
    records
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
    fn get(&self, text: &str) -> Result<Option<(f32, Bytes)>, Stop> {
        let Some(mut record) = self.records.get(Table::Suggestions, &entry_key(text))? else { return Ok(None) };
        Ok(Some((record.try_get_f32().map_err(|_| self.corrupt())?, record)))
    }

    /// Removes a text, and returns its score and payload.
    fn take(&mut self, text: &str) -> Result<Option<(f32, Bytes)>, Stop> {
        let Some((score, payload)) = self.get(text)? else { return Ok(None) };
        for ((table, key), record) in records_of(text, score, &payload) {
            self.bytes -= (key.len() + record.len()) as u64;
            self.records.remove(table, &key);
        }
        self.len -= 1;
        Ok(Some((score, payload)))
    }

    /// Adds a text that is not there.
    fn insert(&mut self, text: &str, score: f32, payload: &[u8]) -> Result<(), Stop> {
        if score.is_nan() {
            return Err(Stop::error(INVALID_SCORE));
        }
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(Stop::Reply(Reply::error(format!("ERR a payload may have {PAYLOAD_BYTES_MAX} bytes"))));
        }
        for ((table, key), record) in records_of(text, score, payload) {
            self.bytes += (key.len() + record.len()) as u64;
            self.records.put(table, &key, record);
        }
        self.len += 1;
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
