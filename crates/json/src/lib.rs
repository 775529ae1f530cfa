//! JSON as Redis has it: [`Value`], its text, and [`Path`] in both dialects.
//!
//! ```
//! use dstore_json::{Path, Unlimited, Value};
//!
//! let shop = Value::parse(br#"{"books": [{"price": 8}, {"price": 12.0}]}"#, &Unlimited)?;
//! let prices = Path::parse(b"$.books[?(@.price > 10)].price")?.select(&shop, &Unlimited)?;
//! assert_eq!(prices[0].to_string(), "12.0");
//! # Ok::<(), dstore_json::Error>(())
//! ```
//!
//! The crate is pure. All work that can be longer than its input is reported to a [`Budget`], which may stop it. Functions on values
//! recurse, so no value may be deeper than [`DEPTH_MAX`]. A path also works on a document that is read in parts: see [`Node`].

mod budget;
mod cbor;
mod compact;
mod error;
mod node;
mod number;
mod parse;
mod path;
mod precision;
mod print;
pub mod split;
mod value;

pub use budget::{Budget, Stopped, Unlimited};
pub use cbor::text_of_cbor;
pub use compact::Compact;
pub use error::Error;
pub use node::{Node, Step};
pub use number::Number;
pub use path::{FILTER_DEPTH_MAX, PATH_BYTES_MAX, PATTERN_BYTES_MAX, Path};
pub use precision::Precision;
pub use print::{Format, print_string};
pub use value::{DEPTH_MAX, Object, Type, Value};
