//! LCS: the longest common subsequence of two values.
//!
//! Uses the textbook table over all prefixes, with four bytes per cell. As in Redis, the table may be as large as the
//! maximum value, which bounds memory and time. It is traversed backwards in Redis's order, so that among several
//! longest subsequences the same one is found.

use bytes::Bytes;
use dstore_call::ArgumentReader;
use dstore_resp::Reply;
use dstore_storage::layout::head::Kind;

use crate::eval::arguments::OptionValues;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::eval::value::Record;

const NOT_STRINGS: &str = "ERR The specified keys must contain string values";

/// The options of LCS.
#[derive(Default)]
struct Options {
    len: bool,
    index: bool,
    match_len: bool,
    match_len_min: usize,
}

impl Options {
    fn parse(args: &[Bytes]) -> Result<Options, Stop> {
        let mut options = Options::default();
        let mut rest = ArgumentReader::new(args);
        while let Some(option) = rest.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"IDX" => options.index = true,
                b"LEN" => options.len = true,
                b"WITHMATCHLEN" => options.match_len = true,
                b"MINMATCHLEN" => {
                    let len = rest.value()?;
                    let len = parse_i64(len).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
                    options.match_len_min = usize::try_from(len.max(0)).expect("not negative");
                }
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        if options.index && options.len {
            return Err(Stop::error("ERR If you want both the length and indexes, please just use IDX."));
        }
        Ok(options)
    }
}

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN n] [WITHMATCHLEN]`
pub(crate) fn lcs(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let args = command.args;
    let (first, second) = (evaluation.read(&args[1])?, evaluation.read(&args[2])?);
    if first.iter().chain(&second).any(|record| record.head.kind != Kind::String) {
        return Err(Stop::error(NOT_STRINGS));
    }
    let options = Options::parse(&args[3..])?;
    let lens = [&first, &second].map(|record| record.as_ref().map_or(0, Record::len));
    let cells = (lens[0] as u64 + 1).saturating_mul(lens[1] as u64 + 1);
    if cells.saturating_mul(4) > evaluation.context.limits.value_bytes_max as u64 {
        return Err(Stop::value_too_long(evaluation.context.limits, cells.saturating_mul(4), errors::LCS_TOO_LONG));
    }
    evaluation.spend(cells as usize)?;
    let value = |record: Option<Record>| record.map_or(Ok(Bytes::new()), |record| record.into_value(evaluation.view));
    let (first, second) = (value(first)?, value(second)?);
    let table = Table::new(&first, &second);
    if options.len {
        return Ok(Reply::Integer(table.at(first.len(), second.len()).into()));
    }
    let found = table.trace(&first, &second);
    if options.index {
        return Ok(index_reply(&found, &options));
    }
    let mut text = Vec::with_capacity(found.iter().map(|found| found.len).sum());
    for found in found.iter().rev() {
        text.extend_from_slice(&first[found.first..found.first + found.len]);
    }
    Ok(Reply::Bulk(Bytes::from(text)))
}

fn index_reply(found: &[Match], options: &Options) -> Reply {
    let wanted = found.iter().filter(|found| found.len >= options.match_len_min);
    let matches = wanted.map(|found| {
        let range = |start: usize| {
            Reply::Array(vec![Reply::Integer(start as i64), Reply::Integer((start + found.len - 1) as i64)])
        };
        let mut parts = vec![range(found.first), range(found.second)];
        if options.match_len {
            parts.push(Reply::Integer(found.len as i64));
        }
        Reply::Array(parts)
    });
    let len: usize = found.iter().map(|found| found.len).sum();
    Reply::Map(vec![
        (Reply::bulk_static("matches"), Reply::Array(matches.collect())),
        (Reply::bulk_static("len"), Reply::Integer(len as i64)),
    ])
}

/// A run of bytes that both values share.
struct Match {
    /// Its start in the first and in the second value.
    first: usize,
    second: usize,
    len: usize,
}

/// The length of the longest common subsequence for each pair of prefixes.
struct Table {
    cells: Vec<u32>,
    width: usize,
}

impl Table {
    fn new(first: &[u8], second: &[u8]) -> Table {
        let width = second.len() + 1;
        // The first row is for the empty prefix.
        let mut cells = vec![0; (first.len() + 1) * width];
        for (at, byte) in first.iter().enumerate() {
            let (above, row) = cells[at * width..(at + 2) * width].split_at_mut(width);
            let mut left = 0;
            for ((other, cell), pair) in second.iter().zip(&mut row[1..]).zip(above.windows(2)) {
                left = if byte == other { pair[0] + 1 } else { pair[1].max(left) };
                *cell = left;
            }
        }
        Table { cells, width }
    }

    fn at(&self, first: usize, second: usize) -> u32 {
        self.cells[first * self.width + second]
    }

    /// The matches that form the subsequence, last one first.
    fn trace(&self, first: &[u8], second: &[u8]) -> Vec<Match> {
        let (mut i, mut j) = (first.len(), second.len());
        let mut found: Vec<Match> = Vec::new();
        let mut in_match = false;
        while i > 0 && j > 0 {
            if first[i - 1] == second[j - 1] {
                (i, j) = (i - 1, j - 1);
                match found.last_mut() {
                    Some(last) if in_match => *last = Match { first: i, second: j, len: last.len + 1 },
                    _ => found.push(Match { first: i, second: j, len: 1 }),
                }
                in_match = true;
            } else {
                in_match = false;
                if self.at(i - 1, j) > self.at(i, j - 1) { i -= 1 } else { j -= 1 }
            }
        }
        found
    }
}
