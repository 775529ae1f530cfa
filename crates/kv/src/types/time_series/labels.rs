//! [`Labels`]: the names and values that describe a series. [`Filter`]: selects series by them.

use bytes::Bytes;
use dstore_resp::Reply;

use super::codec::{put_string, take_string};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

const LABEL_BYTES_MAX: usize = 1 << 20;
const BAD_FILTER: &str = "ERR TSDB: failed parsing labels";

/// Names with their values, in the order in which they were given. A name may occur twice.
#[derive(Clone, Default)]
pub(super) struct Labels(pub(super) Vec<(Bytes, Bytes)>);

impl Labels {
    /// Parses the arguments behind LABELS. A last name without a value is dropped, as in Redis.
    pub(super) fn parse(args: &[Bytes]) -> Result<Labels, Stop> {
        let (pairs, _) = args.as_chunks::<2>();
        let is_valid = |[name, value]: &[Bytes; 2]| {
            !name.is_empty() && !value.is_empty() && !value.iter().any(|byte| b"(),".contains(byte))
        };
        if !pairs.iter().all(is_valid) {
            return Err(Stop::error("ERR TSDB: Couldn't parse LABELS"));
        }
        Ok(Labels(pairs.iter().map(|[name, value]| (name.clone(), value.clone())).collect()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.0.iter().find(|(own, _)| own == name).map(|(_, value)| value)
    }

    pub(super) fn bytes_len(&self) -> usize {
        self.0.iter().map(|(name, value)| name.len() + value.len() + 2 * size_of::<Reply>()).sum()
    }

    pub(super) fn encode(&self) -> Result<Bytes, Stop> {
        if self.bytes_len() > LABEL_BYTES_MAX {
            return Err(Stop::from(OwnError::SeriesSize));
        }
        let mut record = Vec::new();
        for (name, value) in &self.0 {
            put_string(&mut record, name);
            put_string(&mut record, value);
        }
        Ok(record.into())
    }

    pub(super) fn decode(record: Bytes) -> Option<Labels> {
        let (mut rest, mut labels) = (&record[..], Vec::new());
        while !rest.is_empty() {
            labels.push((record.slice_ref(take_string(&mut rest)?), record.slice_ref(take_string(&mut rest)?)));
        }
        Some(Labels(labels))
    }

    pub(super) fn into_reply(self) -> Reply {
        Reply::Named(self.0.into_iter().map(|(name, value)| (Reply::Bulk(name), Reply::Bulk(value))).collect())
    }
}

/// One expression of a filter.
pub(super) struct Matcher<'r> {
    pub(super) name: &'r [u8],
    /// The values of which the label must have one, in order. None stands for any value.
    pub(super) values: Option<Vec<&'r [u8]>>,
    /// Whether the series must have such a label, or must lack it.
    is_required: bool,
}

impl<'r> Matcher<'r> {
    fn parse(text: &'r [u8]) -> Option<Matcher<'r>> {
        let unequal_at = text.windows(2).position(|pair| pair == b"!=");
        let at = unequal_at.or_else(|| text.iter().position(|byte| *byte == b'='))?;
        let (name, is_equal) = (&text[..at], unequal_at.is_none());
        let mut values = match &text[at + if is_equal { 1 } else { 2 }..] {
            [] => return Some(Matcher { name, values: None, is_required: !is_equal }),
            b"()" => Vec::new(),
            [b'(', list @ .., b')'] => list.split(|byte| *byte == b',').collect(),
            [b'(', ..] => return None,
            value => vec![value],
        };
        values.sort_unstable();
        let is_valid = !values.contains(&&b""[..]);
        is_valid.then_some(Matcher { name, values: Some(values), is_required: is_equal })
    }

    fn matches(&self, labels: &Labels) -> bool {
        let is_listed = |value: &[u8]| self.values.as_ref().is_none_or(|values| values.binary_search(&value).is_ok());
        labels.0.iter().any(|(name, value)| name == self.name && is_listed(value)) == self.is_required
    }
}

/// Expressions that a series must all match. At least one of them requires certain values.
pub(super) struct Filter<'r>(Vec<Matcher<'r>>);

impl<'r> Filter<'r> {
    pub(super) fn parse(expressions: &'r [Bytes]) -> Result<Filter<'r>, Stop> {
        let matchers: Option<_> = expressions.iter().map(|text| Matcher::parse(text)).collect();
        let filter = Filter(matchers.ok_or_else(|| Stop::error(BAD_FILTER))?);
        if filter.indexed().next().is_none() {
            return Err(Stop::error("ERR TSDB: please provide at least one matcher"));
        }
        Ok(filter)
    }

    /// The expressions that require certain values, which the index can find.
    pub(super) fn indexed(&self) -> impl Iterator<Item = &Matcher<'r>> {
        self.0.iter().filter(|matcher| matcher.is_required && matcher.values.is_some())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|matcher| matcher.matches(labels))
    }
}
