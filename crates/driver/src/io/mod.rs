//! I/O threads: they own the sockets of clients, with TLS, decoding and encoding, and answer simple reads.
//!
//! ```text
//!  client ──> IoThread ── a simple read, with a permit, and a lease or a round of heartbeats ──> reply
//!                └── Events ──> IoThreads: the client's inbox ──> the core ── Orders ──> IoThread ──> reply
//! ```
//!
//! Each side posts at most one batch to the other in an ordinary turn. These windows bound what is on its way:
//!
//! | what | bound | beyond it |
//! |---|---|---|
//! | a client's requests that are held, or that the core has not taken | 64 KiB; one request before authentication | the thread pauses the client |
//! | the requests of all clients that the core has not taken | an eighth of the clients' memory | each client has one |
//! | replies that a thread has not encoded | the high-water mark for a client, half of it for a thread | the client stalls; the core takes no request |
//! | bytes that threads have buffered, unknown to the loop | a sixteenth of the clients' memory | the thread waits |

mod held;
mod messages;
mod proxy;
mod thread;
mod threads;

pub(crate) use self::messages::{ClientEvent, Event, Input, Key};
pub use self::messages::{Events, Orders};
pub use self::thread::{IoParts, IoThread};
pub(crate) use self::threads::IoThreads;
