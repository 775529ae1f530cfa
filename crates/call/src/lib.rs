//! What travels with a command between a client's node and the node that evaluates it, besides its arguments and its reply.
//!
//! Both `dstore-wire` and `dstore-kv` need these types. They have a crate of their own so that a change to a command does not
//! compile the messages between nodes again. [`ArgumentReader`] is here because every crate that parses commands can import this one.

mod arguments;
mod caller;
mod calls;
mod erasure;
mod limits;
mod message;
mod once;
mod paused_keys;
mod subscribers;

pub use arguments::ArgumentReader;
pub use caller::{Caller, ScriptOptions};
pub use calls::{CallCount, ScriptCalls};
pub use erasure::Erasure;
pub use limits::Limits;
pub use message::Message;
pub use once::Once;
pub use paused_keys::PausedKeys;
pub use subscribers::{Subscribed, Subscribers};
