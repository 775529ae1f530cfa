//! Carries changed keys from leaders to the nodes whose clients cache keys.
//!
//! Such a node subscribes at all peers before it forwards a read, on the same connection. Each peer then sends a numbered *stream* with the
//! changes of all ranges that it leads, and at least one message a second.
//!
//! Every entry is applied by a leader. So while all streams are whole, they have every change, however ranges split, merge and move, and
//! whoever leads them. Otherwise the clients must drop all that they cache whenever the changes of a range begin to come another way.

mod partial;
mod streams;
mod subscribers;

pub(crate) use self::streams::{Streams, with_writer};
pub(crate) use self::subscribers::Subscribers;
