//! FT.AGGREGATE and its steps.

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use crate::documents::Documents;
use crate::error::{Error, refuse};
use crate::index::Index;

pub(crate) fn without_cursor(_: &Index, _: &[Bytes], _: ProtocolVersion, _: &dyn Documents) -> Result<Reply, Error> {
    refuse("Aggregations are not supported")
}
