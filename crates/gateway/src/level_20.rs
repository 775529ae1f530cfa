//! All that the gateway does only for feature level 20. The release that no longer serves at that level deletes this file.

use dstore_dispatch::RangeCache;

/// Whether the cluster is unsplit, as far as this node knows. Any other cluster has the metadata range too.
pub(crate) fn is_unsplit(map: &RangeCache) -> bool {
    map.ids_in_key_order().len() == 1
}
