//! What is done with bytes from strangers, as functions that take any bytes. A panic is a finding.
//!
//! Two callers share them: `make test` on [`Target::samples`], changed at random from a fixed seed, and on all findings so far; and `make
//! fuzz`, which lets libFuzzer look for inputs that reach new code. A new kind of input is one row in [`TARGETS`].
//!
//! Checks that other tests use too are in the crates that they check, among their tests.

#![allow(dead_code, reason = "helpers of other tests, used in part")]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops")]

mod aggregations;
mod data;
#[path = "../../../crates/resp/tests/common/feed.rs"]
mod feed;
mod filters;
#[path = "../../../crates/json/tests/suite/hostile.rs"]
mod json;
mod queries;
#[path = "../../../crates/rdb/tests/suite/hostile.rs"]
mod rdb;
mod requests;
#[path = "../../../crates/script/tests/common/mod.rs"]
mod script;
#[path = "../../../crates/kv/tests/suite/support.rs"]
mod store;
mod transactions;
mod values;

use std::cell::RefCell;
use std::time::Instant;

use dstore_script::{Interpreter, Limits};

/// A kind of input.
#[derive(Debug)]
pub struct Target {
    /// Its name: `make fuzz TARGET=name`.
    pub name: &'static str,
    /// Does with an input what a node does.
    pub run: fn(&[u8]),
    /// Valid inputs, to begin with.
    pub samples: fn() -> Vec<Vec<u8>>,
}

/// All kinds of input.
pub const TARGETS: &[Target] = &[
    Target { name: "requests", run: requests::run, samples: requests::samples },
    Target { name: "frames", run: |bytes| dstore_rpc::fuzz::frames(Instant::now(), bytes), samples: choices },
    Target { name: "handshake", run: |bytes| dstore_rpc::fuzz::handshake(Instant::now(), bytes), samples: choices },
    Target { name: "entries", run: data::entry, samples: data::entries },
    Target { name: "snapshots", run: data::snapshot, samples: data::snapshots },
    Target { name: "steps", run: transactions::envelope, samples: transactions::envelopes },
    Target { name: "transactions", run: transactions::record, samples: transactions::records },
    Target { name: "spans", run: transactions::span, samples: transactions::spans },
    Target { name: "queries", run: queries::run, samples: queries::samples },
    Target { name: "aggregations", run: aggregations::run, samples: aggregations::samples },
    Target { name: "filters", run: filters::run, samples: filters::samples },
    Target { name: "restore", run: values::restore, samples: values::payloads },
    Target { name: "json", run: json::text, samples: json::texts },
    Target { name: "paths", run: json::path, samples: json::paths },
    Target { name: "files", run: values::file, samples: values::files },
    Target { name: "indexes", run: values::saved_index, samples: values::saved_indexes },
    Target {
        name: "scripts",
        run: scripts,
        samples: || requests::lines(include_str!("../../../crates/script/tests/scripts.txt")),
    },
];

/// The kind of input with this name.
///
/// # Panics
///
/// If there is none.
#[must_use]
pub fn target(name: &str) -> &'static Target {
    TARGETS.iter().find(|target| target.name == name).unwrap_or_else(|| panic!("no target is called {name:?}"))
}

/// Bytes that only choose what happens, so any will do.
fn choices() -> Vec<Vec<u8>> {
    vec![(0..=255).collect(), (0..2000_u32).map(|number| (number * number) as u8).collect()]
}

fn scripts(source: &[u8]) {
    thread_local! {
        static WORLD: RefCell<(Interpreter, String)> = {
            let mut interpreter = Interpreter::new(Limits { memory_bytes_max: 16 << 20, ..Limits::default() });
            let untouched = script::world(&mut interpreter);
            RefCell::new((interpreter, untouched))
        };
    }
    WORLD.with_borrow_mut(|(interpreter, untouched)| {
        let _ = script::run_hostile(interpreter, untouched, source);
    });
}
