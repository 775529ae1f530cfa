//! Transfers Redis hashes. For a large hash, HSCAN reads the fields, and HPEXPIRETIME reads their expiry times.

use dstore_rdb::Element;
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_array, parse_integer, parse_optional_string};

use super::{Pages, ValueType, WHOLE};
use crate::command::Key;
use crate::differences::Content;
use crate::listing::{ItemListing, ListedValue, Listing, changed_members};
use crate::member_expiry::field_expiry_command;
use crate::merge::emit_members;
use crate::old_value::ElementSink;
use crate::pages::PageReader;

pub(super) const TYPE: ValueType = ValueType {
    has_expiring_members: true,
    pages: Pages::Elements(read_elements),
    is_collection: true,
    merge: Some(emit_members),
    listing: Listing::Items(ItemListing {
        changed: Some(|values, names| changed_members(values, names, find_field)),
        ..ItemListing::of_collection("HLEN")
    }),
    ..WHOLE
};

fn read_elements(pages: &mut PageReader<'_>, key: &Key, sink: &mut ElementSink<'_>) -> anyhow::Result<()> {
    while let Some(pairs) = pages.next_scan_page("HSCAN")? {
        // A server without HPEXPIRETIME has no fields that expire.
        let none = || Reply::Array(vec![Reply::Integer(-1); pairs.len() / 2]);
        let deadlines = pages.run_if_known(&field_expiry_command(key, &pairs))?.unwrap_or_else(none);
        for (pair, deadline) in pairs.as_chunks::<2>().0.iter().zip(parse_array(&deadlines)?) {
            // HPEXPIRETIME returns -1 for a field without a TTL, and -2 for a field that has expired since the HSCAN.
            let deadline_ms = Some(parse_integer(deadline)?).filter(|ms| *ms != -1).map(|ms| ms.max(1).cast_unsigned());
            sink(Element::Field { name: pair[0][..].into(), value: pair[1][..].into(), deadline_ms })?;
        }
    }
    Ok(())
}

fn find_field(hash: &ListedValue<'_>, name: &[u8]) -> anyhow::Result<Option<Content>> {
    let Some(value) = parse_optional_string(&hash.call("HGET", &[name])?)? else { return Ok(None) };
    let deadlines = hash.call("HPEXPIRETIME", &[b"FIELDS", b"1", name])?;
    let deadline_ms = parse_array(&deadlines)?.first().map(parse_integer).transpose()?;
    Ok(Some(Content::Field { value, deadline_ms: deadline_ms.and_then(|ms| ms.try_into().ok()) }))
}
