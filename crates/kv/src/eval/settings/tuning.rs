//! [`Tuning`]: the numeric settings of CONFIG SET that change the results of commands.

use std::ops::RangeInclusive;

use dstore_call::Limits;

use crate::eval::number::parse_i64;

/// The valid durations and sizes of a stream's window for idempotent XADD.
pub(crate) const IDMP_DURATIONS_S: RangeInclusive<u64> = 1..=86_400;
pub(crate) const IDMP_SIZES: RangeInclusive<u64> = 1..=10_000;

/// The valid parameters of new Bloom and cuckoo filters.
pub(crate) const FILTER_CAPACITIES: RangeInclusive<u64> = 1..=1 << 30;
pub(crate) const FILTER_EXPANSIONS: RangeInclusive<u64> = 0..=32_768;
pub(crate) const CUCKOO_BUCKET_SIZES: RangeInclusive<u64> = 1..=255;
pub(crate) const CUCKOO_ITERATIONS: RangeInclusive<u64> = 1..=65_535;

/// One setting.
struct Row {
    name: &'static str,
    /// Its name before Redis 7.0, or empty.
    former: &'static str,
    form: NumberForm,
    get: fn(&Limits) -> i64,
    set: fn(&mut Limits, i64),
}

macro_rules! row {
    ($name:literal, $former:literal, $field:ident, $form:expr) => {
        Row {
            name: $name,
            former: $former,
            form: $form,
            get: |limits| limits.$field as _,
            set: |limits, value| limits.$field = value as _,
        }
    };
}

const COUNT: NumberForm = NumberForm::Integer(0, i64::MAX);
const SIZE: NumberForm = NumberForm::Size(0);

const fn within(allowed: &RangeInclusive<u64>) -> NumberForm {
    NumberForm::Integer(*allowed.start() as i64, *allowed.end() as i64)
}

const ROWS: [Row; 25] = [
    row!("hash-max-listpack-entries", "hash-max-ziplist-entries", hash_max_listpack_entries, COUNT),
    row!("hash-max-listpack-value", "hash-max-ziplist-value", hash_max_listpack_value, SIZE),
    row!(
        "list-max-listpack-size",
        "list-max-ziplist-size",
        list_max_listpack_size,
        NumberForm::Integer(i32::MIN as i64, i32::MAX as i64)
    ),
    row!("set-max-intset-entries", "", set_max_intset_entries, COUNT),
    row!("set-max-listpack-entries", "", set_max_listpack_entries, COUNT),
    row!("set-max-listpack-value", "", set_max_listpack_value, COUNT),
    row!("zset-max-listpack-entries", "zset-max-ziplist-entries", zset_max_listpack_entries, COUNT),
    row!("zset-max-listpack-value", "zset-max-ziplist-value", zset_max_listpack_value, SIZE),
    row!("hll-sparse-max-bytes", "", hll_sparse_max_bytes, SIZE),
    row!("stream-node-max-entries", "", stream_node_max_entries, COUNT),
    row!("stream-node-max-bytes", "", stream_node_max_bytes, SIZE),
    row!("stream-idmp-duration", "", stream_idmp_duration_s, within(&IDMP_DURATIONS_S)),
    row!("stream-idmp-maxsize", "", stream_idmp_maxsize, within(&IDMP_SIZES)),
    row!("maxmemory-samples", "", maxmemory_samples, NumberForm::Clamped(1, 64)),
    row!("lfu-decay-time", "", lfu_decay_time, NumberForm::Integer(0, i32::MAX as i64)),
    row!("lfu-log-factor", "", lfu_log_factor, NumberForm::Integer(0, i32::MAX as i64)),
    row!("receipts-max-bytes", "", receipts_bytes_max, SIZE),
    row!("bf-error-rate", "", bloom_error_rate_bits, NumberForm::Probability),
    row!("bf-initial-size", "", bloom_capacity, within(&FILTER_CAPACITIES)),
    row!("bf-expansion-factor", "", bloom_expansion, within(&FILTER_EXPANSIONS)),
    row!("cf-initial-size", "", cuckoo_capacity, within(&FILTER_CAPACITIES)),
    row!("cf-bucket-size", "", cuckoo_bucket_size, within(&CUCKOO_BUCKET_SIZES)),
    row!("cf-max-iterations", "", cuckoo_iterations_max, within(&CUCKOO_ITERATIONS)),
    row!("cf-expansion-factor", "", cuckoo_expansion, within(&FILTER_EXPANSIONS)),
    row!("cf-max-expansions", "", cuckoo_sub_filters_max, NumberForm::Integer(1, 65_536)),
];

/// The values that were set; the others are as in [`Limits`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tuning([Option<i64>; ROWS.len()]);

impl Tuning {
    /// Today's names of the settings.
    pub(crate) fn names() -> impl Iterator<Item = &'static str> {
        ROWS.iter().map(|row| row.name)
    }

    /// Today's name for a name or a former name. None if it is none of these settings.
    pub fn name_of(name: &str) -> Option<&'static str> {
        position(name).map(|at| ROWS[at].name)
    }

    /// Changes a setting. None if there is no such setting; an error if the value is invalid.
    pub fn set(&mut self, name: &str, value: &[u8]) -> Option<Result<(), String>> {
        position(name).map(|at| ROWS[at].form.parse(value).map(|value| self.0[at] = Some(value)))
    }

    /// Copies the values that were set into `limits`.
    pub fn apply(&self, limits: &mut Limits) {
        for (row, value) in ROWS.iter().zip(self.0) {
            value.into_iter().for_each(|value| (row.set)(limits, value));
        }
    }

    /// All settings under all their names, for CONFIG GET.
    pub fn list(&self, limits: &Limits) -> Vec<(&'static str, String)> {
        let values = ROWS.iter().zip(self.0).map(|(row, value)| (row, value.unwrap_or((row.get)(limits))));
        let named = values.flat_map(|(row, value)| [row.name, row.former].map(|name| (name, row.form.format(value))));
        named.filter(|(name, _)| !name.is_empty()).collect()
    }
}

fn position(name: &str) -> Option<usize> {
    ROWS.iter().position(|row| !name.is_empty() && [row.name, row.former].contains(&name))
}

/// What CONFIG SET takes for a numeric setting.
#[derive(Clone, Copy, Debug)]
pub enum NumberForm {
    /// An integer from the first bound to the second.
    Integer(i64, i64),
    /// Any count. One outside of these bounds becomes the nearer bound.
    Clamped(i64, i64),
    /// At least so many bytes, perhaps with a unit.
    Size(i64),
    /// A fraction between 0 and 1, both excluded. Its number has the bits of an `f64`.
    Probability,
}

impl NumberForm {
    /// Parses a value.
    ///
    /// # Errors
    /// Why it is invalid, in Redis's words.
    pub fn parse(self, value: &[u8]) -> Result<i64, String> {
        let (number, least, most) = match self {
            NumberForm::Integer(least, most) => {
                (parse_i64(value).ok_or("argument couldn't be parsed into an integer")?, least, most)
            }
            NumberForm::Clamped(least, most) => (COUNT.parse(value)?.clamp(least, most), least, most),
            NumberForm::Probability => {
                let fraction = str::from_utf8(value).ok().and_then(|text| text.parse::<f64>().ok());
                let fraction = fraction.filter(|fraction| *fraction > 0.0 && *fraction < 1.0);
                return Ok(fraction.ok_or("argument must be between 0 and 1 exclusive")?.to_bits().cast_signed());
            }
            NumberForm::Size(least) => {
                (parse_bytes(value).ok_or("argument must be a memory value")?.cast_signed(), least, i64::MAX)
            }
        };
        (least..=most)
            .contains(&number)
            .then_some(number)
            .ok_or_else(|| format!("argument must be between {least} and {most} inclusive"))
    }

    /// The text that [`NumberForm::parse`] reads as this number.
    fn format(self, number: i64) -> String {
        match self {
            NumberForm::Probability => f64::from_bits(number.cast_unsigned()).to_string(),
            NumberForm::Integer(..) | NumberForm::Clamped(..) | NumberForm::Size(_) => number.to_string(),
        }
    }
}

/// Parses a size as Redis does: `100`, `100mb`, `1g`.
pub fn parse_bytes(text: &[u8]) -> Option<u64> {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let number: u64 = std::str::from_utf8(&text[..digits]).ok()?.parse().ok()?;
    let unit = match text[digits..].to_ascii_lowercase().as_slice() {
        b"" | b"b" => 1,
        b"k" => 1000,
        b"kb" => 1 << 10,
        b"m" => 1_000_000,
        b"mb" => 1 << 20,
        b"g" => 1_000_000_000,
        b"gb" => 1 << 30,
        _ => return None,
    };
    number.checked_mul(unit)
}
