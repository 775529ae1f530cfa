//! Code shared by HSCAN, SSCAN and ZSCAN: cursor, options and reply.

use bytes::Bytes;
use dstore_resp::Reply;

use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::scan_options::{ScanOptions, check_pattern, parse_cursor, pattern_matches};
use crate::eval::stop::Stop;

/// A scan of the members of one key.
pub(crate) struct MemberScan<'a> {
    /// Where to continue; 0 to start.
    pub(crate) cursor: u64,
    options: ScanOptions<'a>,
}

impl<'a> MemberScan<'a> {
    /// Parses the cursor. As in Redis, the options are checked only if the key exists.
    pub(crate) fn cursor(text: &[u8]) -> Result<u64, Stop> {
        parse_cursor(text).ok_or_else(|| Stop::error("ERR invalid cursor"))
    }

    pub(crate) fn new(evaluation: &Evaluation<'_>, cursor: u64, command: Command<'a>) -> Result<MemberScan<'a>, Stop> {
        let options = ScanOptions::parse(command.spec.id, &command.args[3..])?;
        check_pattern(evaluation.context.limits, options.pattern)?;
        Ok(MemberScan { cursor, options })
    }

    /// Whether one call returns all members, whatever its COUNT. Redis does so for its compact encodings, and applications rely on it.
    pub(crate) fn is_whole(evaluation: &Evaluation<'_>, encoding: &str, len: u64) -> bool {
        !matches!(encoding, "hashtable" | "skiplist") && len <= evaluation.context.limits.scan_count_max
    }

    /// How many members to visit.
    pub(crate) fn count(&self, evaluation: &Evaluation<'_>) -> u64 {
        self.options.count.min(evaluation.context.limits.scan_count_max)
    }

    /// Whether the pattern matches this member.
    pub(crate) fn wants(&self, evaluation: &Evaluation<'_>, member: &[u8]) -> Result<bool, Stop> {
        pattern_matches(evaluation, self.options.pattern, member)
    }

    /// Whether to return only members, without their data.
    pub(crate) fn without_values(&self) -> bool {
        self.options.without_values
    }

    /// The reply: the next cursor and the members found.
    pub(crate) fn reply(cursor: u64, found: Vec<Reply>) -> Reply {
        Reply::Array(vec![Reply::Bulk(Bytes::from(cursor.to_string())), Reply::Array(found)])
    }
}
