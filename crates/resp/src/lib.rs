//! The Redis protocol: codec and command table.
//!
//! Pure: bytes in, requests out; replies in, bytes out. There are no sockets, threads or clocks.
//!
//! The path of a command: [`RequestDecoder`] turns the input of a connection into requests, [`resolve`] finds a
//! request's row in the command table ([`CommandSpec`]), the key-value layer or the server answers with a [`Reply`],
//! and [`encode`] turns that into bytes. For tests and tools, [`encode_request`] and [`ReplyDecoder`] are the client's side.

mod command;
mod decode;
mod decode_reply;
mod encode;
mod glob;
mod pieces;
mod reply;
mod slot;

pub use command::{
    Answerer, COMMAND_COUNT, Categories, CommandFlags, CommandId, CommandSpec, DATABASES, DatabaseCount, Group,
    KeyFlags, KeyPositions, Kind, REDIS_VERSION, Traits, Wrapped, absent, answer_command, help, instead, resolve,
    wrong_subcommand,
};
pub use decode::{
    ARG_OVERHEAD_BYTES, Decoded, LINE_BYTES_MAX, Limits, ProtocolError, RequestDecoder, SMALL_ARG_BYTES_MAX,
    UNAUTHENTICATED_ARGS_MAX, UNAUTHENTICATED_BULK_BYTES_MAX,
};
pub use decode_reply::{ReplyDecoder, ReplyError, ReplyLimits};
pub use dstore_rdb::parse_i64;
pub use encode::{ArrayEncoder, HAND_OVER_BYTES_MIN, ProtocolVersion, ReplySink, encode, encode_request};
pub use glob::{glob_matches, glob_matches_nocase};
pub use pieces::PieceEncoder;
pub use reply::Reply;
pub use slot::{HASH_SLOTS, hash_slot};
