//! Lists. A large one is read with LRANGE.

use dstore_rdb::{Element, Kind};

use super::Transfer;
use crate::command::Key;
use crate::digest::Digest;
use crate::pages::{PageReader, index_range};
use crate::reply::strings;

pub(super) const TRANSFER: Transfer = Transfer {
    module: None,
    has_pages: true,
    digest_pages,
    digest_old: |value, digest| value.digest_elements(digest),
    small_bytes_max: None,
    payload: |value| value.ask("DUMP", &[]),
    pieces: |value, to, directory, sink| value.element_pieces(Kind::List, to, directory, sink),
};

fn digest_pages(pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    let mut from = 0;
    while let items @ [_, ..] = &strings(&pages.read(|count| index_range(key, "LRANGE", from, count))?)?[..] {
        items.iter().for_each(|item| digest.add(Element::Item(item[..].into())));
        from += items.len();
    }
    Ok(())
}
