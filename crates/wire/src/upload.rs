//! Requests that are too large for one message. The gateway uploads their *strings* in parts, so that no turn of either loop copies or
//! encrypts much, and the messages of consensus pass between the parts.
//!
//! ```text
//!  gateway ── UPLOAD ───> leader          the sizes; again until the leader has memory for them
//!          ── UPLOAD ───>                 the next part; again until all are there
//!          ── EXECUTE ──>                 the batch without its strings, and the number of the upload
//! ```
//!
//! The strings of a batch are, for each item in order, the arguments of its commands and then its watched keys. An upload has no effect
//! by itself, so the gateway can always begin again.

use bytes::Bytes;
use dstore_rpc::service::CallMethod;

use crate::batch::{Batch, Work};

/// Begins an upload, brings its next part, or ends it.
pub const UPLOAD: CallMethod<Part, Uploaded> = CallMethod::new(43, "upload");

/// What a string takes in memory besides its bytes.
const STRING_OVERHEAD_BYTES: usize = size_of::<Bytes>();

/// The sizes of a batch's strings.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Size {
    /// Their number.
    #[prost(uint64, tag = "1")]
    pub strings: u64,
    /// The sum of their lengths.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
}

impl Size {
    /// The size of the strings of `batch`.
    #[inline]
    pub fn of(batch: &Batch) -> Size {
        let mut size = Size::default();
        for item in &batch.items {
            size.bytes += item.work.bytes() as u64;
            size.strings += item.work.commands().iter().map(|command| command.args.len() as u64).sum::<u64>();
            match &item.work {
                Work::One(_) => {}
                Work::Watch { keys, .. } => size.strings += keys.len() as u64,
                Work::Block { watched, .. } => {
                    size.bytes += watched.iter().map(|watched| watched.key.len() as u64).sum::<u64>();
                    size.strings += watched.len() as u64;
                }
            }
        }
        size
    }

    /// The memory of the strings.
    #[inline]
    pub fn memory_bytes(self) -> u64 {
        self.bytes.saturating_add(self.strings.saturating_mul(STRING_OVERHEAD_BYTES as u64))
    }
}

/// A step of an upload.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Part {
    /// The number of the upload in this start of the gateway.
    #[prost(uint64, tag = "1")]
    pub upload: u64,
    /// Set to begin the upload. There are no pieces then.
    #[prost(message, optional, tag = "2")]
    pub size: Option<Size>,
    /// The number of earlier parts with pieces.
    #[prost(uint64, tag = "3")]
    pub position: u64,
    /// The next strings. The first continues a string that the last part has left open. Without any, and without a size, the upload is given up.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub pieces: Vec<Bytes>,
    /// The bytes of the last piece's string that follow in later parts.
    #[prost(uint64, tag = "5")]
    pub open_bytes: u64,
}

/// The answer to a [`Part`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Uploaded {
    /// If not, the upload must begin again later.
    #[prost(bool, tag = "1")]
    pub is_accepted: bool,
    /// Whether the reason is that other uploads have the leader's memory. Otherwise it lacks the earlier parts, or can never take the size.
    #[prost(bool, tag = "2")]
    pub must_wait: bool,
}

/// Cuts the strings of a batch into parts. Copies nothing.
#[derive(Debug, Default)]
pub struct Cutter {
    /// The next byte: its item, its list of strings in the item, its string in the list, and its offset in the string.
    item: usize,
    list: usize,
    string: usize,
    offset: usize,
    parts: u64,
}

impl Cutter {
    /// The next part, of about `bytes_max` bytes of memory; none after the last. `batch` must always have the same strings.
    pub fn next_part(&mut self, batch: &Batch, upload: u64, bytes_max: usize) -> Option<Part> {
        let mut part = Part { upload, position: self.parts, ..Part::default() };
        let mut room = bytes_max;
        while room > 0
            && let Some(item) = batch.items.get(self.item)
        {
            let Some(list) = list_of(&item.work, self.list) else {
                (self.item, self.list) = (self.item + 1, 0);
                continue;
            };
            let Some(string) = list.get(self.string) else {
                (self.list, self.string) = (self.list + 1, 0);
                continue;
            };
            let end = string.len().min(self.offset + room);
            part.pieces.push(string.slice(self.offset..end));
            part.open_bytes = (string.len() - end) as u64;
            room = room.saturating_sub(end - self.offset + STRING_OVERHEAD_BYTES);
            (self.string, self.offset) = if end < string.len() { (self.string, end) } else { (self.string + 1, 0) };
        }
        self.parts += 1;
        (!part.pieces.is_empty()).then_some(part)
    }
}

/// The list of strings with this number: the arguments of a command, or a watched key.
fn list_of(work: &Work, number: usize) -> Option<&[Bytes]> {
    match work {
        Work::One(command) => (number == 0).then_some(&command.args[..]),
        Work::Watch { keys, .. } => (number == 0).then_some(&keys[..]),
        Work::Block { commands, watched } => match commands.get(number) {
            Some(command) => Some(&command.args),
            None => watched.get(number - commands.len()).map(|watched| std::slice::from_ref(&watched.key)),
        },
    }
}

/// Joins the parts of an upload.
#[derive(Debug)]
pub struct Joiner {
    strings: Vec<Bytes>,
    /// The beginning of a string that the next part continues, and the number of its bytes that are missing.
    open: Option<(Vec<u8>, u64)>,
    /// What is announced, but has not begun to arrive.
    left: Size,
    parts: u64,
}

impl Joiner {
    /// Reserves memory for strings of this size, which the caller has admitted. None if the system has no such memory.
    pub fn new(size: Size) -> Option<Joiner> {
        Some(Joiner { strings: try_with_capacity(size.strings)?, open: None, left: size, parts: 0 })
    }

    /// Adds the next part. Returns none if it is another one, or exceeds the announced size. The joiner is useless then.
    pub fn add(&mut self, part: Part) -> Option<()> {
        let last = part.pieces.len().checked_sub(1).filter(|_| part.position == self.parts)?;
        self.parts += 1;
        for (at, piece) in part.pieces.into_iter().enumerate() {
            let missing = if at == last { part.open_bytes } else { 0 };
            let length = missing.checked_add(piece.len() as u64)?;
            let mut string = match self.open.take() {
                Some((string, expected)) => (length == expected).then_some(string)?,
                None => {
                    self.left = Size {
                        strings: self.left.strings.checked_sub(1)?,
                        bytes: self.left.bytes.checked_sub(length)?,
                    };
                    if missing == 0 {
                        self.strings.push(piece);
                        continue;
                    }
                    try_with_capacity(length)?
                }
            };
            string.extend_from_slice(&piece);
            if missing == 0 { self.strings.push(string.into()) } else { self.open = Some((string, missing)) }
        }
        Some(())
    }

    /// Whether all strings are there.
    pub fn is_complete(&self) -> bool {
        self.left == Size::default() && self.open.is_none()
    }

    /// The strings, if all are there.
    pub fn finish(self) -> Option<Vec<Bytes>> {
        self.is_complete().then_some(self.strings)
    }
}

/// The capacity comes from another node, so it must not abort this one.
fn try_with_capacity<T>(capacity: u64) -> Option<Vec<T>> {
    let mut vector = Vec::new();
    vector.try_reserve_exact(usize::try_from(capacity).ok()?).ok()?;
    Some(vector)
}

#[cfg(test)]
mod tests {
    use dstore_call::Subscribers;
    use dstore_raft::Time;
    use dstore_resp::{ProtocolVersion, resolve};
    use prost::Message as _;

    use super::*;
    use crate::{Command, Execute, Item, Tracks, Watched};

    fn batch() -> Batch {
        let words = |line: &'static str| Vec::from_iter(line.split(' ').map(Bytes::from));
        let command = |line| Command::new(resolve(&words(line)).unwrap(), words(line), 1);
        let watched = vec![Watched { db: 1, key: "watched".into(), version: 9 }];
        let works = [
            Work::One(command("MSET key  other a-value-that-is-longer-than-the-smaller-parts-are")),
            Work::Block { watched, commands: vec![command("GET k"), command("SET k ")] },
            Work::Watch { db: 2, keys: words("a b") },
        ];
        let (version, tracks, arrived) = (ProtocolVersion::Resp2, Tracks::Nothing, Time::default());
        let items = works.map(|work| Item { work, version, no_touch: false, tracks, has_waited: false, arrived });
        Batch { first: 1, items: items.into(), stopwatch: Default::default(), users_version: 0 }
    }

    fn parts(bytes_max: usize) -> Vec<Part> {
        let (batch, mut cutter) = (batch(), Cutter::default());
        std::iter::from_fn(|| cutter.next_part(&batch, 1, bytes_max)).collect()
    }

    fn join(parts: Vec<Part>) -> Option<Vec<Bytes>> {
        let mut joiner = Joiner::new(Size::of(&batch()))?;
        parts.into_iter().try_for_each(|part| joiner.add(Part::decode(&part.encode_to_vec()[..]).unwrap()))?;
        joiner.finish()
    }

    #[test]
    fn a_batch_comes_out_as_it_went_in_with_parts_of_any_size() {
        for bytes_max in 1..600 {
            let mut execute = Execute { upload: Some(1), ..Execute::default() };
            execute.set_batch(Time::default(), &batch());
            assert!(execute.clone().batch(Time::default(), &Subscribers::default()).is_none());
            execute.put_strings(join(parts(bytes_max)).unwrap()).unwrap();
            let read = execute.batch(Time::default(), &Subscribers::default()).unwrap();
            assert_eq!(format!("{:?}", read.items), format!("{:?}", batch().items));
        }
    }

    #[test]
    fn parts_that_are_missing_repeated_or_too_large_are_refused() {
        for at in 0..parts(20).len() {
            let (mut missing, mut repeated, mut large) = (parts(20), parts(20), parts(20));
            missing.remove(at);
            repeated.insert(at, repeated[at].clone());
            large[at].open_bytes = 1 << 60;
            assert_eq!([missing, repeated, large].map(join), [None, None, None]);
        }
    }
}
