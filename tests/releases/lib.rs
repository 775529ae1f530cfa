//! Programs that use every public item of the libraries as a release had it. They never run: the test is that they compile.
//!
//! **If this crate does not compile, your change breaks programs that use the libraries.** Change the library, not these files. Keep
//! the old item beside the new one. `docs/internals/compatibility.md` has the rules.

#![allow(warnings, unsafe_code, clippy::all, reason = "generated, and never called")]

#[rustfmt::skip]
#[path = "ebbe970b/libraries/mod.rs"]
mod ebbe970b;

#[rustfmt::skip]
#[path = "98191cd9/libraries/mod.rs"]
mod release_98191cd9;

#[rustfmt::skip]
#[path = "22a6e378/libraries/mod.rs"]
mod release_22a6e378;

mod macros;
