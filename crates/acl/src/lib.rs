//! Users and their rights, as Redis's access control lists describe them. Pure: no I/O, no clock, no random source.
//!
//! A [`User`] has passwords and one or more [`Selector`]s. A selector is a set of commands together with the databases, keys and channels that
//! these commands may use. A request is allowed if one selector allows all of it. [`Users`] are all users of a cluster.
//!
//! ```
//! use bytes::Bytes;
//! use dstore_acl::{Denied, User};
//! use dstore_resp::resolve;
//!
//! let mut user = User::new(Bytes::from_static(b"alice"));
//! user.apply_all(&["on", ">secret", "+@read", "~app:*"].map(|rule| Bytes::from_static(rule.as_bytes())), false).unwrap();
//! assert!(user.accepts(b"secret") && !user.accepts(b"guess"));
//!
//! let request = |line: &'static str| line.split(' ').map(|arg| Bytes::from_static(arg.as_bytes())).collect::<Vec<_>>();
//! let check = |args: Vec<Bytes>| user.check(resolve(&args).unwrap(), &args, 0);
//! assert_eq!(check(request("GET app:1")), Ok(()));
//! assert_eq!(check(request("GET other")), Err(Denied::Key(1)));
//! assert_eq!(check(request("SET app:1 x")), Err(Denied::Command));
//! ```
//!
//! The command table of `dstore-resp` knows the commands, their categories, what they do to which keys, and the Redis commands whose job
//! they do. No check names a command, except SORT and RANDOMKEY, which may read any key, and COPY, whose refusal has a form of its own.
//!
//! # Cost
//!
//! [`User::check`] is one branch for a user who may do everything. For others it is a few bit tests, a look at the request's keys and one
//! pattern comparison per key. It allocates nothing, except to look for keys among the options of commands such as SORT and XREAD.

mod answers;
mod categories;
mod databases;
mod denied;
mod grants;
mod line;
mod load;
mod modifiers;
mod selector;
mod user;
mod users;

pub use answers::{categories, dry_run, password};
pub use denied::{Denied, SCRIPT_REFUSAL};
pub use load::{guarded, objection_to_loading};
pub use modifiers::{RuleError, is_name, merge_selectors};
pub use selector::Selector;
pub use user::{PasswordHash, User};
pub use users::{USERS_MAX, Users};
