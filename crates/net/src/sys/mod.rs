//! The interface to the operating system, as one trait.
//!
//! [`Poller`] owns the sockets; the rest of the crate holds [`SocketKey`]s and never sees a descriptor. [`os`] is the
//! real implementation (epoll through `mio`); [`sim`] allows testing the connection code without sockets.
//!
//! The contract, which the rest of the crate relies on:
//!
//! - Readiness is *edge-triggered*: an event reports a change once. Events may be spurious.
//! - After a `read` that returned fewer bytes than requested, or `WouldBlock`, further bytes cause a new event. If the end of the
//!   peer's stream arrived before the event was taken, [`Readiness::read_closed`] reports it; if later, a new event does.
//! - After a `write` that accepted fewer bytes than offered, or `WouldBlock`, free space causes a new event.
//! - A [`Poller`] never returns `Interrupted`: it retries.

mod address;
pub mod os;
mod poller;
mod ring;
pub mod sim;

pub use self::address::Address;
pub use self::poller::{ListenOptions, LookUp, Poller, Readiness, Released, SOCKETS_AT_ONCE_MAX, SocketKey, Wake};
