//! TLS of this process: the node's certificates, the files that hold them, and `dstore cert`.

pub mod files;
pub mod issue;
mod names;
pub mod provider;
mod tickets;
mod validity;
mod watch;

pub use self::watch::Certificates;
