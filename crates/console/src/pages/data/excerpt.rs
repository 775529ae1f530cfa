//! [`Excerpt`]: as much of a reply as a page shows. The node's budget covers the reply itself, so the console never copies all of it.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use dstore_resp::{PieceEncoder, ProtocolVersion, Reply, parse_i64};

/// Longer texts are cut, or shown in pages of this size.
pub(super) const TEXT_BYTES_MAX: usize = 16 << 10;
/// Fields that are shown of a stream's entry, or of a document that a search has found.
pub(super) const FIELDS_MAX: usize = 100;
/// What is kept of each text once [`Limits::all_bytes`] are used up.
const TEXT_BYTES_MIN: usize = 64;

/// What is kept of the replies to a pipeline.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// Bytes to leave out at the beginning of a text.
    pub(super) skipped_bytes: usize,
    /// Items to leave out at the beginning of the outermost array.
    pub(super) skipped_items: usize,
    pub(super) text_bytes: usize,
    pub(super) all_bytes: usize,
    /// Items of an array, by its depth. A deeper array makes the reply invalid.
    pub(super) items: [usize; 3],
}

impl Limits {
    /// For replies whose size the command bounds.
    pub(super) const NONE: Limits = Limits {
        skipped_bytes: 0,
        skipped_items: 0,
        text_bytes: usize::MAX,
        all_bytes: usize::MAX,
        items: [usize::MAX; 3],
    };
    /// For members of collections.
    pub(super) const PAGE: Limits = Limits {
        skipped_bytes: 0,
        skipped_items: 0,
        text_bytes: TEXT_BYTES_MAX,
        all_bytes: 1 << 20,
        items: [usize::MAX, usize::MAX, 2 * FIELDS_MAX],
    };
}

/// A reply in RESP2. Texts and arrays come with their length before they were cut.
#[derive(Debug, PartialEq)]
pub(super) enum Excerpt {
    Null,
    Error(String),
    Integer(i64),
    Text(Bytes, usize),
    Array(Vec<Excerpt>, usize),
}

impl Excerpt {
    pub(super) fn of(reply: Reply, limits: &mut Limits) -> Excerpt {
        Pieces::of(reply).excerpt(limits)
    }

    /// The second of two replies of an EXEC, or its error.
    pub(super) fn of_second(reply: Reply, limits: &mut Limits) -> Excerpt {
        let mut pieces = Pieces::of(reply);
        if pieces.0.iter().find_map(|piece| piece.first()) == Some(&b'*') {
            pieces.line();
            pieces.excerpt(&mut Limits { text_bytes: 0, ..Limits::NONE });
        }
        pieces.excerpt(limits)
    }

    /// None unless it is an integer and not negative.
    pub(super) fn number(&self) -> Option<u64> {
        if let Excerpt::Integer(number) = self { u64::try_from(*number).ok() } else { None }
    }

    /// None unless it is a text and not cut.
    pub(super) fn whole(&self) -> Option<&Bytes> {
        if let Excerpt::Text(text, len) = self { (text.len() == *len).then_some(text) } else { None }
    }

    /// Empty unless it is an array.
    pub(super) fn items(&self) -> &[Excerpt] {
        if let Excerpt::Array(items, _) = self { items } else { &[] }
    }

    /// Null unless it is an array with such an item.
    pub(super) fn item(&self, at: usize) -> &Excerpt {
        self.items().get(at).unwrap_or(&Excerpt::Null)
    }

    /// Null unless it is an array of names and values with this name.
    pub(super) fn field(&self, name: &str) -> &Excerpt {
        let mut pairs = self.items().as_chunks::<2>().0.iter();
        pairs.find(|pair| pair[0].whole().is_some_and(|text| text == name)).map_or(&Excerpt::Null, |pair| &pair[1])
    }
}

/// The rest of an encoded reply.
struct Pieces(VecDeque<Bytes>);

impl Pieces {
    fn of(reply: Reply) -> Pieces {
        Pieces(PieceEncoder::encode(reply, ProtocolVersion::Resp2).into())
    }

    fn excerpt(&mut self, limits: &mut Limits) -> Excerpt {
        self.decode(limits, 0).unwrap_or_else(|| Excerpt::Error("ERR the reply has an unexpected form".to_owned()))
    }

    fn decode(&mut self, limits: &mut Limits, depth: usize) -> Option<Excerpt> {
        let line = self.line()?;
        let len = || usize::try_from(parse_i64(&line[1..])?).ok();
        Some(match &line[..] {
            b"$-1" | b"*-1" => Excerpt::Null,
            [b'+', text @ ..] => Excerpt::Text(line.slice(1..), text.len()),
            [b'-', text @ ..] => Excerpt::Error(String::from_utf8_lossy(text).into_owned()),
            [b':', digits @ ..] => Excerpt::Integer(parse_i64(digits)?),
            [b'$', ..] => {
                let len = len()?;
                let skipped = len.min(limits.skipped_bytes);
                let kept = (len - skipped).min(limits.text_bytes).min(limits.all_bytes.max(TEXT_BYTES_MIN));
                limits.all_bytes = limits.all_bytes.saturating_sub(kept);
                let mut text = Vec::new();
                self.take(skipped, |_| ())?;
                self.take(kept, |piece| text.extend_from_slice(piece))?;
                self.take(len - skipped - kept + 2, |_| ())?;
                Excerpt::Text(text.into(), len)
            }
            [b'*', ..] => {
                let (len, kept, mut items) = (len()?, *limits.items.get(depth)?, Vec::new());
                let skipped = if depth == 0 { limits.skipped_items } else { 0 };
                for place in 0..len {
                    if place >= skipped && items.len() < kept {
                        items.push(self.decode(limits, depth + 1)?);
                    } else {
                        self.decode(&mut Limits { text_bytes: 0, ..*limits }, depth + 1)?;
                    }
                }
                Excerpt::Array(items, len)
            }
            _ => return None,
        })
    }

    /// The next line, without its end.
    fn line(&mut self) -> Option<Bytes> {
        let len = self.0.iter().flat_map(|piece| piece.iter()).position(|byte| *byte == b'\r')?;
        let mut line = Vec::with_capacity(len);
        self.take(len, |piece| line.extend_from_slice(piece))?;
        self.take(2, |_| ())?;
        Some(line.into())
    }

    fn take(&mut self, mut len: usize, mut visit: impl FnMut(&[u8])) -> Option<()> {
        while len > 0 {
            let piece = self.0.front_mut()?;
            let taken = len.min(piece.len());
            visit(&piece[..taken]);
            piece.advance(taken);
            len -= taken;
            if piece.is_empty() {
                self.0.pop_front();
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_and_arrays_are_cut_wherever_the_pieces_end() {
        let encoded = Bytes::from_static(b"*3\r\n$6\r\nab\r\nef\r\n*2\r\n:7\r\n$1\r\nx\r\n$-1\r\n");
        let mut limits = Limits { skipped_bytes: 1, text_bytes: 3, items: [3, 1, 0], ..Limits::NONE };
        let inner = Excerpt::Array(vec![Excerpt::Integer(7)], 2);
        let expected = Excerpt::Array(vec![Excerpt::Text("b\r\n".into(), 6), inner, Excerpt::Null], 3);
        for at in 0..encoded.len() {
            let mut pieces = Pieces([encoded.slice(..at), encoded.slice(at..)].into());
            assert_eq!(pieces.decode(&mut limits, 0).as_ref(), Some(&expected));
            assert_eq!(Pieces([encoded.slice(..at)].into()).decode(&mut limits, 0), None);
        }
    }

    #[test]
    fn texts_are_short_once_a_page_is_full() {
        let (reply, mut limits) = (Reply::Array(vec![Reply::Bulk(vec![0; 1 << 15].into()); 65]), Limits::PAGE);
        assert_eq!(*Excerpt::of(reply, &mut limits).item(64), Excerpt::Text(vec![0; TEXT_BYTES_MIN].into(), 1 << 15));
    }
}
