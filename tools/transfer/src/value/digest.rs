//! [`Digest`]: a small fingerprint for comparing Redis values of any size. Equal values have equal digests, however they are encoded.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use dstore_rdb::{Element, Kind, RdbError, StreamPart};

use crate::types::vector_set::VectorSetDecoder;

/// Two copies of a Redis hash are read at different times, so a field may have expired in only one. Fields that expire within this many
/// milliseconds are hashed separately, so that the comparison can leave them out.
const FIELD_NEAR_EXPIRY_WINDOW_MS: i64 = 600_000;
/// To bound its size, a digest groups the hash fields that expire soon by their expiry time, and keeps one checksum per group. Each group
/// covers this many milliseconds.
const FIELD_EXPIRY_BUCKET_MS: i64 = 100;

/// An incremental hash of a value's elements.
#[derive(Clone, Debug)]
pub struct Digest {
    /// The value's type; none until an element is added.
    kind: Option<Kind>,
    /// The chained hash of the elements whose order matters.
    sequence: u64,
    /// The sum of the hashes of the unordered elements.
    sum: u64,
    /// The checksums of the hash fields that expire soon, kept apart so that a comparison can leave out expired fields. Each entry covers
    /// the fields that expire in one short interval, and is keyed by the interval's start.
    expiring: BTreeMap<i64, u64>,
    /// The time of the comparison, which decides which hash fields count as expiring soon. Two digests can be compared only if they use the
    /// same time.
    now_ms: i64,
    /// Lets the caller adjust each hash field's expiry time before it is added to the digest.
    deadline: fn(i64) -> i64,
    /// The hashed names of the current stream consumer group (`group`) and consumer (`consumer`). `consumer` is `None` if its name is
    /// empty.
    group: u64,
    consumer: Option<u64>,
    vectors: u64,
    /// The name of a vector set's first element, as long as no element with attributes has been added. An import uses the name to check
    /// whether DUMP has omitted attributes.
    element_without_attributes: Option<Vec<u8>>,
}

impl Digest {
    /// Creates an empty digest; digests that will be compared must have the same `now_ms`. The function `deadline` adjusts each hash
    /// field's expiry time before it is added to the digest.
    pub fn new(now_ms: i64, deadline: fn(i64) -> i64) -> Digest {
        Digest {
            kind: None,
            sequence: 0,
            sum: 0,
            expiring: BTreeMap::new(),
            now_ms,
            deadline,
            group: 0,
            consumer: None,
            vectors: 0,
            element_without_attributes: None,
        }
    }

    /// The type of the value. Returns `None` if there is no value, or if the value is a hash whose fields have all expired by `time_ms`.
    pub fn kind_if_unexpired_at(&self, time_ms: i64) -> Option<Kind> {
        self.kind.filter(|kind| *kind != Kind::Hash || self.content_hashes_at(time_ms) != (0, 0))
    }

    /// Returns two checksums: one of the elements whose order matters, and one of the other elements. Hash fields that have expired by
    /// `time_ms` are left out.
    pub fn content_hashes_at(&self, time_ms: i64) -> (u64, u64) {
        let living = self.expiring.range(time_ms.saturating_add(1)..);
        (self.sequence, living.fold(self.sum, |sum, (_, step)| sum.wrapping_add(*step)))
    }

    /// Marks the value as unreadable, as for an unknown module type. It then compares as different from every value, and from a missing
    /// key.
    pub fn set_unreadable(&mut self) {
        self.kind = Some(Kind::Module);
    }

    /// Adds the value's next element to the digest.
    pub fn add(&mut self, element: Element<'_>) {
        match element {
            Element::String(text) => self.add_ordered(Kind::String, &*text.text()),
            Element::Item(text) => self.add_ordered(Kind::List, &*text.text()),
            Element::Member(member) => self.add_unordered(Kind::Set, &*member.text()),
            // Adding 0.0 turns -0.0 into 0.0, as some encodings do.
            Element::Scored { member, score } => {
                self.add_unordered(Kind::SortedSet, (&*member.text(), (score + 0.0).to_bits()))
            }
            Element::Field { name, value, deadline_ms } => {
                let deadline_ms = deadline_ms.map(|ms| (self.deadline)(ms.cast_signed()));
                let sum = match deadline_ms.filter(|ms| *ms < self.now_ms + FIELD_NEAR_EXPIRY_WINDOW_MS) {
                    Some(ms) => self
                        .expiring
                        .entry(
                            ms.max(self.now_ms - FIELD_NEAR_EXPIRY_WINDOW_MS) / FIELD_EXPIRY_BUCKET_MS
                                * FIELD_EXPIRY_BUCKET_MS,
                        )
                        .or_default(),
                    None => &mut self.sum,
                };
                *sum = sum.wrapping_add(hash((&*name.text(), &*value.text(), deadline_ms)));
                self.kind = Some(Kind::Hash);
            }
            Element::Stream(part) => self.add_stream_part(part),
            Element::Module(_) => self.set_unreadable(),
        }
    }

    /// A sink that adds each element.
    pub(crate) fn element_sink(&mut self) -> impl FnMut(Element<'_>) -> anyhow::Result<()> {
        |element| {
            self.add(element);
            Ok(())
        }
    }

    /// Adds one part of a Redis module's value to the digest; the order of the parts does not matter. The value's type is recorded as
    /// `Kind::String`, because [`Kind::Module`] is reserved for types that the cluster does not support.
    pub fn add_module_value_part(&mut self, part: impl Hash) {
        self.add_unordered(Kind::String, part);
    }

    /// Adds to the digest all vector set elements that `elements` can decode so far. The set's header is added once, before the first
    /// element. The value's type is recorded as `Kind::String`, as for other module types.
    pub(crate) fn add_vectors(&mut self, elements: &mut VectorSetDecoder) -> Result<(), RdbError> {
        while let Some((header, element)) = elements.next_element()? {
            if self.vectors == 0 {
                self.add_ordered(Kind::String, header);
                self.element_without_attributes = Some(element.name.clone());
            }
            if !element.attributes.is_empty() {
                self.element_without_attributes = None;
            }
            self.vectors += 1;
            let scales = [element.norm, element.range].map(f32::to_bits);
            self.add_unordered(Kind::String, ([element.name, element.attributes, element.vector], scales));
        }
        Ok(())
    }

    /// The number of elements, if the value is a vector set. Otherwise 0.
    pub(crate) fn vector_count(&self) -> u64 {
        self.vectors
    }

    /// If the value is a vector set that appears to have no attributes, returns the name of its first element. DUMP may omit attributes, so
    /// `dstore import` asks the server about this element to find out.
    pub(crate) fn sample_vector_if_no_attributes(&self) -> Option<&[u8]> {
        self.element_without_attributes.as_deref()
    }

    /// Adds a field of an entry of a stream.
    pub(crate) fn add_stream_entry_field(&mut self, id: [u8; 16], name: &[u8], value: &[u8]) {
        self.add_ordered(Kind::Stream, (id, name, value));
    }

    /// Adds a part of a stream to the digest. The digest ignores timestamps, `entries-read` counters, and consumers that have no pending
    /// entries, because an import's source server does not replicate all of this state.
    fn add_stream_part(&mut self, part: StreamPart<'_>) {
        match part {
            StreamPart::Node(node) => {
                for entry in node.entries() {
                    for (name, value) in entry.fields {
                        self.add_stream_entry_field(entry.id.to_bytes(), &name.text(), &value.text());
                    }
                }
            }
            StreamPart::Totals { last_id, added, .. } => self.add_unordered(Kind::Stream, (last_id.to_bytes(), added)),
            StreamPart::Group { name, last_id, .. } => {
                self.group = hash(&*name.text());
                self.add_unordered(Kind::Stream, (self.group, last_id.to_bytes()));
            }
            StreamPart::Pending { id, deliveries, .. } => {
                self.add_unordered(Kind::Stream, (self.group, id.to_bytes(), deliveries))
            }
            StreamPart::Consumers(_) => {}
            // Treat an empty consumer name as no consumer, because XPENDING cannot tell the two apart.
            StreamPart::Consumer { name, .. } => self.consumer = (!name.is(b"")).then(|| hash(&*name.text())),
            StreamPart::Owned(id) => {
                if let Some(consumer) = self.consumer {
                    self.add_unordered(Kind::Stream, (self.group, consumer, id.to_bytes()));
                }
            }
        }
    }

    /// Adds an element whose position matters.
    fn add_ordered(&mut self, kind: Kind, element: impl Hash) {
        (self.kind, self.sequence) = (Some(kind), hash((self.sequence, element)));
    }

    /// Adds an element whose position does not matter.
    fn add_unordered(&mut self, kind: Kind, element: impl Hash) {
        (self.kind, self.sum) = (Some(kind), self.sum.wrapping_add(hash(element)));
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(time_ms: i64, elements: &[Element<'_>]) -> (Option<Kind>, (u64, u64)) {
        let mut digest = Digest::new(0, |ms| ms);
        elements.iter().for_each(|element| digest.add(*element));
        (digest.kind_if_unexpired_at(time_ms), digest.content_hashes_at(time_ms))
    }

    #[test]
    fn the_order_counts_only_where_there_is_one() {
        let items = [Element::Item("a".into()), Element::Item("b".into())];
        let members = [Element::Member("a".into()), Element::Member("b".into())];
        assert_ne!(at(0, &items), at(0, &[items[1], items[0]]));
        assert_eq!(at(0, &members), at(0, &[members[1], members[0]]));
        assert_ne!(at(0, &members), at(0, &items));
        assert_ne!(at(0, &members), at(0, &[members[0], Element::Member("c".into())]));
    }

    #[test]
    fn a_field_counts_until_it_expires() {
        let field = |deadline_ms| Element::Field { name: "f".into(), value: "v".into(), deadline_ms };
        assert_ne!(at(999, &[field(Some(1000))]), at(999, &[]));
        assert_ne!(at(999, &[field(Some(1000))]), at(999, &[field(Some(1001))]));
        assert_eq!(at(1000, &[field(Some(1000))]), at(1000, &[]));
        assert_ne!(at(1000, &[field(None)]), at(1000, &[]));
    }
}
