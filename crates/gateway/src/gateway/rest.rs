//! Resting connections: DEBUG SLEEP, WAIT, CLIENT PAUSE, and delays after wrong passwords. The requests of a resting
//! connection are held until a timer or an event ends the rest; other connections are not affected.

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec, Reply, parse_i64, wrong_subcommand};
use dstore_storage::RangeId;
use dstore_wire::messages::UNBLOCKED;
use dstore_wire::{Now, SessionId};

use super::state::Gateway;
use crate::at::At;
use crate::at::Replication;
use crate::rest::{Pause, Rest};
use crate::session::Session;

/// How often WAIT checks the replicas.
const WAIT_INTERVAL: Duration = Duration::from_millis(5);
/// How often idle clients are closed and the command rate is measured.
const PACE_INTERVAL: Duration = Duration::from_secs(1);

impl Gateway {
    /// CLIENT PAUSE milliseconds [WRITE|ALL]. If two pauses overlap, the later end and the stricter mode apply.
    pub(super) fn client_pause(&mut self, at: At<'_>, args: &[Bytes]) -> Result<Reply, Reply> {
        let writes_only = match &args[3..] {
            [] => false,
            [mode] if mode.eq_ignore_ascii_case(b"ALL") => false,
            [mode] if mode.eq_ignore_ascii_case(b"WRITE") => true,
            [_] => return Err(Reply::error("ERR CLIENT PAUSE mode must be WRITE or ALL")),
            _ => return Err(wrong_subcommand(args)),
        };
        let until = at.now.mono + timeout(&args[2])?;
        let old = self.pause.filter(|pause| pause.until > at.now.mono);
        let until = old.map_or(until, |old| old.until.max(until));
        let writes_only = writes_only && old.is_none_or(|old| old.writes_only);
        self.pause = Some(Pause { writes_only, until });
        Ok(Reply::OK)
    }

    /// Whether CLIENT PAUSE holds a command. CLIENT UNPAUSE is never held. (In Redis it is, so no client can end a
    /// pause of all commands.)
    pub(super) fn is_postponed(&self, at: At<'_>, session: &Session, spec: &CommandSpec) -> bool {
        let Some(pause) = self.pause.filter(|pause| pause.until > at.now.mono) else { return false };
        let block = session.multi.as_ref().filter(|_| spec.id == CommandId::Exec);
        let writes = spec.writes() || block.is_some_and(|multi| multi.commands.iter().any(|(spec, _)| spec.writes()));
        spec.id != CommandId::ClientUnpause && (!pause.writes_only || writes)
    }

    /// DEBUG: only SLEEP is supported.
    pub(super) fn debug(&mut self, at: At<'_>, id: SessionId, args: &[Bytes]) -> Option<Reply> {
        if !args[1].eq_ignore_ascii_case(b"SLEEP") {
            let name = String::from_utf8_lossy(&args[1]).replace(['\r', '\n'], " ").to_ascii_uppercase();
            return Some(Reply::error(format!(
                "ERR DEBUG {name} is not supported: use OBJECT, MEMORY USAGE or INFO to look into a node, and signals to \
                 stop one"
            )));
        }
        let [_, _, seconds] = args else {
            return Some(wrong_subcommand(args));
        };
        let seconds: f64 = std::str::from_utf8(seconds).ok().and_then(|text| text.parse().ok()).unwrap_or(0.0);
        let until = at.now.mono + Duration::try_from_secs_f64(seconds.clamp(0.0, 1e6)).unwrap_or_default();
        self.begin_rest(id, Rest::Sleep(until), until);
        None
    }

    /// WAIT replicas timeout, and WAITAOF local replicas timeout. `None`: the client waits.
    pub(super) fn wait(&mut self, at: At<'_>, id: SessionId, command: CommandId, args: &[Bytes]) -> Option<Reply> {
        let (replicas, timeout) = match wait_arguments(command, args) {
            Ok(arguments) => arguments,
            Err(refusal) => return Some(refusal),
        };
        let until = if timeout.is_zero() { Time::FAR_FUTURE } else { at.now.mono + timeout };
        self.go_on_waiting(at, id, (command, replicas, until), None)
    }

    /// The reply to a WAIT if it is over. Else the client rests, and is looked at again soon.
    fn go_on_waiting(
        &mut self,
        at: At<'_>,
        id: SessionId,
        (command, replicas, until): (CommandId, u64, Time),
        target: Option<Vec<(RangeId, u64)>>,
    ) -> Option<Reply> {
        let session = self.sessions.get(id)?;
        let last = || self.routes.ranges().map(|range| (range, at.node.replication(range).last)).collect();
        let target: Option<Vec<_>> = target.or_else(|| session.slots.is_empty().then(last));
        let reached = target.as_ref().map_or(0, |target| self.replicas_at(at, target));
        // A node that does not lead cannot learn of more replicas.
        let leads = self.routes.ranges().all(|range| at.node.replication(range).matched.is_some());
        let ends = target.is_some() && (reached >= replicas || !leads);
        if !ends && until > at.now.mono {
            let wake = (at.now.mono + WAIT_INTERVAL).min(until);
            self.begin_rest(id, Rest::Wait { command, replicas, until, target }, wake);
            return None;
        }
        Some(wait_reply(command, reached.max(self.replicas_of_a_majority(at))))
    }

    /// WAIT inside a transaction, where it cannot wait.
    pub(super) fn wait_in_block(&self, at: At<'_>, command: CommandId, args: &[Bytes]) -> Reply {
        match wait_arguments(command, args) {
            Ok(_) => wait_reply(command, self.replicas_of_a_majority(at)),
            Err(refusal) => refusal,
        }
    }

    /// Number of replicas that certainly have every acknowledged write: a majority without the leader.
    fn replicas_of_a_majority(&self, at: At<'_>) -> u64 {
        self.routes.ranges().map(|range| at.node.replication(range).majority).min().unwrap_or(0)
    }

    /// Number of replicas whose logs have reached `target`. Only leaders know of more than a majority.
    fn replicas_at(&self, at: At<'_>, target: &[(RangeId, u64)]) -> u64 {
        let reached = target.iter().map(|(range, index)| {
            let Replication { majority, matched, .. } = at.node.replication(*range);
            let reached =
                matched.map_or(0, |matched| matched.iter().filter(|matched| *matched >= index).count() as u64);
            reached.max(majority)
        });
        reached.min().unwrap_or(0)
    }

    pub(super) fn begin_rest(&mut self, id: SessionId, rest: Rest, wake: Time) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.rest = Some(rest);
            if let Some(before) = session.wakes_at.replace(wake) {
                self.wakes.remove(&(before, id));
            }
            self.wakes.insert((wake, id));
        }
    }

    /// Runs what is due: wakes resting sessions, ends a pause, closes idle clients, measures the command rate.
    pub(super) fn wake(&mut self, at: At<'_>) {
        while let Some((time, id)) = self.wakes.first().copied().filter(|(time, _)| *time <= at.now.mono) {
            self.wakes.remove(&(time, id));
            self.wake_one(at, id);
        }
        if self.pause.is_some_and(|pause| pause.until <= at.now.mono) {
            self.pause = None;
        }
        if self.pause.is_none() && self.postponed > 0 {
            self.end_pause(at);
        }
        if at.now.mono >= self.next_pace {
            self.next_pace = at.now.mono + PACE_INTERVAL;
            self.pace.measure(at.now.mono, self.counts.commands);
            self.close_idle(at);
        }
    }

    /// The next time at which [`Gateway::wake`] has work.
    pub(super) fn next_wake(&self, now: Now) -> Option<Time> {
        let resumes = || self.pause.map_or(now.mono, |pause| pause.until);
        let resumes = (self.postponed > 0).then(resumes);
        let first = self.wakes.first().map(|(at, _)| *at);
        first.into_iter().chain(resumes).min()
    }

    pub(super) fn wake_one(&mut self, at: At<'_>, id: SessionId) {
        let Some(session) = self.sessions.get(id) else { return };
        let reply = match session.rest.clone() {
            None | Some(Rest::BackUp) => return,
            Some(Rest::Turn) => return self.after_outcomes(at, id),
            Some(Rest::Subscribe { .. }) => return self.subscribed(at, id),
            Some(Rest::Gather(_)) => return self.end_gathering(at, id),
            Some(Rest::Obeyed { .. }) => return self.tell_changer(at, id),
            Some(Rest::Fence { until, .. }) if until > at.now.mono => return,
            Some(Rest::Users | Rest::Fence { .. }) => {
                if let Some(session) = self.sessions.get_mut(id) {
                    session.rest = None;
                }
                return self.after_outcomes(at, id);
            }
            Some(Rest::Sleep(until) | Rest::Guess(until)) if until > at.now.mono => return,
            Some(Rest::Guess(_)) => {
                if let Some(session) = self.sessions.get_mut(id) {
                    (session.rest, session.may_guess) = (None, true);
                }
                return self.after_outcomes(at, id);
            }
            Some(Rest::Sleep(_)) => Reply::OK,
            Some(Rest::Ended { with_error: true, .. }) => Reply::error(UNBLOCKED),
            Some(Rest::Ended { command, with_error: false }) => wait_reply(command, self.replicas_of_a_majority(at)),
            Some(Rest::Wait { command, replicas, until, target }) => {
                match self.go_on_waiting(at, id, (command, replicas, until), target) {
                    Some(reply) => reply,
                    None => return,
                }
            }
        };
        if let Some(session) = self.sessions.get_mut(id) {
            session.rest = None;
        }
        self.answer(id, reply);
        self.after_outcomes(at, id)
    }

    /// Resumes the commands that CLIENT PAUSE held.
    pub(super) fn end_pause(&mut self, at: At<'_>) {
        self.postponed = 0;
        let waiting: Vec<SessionId> =
            self.sessions.iter().filter(|session| session.postponed).map(|session| session.id).collect();
        for id in waiting {
            if let Some(session) = self.sessions.get_mut(id) {
                session.postponed = false;
            }
            self.after_outcomes(at, id);
        }
    }

    /// Closes clients that were idle for longer than the setting `timeout`.
    fn close_idle(&mut self, at: At<'_>) {
        let Ok(timeout_s @ 1..) = u64::try_from(self.settings.idle_timeout_s) else { return };
        let is_idle = |session: &&Session| {
            let waits = session.monitors
                || session.listening.is_any()
                || session.rest.is_some()
                || session.postponed
                || !session.slots.is_empty();
            !waits && !session.closing && at.now.wall_us.saturating_sub(session.active_us) / 1_000_000 > timeout_s
        };
        let idle: Vec<SessionId> = self.sessions.iter().filter(is_idle).map(|session| session.id).collect();
        idle.into_iter().for_each(|id| self.close_at_once(id));
    }
}

/// Parses the number of replicas and the timeout.
fn wait_arguments(command: CommandId, args: &[Bytes]) -> Result<(u64, Duration), Reply> {
    let first = parse_i64(&args[1]).ok_or_else(|| Reply::error("ERR value is not an integer or out of range"))?;
    if command == CommandId::Wait {
        return Ok((u64::try_from(first).unwrap_or(0), timeout(&args[2])?));
    }
    if !(0..=1).contains(&first) {
        return Err(Reply::error("ERR value is out of range, value must between 0 and 1"));
    }
    let replicas = parse_i64(&args[2]).and_then(|replicas| u64::try_from(replicas).ok());
    Ok((replicas.ok_or_else(|| Reply::error("ERR value is out of range, must be positive"))?, timeout(&args[3])?))
}

/// An acknowledged write is on the disks of a majority. WAITAOF counts one of these as the local one, and the others as replicas.
fn wait_reply(command: CommandId, replicas: u64) -> Reply {
    let replicas = Reply::Integer(replicas.cast_signed());
    if command == CommandId::Wait { replicas } else { Reply::Array(vec![Reply::Integer(1), replicas]) }
}

/// Parses milliseconds as WAIT and CLIENT PAUSE take them.
fn timeout(text: &[u8]) -> Result<Duration, Reply> {
    match parse_i64(text) {
        None => Err(Reply::error("ERR timeout is not an integer or out of range")),
        Some(milliseconds) => {
            u64::try_from(milliseconds).map(Duration::from_millis).map_err(|_| Reply::error("ERR timeout is negative"))
        }
    }
}
