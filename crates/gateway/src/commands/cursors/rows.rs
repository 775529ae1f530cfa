//! [`Rows`]: cuts the encoded reply of an aggregation into pages. Decoded rows would take several times the memory, and much time of the loop.

use bytes::{Buf, Bytes};
use dstore_resp::{Reply, parse_i64};

/// The encoded rows of a cursor, and the frame that each page repeats.
#[derive(Debug)]
pub(super) struct Rows {
    frame: Frame,
    unread: Bytes,
    pub(super) unread_count: usize,
}

/// The parts of a page around its rows. They are copies, since they may outlive the rows.
#[derive(Debug, Default)]
struct Frame {
    total: Vec<u8>,
    /// The other parts are empty in RESP2, where the total is the first item in the array of rows.
    before_total: Vec<u8>,
    before_rows: Vec<u8>,
    behind_rows: Vec<u8>,
}

/// Reads the first line of an encoded value. Returns its type, its number or 0, and its length.
fn first_line(encoded: &[u8]) -> Option<(u8, usize, usize)> {
    let (kind, text) = encoded[..encoded.iter().position(|byte| *byte == b'\r')?].split_first()?;
    let number = parse_i64(text).and_then(|number| u32::try_from(number).ok()).unwrap_or(0);
    Some((*kind, number as usize, text.len() + 3)).filter(|(.., len)| *len <= encoded.len())
}

/// The length of the first `count` encoded values. None if they are incomplete.
pub(super) fn values_len(encoded: &[u8], mut count: usize) -> Option<usize> {
    let mut end = 0;
    while count > 0 {
        let (kind, number, len) = first_line(encoded.get(end..)?)?;
        match kind {
            b'$' | b'=' if encoded[end + 1] != b'-' => end += number + 2,
            b'*' | b'~' => count += number,
            b'%' => count += 2 * number,
            _ => {}
        }
        end += len;
        count -= 1;
    }
    (end <= encoded.len()).then_some(end)
}

/// Takes so many encoded values from the front.
fn take_values(encoded: &mut Bytes, count: usize) -> Option<Bytes> {
    values_len(encoded, count).map(|len| encoded.split_to(len))
}

/// Takes the entries of a map from the front, up to and including the name of an entry.
fn take_through_name(encoded: &mut Bytes, name: &[u8]) -> Option<Bytes> {
    let mut end = 0;
    while !encoded[end..].starts_with(name) {
        end += values_len(&encoded[end..], 2)?;
    }
    Some(encoded.split_to(end + name.len()))
}

impl Rows {
    /// Splits a reply `[page, 0]` or `[page, handle of a spool]`, and also returns that handle. None if the reply is an error.
    pub(super) fn of(whole: &Bytes) -> Option<(Rows, Option<Bytes>)> {
        let (mut rest, mut frame) = (whole.slice_ref(whole.strip_prefix(b"*2\r\n")?), Frame::default());
        let mut page = take_values(&mut rest, 1)?;
        let handle =
            first_line(&rest).filter(|(kind, ..)| *kind == b'$').and_then(|(_, bytes, len)| rest.get(len..len + bytes));
        let (kind, _, len) = first_line(&page)?;
        if kind == b'%' {
            frame.before_total = [page.split_to(len), take_through_name(&mut page, b"+total_results\r\n")?].concat();
            frame.total = take_values(&mut page, 1)?.to_vec();
            frame.before_rows = take_through_name(&mut page, b"+results\r\n")?.to_vec();
        }
        let (_, mut unread_count, len) = first_line(&page)?;
        page.advance(len);
        if kind != b'%' {
            frame.total = take_values(&mut page, 1)?.to_vec();
            unread_count = unread_count.checked_sub(1)?;
        }
        let unread = if kind == b'%' { take_values(&mut page, unread_count)? } else { std::mem::take(&mut page) };
        frame.behind_rows = page.to_vec();
        Some((Rows { frame, unread, unread_count }, handle.map(Bytes::copy_from_slice)))
    }

    /// The rows of both halves of a hybrid search, each with its bytes. They are copied, since one may outlive the other.
    pub(super) fn of_halves(mut map: Bytes) -> Option<[(Rows, usize); 2]> {
        let (.., len) = first_line(&map)?;
        map.advance(len);
        let mut next = || {
            take_values(&mut map, 1)?;
            let half = Bytes::copy_from_slice(&take_values(&mut map, 1)?);
            Some((Rows::of(&half)?.0, half.len()))
        };
        Some([next()?, next()?])
    }

    /// Takes a page of up to `rows_max` rows, and ends it with the cursor `id`.
    pub(super) fn read(&mut self, rows_max: usize, id: u64) -> Reply {
        let count = rows_max.min(self.unread_count);
        let rows = take_values(&mut self.unread, count).expect("they were counted");
        self.unread_count -= count;
        if self.unread_count == 0 {
            // An empty slice could still keep the whole reply in memory.
            self.unread = Bytes::new();
        }
        self.page(&rows, count, id)
    }

    /// Builds the reply with `count` encoded rows. As in Redis, an empty page has a total of 0.
    pub(super) fn page(&self, rows: &[u8], count: usize, id: u64) -> Reply {
        let Frame { total, before_total, before_rows, behind_rows } = &self.frame;
        let total = if count == 0 { b":0\r\n" } else { &total[..] };
        let head = match before_total.is_empty() {
            true => [format!("*{}\r\n", count + 1).as_bytes(), total].concat(),
            false => [before_total, total, before_rows, format!("*{count}\r\n").as_bytes()].concat(),
        };
        Reply::Encoded([b"*2\r\n", &head[..], rows, behind_rows, format!(":{id}\r\n").as_bytes()].concat().into())
    }
}
