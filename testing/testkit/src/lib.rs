//! Test support: scratch directories, simulated power loss, real processes.
//!
//! - [`scratch`]: directories that are kept when a test fails.
//! - [`process`]: starts servers and waits until they are ready; runs tools.
//! - [`cluster`]: several nodes that can be killed, paused, disconnected and restarted.
//! - [`ranges`]: splits and merges; [`spread`]: nodes that hold only some ranges.
//! - [`namespaces`]: a private network whose packets can be dropped.
//! - [`babble`]: messages from a faulty or malicious node.
//! - [`requests`], [`collections`] and [`streams`]: random requests for comparisons; [`answer`]: the exact answers.
//! - [`client`]: a small Redis client that exposes everything; [`ports`]: reusable ports for servers.
//! - [`powerloss`]: puts the files of a killed process into a state that a power cut could have left.
//! - [`console`]: sends the requests of the web console.
//! - [`delays`]: a slower disk and network; [`cutting_proxy`]: connections that break.
//! - [`small_disk`]: a filesystem that a test can fill.
//! - [`allocations`]: counts allocations.
//! - [`seed`]: the seed of random tests.
//! - [`skipped`]: notes a test that cannot run on this machine.
//! - [`python`], [`npm`]: interpreters with the packages that tests need.
//!
//! Read [`powerloss::PowerLoss`] and [`process::Server`] first. Functions here panic when the host lacks something or a
//! process misbehaves, so that the test fails with a message that says what is missing.
//!
//! The `tidy` test in this crate checks the whole repository.

pub mod allocations;
pub mod answer;
pub mod babble;
pub mod client;
pub mod cluster;
pub mod collections;
pub mod console;
pub mod cutting_proxy;
pub mod delays;
pub mod namespaces;
pub mod npm;
pub mod ports;
pub mod powerloss;
pub mod process;
pub mod python;
pub mod ranges;
pub mod requests;
pub mod scratch;
pub mod seed;
pub mod skipped;
pub mod small_disk;
pub mod spread;
pub mod streams;
