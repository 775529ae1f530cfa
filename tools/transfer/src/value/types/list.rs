//! Lists. A large one is read with LRANGE.

use dstore_rdb::Element;
use dstore_resp_client::reply::parse_strings;

use super::{Pages, ValueType, WHOLE};
use crate::command::Key;
use crate::differences::Differences;
use crate::listing::{ItemListing, Listing};
use crate::old_value::ElementSink;
use crate::pages::{PageReader, index_range_command};

/// A list is not merged: its elements have no identity, and only the application knows at which end the older ones belong.
pub(super) const TYPE: ValueType = ValueType {
    has_independent_pieces: true,
    pages: Pages::Elements(read_elements),
    is_collection: true,
    listing: Listing::Items(ItemListing { compare: Differences::lists, ..ItemListing::of_collection("LLEN") }),
    ..WHOLE
};

fn read_elements(pages: &mut PageReader<'_>, key: &Key, sink: &mut ElementSink<'_>) -> anyhow::Result<()> {
    let mut from = 0;
    while let items @ [_, ..] =
        &parse_strings(&pages.read_page(|count| index_range_command(key, "LRANGE", from, count))?)?[..]
    {
        items.iter().try_for_each(|item| sink(Element::Item(item[..].into())))?;
        from += items.len();
    }
    Ok(())
}
