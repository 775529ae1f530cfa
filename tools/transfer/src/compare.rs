//! [`KeyDigest`]: reads keys from any server, and says how two copies differ. Import, export and undo all compare in this way.
//!
//! Servers encode values differently, so values are decoded as they arrive, and their digests are compared. Two sides are read at
//! different times: a key or field that has expired by the end of both reads counts as absent on both.

use std::fs::File;
use std::io::{BufWriter, Seek, Write};
use std::ops::Range;

use anyhow::Context;
use bytes::Bytes;
use dstore_rdb::{ArrayReader, Element, Event, FileReader, Kind, RdbError, VectorSetReader};
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_integer, parse_string, parse_strings, unexpected_reply_error};
use dstore_resp_client::{Client, Connection, Unusable, is_permanent_error_reply, is_redirect, source_time_ms};

use crate::command::Key;
use crate::digest::Digest;
use crate::encoded::rdb_version_for_type;
use crate::module_value;
use crate::pages::PageReader;
use crate::types::array::ArrayDecoder;
use crate::types::vector_set::VectorSetDecoder;

const UNSAVED_VECTOR_ATTRS_MESSAGE: &str =
    "the source does not save its attributes: add an element with SETATTR and without CAS there";
/// The maximum number of elements in a vector set that is read from DSTORE with DUMP, which has to build an HNSW graph.
const DUMPED_VECTOR_SET_LEN_MAX: u64 = 64;

/// A batch of keys to read from one source server.
#[derive(Clone, Copy)]
pub struct KeyReadBatch<'a> {
    /// The keys' names.
    pub names: &'a [Bytes],
    /// Whether the keys' slots are still migrating to this server. It then serves only a command that follows ASKING.
    pub is_asking: bool,
}

impl KeyReadBatch<'_> {
    /// Queues a command for each key.
    pub fn queue_for_each_key(&self, client: &mut Client, command: &str) {
        for name in self.names {
            if self.is_asking {
                client.queue_command(&["ASKING"]);
            }
            client.queue_command(&[command.as_bytes(), name]);
        }
    }

    /// Consumes the reply to ASKING, if one precedes the reply for the next key.
    pub fn skip_asking_reply(&self, client: &mut Client) -> anyhow::Result<()> {
        if self.is_asking {
            parse_string(&client.read_reply()?)?;
        }
        Ok(())
    }
}

/// A value that was downloaded from the source into a scratch file.
pub struct FetchedValue {
    /// Where the value's DUMP payload is in the scratch file. Empty if the source does not have the key.
    pub span: Range<u64>,
    /// The server's error reply, if it refuses DUMP for this key. `span` is empty then.
    pub refusal: Option<Reply>,
    /// The key's expiry time, if it has one.
    pub deadline_ms: Option<i64>,
}

/// A key's expiry time from PEXPIRETIME or PTTL, or a redirection to another node.
enum ExpiryReply {
    Read(Option<i64>),
    Redirected,
}

/// The digest and expiry time of a key, as read from one server.
pub struct KeyDigest {
    /// The digest of the value.
    pub digest: Digest,
    deadline_ms: Option<i64>,
    /// The server's error reply, if DUMP failed for this key.
    pub refusal: Option<Reply>,
    /// Why the server cannot give the whole value, if it cannot.
    obstacle: Option<&'static str>,
}

/// Downloads the DUMP payloads of keys into `file`. None for each key that is redirected.
pub fn download_dumps(
    client: &mut Client,
    lookup: KeyReadBatch<'_>,
    is_exact: bool,
    mut file: &File,
) -> anyhow::Result<Vec<Option<FetchedValue>>> {
    let deadlines = request_expiries_and_dumps(client, lookup, is_exact)?;
    let (mut end, mut output) = (file.stream_position()?, BufWriter::new(file));
    let fetch = |deadline: ExpiryReply| {
        let start = end;
        lookup.skip_asking_reply(client)?;
        let other = client.read_reply_in_chunks(&mut |piece| {
            end += piece.len() as u64;
            Ok(output.write_all(piece)?)
        })?;
        let span = start..end;
        match (other, deadline) {
            (Some(other), _) if is_redirect(&other) => Ok(None),
            (None | Some(Reply::Null), ExpiryReply::Redirected) => Ok(None),
            (None | Some(Reply::Null), ExpiryReply::Read(deadline_ms)) => {
                Ok(Some(FetchedValue { span, deadline_ms, refusal: None }))
            }
            (Some(Reply::Error(text)), ExpiryReply::Read(deadline_ms)) if is_permanent_error_reply(&text) => {
                Ok(Some(FetchedValue { span, deadline_ms, refusal: Some(Reply::Error(text)) }))
            }
            (Some(other), _) => Err(unexpected_reply_error(&other)),
        }
    };
    let values = deadlines.into_iter().map(fetch).collect::<anyhow::Result<_>>()?;
    output.flush()?;
    Ok(values)
}

/// Reads the digests and expiry times of `keys` from the target cluster. Each key comes with a flag that says whether to try DUMP. If the
/// flag is false or DUMP fails, this function reads the value page by page.
pub fn read_cluster_digests(
    cluster: &mut Connection,
    database: u64,
    keys: &[(Bytes, bool)],
    (now_ms, deadline): (i64, fn(i64) -> i64),
    string_bytes_max: usize,
) -> anyhow::Result<Vec<KeyDigest>> {
    let dumped = Vec::from_iter(keys.iter().filter(|(_, is_dumped)| *is_dumped).map(|(name, _)| name.clone()));
    let lookup = KeyReadBatch { names: &dumped, is_asking: false };
    let mut dumps = cluster
        .run_with_retries(database, |client| {
            read_key_digests(client, lookup, true, (now_ms, deadline), string_bytes_max)
        })?
        .into_iter();
    let mut ours = Vec::new();
    for (name, is_dumped) in keys {
        let key = Key { database, name: name.clone() };
        let mut pages = PageReader::new(cluster, &key);
        let mut seen = if *is_dumped {
            dumps.next().flatten().context("the cluster has redirected a key")?
        } else {
            let ms = parse_integer(&pages.run_unpaged_command(&key.build_command("PEXPIRETIME", &[]))?)?;
            KeyDigest::new(Digest::new(now_ms, deadline), (ms >= 0).then(|| deadline(ms)))
        };
        if !is_dumped || seen.refusal.is_some() {
            pages.add_value_to_digest(&mut seen.digest)?;
        }
        ours.push(seen);
    }
    Ok(ours)
}

impl KeyDigest {
    /// Joins the digest of a value and the expiry time of its key.
    pub fn new(digest: Digest, deadline_ms: Option<i64>) -> KeyDigest {
        KeyDigest { digest, deadline_ms, refusal: None, obstacle: None }
    }

    /// Marks the value as one that differs from every copy, for this reason.
    pub fn set_unreadable(&mut self, why: &'static str) {
        self.obstacle = Some(why);
        self.digest.set_unreadable();
    }

    /// Whether Redis may change this value without replicating the change.
    pub fn changes_silently(&self) -> bool {
        self.digest.vector_count() > 0
    }

    /// Whether DSTORE needs much longer for the DUMP of such a value than for its pages.
    pub fn has_slow_dump(&self) -> bool {
        self.digest.vector_count() > DUMPED_VECTOR_SET_LEN_MAX
    }

    /// Whether the key exists at `time_ms`.
    pub fn exists_at(&self, time_ms: i64) -> bool {
        self.kind_if_unexpired_at(time_ms).is_some()
    }

    /// Whether the key exists at `time_ms`, with a value that no copy can equal.
    pub fn is_unreadable_at(&self, time_ms: i64) -> bool {
        self.kind_if_unexpired_at(time_ms) == Some(Kind::Module)
    }

    /// The key's type. None if it is missing, or has expired by `time_ms`.
    fn kind_if_unexpired_at(&self, time_ms: i64) -> Option<Kind> {
        self.digest.kind_if_unexpired_at(time_ms).filter(|_| self.deadline_ms.is_none_or(|ms| ms > time_ms))
    }

    /// Describes how a key in the target cluster (`ours`) differs from the same key in the source (`self`), as of `time_ms`. Returns `None`
    /// if they are equal.
    pub fn describe_difference(&self, ours: &KeyDigest, time_ms: i64, tolerance_ms: u64) -> Option<&'static str> {
        let has_same_deadline = match (self.deadline_ms, ours.deadline_ms) {
            (Some(theirs), Some(ours)) => theirs.abs_diff(ours) <= tolerance_ms,
            (theirs, ours) => theirs == ours,
        };
        match (self.kind_if_unexpired_at(time_ms), ours.kind_if_unexpired_at(time_ms)) {
            (None, None) => None,
            (Some(_), _) if self.obstacle.is_some() => self.obstacle,
            (Some(Kind::Module), _) => Some("the cluster has no values of its type"),
            (Some(_), None) => Some("missing in the cluster"),
            (None, Some(_)) => Some("only in the cluster"),
            (one, other)
                if one != other || self.digest.content_hashes_at(time_ms) != ours.digest.content_hashes_at(time_ms) =>
            {
                Some("another value")
            }
            _ => (!has_same_deadline).then_some("another time of expiry"),
        }
    }
}

/// Pipelines the requests for the expiry times and DUMP payloads of keys, and returns the expiry times. The caller must then read the DUMP
/// replies.
fn request_expiries_and_dumps(
    client: &mut Client,
    lookup: KeyReadBatch<'_>,
    is_exact: bool,
) -> anyhow::Result<Vec<ExpiryReply>> {
    let (command, from_ms) = if is_exact { ("PEXPIRETIME", 0) } else { ("PTTL", source_time_ms(client)?) };
    lookup.queue_for_each_key(client, command);
    lookup.queue_for_each_key(client, "DUMP");
    let deadline = |ms: i64| ExpiryReply::Read((ms >= 0).then(|| ms.saturating_add(from_ms)));
    lookup
        .names
        .iter()
        .map(|_| Ok(read_next_integer_reply(client, lookup)?.map_or(ExpiryReply::Redirected, deadline)))
        .collect()
}

/// Reads the integer reply for the next key. Returns `None` if the server answers with a MOVED or ASK redirection.
pub fn read_next_integer_reply(client: &mut Client, lookup: KeyReadBatch<'_>) -> anyhow::Result<Option<i64>> {
    lookup.skip_asking_reply(client)?;
    let reply = client.read_reply()?;
    if is_redirect(&reply) { Ok(None) } else { parse_integer(&reply).map(Some) }
}

/// Reads the digests and expiry times of keys from one server. None for each key that is redirected.
pub fn read_key_digests(
    client: &mut Client,
    lookup: KeyReadBatch<'_>,
    is_exact: bool,
    (now_ms, deadline): (i64, fn(i64) -> i64),
    string_bytes_max: usize,
) -> anyhow::Result<Vec<Option<KeyDigest>>> {
    let mut seen = Vec::new();
    for answer in request_expiries_and_dumps(client, lookup, is_exact)? {
        lookup.skip_asking_reply(client)?;
        let (mut digest, mut reader, mut is_over) = (Digest::new(now_ms, deadline), None, false);
        let other = client.read_reply_in_chunks(&mut |piece| {
            is_over = is_over
                || add_dump_chunk_to_digest(&mut digest, &mut reader, piece, string_bytes_max)
                    .map_err(Unusable::new)?;
            Ok(())
        })?;
        if other.is_none() && !is_over {
            return Err(Unusable::new(RdbError::Cut).into());
        }
        seen.push(match answer {
            ExpiryReply::Read(deadline_ms) if !other.as_ref().is_some_and(is_redirect) => Some(KeyDigest {
                digest,
                deadline_ms: deadline_ms.map(deadline),
                refusal: other.filter(|reply| *reply != Reply::Null),
                obstacle: None,
            }),
            _ => None,
        });
    }
    Ok(seen)
}

/// Marks the vector sets whose DUMP payload lacks their attributes, so that the import neither copies these sets nor reports them as equal.
/// Redis 8.8 fails to count the attributes that `VADD ... CAS` adds, and DUMP omits all attributes when that count is zero.
pub fn mark_incomplete_dumps(
    client: &mut Client,
    lookup: KeyReadBatch<'_>,
    seen: &mut [Option<KeyDigest>],
) -> anyhow::Result<()> {
    let mut asked = Vec::new();
    for (name, seen) in lookup.names.iter().zip(seen) {
        if let Some(seen) = seen
            && let Some(element) = seen.digest.sample_vector_if_no_attributes()
        {
            if lookup.is_asking {
                client.queue_command(&["ASKING"]);
            }
            client.queue_command(&[
                b"VSIM",
                &name[..],
                b"ELE",
                element,
                b"FILTER",
                b"1",
                b"COUNT",
                b"1",
                b"TRUTH",
                b"WITHATTRIBS",
            ]);
            asked.push(seen);
        }
    }
    for seen in asked {
        lookup.skip_asking_reply(client)?;
        // Ignore an error reply. Either the key has changed and will be compared again, or the ACL user may not run VSIM.
        if matches!(parse_strings(&client.read_reply()?).as_deref(), Ok([_, attributes]) if !attributes.is_empty()) {
            seen.set_unreadable(UNSAVED_VECTOR_ATTRS_MESSAGE);
        }
    }
    Ok(())
}

/// The decoder state of a partly received DUMP payload.
struct DumpPayloadDecoder {
    reader: FileReader,
    /// Decodes the elements of a vector set. `None` if the DUMP payload holds another type.
    vectors: Option<VectorSetDecoder>,
    /// The same for an array.
    array: Option<ArrayDecoder>,
}

/// Decodes the next piece of a DUMP payload, and adds its contents to `digest`. Returns true if the digest needs no further pieces.
fn add_dump_chunk_to_digest(
    digest: &mut Digest,
    reading: &mut Option<DumpPayloadDecoder>,
    piece: &[u8],
    string_bytes_max: usize,
) -> Result<bool, RdbError> {
    let DumpPayloadDecoder { reader, vectors, array } = match reading {
        Some(reading) => {
            reading.reader.feed(piece);
            reading
        }
        None => match FileReader::of_value(rdb_version_for_type(piece[0]), piece, string_bytes_max) {
            Ok(mut new) => {
                new.value_bytes().push(piece[0]);
                let array = ArrayReader::recognizes(piece).then(|| ArrayDecoder::new(string_bytes_max));
                reading.insert(DumpPayloadDecoder { reader: new, vectors: None, array })
            }
            Err(_) => {
                digest.set_unreadable();
                return Ok(true);
            }
        },
    };
    let is_over = loop {
        match reader.next()? {
            Some(Event::Element(Element::Module(_))) => break true,
            Some(Event::Element(element)) => digest.add(element),
            Some(_) => {
                if reader.omissions().next().is_some() {
                    digest.set_unreadable();
                }
                return Ok(true);
            }
            None => break false,
        }
    };
    let kept = reader.value_bytes();
    if let Some(array) = array {
        array.feed::<RdbError>(&std::mem::take(kept), &mut |item| {
            digest.add_module_value_part(item);
            Ok(())
        })?;
    } else if vectors.is_some() || VectorSetReader::recognizes(kept) {
        let elements = vectors.get_or_insert_with(|| VectorSetDecoder::new(string_bytes_max));
        elements.feed(kept);
        if digest.add_vectors(elements).is_err() {
            digest.set_unreadable();
            return Ok(true);
        }
    } else if is_over {
        match module_value::decode(kept, string_bytes_max)? {
            Some(value) => value.digest(digest),
            None => digest.set_unreadable(),
        }
    } else if !module_value::starts_supported_module_value(kept, string_bytes_max) {
        // Drop the bytes: only module values need them. The zero keeps the next chunk from looking like a module value's start.
        *kept = vec![0];
    }
    Ok(is_over)
}

#[cfg(test)]
mod tests {
    use dstore_rdb::{
        ModuleName, ModuleWriter, VectorEncoding, VectorSetElement, VectorSetHeader, VectorSetWriter, dump_json,
        dump_string,
    };

    use super::*;

    fn digest(payload: &[u8], piece_bytes: usize) -> (Option<Kind>, (u64, u64)) {
        let (mut digest, mut reader) = (Digest::new(0, |ms| ms), None);
        assert!(
            payload
                .chunks(piece_bytes)
                .any(|piece| add_dump_chunk_to_digest(&mut digest, &mut reader, piece, 100).unwrap())
        );
        (digest.kind_if_unexpired_at(0), digest.content_hashes_at(0))
    }

    #[test]
    fn suggestions_are_compared_in_any_order() {
        let of = |entries: [(&str, f64, &str); 2]| {
            let mut writer = ModuleWriter::new(ModuleName::SUGGESTIONS, 1);
            writer.integer(2);
            for (text, score, payload) in entries {
                writer.string(text.as_bytes());
                writer.double(score);
                writer.string(payload.as_bytes());
            }
            digest(&[vec![7], writer.finish()].concat(), 3)
        };
        let other = ("b\0", 1.0, "\0");
        let expected = of([("a\0", 1.0, "p\0"), other]);
        assert_eq!(of([other, ("a\0", 1.0, "p?")]), expected);
        assert_ne!(of([("a\0", 2.0, "p\0"), other]), expected);
        assert_ne!(of([("a\0", 1.0, "q\0"), other]), expected);
    }

    #[test]
    fn every_part_of_a_vector_set_is_compared_except_the_order() {
        type Change = fn(&mut VectorSetHeader, &mut [VectorSetElement]);
        let of = |piece_bytes, change: Change| {
            let mut header = VectorSetHeader {
                dim: 1,
                encoding: VectorEncoding::Bytes,
                links: 16,
                projection: Some((2, vec![0; 8])),
            };
            let mut elements = ["a", "b"].map(|name| VectorSetElement {
                name: name.into(),
                attributes: Vec::new(),
                vector: vec![1],
                norm: 1.0,
                range: 1.0,
            });
            change(&mut header, &mut elements);
            digest(&VectorSetWriter::unlinked(&header, &elements), piece_bytes)
        };
        let whole = of(1000, |_, _| {});
        assert!((1..20).all(|piece_bytes| of(piece_bytes, |_, elements| elements.reverse()) == whole));
        let changes: [Change; 6] = [
            |header, _| header.projection = Some((2, vec![1; 8])),
            |_, elements| elements[1].name.push(0),
            |_, elements| elements[1].attributes.push(0),
            |_, elements| elements[1].vector[0] = 2,
            |_, elements| elements[1].norm = 2.0,
            |_, elements| elements[1].range = 2.0,
        ];
        assert!(changes.into_iter().all(|change| of(3, change) != whole));
        assert_eq!(of(3, |_, elements| elements[1].vector.clear()).0, Some(Kind::Module));
    }

    #[test]
    fn documents_are_compared_by_their_text_however_it_arrives() {
        let mut payload = dump_json(b"[1,2]");
        let whole = digest(&payload, 100);
        assert!((1..20).all(|piece_bytes| digest(&payload, piece_bytes) == whole));
        assert_ne!(digest(&dump_json(b"[2,1]"), 100), whole);
        assert_ne!(digest(&dump_string(b"[1,2]"), 100), whole);
        let mut binary = dump_json(b"\x82\x01\x02");
        binary[9] = 4;
        assert_eq!(digest(&binary, 3), whole);
        payload[9] = 4;
        assert_eq!(digest(&payload, 3).0, Some(Kind::Module));
    }
}
