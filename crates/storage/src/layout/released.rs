//! The head record as the first releases had it, for programs that match on all its kinds. It refuses the records of later kinds, and strings with patches.

#![allow(deprecated, reason = "it defines the deprecated types")]

use bytes::Bytes;

use super::generation::Generation;
use super::head::{self, Chunked, HeadError};

/// The first six of [`head::Kind`].
#[deprecated(note = "use `layout::head::Kind`, which has all types")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[allow(missing_docs, reason = "see the new type")]
pub enum Kind {
    String = 0x01,
    Hash = 0x02,
    List = 0x03,
    Set = 0x04,
    SortedSet = 0x05,
    Stream = 0x06,
}

#[allow(missing_docs, reason = "see the new type")]
impl Kind {
    pub const ALL: [Kind; 6] = [Kind::String, Kind::Hash, Kind::List, Kind::Set, Kind::SortedSet, Kind::Stream];

    pub fn name(self) -> &'static str {
        self.current().name()
    }

    fn current(self) -> head::Kind {
        head::Kind::ALL[self as usize - 1]
    }
}

/// A [`head::Head`] of one of the first six kinds.
#[deprecated(note = "use `layout::head::Head`, which reads the records of all types")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "see the new type")]
pub struct Head {
    pub kind: Kind,
    pub version: u64,
    pub expires_at_ms: Option<u64>,
    pub generation: Option<u64>,
    pub chunked: Option<Chunked>,
    pub members_expire_from_ms: Option<u64>,
}

#[allow(missing_docs, reason = "see the new type")]
impl Head {
    pub fn string(version: u64, expires_at_ms: Option<u64>) -> Head {
        Head::of(Kind::String, version, expires_at_ms)
    }

    pub fn of(kind: Kind, version: u64, expires_at_ms: Option<u64>) -> Head {
        Head { kind, version, expires_at_ms, generation: None, chunked: None, members_expire_from_ms: None }
    }

    pub fn encode(&self, value: &[u8]) -> Bytes {
        self.current().encode(value)
    }

    pub fn encode_with_key(&self, key: &[u8], value: [&[u8]; 2]) -> (Bytes, Bytes) {
        self.current().encode_with_key(key, value)
    }

    pub fn decode(record: &[u8]) -> Result<Head, HeadError> {
        let head::Head { kind, version, expires_at_ms, generation, chunked, members_expire_from_ms } =
            head::Head::decode(record)?;
        let kind = *Kind::ALL.get(kind as usize - 1).ok_or(HeadError::UnknownKind(kind as u8))?;
        if chunked.is_some_and(|chunked| chunked.is_patched()) {
            return Err(HeadError::Chunks);
        }
        Ok(Head { kind, version, expires_at_ms, generation, chunked, members_expire_from_ms })
    }

    pub fn sub_records(&self) -> Option<Generation> {
        self.current().sub_records()
    }

    pub fn encoded_len(&self) -> usize {
        self.current().encoded_len()
    }

    pub fn value(&self, record: &Bytes) -> Bytes {
        self.current().value(record)
    }

    pub fn into_value(self, record: Bytes) -> Bytes {
        self.current().into_value(record)
    }

    pub fn expired_at(&self, now_ms: u64) -> bool {
        self.current().expired_at(now_ms)
    }

    fn current(self) -> head::Head {
        let Head { kind, version, expires_at_ms, generation, chunked, members_expire_from_ms } = self;
        head::Head { kind: kind.current(), version, expires_at_ms, generation, chunked, members_expire_from_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_head_keeps_its_kinds_and_refuses_later_ones() {
        for kind in Kind::ALL {
            let head = Head { generation: Some(3), ..Head::of(kind, 7, Some(9)) };
            let record = head.encode(b"v");
            assert_eq!((record[0], Head::decode(&record)), (kind as u8, Ok(head)));
        }
        let document = head::Head::of(head::Kind::Json, 1, None).encode(b"");
        assert_eq!(Head::decode(&document), Err(HeadError::UnknownKind(7)));
    }
}
