//! JSON documents, which are compared and written as their text.

use dstore_json::{Unlimited, Value, text_of_cbor};
use dstore_rdb::{json_cbor, json_text, may_be_json};
use dstore_resp_client::Unusable;
use dstore_resp_client::reply::parse_string;

use super::ValueTypeTransferOps;
use crate::command::Key;
use crate::digest::Digest;
use crate::module_value::{ModuleDecodeResult, ModuleDecoder, ModuleValue};
use crate::pages::PageReader;
use crate::pieces::CommandSink;

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: Some(ModuleDecoder { matches_prefix: may_be_json, read: decode_document }),
    has_pages: true,
    digest_pages: |pages, key, digest| read_document(pages, key).map(|document| document.digest(digest)),
    copy_pages: |pages, key, to| read_document(pages, key)?.pieces(to.key, to.sink),
    digest_old: |value, digest| value.digest_module_value(digest),
    small_bytes_max: None,
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: |value, to, _, sink| value.emit_module_value_commands(to, sink),
};

/// The text of a JSON document.
struct Document(Vec<u8>);

impl ModuleValue for Document {
    fn digest(&self, digest: &mut Digest) {
        digest.add_module_value_part(&self.0);
    }

    fn pieces(&self, to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        sink(to.build_command("JSON.SET", &[b"$", &self.0]))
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
