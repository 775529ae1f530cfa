//! Sets. A large one is read with SSCAN.

use dstore_rdb::Element;
use dstore_resp::Reply;

use super::{Pages, ValueType, WHOLE};
use crate::command::Key;
use crate::differences::Content;
use crate::listing::{ItemListing, ListedValue, Listing, changed_members};
use crate::merge::emit_members;
use crate::old_value::ElementSink;
use crate::pages::PageReader;

pub(super) const TYPE: ValueType = ValueType {
    pages: Pages::Elements(read_elements),
    is_collection: true,
    merge: Some(emit_members),
    listing: Listing::Items(ItemListing {
        changed: Some(|values, names| changed_members(values, names, find_member)),
        ..ItemListing::of_collection("SCARD")
    }),
    ..WHOLE
};

fn read_elements(pages: &mut PageReader<'_>, _: &Key, sink: &mut ElementSink<'_>) -> anyhow::Result<()> {
    while let Some(members) = pages.next_scan_page("SSCAN")? {
        members.iter().try_for_each(|member| sink(Element::Member(member[..].into())))?;
    }
    Ok(())
}

fn find_member(set: &ListedValue<'_>, name: &[u8]) -> anyhow::Result<Option<Content>> {
    Ok((set.call("SISMEMBER", &[name])? == Reply::Integer(1)).then_some(Content::Nothing))
}
