//! The command table: the single source of which commands exist.
//!
//! Dispatch (by [`CommandId`]), arity errors, the errors for unknown commands, the keys of a command and every answer
//! of `COMMAND` come from the rows in [`rows`]. There is no other list of commands.
//!
//! [`resolve()`] finds the row of a request, or returns Redis's own error if there is none:
//!
//! ```
//! use bytes::Bytes;
//! use dstore_resp::{CommandId, resolve};
//!
//! let args = [Bytes::from_static(b"gEt"), Bytes::from_static(b"key")];
//! let spec = resolve(&args).expect("GET exists and takes one argument");
//! assert_eq!(spec.id, CommandId::Get);
//! assert_eq!(spec.keys(&args).collect::<Vec<_>>(), [&args[1]]);
//! ```
//!
//! A subcommand (`CLIENT SETNAME`) has its own row and id.

mod absent;
mod arguments;
mod databases;
mod flags;
mod group;
mod introspect;
mod key_positions;
mod keys;
mod kind;
mod lookup;
mod resolve;
mod rows;
mod table;
mod wrapped;

pub use self::absent::{absent, instead};
pub use self::databases::{DATABASES, DatabaseCount};
pub use self::flags::{Categories, CommandFlags, KeyFlags, Traits};
pub use self::group::{Answerer, Group};
pub use self::introspect::{answer_command, help};
pub use self::key_positions::KeyPositions;
pub use self::kind::Kind;
pub use self::resolve::{resolve, wrong_subcommand};
pub use self::table::{COMMAND_COUNT, CommandId, CommandSpec, REDIS_VERSION};
pub use self::wrapped::Wrapped;
