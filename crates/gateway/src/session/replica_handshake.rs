//! [`ReplicaHandshake`]: what a client has announced with REPLCONF, for its SYNC.

use bytes::Bytes;
use dstore_resp::Reply;

use crate::reply::{OrError, SYNTAX, fail};

/// See the [module](self).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicaHandshake {
    /// `rdb-only 1`: it wants a file, and no stream of writes after it.
    pub(crate) is_rdb_only: bool,
    /// `capa eof`.
    pub(crate) accepts_eof_mark: bool,
    pub(crate) filter: RdbFilter,
}

/// The value of `rdb-filter-only`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum RdbFilter {
    #[default]
    None,
    Functions,
    Unknown,
}

impl ReplicaHandshake {
    /// REPLCONF [option value ...]. It accepts all options, so that a replica gets as far as PSYNC, whose error names the remedy.
    pub(crate) fn configure(&mut self, args: &[Bytes]) -> OrError {
        let (pairs, []) = args[1..].as_chunks::<2>() else { return fail(SYNTAX) };
        for [option, value] in pairs {
            if option.eq_ignore_ascii_case(b"rdb-only") {
                self.is_rdb_only = value == "1";
            } else if option.eq_ignore_ascii_case(b"capa") {
                self.accepts_eof_mark |= value.eq_ignore_ascii_case(b"eof");
            } else if option.eq_ignore_ascii_case(b"rdb-filter-only") {
                let is_known = value.eq_ignore_ascii_case(b"functions");
                self.filter = if is_known { RdbFilter::Functions } else { RdbFilter::Unknown };
            }
        }
        Ok(Reply::OK)
    }
}
