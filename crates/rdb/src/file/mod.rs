//! Whole `.rdb` files, as Redis saves them and sends them to its replicas: [`FileReader`] and [`FileWriter`]. Both are given and give bytes;
//! where those come from and go to is nothing to them.
//!
//! ```text
//! "REDIS" | version, 4 digits         or        "VALKEY" | version, 3 digits
//! part ...
//! FF | CRC64 of all before (u64 LE; 0: not reckoned; up to version 4: missing)
//!
//! part  FE | database                                  the keys behind it are in that one
//!       FB | keys | keys that expire                   how many the database has
//!       FC | deadline i64 LE, ms      FD | i32 LE, s   of the next key
//!       F8 | length   F9 | u8                          how idle or busy the next key was
//!       FA | string: name | string: value              about the file
//!       F5 | string                                    the code of a library of functions
//!       F7 | module id | 2 | when | parts              what a module keeps beside the keys
//!       F4 | slot | keys | keys that expire            how many a slot of a cluster has
//!       F3 | string: job | n | (first | last) ...      Valkey: slots that were moving to the node
//!       F3 | n | (class u32 | parts) ...               Redis: what modules attach to the next key
//!       F2 | id | n | string ...                       Redis: the names of a hash template
//!       F1                                             Redis: the next key is never evicted
//!       type | string: key | value                     see `value/mod.rs`
//! ```
//!
//! KeyDB writes the deadline of a field or member behind its key's value, as two parts FA: `keydb-subexpire-key` and `keydb-subexpire-when`.

mod omission;
mod part;
mod read;
mod write;

pub use self::omission::Omission;
pub use self::read::{Event, FileReader};
pub use self::write::FileWriter;
