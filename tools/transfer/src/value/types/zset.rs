//! Sorted sets. A large one is read with ZSCAN.

use anyhow::Context;
use dstore_rdb::Element;
use dstore_resp::Reply;
use dstore_resp_client::reply::parse_number;

use super::{Pages, ValueType, WHOLE};
use crate::command::Key;
use crate::differences::Content;
use crate::listing::{ItemListing, ListedValue, Listing, changed_members};
use crate::merge::emit_members;
use crate::old_value::ElementSink;
use crate::pages::PageReader;

pub(super) const TYPE: ValueType = ValueType {
    leaves_unused_records: true,
    pages: Pages::Elements(read_elements),
    is_collection: true,
    merge: Some(emit_members),
    listing: Listing::Items(ItemListing {
        changed: Some(|values, names| changed_members(values, names, find_member)),
        ..ItemListing::of_collection("ZCARD")
    }),
    ..WHOLE
};

fn read_elements(pages: &mut PageReader<'_>, _: &Key, sink: &mut ElementSink<'_>) -> anyhow::Result<()> {
    while let Some(pairs) = pages.next_scan_page("ZSCAN")? {
        for pair in pairs.as_chunks::<2>().0 {
            let score = parse_number(&pair[1]).context("a score is no number")?;
            sink(Element::Scored { member: pair[0][..].into(), score })?;
        }
    }
    Ok(())
}

fn find_member(set: &ListedValue<'_>, name: &[u8]) -> anyhow::Result<Option<Content>> {
    Ok(if let Reply::Double(score) = set.call("ZSCORE", &[name])? { Some(Content::Score(score)) } else { None })
}
