//! The blocking client with which the tools talk to a cluster, a Redis or a Valkey.
//!
//! | type | what it adds |
//! |---|---|
//! | [`Client`] | one pipelining connection. It never retries |
//! | [`Target`] | the addresses of a cluster, of which the first that answers is used |
//! | [`Connection`] | reconnects, and repeats a command until it succeeds or its error is [permanent](is_permanent_error) |
//!
//! A server's error reply is an [`ErrorReply`] in the chain of an `anyhow::Error`. Callers ask for its code or class, and never search the
//! text of an error. The crate knows nothing of types and values: those are in `dstore-transfer`.

mod client;
mod connection;
mod endpoint;
mod error;
pub mod reply;
mod server;
mod target;

pub use self::client::{Client, Dial, Login, Stream, dial, parse_unix_socket_path};
pub use self::connection::{Connection, FailedSide, Messenger};
pub use self::endpoint::Endpoint;
pub use self::error::{
    ConnectionClosed, ErrorReply, Unusable, has_error_code, is_auth_error, is_permanent_error,
    is_permanent_error_reply, is_redirect, is_transient_error_reply,
};
pub use self::server::{cluster_time_ms, info_field, local_time_ms, source_time_ms};
pub use self::target::{FIRST_CONNECT_TIMEOUT, RETRY_INTERVAL, RETRY_TIMEOUT, Target};
