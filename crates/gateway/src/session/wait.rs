//! [`Wait`]: WAIT and WAITAOF, which block a session until enough replicas have its writes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{CommandId, Reply, parse_i64};
use dstore_storage::RangeId;
use dstore_wire::messages::UNBLOCKED;

use crate::env::{Env, Replication};
use crate::reply::{OrError, fail, integer, milliseconds};

/// How often WAIT checks the replicas.
const WAIT_INTERVAL: Duration = Duration::from_millis(5);

/// See the [module](self).
#[derive(Debug, PartialEq)]
pub(crate) struct Wait {
    command: CommandId,
    replicas: u64,
    until: Time,
    /// Set when everything before the WAIT is answered: the last question to leaders until then.
    since: Option<u64>,
    /// The last log entry of each range, as first known after that.
    targets: BTreeMap<RangeId, u64>,
    /// Set by CLIENT UNBLOCK: whether the reply is an error.
    interrupted: Option<bool>,
}

impl Wait {
    /// WAIT replicas timeout, and WAITAOF local replicas timeout.
    pub(crate) fn parse(now: Time, command: CommandId, args: &[Bytes]) -> OrError<Wait> {
        let replicas = match (command, integer(&args[1])?) {
            (CommandId::Wait, replicas) => u64::try_from(replicas).unwrap_or(0),
            (_, 0 | 1) => match parse_i64(&args[2]) {
                Some(replicas @ 0..) => replicas.cast_unsigned(),
                _ => return fail("ERR value is out of range, must be positive"),
            },
            _ => return fail("ERR value is out of range, value must between 0 and 1"),
        };
        let timeout = milliseconds(&args[args.len() - 1])?;
        let until = if timeout.is_zero() { Time::FAR_FUTURE } else { now + timeout };
        Ok(Wait { command, replicas, until, since: None, targets: BTreeMap::new(), interrupted: None })
    }

    /// False if it was interrupted before.
    pub(super) fn interrupt(&mut self, with_error: bool) -> bool {
        let is_first = self.interrupted.is_none();
        self.interrupted.get_or_insert(with_error);
        is_first
    }

    /// The reply if the wait is over, else the time to ask again. `is_first`: all earlier requests are answered.
    pub(crate) fn poll(
        &mut self,
        env: Env<'_>,
        ranges: &[RangeId],
        last_question: u64,
        replication: impl Fn(RangeId) -> (Replication, Option<u64>),
        is_first: bool,
    ) -> Result<Reply, Time> {
        if let Some(with_error) = self.interrupted {
            return Ok(if with_error { Reply::error(UNBLOCKED) } else { self.reply(env, ranges, 0) });
        }
        if is_first {
            self.since.get_or_insert(last_question);
        }
        let reached = ranges.iter().map(|range| self.reached(*range, replication(*range))).min().unwrap_or(0);
        if self.until <= env.now.mono || (self.since.is_some() && reached >= self.replicas) {
            return Ok(self.reply(env, ranges, reached));
        }
        Err((env.now.mono + WAIT_INTERVAL).min(self.until))
    }

    /// The replicas of a range that are known to have everything before the WAIT.
    fn reached(&mut self, range: RangeId, (replication, answers): (Replication, Option<u64>)) -> u64 {
        let Replication { majority, last, matched, .. } = replication;
        let is_recent = self.since.is_some_and(|since| answers.is_none_or(|question| question > since));
        let Some(matched) = matched.filter(|_| is_recent) else { return majority };
        // A new leader's log may be shorter.
        let target = *self.targets.entry(range).and_modify(|target| *target = last.min(*target)).or_insert(last);
        majority.max(matched.iter().filter(|matched| **matched >= target).count() as u64)
    }

    /// An acknowledged write is on the disks of a majority, at least. WAITAOF counts one of these as the local one, and
    /// the others as replicas.
    pub(crate) fn reply(&self, env: Env<'_>, ranges: &[RangeId], reached: u64) -> Reply {
        let majority = ranges.iter().map(|range| env.node.replication(*range).majority).min().unwrap_or(0);
        let replicas = Reply::Integer(reached.max(majority).cast_signed());
        if self.command == CommandId::Wait { replicas } else { Reply::Array(vec![Reply::Integer(1), replicas]) }
    }
}
