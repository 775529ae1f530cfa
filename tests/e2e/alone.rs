//! The tests that expect something within a time: one after the other, so that none of them slows another down. Each of
//! them calls [`alone`](dstore_testkit::process::alone).

mod console;
mod costs;
mod heavy;
mod log;
mod replies;
mod scripts;
mod timely;
