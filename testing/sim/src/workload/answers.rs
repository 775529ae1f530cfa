//! [`Answers`]: locates the answers to a transaction's operations within a reply, and decodes them.

use dstore_resp::Reply;

use super::request::{self, ELSEWHERE, Walk};
use super::values::Values;
use crate::checker::{MicroOp, key_name};

/// How the answer to a request relates to operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// It answers one operation.
    One,
    /// It answers this many reads in order: MGET.
    Several(usize),
    /// It answers this many reads by key: KV.RANGE.
    Range(usize, Walk),
}

impl Form {
    /// The number of operations that it answers.
    fn ops(self) -> usize {
        match self {
            Form::One => 1,
            Form::Several(ops) | Form::Range(ops, _) => ops,
        }
    }

    /// Returns the operations with their answers; those without one are omitted.
    ///
    /// # Errors
    ///
    /// The reply is invalid.
    pub(super) fn read(self, ops: &[MicroOp], reply: &Reply, values: Values) -> Result<Vec<MicroOp>, String> {
        let filled = |(op, part): (&MicroOp, &Reply)| {
            let mut op = op.clone();
            request::fill(&mut op, part, values).map(|()| op)
        };
        match (self, reply) {
            (Form::One, reply) => ops.iter().map(|op| filled((op, reply))).collect(),
            (Form::Several(count), Reply::Array(parts)) if parts.len() == count => {
                ops.iter().zip(parts).map(filled).collect()
            }
            (Form::Range(_, walk), Reply::Array(parts)) => {
                let mut found = walk.pairs(parts)?;
                let is_read = walk.looked_at(&found);
                let mut read = Vec::new();
                for op in ops.iter().filter(|op| is_read(&key_name(op.key()))) {
                    let value = found.remove(&key_name(op.key())).map_or(Reply::Null, Reply::Bulk);
                    read.push(filled((op, &value))?);
                }
                match found.keys().find(|name| !name.starts_with(ELSEWHERE)) {
                    Some(name) => Err(format!("{name} is no key of the range")),
                    None => Ok(read),
                }
            }
            (form, _) => Err(format!("{form:?} cannot be answered like this")),
        }
    }
}

/// The answers of a block: the index of each form's reply, and the total number of replies.
#[derive(Debug, Default)]
pub(super) struct Answers {
    forms: Vec<(usize, Form)>,
    parts: usize,
}

impl Answers {
    /// Adds `requests` requests, of which the one at `answer` has the relevant reply.
    pub(super) fn add(&mut self, requests: usize, answer: usize, form: Form) {
        self.forms.push((self.parts + answer, form));
        self.parts += requests;
    }

    /// Returns the operations with the answers from a block's reply.
    ///
    /// # Errors
    ///
    /// The reply is invalid.
    pub(super) fn read(&self, ops: &[MicroOp], reply: &Reply, values: Values) -> Result<Vec<MicroOp>, String> {
        let parts = match reply {
            Reply::Array(parts) if parts.len() == self.parts => parts,
            _ => return Err(format!("{} commands cannot be answered like this", self.parts)),
        };
        // As in Redis, `maxmemory` refuses the command of a script, and the rest of the block is done.
        let is_refused =
            |part: &Reply| values.scripts && matches!(part, Reply::Error(text) if text.starts_with(b"OOM "));
        if let Some(error) = parts.iter().find(|part| matches!(part, Reply::Error(_)) && !is_refused(part)) {
            return Err(format!("a part answered with {error:?}"));
        }
        let (mut read, mut rest) = (Vec::new(), ops);
        for (at, form) in &self.forms {
            let (own, others) = rest.split_at(form.ops());
            if !is_refused(&parts[*at]) {
                read.extend(form.read(own, &parts[*at], values)?);
            }
            rest = others;
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn counters(count: u32) -> Vec<MicroOp> {
        (0..count).map(|at| MicroOp::Count { key: crate::checker::COUNTERS + at, value: None }).collect()
    }

    fn bulk(text: &str) -> Reply {
        Reply::Bulk(Bytes::copy_from_slice(text.as_bytes()))
    }

    /// Decodes a scan over three counters that found these.
    fn walked(walk: Walk, found: &[(&str, &str)]) -> Result<Vec<MicroOp>, String> {
        let parts = found.iter().flat_map(|(name, value)| [bulk(name), bulk(value)]).collect();
        Form::Range(3, walk).read(&counters(3), &Reply::Array(parts), Values::SHORT)
    }

    fn count(at: u32, value: u64) -> MicroOp {
        MicroOp::Count { key: crate::checker::COUNTERS + at, value: Some(value) }
    }

    const FORWARD: Walk = Walk { reverse: false, limit: None };

    #[test]
    fn a_range_tells_of_keys_that_are_there_and_of_those_that_are_not() {
        assert_eq!(walked(FORWARD, &[("c1", "7")]).unwrap(), [count(0, 0), count(1, 7), count(2, 0)]);
        let others = [("c0", "1"), ("c1", "2"), ("c2", "3"), ("elsewhere1", "000001")];
        assert_eq!(walked(FORWARD, &others).unwrap(), [count(0, 1), count(1, 2), count(2, 3)]);
    }

    #[test]
    fn a_range_with_a_limit_tells_nothing_of_what_lies_behind_its_last_key() {
        let limit = |reverse, limit| Walk { reverse, limit: Some(limit) };
        assert_eq!(walked(limit(false, 1), &[("c1", "7")]).unwrap(), [count(0, 0), count(1, 7)]);
        assert_eq!(walked(limit(true, 1), &[("c1", "7")]).unwrap(), [count(1, 7), count(2, 0)]);
        assert_eq!(walked(limit(false, 2), &[("c1", "7")]).unwrap(), [count(0, 0), count(1, 7), count(2, 0)]);
    }

    #[test]
    fn what_no_range_should_tell_is_refused() {
        let twice = [("c1", "7"), ("c1", "7")];
        let backwards = [("c1", "7"), ("c0", "7")];
        assert!(walked(FORWARD, &twice).unwrap_err().contains("out of order"));
        assert!(walked(FORWARD, &backwards).unwrap_err().contains("out of order"));
        assert!(walked(Walk { reverse: true, ..FORWARD }, &twice).unwrap_err().contains("out of order"));
        assert!(walked(Walk { limit: Some(1), ..FORWARD }, &[("c0", "7"), ("c1", "7")]).unwrap_err().contains("asked"));
        assert!(walked(FORWARD, &[("c9", "7")]).unwrap_err().contains("no key of the range"));
        assert!(Form::Range(3, FORWARD).read(&counters(3), &Reply::Array(vec![bulk("c0")]), Values::SHORT).is_err());
        assert!(Form::Range(3, FORWARD).read(&counters(3), &Reply::Null, Values::SHORT).is_err());
    }

    #[test]
    fn a_block_has_its_answers_where_they_belong() {
        let mut answers = Answers::default();
        answers.add(2, 1, Form::One);
        answers.add(1, 0, Form::Range(2, FORWARD));
        let reply = |parts| answers.read(&counters(3), &Reply::Array(parts), Values::SHORT);
        let range = || Reply::Array(vec![bulk("c2"), bulk("9")]);
        let read = reply(vec![Reply::Null, bulk("4"), range()]).unwrap();
        assert_eq!(read, [count(0, 4), count(1, 0), count(2, 9)]);
        assert!(reply(vec![bulk("4"), range()]).is_err());
        assert!(reply(vec![Reply::Null, Reply::Error(Bytes::from_static(b"ERR")), range()]).is_err());
    }
}
