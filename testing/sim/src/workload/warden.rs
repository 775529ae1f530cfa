//! [`Warden`]: clients that revoke rights during faults, and try to get in by the revoked ones.
//!
//! One warden creates a user, and later deletes it, disables it or changes its password. No name is used twice, so a change whose outcome
//! was unknown cannot bring a user back. The other wardens log in as users that were revoked. No node may accept them, from
//! the moment at which the revocation is answered.

use dstore_resp::Reply;

use super::caller::{Caller, Errand};
use super::recorder::Recorder;
use super::request::encode;
use crate::random::Random;
use crate::time::Moment;

/// Intruders try so many of the latest revoked users.
const TRIED_MAX: usize = 8;
/// Users that exist side by side. So the data of a node that restarts has some that are revoked soon afterwards.
const LIVING_MAX: usize = 4;

/// What all wardens know.
#[derive(Debug, Default)]
pub(super) struct Revocations {
    /// The revoked users, oldest first.
    confirmed: Vec<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Asked {
    Nothing,
    Creation(u64),
    Revocation(u64),
    Login(u64),
}

/// The task of a warden.
#[derive(Debug)]
pub struct Ward {
    changes_users: bool,
    last_user: u64,
    /// Users whose creation is confirmed, oldest first.
    living: Vec<u64>,
    asked: Asked,
    is_done: bool,
}

/// See [`Ward`].
pub type Warden = Caller<Ward>;

impl Ward {
    /// A task that has not begun: it changes users, or else tries to log in.
    pub fn new(changes_users: bool) -> Ward {
        Ward { changes_users, last_user: 0, living: Vec::new(), asked: Asked::Nothing, is_done: false }
    }

    fn choose(&mut self, random: &mut Random, known: &Revocations) -> Asked {
        if !self.changes_users {
            let users = Vec::from_iter(known.confirmed.iter().rev().take(TRIED_MAX).copied());
            return if users.is_empty() { Asked::Nothing } else { Asked::Login(*random.pick(&users)) };
        }
        // In a cluster with cuts, each change locks all ranges for a moment.
        if !random.one_in(3) {
            Asked::Nothing
        } else if self.living.len() >= LIVING_MAX {
            Asked::Revocation(self.living[0])
        } else {
            self.last_user += 1;
            Asked::Creation(self.last_user)
        }
    }
}

fn name(user: u64) -> String {
    format!("ward{user}")
}

impl Errand for Ward {
    fn ask(&mut self, _: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment) {
        self.asked = self.choose(random, &recorder.revocations);
        let request = match self.asked {
            Asked::Nothing => encode(&["PING"]),
            Asked::Creation(user) => encode(&["ACL", "SETUSER", &name(user), "on", ">first", "+@all", "~*"]),
            Asked::Revocation(user) => match user % 3 {
                0 => encode(&["ACL", "DELUSER", &name(user)]),
                1 => encode(&["ACL", "SETUSER", &name(user), "off"]),
                _ => encode(&["ACL", "SETUSER", &name(user), "resetpass", ">second"]),
            },
            Asked::Login(user) => encode(&["AUTH", &name(user), "first"]),
        };
        (request, 0)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        match (self.asked, reply) {
            (Asked::Nothing, _) | (_, Reply::Error(_)) => {}
            (Asked::Creation(user), _) => self.living.push(user),
            (Asked::Revocation(user), _) => {
                self.living.remove(0);
                recorder.revocations.confirmed.push(user);
            }
            (Asked::Login(user), _) => return Err(format!("a client has got in by revoked rights\nas {}", name(user))),
        }
        Ok(())
    }

    fn recover(&mut self, _: Moment) {
        self.is_done = true;
    }

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn may_leave(&self) -> bool {
        true
    }
}
