//! JSON documents, which are compared and written as their text.

use dstore_json::{Unlimited, text_of_cbor};
use dstore_rdb::{json_cbor, json_text, may_be_json};

use super::Transfer;
use crate::command::Key;
use crate::digest::Digest;
use crate::module_value::{Decoded, ModuleDecoder, ModuleValue};
use crate::pages::PageReader;
use crate::pieces::Sink;
use crate::reply::string;

pub(super) const TRANSFER: Transfer = Transfer {
    module: Some(ModuleDecoder { matches_prefix: may_be_json, read }),
    has_pages: true,
    digest_pages,
    digest_old: |value, digest| value.digest_module(digest),
    small_bytes_max: None,
    payload: |value| value.ask("DUMP", &[]),
    pieces: |value, to, _, sink| value.module_pieces(to, sink),
};

/// The text of a JSON document.
struct Document(Vec<u8>);

impl ModuleValue for Document {
    fn digest(&self, digest: &mut Digest) {
        digest.add_module_part(&self.0);
    }

    fn pieces(&self, to: &Key, sink: &mut Sink<'_>) -> anyhow::Result<()> {
        sink(to.command("JSON.SET", &[b"$", &self.0]))
    }
}

fn read(value: &[u8], string_bytes_max: usize) -> Decoded {
    let text = match json_cbor(value, string_bytes_max)? {
        Some(cbor) => text_of_cbor(&cbor, &Unlimited).ok(),
        None => json_text(value, string_bytes_max)?,
    };
    Ok(text.map(|text| Box::new(Document(text)) as _))
}

fn digest_pages(pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    let text = string(&pages.call(&key.command("JSON.GET", &[]))?)?;
    Document(text.into()).digest(digest);
    Ok(())
}
