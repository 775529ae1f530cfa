//! The operators' commands for a running cluster and its machines: `dstore cluster`, `doctor`, `demo`, `bench`, `convert` and `import`.
//!
//! Each module but `signals` is one subcommand. The `dstore` binary parses the arguments, and calls the module's `run`.

mod bench;
mod cluster;
mod convert;
pub mod demo;
mod doctor;
mod import;
mod signals;

pub use self::bench::Bench;
pub use self::cluster::command::ClusterCommand;
pub use self::convert::Convert;
pub use self::doctor::Doctor;
pub use self::import::Import;
