//! Fixed cuts of the key space, for tests of transactions across ranges. A release build ignores them, unless it has the feature `cuts`.

use std::collections::BTreeSet;

use anyhow::Context;
use bytes::Bytes;
use dstore_storage::layout::key;

/// Names the first keys of ranges, with commas between them. `3/k` is the key `k` in database 3.
const VARIABLE: &str = "DSTORE_TEST_CUTS";

/// The cuts that a new cluster is founded with.
pub(crate) fn from_environment() -> anyhow::Result<Vec<Bytes>> {
    let text =
        std::env::var(VARIABLE).ok().filter(|_| cfg!(any(debug_assertions, feature = "cuts"))).unwrap_or_default();
    let parse = |cut: &str| {
        let (db, name) = cut.split_once('/').unwrap_or(("0", cut));
        let db = db.parse().with_context(|| format!("{VARIABLE}: {db:?} is no database"))?;
        anyhow::Ok(Bytes::from(key::encode_prefix(db, name.as_bytes())))
    };
    Ok(text.split_terminator(',').map(parse).collect::<Result<BTreeSet<_>, _>>()?.into_iter().collect())
}
