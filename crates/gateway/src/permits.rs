//! [`Permits`]: which sessions may have their simple reads answered by their I/O thread, and what those threads have answered.
//!
//! A [`Permit`] is a copy of what a read needs of its session. The thread drops it when it passes a request to the loop. What other
//! clients can change (rights, a pause, MONITOR, HOTKEYS, CLIENT KILL) begins a new *epoch*, which voids all permits before anybody hears of it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dstore_acl::User;
use dstore_resp::{CommandSpec, ProtocolVersion, Reply};
use dstore_wire::{Command, Now, SessionId};

use crate::env::Traffic;
use crate::session::{Session, Sessions};
use crate::stats::{ReadCounts, Stats};

/// Lets an I/O thread answer the simple reads of a session.
#[derive(Debug)]
pub struct Permit {
    session: SessionId,
    epoch: u64,
    users_version: u64,
    /// None if it may do everything.
    user: Option<Arc<User>>,
    db: u8,
    version: ProtocolVersion,
    /// The round of the tally that lists the session, and its place there.
    listed: Option<(u64, usize)>,
}

impl Permit {
    /// The selected database.
    pub fn db(&self) -> u8 {
        self.db
    }

    /// The protocol version of replies.
    pub fn version(&self) -> ProtocolVersion {
        self.version
    }

    /// The version of the users that it was issued by.
    pub fn users_version(&self) -> u64 {
        self.users_version
    }

    /// Whether the user may run a command.
    pub fn allows(&self, spec: &'static CommandSpec, args: &[Bytes]) -> bool {
        self.user.as_ref().is_none_or(|user| user.allows(spec, args, self.db))
    }
}

/// What one thread has done since the gateway last looked. Aligned, so that no two threads write to one line of memory.
#[derive(Default)]
#[repr(align(128))]
struct Tally {
    round: u64,
    reads: ReadCounts,
    traffic: Traffic,
    /// The last command of each session, and its date in microseconds.
    sessions: Vec<(SessionId, &'static CommandSpec, u64)>,
}

fn lock(tally: &Mutex<Tally>) -> MutexGuard<'_, Tally> {
    tally.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An I/O thread's end of the gateway.
pub struct ThreadGate {
    epoch: Arc<AtomicU64>,
    tally: Arc<Mutex<Tally>>,
}

impl ThreadGate {
    /// Whether a reply that was read under this permit may be sent. If so, the command is counted.
    pub fn confirm(&self, now: Now, permit: &mut Permit, command: &Command, reply: &Reply) -> bool {
        if self.epoch.load(SeqCst) != permit.epoch {
            return false;
        }
        let (mut tally, last) = (lock(&self.tally), (permit.session, command.spec, now.wall_us));
        tally.reads.count(command, reply);
        match permit.listed {
            Some((round, at)) if round == tally.round => tally.sessions[at] = last,
            _ => {
                permit.listed = Some((tally.round, tally.sessions.len()));
                tally.sessions.push(last);
            }
        }
        true
    }

    /// Counts bytes of the thread's clients.
    pub fn count_traffic(&self, traffic: Traffic) {
        lock(&self.tally).traffic += traffic;
    }
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Permits {
    epoch: Arc<AtomicU64>,
    /// The version of the users in this epoch; none if it has no permits.
    users: Option<u64>,
    tallies: Vec<Arc<Mutex<Tally>>>,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

impl Permits {
    pub(crate) fn add_thread(&mut self) -> ThreadGate {
        let gate = ThreadGate { epoch: self.epoch.clone(), tally: Arc::default() };
        self.tallies.push(gate.tally.clone());
        gate
    }

    pub(crate) fn void_all(&self) {
        self.epoch.fetch_add(1, SeqCst);
    }

    /// Sets the version of the users; none if all commands must pass the gateway.
    pub(crate) fn set_users(&mut self, users: Option<u64>) {
        if std::mem::replace(&mut self.users, users) != users {
            self.void_all();
        }
    }

    pub(crate) fn issue(&self, session: &Session) -> Option<Permit> {
        let users_version = self.users?;
        (session.replies_owed() == 0 && session.is_ordinary()).then(|| Permit {
            session: session.id(),
            epoch: self.epoch.load(SeqCst),
            users_version,
            user: (!session.user().is_unrestricted()).then(|| session.user().clone()),
            db: session.client.db,
            version: session.client.resp,
            listed: None,
        })
    }

    /// Takes in what the threads have done.
    pub(crate) fn collect(&self, stats: &mut Stats, sessions: &mut Sessions, tracks_latency: bool) {
        for tally in &self.tallies {
            let mut current = lock(tally);
            let next = Tally { round: current.round + 1, ..Tally::default() };
            let tally = std::mem::replace(&mut *current, next);
            drop(current);
            stats.add_reads(tally.reads, tracks_latency);
            stats.count_traffic(tally.traffic);
            for (id, spec, at_us) in tally.sessions {
                if let Some(session) = sessions.get_mut(id).filter(|session| session.client.active_us < at_us) {
                    (session.client.active_us, session.client.last_command) = (at_us, Some(spec));
                }
            }
        }
    }
}
