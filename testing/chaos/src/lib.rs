//! Tests real processes under real faults: five `dstore` nodes in a private network, stock Redis clients that record
//! everything they did and saw, a nemesis that injects faults, and a judge.
//!
//! ```text
//!   plan (seed) ──> nemesis ──> world { processes, packets, disks }
//!                                  ^
//!   clients ──requests─────────────┘
//!      └──records──> judge ──> verdict ──> report
//! ```
//!
//! A run has a safety phase, in which the planned faults happen, and a liveness phase: faults stop, and within a
//! bounded time every node must serve and every client must succeed. At the end all members must hold the same data,
//! including every acknowledged write.
//!
//! Read first: [`run`] (a run from start to verdict), [`world`] (the operations on nodes), [`nemesis`], then [`judge`].
//! `docs/internals/chaos.md` explains how to use it, and what it cannot show. [`redis`] runs the same clients and judge on a
//! Redis primary with a replica. [`outage`] measures how healthy ranges serve while others have no quorum.

pub mod clients;
pub mod crew;
pub mod judge;
pub mod nemesis;
pub mod outage;
pub mod redis;
pub mod report;
pub mod run;
pub mod world;
