//! Lets the commands behind a blocking pop share its log entry.
//!
//! A blocking command may wait for hours, so later requests stay in their session's backlog: rights, pauses and monitors must apply to
//! them as they are afterwards. But a pop mostly finds an element at once. So the next plain commands and pops are sent *ahead*, in its
//! sub-batch. Those that the leader has not run with it return to the backlog, as if they had never left.

use bytes::Bytes;
use dstore_dispatch::{FORWARDED_ARGUMENTS_MAX, Sender};
use dstore_raft::Time;
use dstore_resp::resolve;
use dstore_wire::{Command, Item, SessionId, Tracks, Work, bytes_of, is_blocking_pop};

use super::Gateway;
use super::admission::check_command;
use crate::run::is_plain;
use crate::session::{Expects, Session};

/// Limits on what is sent ahead at once: commands, and the bytes of their arguments. If the pop has to wait, they were sent in vain.
const COMMANDS_MAX: usize = 64;
const BYTES_MAX: usize = 64 << 10;

impl Gateway {
    /// Queues the commands that may go ahead, if the session's last queued command is a blocking pop.
    #[inline(never)]
    pub(super) fn send_ahead(&mut self, now: Time, id: SessionId) {
        let may_go_ahead = |session| self.may_skip_checks(now, session) && session.is_ordinary_behind_barrier();
        if !self.dispatcher.sender.may_extend_blocking_pop(id) || !self.sessions.get(id).is_some_and(may_go_ahead) {
            return;
        }
        let Some(session) = self.sessions.get_mut(id) else { return };
        let (db, version, user) = (session.client.db, session.client.resp, session.user().clone());
        let mut bytes_left = self.settings.config().request_bytes_max.map_or(BYTES_MAX, |bytes| bytes.min(BYTES_MAX));
        session.begin_request();
        for _ in 0..COMMANDS_MAX {
            let may_go = |args: &[Bytes]| {
                let spec = resolve(args).ok().filter(|_| args.len() <= FORWARDED_ARGUMENTS_MAX)?;
                let is_admitted = check_command(Some(&*user), (spec, args, db)).is_ok();
                let is_simple = is_plain(spec) || is_blocking_pop(spec);
                (is_simple && is_admitted && bytes_of(args) <= bytes_left).then_some(spec)
            };
            let Some((spec, args)) = session.take_held_if(may_go) else { return };
            let user = is_blocking_pop(spec).then(|| user.name().clone());
            let work =
                Work::One(Command { spec, args, db, version, user, caller: None, once: None, atomic_position: None });
            let bytes = work.bytes();
            bytes_left = bytes_left.saturating_sub(bytes);
            session.paths.note_work(&work);
            session.expect(Expects::Ahead, bytes, &mut self.out);
            let item =
                Item { work, version, no_touch: false, tracks: Tracks::Nothing, has_waited: false, arrived: now };
            self.dispatcher.sender.submit(id, item, None, bytes);
            if !self.dispatcher.sender.have_last_two_one_target(id) {
                return take_back_last(session, &mut self.dispatcher.sender);
            }
        }
    }

    /// Ends a session's lookahead after a sub-batch, before its replies are sent: counts the commands that have run, and takes the others back.
    #[inline]
    pub(super) fn end_lookahead(&mut self, id: SessionId, answered: &[Item]) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let mut ahead = session.slots_ahead();
        while ahead > 0 && self.dispatcher.sender.unsent_item_count(id) > 0 {
            take_back_last(session, &mut self.dispatcher.sender);
            ahead -= 1;
        }
        if let Some(last) = answered.last().filter(|_| ahead > 0).and_then(|item| item.work.commands().first()) {
            session.client.last_command = Some(last.spec);
            self.stats.count_commands(if session.client.is_counted() { ahead } else { 0 });
        }
    }
}

/// Returns the last command that was queued ahead to its session's backlog.
fn take_back_last(session: &mut Session, sender: &mut Sender) {
    let Some(Item { work: Work::One(command), .. }) = sender.take_last_unsent(session.id()) else {
        panic!("a command that was queued ahead is the last in its queue");
    };
    session.take_back(command.args);
}
