//! JSON documents, which are compared and written as their text.

mod pieces;

use dstore_json::{Unlimited, Value, text_of_cbor};
use dstore_rdb::{json_cbor, json_text, may_be_json};
use dstore_resp_client::Unusable;
use dstore_resp_client::reply::parse_string;

use super::{Availability, Pages, ValueType, WHOLE};
use crate::command::Key;
use crate::differences::Differences;
use crate::digest::Digest;
use crate::listing::Listing;
use crate::module_value::{ModuleDecodeResult, ModuleDecoder, ModuleValue};
use crate::pages::PageReader;
use crate::pieces::CommandSink;
use crate::rdb_format::RdbFormat;
use crate::target::PROBE_KEY;

pub(super) const TYPE: ValueType = ValueType {
    module: Some(ModuleDecoder { matches_prefix: may_be_json, read: decode_document }),
    pages: Pages::Own {
        digest: |pages, key, digest| read_document(pages, key).map(|document| document.digest(digest)),
        copy: |pages, key, to| read_document(pages, key)?.pieces(to.key, to.sink),
    },
    listing: Listing::Text { read: "JSON.GET", compare: Differences::documents, stored_from: 1 },
    availability: Some(Availability {
        plural: "JSON documents",
        probe: &["JSON.TYPE", PROBE_KEY],
        format: RdbFormat::Common,
        needs_search: false,
        left_out: "they hold JSON documents",
        loaded_by: Some("JSON documents: only a server with a JSON module loads the file"),
    }),
    ..WHOLE
};

/// The text of a JSON document.
struct Document(Vec<u8>);

impl ModuleValue for Document {
    fn digest(&self, digest: &mut Digest) {
        digest.add_module_value_part(&self.0);
    }

    fn pieces(&self, to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        pieces::emit_json_commands(to, "$", &self.0, sink)
    }
}

fn decode_document(value: &[u8], string_bytes_max: usize) -> ModuleDecodeResult {
    let text = match json_cbor(value, string_bytes_max)? {
        Some(cbor) => text_of_cbor(&cbor, &Unlimited).ok(),
        None => json_text(value, string_bytes_max)?,
    };
    Ok(text.map(|text| Box::new(Document(text)) as _))
}

fn read_document(pages: &mut PageReader<'_>, key: &Key) -> anyhow::Result<Document> {
    let text = parse_string(&pages.run_unpaged_command(&key.build_command("JSON.GET", &[]))?)?;
    if !pages.is_foreign {
        return Ok(Document(text.into()));
    }
    // Kvrocks prints `1e+30` where DSTORE prints `1e30`.
    Ok(Document(
        Value::parse(&text, &Unlimited).map_err(|_| Unusable::new("its JSON is invalid or too deep"))?.to_text(),
    ))
}
