//! [`Quota`]: how many unanswered commands each client may have.
//!
//! A command of twenty bytes grows into kilobytes: its arguments, its slot, its reply, and the page that it rewrites. And each command
//! that is admitted runs before those that arrive later. So a node bounds the *number* of unanswered commands, besides their bytes.
//! Near that bound, it is divided equally among the clients that have some. The driver reads nothing from a client that has its
//! quota. Further requests wait in the socket, where they take no memory and cannot time out.
//!
//! Each client may have one command. So a client without a pipeline is never held back by the quota.
//!
//! There is no accounting per reply. The commands are counted again when enough were admitted to reach the bound.

use crate::session::Sessions;

/// What a command is taken to grow into.
const COMMAND_BYTES: usize = 4 << 10;

/// This fraction (1/STEP) of the bound is admitted between two counts, however little remains.
const STEP: usize = 8;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Quota {
    commands_max: usize,
    /// None while the clients together are not near the bound.
    per_client: Option<usize>,
    /// Commands until the next count.
    headroom: usize,
}

impl Quota {
    pub(crate) fn new(inflight_bytes_max: usize) -> Quota {
        let commands_max = (inflight_bytes_max / COMMAND_BYTES).max(STEP);
        Quota { commands_max, per_client: None, headroom: commands_max }
    }

    /// The unanswered commands that a client may have, if they are limited. At least 1.
    #[inline]
    pub(crate) fn per_client(&self) -> Option<usize> {
        self.per_client
    }

    /// Notes that so many commands have got their slots.
    #[inline]
    pub(crate) fn admit(&mut self, commands: usize, sessions: &Sessions) {
        match self.headroom.checked_sub(commands) {
            Some(left) => self.headroom = left,
            None => self.count(sessions),
        }
    }

    /// Lifts the limit if the load has ended. Call it regularly.
    pub(crate) fn review(&mut self, sessions: &Sessions) {
        if self.per_client.is_some() {
            self.count(sessions);
        }
    }

    #[cold]
    fn count(&mut self, sessions: &Sessions) {
        let (mut commands, mut clients) = (0, 0);
        // A client that waits for data, or does not read, causes no work. The driver's budget bounds its memory.
        for session in sessions.iter().filter(|session| !session.client.is_slow) {
            let running = session.replies_owed().saturating_sub(usize::from(session.blocked().is_some()));
            commands += running;
            clients += usize::from(running > 0);
        }
        let (step, left) = (self.commands_max / STEP, self.commands_max.saturating_sub(commands));
        // Clients that came early keep the commands of a larger quota. So later ones get no more than one while the bound is well exceeded.
        let divided = if commands > self.commands_max + step { 0 } else { self.commands_max };
        self.per_client = (left < step).then(|| (divided / clients).max(1));
        self.headroom = left.max(step);
    }
}
