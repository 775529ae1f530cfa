//! The deterministic simulator: runs a whole cluster on one thread, determined by a seed.
//!
//! It runs production code: the core of a node (`dstore-node`), its driver (`dstore-driver`) with the client protocol and the
//! peer connections, on the event loop of `dstore-net`. The network, disks and clocks are simulated and fail as the seed
//! determines. Clients append to lists and read them; a checker verifies that their answers are strictly serializable, and an
//! [`audit`] verifies the stored data. The same seed and binary always give the same run, down to the last message.
//!
//! ```text
//!   workload ──bytes──> network ──> machine { sockets, process { loop, driver, core }, disks, clocks } ──> network ──> workload
//!                          ^                            ^                                                                │
//!                          └─────────── nemesis ────────┘                                  recorder ──history──> checker <┘
//! ```
//!
//! Read first: [`run`] (a seed from start to verdict), [`feature`] (what seeds differ in), [`world`] (the event queue), [`process`] (a
//! node's driver in the simulation), [`checker`] (the requirements for a history). `docs/internals/simulation.md` explains how to use it.
//!
//! Not covered: the kernel, RocksDB, real disks, and the code of `dstore-server` around the driver.

#[cfg(feature = "planted")]
mod aim;
pub mod asker;
pub mod audit;
pub mod availability;
pub mod checker;
pub mod churn;
pub mod feature;
pub mod fleet;
#[cfg(feature = "planted")]
pub mod hunt;
mod indexes;
mod io_threads;
mod lossy;
pub mod machine;
pub mod mover;
pub mod narrow;
pub mod nemesis;
pub mod network;
pub mod non_member;
pub mod options;
mod outage;
pub mod peers;
mod placement;
pub mod plan;
#[cfg(feature = "planted")]
pub mod planted;
pub mod platform;
pub mod process;
pub mod random;
pub mod replica;
pub mod run;
mod settle;
pub mod shapes;
pub mod shrink;
pub mod sockets;
pub mod time;
pub mod total;
pub mod trace;
pub mod workload;
pub mod world;
