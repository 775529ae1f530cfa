//! The connection machinery on a simulated operating system, without sockets, threads or a clock; and the same on real sockets.

// Helpers of tests are no tests to clippy.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod connecting;
mod harness;
mod limits;
mod model;
mod server;
mod sockets;
mod tls;
mod together;
mod transfer;
