//! Commands that iterate over keys in order: SCAN, KEYS, KV.RANGE. The first two leave out the keys on which the user has no right.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::Reply;
use dstore_storage::Direction;
use dstore_storage::layout::head::Kind;
use dstore_storage::layout::key;

use crate::eval::arguments::OptionValues;
use crate::eval::copies::Copies;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::number::parse_i64;
use crate::eval::reply_list::ReplyList;
use crate::eval::scan_options::{ScanOptions, check_pattern, parse_cursor, pattern_matches};
use crate::eval::stop::Stop;
use crate::eval::walk::{Entry, walk};
use crate::keyspace::position::{Path, Start};
use crate::keyspace::{glob, position};

/// The span of the keys that can match a pattern: its literal prefix narrows it.
fn pattern_span(db: u8, pattern: &[u8]) -> Range<Vec<u8>> {
    let start = key::encode_prefix(db, glob::literal_prefix(pattern));
    let end = key::prefix_successor(&start).expect("tag 0x03 has a successor");
    start..end
}

/// `KEYS pattern`, in key order.
pub(crate) fn keys(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let pattern = &command.args[1];
    check_pattern(evaluation.context.limits, pattern)?;
    let span = pattern_span(evaluation.context.db, pattern);
    let (mut found, mut copies) = (ReplyList::new(evaluation, Reply::Array, 0), Copies::default());
    let is_visible = evaluation.context.visible_names();
    walk(evaluation, &span.start..&span.end, Direction::Forward, &mut |entry| {
        if is_visible(entry.user_key)
            && pattern_matches(evaluation, pattern, entry.user_key)?
            && evaluation.is_live(&entry.head)?
        {
            found.room.take(entry.user_key.len())?;
            found.push(Reply::Bulk(copies.of(entry.user_key)))?;
        }
        Ok(ControlFlow::Continue(()))
    })?;
    found.finish()
}

/// SCAN may visit this many keys beyond COUNT to reach a position that a cursor can encode.
const EXTRA_KEYS_MAX: u64 = 1_000;

/// Among the keys that do not count towards COUNT, a long one takes the room of one key for each so many bytes.
const UNCOUNTED_KEY_BYTES: usize = 256;

/// `SCAN cursor [MATCH pattern] [COUNT n] [TYPE type]`, in key order.
pub(crate) fn scan(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let cursor = parse_cursor(&command.args[1]).ok_or_else(|| Stop::error("ERR invalid cursor"))?;
    let options = ScanOptions::parse(command.spec.id, &command.args[2..])?;
    check_pattern(evaluation.context.limits, options.pattern)?;
    let (db, mode) = (evaluation.context.db, evaluation.context.mode);
    let span = pattern_span(db, options.pattern);
    let (from, path, start) = if let Some((path, level)) = position::decode(cursor) {
        (key::encode_prefix(db, &path.follow(evaluation.view, db)?), path, Start::resume(level, mode))
    } else if let Some([level, data_key @ ..]) = evaluation.context.cursors.position(db, cursor).as_deref() {
        (data_key.to_vec(), Path::default(), Start::resume(Some(*level), mode))
    } else {
        (Vec::new(), Path::default(), Start::now(mode))
    };
    if cursor != 0 && position::decode(cursor).is_none() {
        keep_script_at_one_table(evaluation)?;
    }
    let mut batch = Batch {
        options: &options,
        path,
        start,
        room: ReplyRoom::new(evaluation),
        found: Vec::new(),
        copies: Copies::default(),
        last: Vec::new(),
        counted: 0,
        uncounted_left: uncounted_max(evaluation),
    };
    let count = options.count.min(evaluation.context.limits.scan_count_max);
    let next = match batch.fill(evaluation, from.max(span.start)..span.end.clone(), count, b"")? {
        None => 0,
        Some(next) => next_cursor(evaluation, &mut batch, next, span.end)?,
    };
    let is_visible = evaluation.context.visible_names();
    let found = Reply::Array(batch.found.into_iter().filter(|name| is_visible(name)).map(Reply::Bulk).collect());
    Ok(Reply::Array(vec![Reply::Bulk(Bytes::from(next.to_string())), found]))
}

/// Makes a script that needs the table of stored cursors long work. A long script runs at its client's node, which has another table than
/// the range's leader. So a scan whose calls were sometimes long and sometimes short would lose its position.
fn keep_script_at_one_table(evaluation: &Evaluation<'_>) -> Result<(), Stop> {
    let meter = evaluation.context.meter;
    if meter.has_script() {
        meter.expect_long_work()?;
    }
    Ok(())
}

/// How many keys one SCAN may visit without counting them. They stay well within the limit on replies.
fn uncounted_max(evaluation: &Evaluation<'_>) -> u64 {
    let limits = evaluation.context.limits;
    // Scripts pass the keys on with `unpack`, which takes fewer than 8,000.
    let keys = if evaluation.context.meter.has_script() { limits.scan_count_max / 2 } else { limits.scan_count_max };
    keys.min((limits.reply_bytes_max / (4 * UNCOUNTED_KEY_BYTES)) as u64)
}

/// The cursor for a scan that continues at the key `next`. If the cursor can only encode a group of similar keys at the end
/// of the batch, the rest of the group is added to the batch. If the group is too large, the node stores the position.
fn next_cursor(
    evaluation: &mut Evaluation<'_>,
    batch: &mut Batch<'_>,
    mut next: Vec<u8>,
    end: Vec<u8>,
) -> Result<u64, Stop> {
    let db = evaluation.context.db;
    let (last_wanted, counted_max) = (batch.last.clone(), batch.counted + EXTRA_KEYS_MAX);
    loop {
        let anchor = position::encode(evaluation.view, db, (&batch.last, &next), Some(batch.start))?;
        if !batch.last.starts_with(&anchor.prefix) {
            return Ok(anchor.cursor);
        }
        if batch.counted == counted_max {
            break;
        }
        let span = key::encode(db, &next).to_vec()..end.clone();
        let Some(after) = batch.fill(evaluation, span, counted_max, &anchor.prefix)? else {
            return Ok(0);
        };
        next = after;
    }
    // Without the start, a path has room for smaller groups. A cursor that every node knows is worth more than the start.
    let anchor = position::encode(evaluation.view, db, (&batch.last, &next), None)?;
    if !last_wanted.starts_with(&anchor.prefix) {
        batch.found.retain(|user_key| !user_key.starts_with(&anchor.prefix));
        return Ok(anchor.cursor);
    }
    keep_script_at_one_table(evaluation)?;
    let stored = [&[batch.start.level()], &key::encode(db, &next)[..]].concat();
    Ok(evaluation.context.cursors.create(position::stored, db, stored.into()))
}

/// The result of one SCAN.
struct Batch<'a> {
    options: &'a ScanOptions<'a>,
    /// The path of its cursor.
    path: Path,
    start: Start,
    room: ReplyRoom<'a>,
    found: Vec<Bytes>,
    copies: Copies,
    /// The last visited key.
    last: Vec<u8>,
    /// Number of visited keys that count towards COUNT. Those that came after the scan's start do not, so that it outruns them.
    counted: u64,
    /// How many more keys it may visit without counting them.
    uncounted_left: u64,
}

impl Batch<'_> {
    /// Visits keys with this prefix until `counted_max` are counted. Returns the key where the scan continues, if any.
    fn fill(
        &mut self,
        evaluation: &Evaluation<'_>,
        Range { mut start, end }: Range<Vec<u8>>,
        counted_max: u64,
        prefix: &[u8],
    ) -> Result<Option<Vec<u8>>, Stop> {
        loop {
            let (mut next, mut skip_to) = (None, None);
            walk(evaluation, &start..&end, Direction::Forward, &mut |entry| {
                // The keys so far may be new ones that lie before the true position, so they do not count any more.
                if let Some(above) = self.path.skip(entry.user_key)
                    && self.leave_uncounted(self.counted + 1)
                {
                    (skip_to, self.counted) = (Some(above), 0);
                    return Ok(ControlFlow::Break(()));
                }
                if self.counted == counted_max || !entry.user_key.starts_with(prefix) {
                    next = Some(entry.user_key.to_vec());
                    return Ok(ControlFlow::Break(()));
                }
                self.visit(evaluation, entry)?;
                Ok(ControlFlow::Continue(()))
            })?;
            let Some(above) = skip_to else { return Ok(next) };
            start = key::encode_prefix(evaluation.context.db, &above);
        }
    }

    fn visit(&mut self, evaluation: &Evaluation<'_>, entry: Entry<'_>) -> Result<(), Stop> {
        let weight = 1 + (entry.user_key.len() / UNCOUNTED_KEY_BYTES) as u64;
        if !(self.start.precedes(entry.head.version) && self.leave_uncounted(weight)) {
            self.counted += 1;
        }
        let ScanOptions { pattern, kind, .. } = self.options;
        let wanted = kind.is_none_or(|kind| kind == Some(entry.head.kind));
        if wanted && pattern_matches(evaluation, pattern, entry.user_key)? && evaluation.is_live(&entry.head)? {
            self.room.take(entry.user_key.len())?;
            self.found.push(self.copies.of(entry.user_key));
        }
        entry.user_key.clone_into(&mut self.last);
        Ok(())
    }

    /// Takes room for so many keys that do not count. False if there is none.
    fn leave_uncounted(&mut self, keys: u64) -> bool {
        let Some(left) = self.uncounted_left.checked_sub(keys) else { return false };
        self.uncounted_left = left;
        true
    }
}

/// The options of KV.RANGE.
#[derive(Default)]
struct RangeOptions {
    limit: Option<u64>,
    reverse: bool,
    keys_only: bool,
}

impl RangeOptions {
    fn parse(args: &[Bytes]) -> Result<RangeOptions, Stop> {
        let mut options = RangeOptions::default();
        let mut rest = ArgumentReader::new(args);
        while let Some(option) = rest.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"REVERSE" => options.reverse = true,
                b"KEYSONLY" => options.keys_only = true,
                b"LIMIT" => {
                    let limit = rest.value()?;
                    let limit = parse_i64(limit).and_then(|limit| u64::try_from(limit).ok());
                    options.limit = Some(limit.ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?);
                }
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        Ok(options)
    }
}

/// `KV.RANGE start end [LIMIT n] [REVERSE] [KEYSONLY]`: returns keys and values from `start` (inclusive) to `end`
/// (exclusive); an empty `end` means no end. The reply alternates keys and values.
pub(crate) fn range(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let args = command.args;
    let options = RangeOptions::parse(&args[3..])?;
    let db = evaluation.context.db;
    let start = key::encode_prefix(db, &args[1]);
    let end = if args[2].is_empty() { key::db_span(db).end } else { key::encode_prefix(db, &args[2]) };
    let mut left = options.limit.unwrap_or(u64::MAX);
    let mut found = ReplyList::new(evaluation, Reply::Array, 0);
    if left == 0 {
        return found.finish();
    }
    let mut copies = Copies::default();
    let direction = if options.reverse { Direction::Backward } else { Direction::Forward };
    walk(evaluation, &start..&end, direction, &mut |entry| {
        if !evaluation.is_live(&entry.head)? {
            return Ok(ControlFlow::Continue(()));
        }
        found.room.take(entry.user_key.len())?;
        found.push(Reply::Bulk(copies.of(entry.user_key)))?;
        if !options.keys_only && entry.head.kind == Kind::String {
            found.room.take(entry.value_len())?;
            found.push(Reply::Bulk(entry.value(evaluation.view, &mut copies)?))?;
        } else if !options.keys_only {
            found.push(Reply::Null)?;
        }
        left -= 1;
        Ok(if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    found.finish()
}

#[cfg(test)]
mod tests {
    use super::parse_cursor;

    #[test]
    fn cursors_are_read_as_strtoul_reads_them() {
        assert_eq!(parse_cursor(b""), Some(0));
        assert_eq!(parse_cursor(b"007"), Some(7));
        assert_eq!(parse_cursor(b" 7"), Some(7));
        assert_eq!(parse_cursor(b"+7"), Some(7));
        assert_eq!(parse_cursor(b"7\0x"), Some(7));
        assert_eq!(parse_cursor(b"-1"), Some(u64::MAX));
        assert_eq!(parse_cursor(b"18446744073709551615"), Some(u64::MAX));
        for bad in ["18446744073709551616", "-", "+", "x", "1x", " ", "1 ", "--1"] {
            assert_eq!(parse_cursor(bad.as_bytes()), None, "{bad}");
        }
    }
}
