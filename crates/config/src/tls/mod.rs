//! TLS of this process: the node's certificates, the client of the command line tools, and `dstore cert`.

pub mod client;
mod files;
pub mod issue;
mod names;
pub mod provider;
mod validity;
mod watch;

pub use self::watch::Certificates;
