//! [`ReplyList`]: the elements of a reply that may be very long.
//!
//! An element in memory takes many times the bytes of a short member. So a long list is encoded while it grows, and the limit on replies
//! then counts the bytes that the client gets.

use dstore_resp::{PieceEncoder, ProtocolVersion, Reply};

use crate::eval::evaluation::{Evaluation, ReplyRoom};
use crate::eval::stop::Stop;

/// A list is encoded beyond this much memory. Any reply that fits a receipt of KV.ONCE takes less, and a receipt needs both protocols.
const PLAIN_BYTES_MAX: usize = 16 << 20;
/// From then on, its elements are encoded in parts of this size.
const PART_BYTES: usize = 256 << 10;

/// Collects replies, or pairs of them.
pub(crate) struct ReplyList<'a, T> {
    /// The caller takes room for each element before it pushes that.
    pub(crate) room: ReplyRoom<'a>,
    /// Makes the reply of some elements, as [`Reply::Array`] does.
    shape: fn(Vec<T>) -> Reply,
    /// The elements that are not encoded yet.
    plain: Vec<T>,
    /// They are encoded when this much room is taken.
    encodes_at: usize,
    version: ProtocolVersion,
    /// The earlier elements, and their size.
    encoded: Option<(PieceEncoder, usize)>,
}

impl<'a, T> ReplyList<'a, T> {
    #[inline]
    pub(crate) fn new(evaluation: &Evaluation<'a>, shape: fn(Vec<T>) -> Reply, capacity: usize) -> ReplyList<'a, T> {
        let (room, meter) = (ReplyRoom::new(evaluation), evaluation.context.meter);
        let encodes_at = if meter.may_encode_replies() { PLAIN_BYTES_MAX.min(room.left() / 2) } else { usize::MAX };
        let plain = Vec::with_capacity(capacity);
        ReplyList { room, shape, plain, encodes_at, version: meter.protocol(), encoded: None }
    }

    #[inline]
    pub(crate) fn push(&mut self, element: T) -> Result<(), Stop> {
        self.plain.push(element);
        if self.room.taken() < self.encodes_at { Ok(()) } else { self.encode_plain() }
    }

    #[cold]
    fn encode_plain(&mut self) -> Result<(), Stop> {
        let (encoder, bytes) = self.encoded.get_or_insert_default();
        *bytes += encoder.push_part((self.shape)(std::mem::take(&mut self.plain)), self.version);
        self.room.clear();
        self.room.take_bytes(*bytes)?;
        self.encodes_at = *bytes + PART_BYTES.min(self.room.left() / 2);
        Ok(())
    }

    #[inline]
    pub(crate) fn finish(mut self) -> Result<Reply, Stop> {
        if self.encoded.is_some() {
            self.encode_plain()?;
        }
        Ok(match self.encoded {
            Some((encoder, _)) => Reply::Pieces(encoder.finish()),
            None => (self.shape)(self.plain),
        })
    }
}
