//! [`Archiver`]: a client that reads the logs from point to point, stalls now and then, and tells the cluster its position.
//!
//! Its rivals only ask for the lease, at other nodes. They stop with the faults, and the archiver must then get the lease at its own node.
//! The world checks each node's cuts of its logs against the [`Archive`].

use std::collections::BTreeMap;

use dstore_resp::Reply;
use dstore_storage::snapshot::Records;

use super::caller::{Caller, Errand};
use super::recorder::Recorder;
use super::request::encode;
use crate::random::Random;
use crate::time::{MILLI, Moment, SECOND};

/// The `backup_to` of all nodes.
pub(crate) const TARGET: &str = "archive";

/// The limits of a stall. Only the last outlasts the ten seconds for which the log of a dropped replica stays in any case.
const STALLS_MAX: [Moment; 3] = [8 * SECOND, 8 * SECOND, 60 * SECOND];
/// After the faults, the archiver goes on for at least so long: a late KEEP would undo the end of the retention.
const LINGERING: Moment = 3 * SECOND;

/// The last index of each range at one moment.
type Indexes = BTreeMap<u64, u64>;

/// What the archive has.
#[derive(Debug, Default)]
pub(crate) struct Archive {
    /// The last position that was sent, and a time after its point. None before the first one, and after the end of the retention.
    pub(crate) position: Option<(Indexes, Moment)>,
    /// The number of entries that were read.
    pub(crate) entries: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Point,
    /// The node knows of only one range, which has no points.
    Begin,
    Read,
    Keep,
    End,
    Done,
}

/// The task of an archiver.
#[derive(Debug, Default)]
pub struct Archiving {
    is_rival: bool,
    step: Step,
    /// Whether the request in progress is a LEASE instead of the step.
    asks_for_lease: bool,
    /// The point that it archives, and when that was answered.
    goal: (Indexes, Moment),
    /// The ranges that have yet to be read up to the goal, each with its last index so far.
    unread: Vec<(u64, u64)>,
    stalled_until: Moment,
    recovered_at: Option<Moment>,
    /// Whether its node has got the lease since the faults ended.
    has_lease: bool,
}

/// A client that archives the logs, or competes for the lease.
pub type Archiver = Caller<Archiving>;

impl Archiving {
    /// A task that has not begun. A rival only asks for the lease.
    pub fn new(is_rival: bool) -> Archiving {
        Archiving { is_rival, ..Archiving::default() }
    }

    fn request(&self, archive: &mut Archive) -> Vec<String> {
        let words = |text: String| text.split(' ').map(str::to_owned).collect();
        match (self.step, self.unread.last()) {
            _ if self.asks_for_lease => words(format!("LEASE {TARGET}")),
            (Step::Point, _) => words("POINT".to_owned()),
            (Step::Begin, _) => words("BEGIN 1 0".to_owned()),
            (Step::Read, Some((range, index))) if self.goal.0.len() == 1 => words(format!("LOG {range} {index}")),
            (Step::Read, Some((range, index))) => words(format!("ENTRIES {range} {index}")),
            (Step::Read | Step::Keep, _) => {
                archive.position = Some(self.goal.clone());
                let ends = String::from_iter(self.goal.0.iter().map(|(range, index)| format!(" {range} {index} 0")));
                words(format!("KEEP {TARGET}{ends}"))
            }
            (Step::End | Step::Done, _) => {
                archive.position = None;
                words(format!("KEEP {TARGET}"))
            }
        }
    }

    /// Begins to archive up to a point, unless that comes from a node that lags behind the last one.
    fn begin_round(&mut self, now: Moment, point: Indexes) {
        let last = &self.goal.0;
        let is_older = point.iter().any(|(range, index)| last.get(range).is_some_and(|last| index < last));
        if is_older || (point.len() == 1 && last.len() > 1) {
            self.step = Step::Point;
            return;
        }
        // The first point stands for a backup. The log of a new range begins behind entry 1.
        let starts =
            point.keys().filter(|_| !last.is_empty()).map(|range| (*range, last.get(range).copied().unwrap_or(1)));
        self.unread = starts.filter(|(range, index)| *index < point[range]).collect();
        self.goal = (point, now);
        self.step = if self.unread.is_empty() { Step::Keep } else { Step::Read };
    }

    /// Takes in entries. Without any, it goes on as if it had taken a new backup.
    fn read(&mut self, reply: &Reply, archive: &mut Archive) -> Result<(), String> {
        if let (Some((range, mut last)), Reply::Bulk(entries)) = (self.unread.pop(), reply) {
            for (index, _) in Records::parse(entries)? {
                last += 1;
                if index != last.to_be_bytes() {
                    return Err(format!("an archiver got a log with a hole\nentry {last} of range {range} is missing"));
                }
                archive.entries += 1;
            }
            self.unread.extend((last < self.goal.0[&range]).then_some((range, last)));
        }
        self.step = if self.unread.is_empty() { Step::Keep } else { Step::Read };
        Ok(())
    }

    fn take_lease(&mut self, reply: &Reply) -> Result<(), String> {
        let Reply::Array(parts) = reply else { return Ok(()) };
        match Vec::from_iter(parts.iter().map(number))[..] {
            [_] | [Some(0), Some(_), Some(0)] => {}
            [Some(1), Some(1..), Some(0)] => self.has_lease |= self.recovered_at.is_some(),
            _ => return Err(format!("an archiver got an invalid lease\n    {reply:?}")),
        }
        Ok(())
    }
}

fn number(reply: &Reply) -> Option<u64> {
    let Reply::Bulk(text) = reply else { return None };
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The indexes in the reply to POINT.
fn indexes(parts: &[Reply]) -> Option<Indexes> {
    let of_range = |part: &Reply| match part {
        Reply::Array(fields) => Some((number(fields.first()?)?, number(fields.get(2)?)?)),
        _ => None,
    };
    parts.get(1..)?.iter().map(of_range).collect()
}

impl Errand for Archiving {
    const THINK_MEAN: Moment = 40 * MILLI;

    fn ask(&mut self, now: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment) {
        if self.step == Step::Point && self.recovered_at.is_none() && now >= self.stalled_until && random.one_in(5) {
            let stall_max = *random.pick(&STALLS_MAX);
            self.stalled_until = now + random.below(stall_max);
        }
        let is_stalled = self.recovered_at.is_none() && now < self.stalled_until;
        self.asks_for_lease = self.is_rival || is_stalled || random.one_in(4);
        (encode(&[vec!["KV.BACKUP".to_owned()], self.request(&mut recorder.archive)].concat()), 0)
    }

    fn answered(&mut self, now: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        if self.asks_for_lease {
            return self.take_lease(reply);
        }
        let invalid = || format!("an archiver got an invalid point\n    {reply:?}");
        match (self.step, reply) {
            (Step::Point, Reply::Array(parts)) => self.begin_round(now, indexes(parts).ok_or_else(invalid)?),
            (Step::Point, Reply::Error(text)) if text.starts_with(b"ERR syntax") => self.step = Step::Begin,
            (Step::Begin, Reply::Array(parts)) => {
                self.begin_round(now, [(1, parts.first().and_then(number).ok_or_else(invalid)?)].into());
            }
            (Step::Point | Step::Begin, _) => self.step = Step::Point,
            (Step::Read, _) => self.read(reply, &mut recorder.archive)?,
            (Step::Keep, Reply::Bulk(_)) => {
                let may_end = self.has_lease && self.recovered_at.is_some_and(|at| now > at + LINGERING);
                self.step = if may_end { Step::End } else { Step::Point };
            }
            (Step::End, Reply::Bulk(_)) => self.step = Step::Done,
            (Step::Keep | Step::End | Step::Done, _) => {}
        }
        Ok(())
    }

    fn recover(&mut self, now: Moment) {
        self.recovered_at = Some(now);
    }

    fn is_done(&self) -> bool {
        self.step == Step::Done || (self.is_rival && self.recovered_at.is_some())
    }

    fn may_leave(&self) -> bool {
        self.recovered_at.is_none()
    }
}
