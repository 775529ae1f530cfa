//! [`Sessions`]: who is logged in to the web console. A browser proves it by a cookie with a random number.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dstore_node::{Viewer, shares};

/// Maximum number of sessions. Beyond it, the user with the most loses the one that was unused for longest.
const SESSIONS_MAX: usize = 64;
/// A session ends when its page was closed for this long.
const IDLE_MAX: Duration = Duration::from_secs(30 * 60);
/// A session ends after this long in any case.
const AGE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

struct Session {
    /// The user as at the login. Any change to the user ends the session.
    viewer: Viewer,
    begun: Instant,
    used: Instant,
}

/// The sessions by their random numbers.
#[derive(Default)]
pub(super) struct Sessions(BTreeMap<u128, Session>);

impl Sessions {
    /// Begins a session.
    pub(super) fn begin(&mut self, now: Instant, token: u128, viewer: Viewer) {
        self.0.retain(|_, session| session.lasts(now));
        self.0.insert(token, Session { viewer, begun: now, used: now });
        if self.0.len() > SESSIONS_MAX {
            let mut by_age = Vec::from_iter(self.0.keys().copied());
            by_age.sort_by_key(|other| (*other == token, self.0[other].used));
            let users = Vec::from_iter(by_age.iter().map(|token| &self.0[token].viewer.name()[..]));
            if let Some(at) = shares::first_to_evict(&users) {
                self.end(by_age[at]);
            }
        }
    }

    /// If there is no room for another session, ends those whose users were changed or deleted.
    pub(super) fn make_room(&mut self, is_unchanged: impl Fn(&Viewer) -> bool) {
        if self.0.len() >= SESSIONS_MAX {
            self.0.retain(|_, session| is_unchanged(&session.viewer));
        }
    }

    /// The user of a session that lasts, which is thereby used.
    pub(super) fn look_up(&mut self, now: Instant, token: u128) -> Option<&Viewer> {
        let session = self.0.get_mut(&token).filter(|session| session.lasts(now))?;
        session.used = now;
        Some(&session.viewer)
    }

    /// Ends a session.
    pub(super) fn end(&mut self, token: u128) {
        self.0.remove(&token);
    }

    /// The names of the users who are logged in.
    pub(super) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.0.values().map(|session| &session.viewer.name()[..])
    }
}

impl Session {
    fn lasts(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.used) < IDLE_MAX && now.saturating_duration_since(self.begun) < AGE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{ann, user};
    use super::*;

    #[test]
    fn the_logins_of_one_user_end_no_session_of_another() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        sessions.begin(now, 0, user("bob", &["on"]));
        (1..200).for_each(|token| sessions.begin(now + Duration::from_secs(1), token, ann()));
        assert!(sessions.look_up(now, 0).is_some() && sessions.look_up(now, 199).is_some());
        sessions.make_room(|viewer| *viewer != ann());
        assert_eq!(sessions.names().count(), 1);
    }

    #[test]
    fn a_session_ends_when_it_is_unused_or_old_or_too_many_follow() {
        let (mut sessions, begun) = (Sessions::default(), Instant::now());
        let at = |minutes: u64| begun + Duration::from_secs(60 * minutes);
        sessions.begin(begun, 1, ann());
        assert!((0..50).all(|step| sessions.look_up(at(20 * step), 1).is_some()));
        assert!(sessions.look_up(at(49 * 20 + 30), 1).is_none(), "unused");
        sessions.begin(begun, 2, ann());
        assert!((0..7 * 24 * 3).all(|step| sessions.look_up(at(20 * step), 2).is_some()));
        assert!(sessions.look_up(at(7 * 24 * 60), 2).is_none(), "old");
        (0..200).for_each(|token| sessions.begin(at(0), 100 + token, ann()));
        assert_eq!(sessions.names().count(), SESSIONS_MAX);
        sessions.begin(at(1), 1000, ann());
        assert!(sessions.look_up(at(1), 1000).is_some());
        sessions.end(1000);
        assert!(sessions.look_up(at(1), 1000).is_none());
    }
}
