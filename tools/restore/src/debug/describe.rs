//! Formats storage keys, values and write operations as readable text. The functions accept any bytes, even damaged or unknown records.

use std::fmt::Write as _;

use dstore_node::offline::{Content, NodeInfo};
use dstore_node::{AppliedState, LocalDescriptor, METADATA_RANGE, SYSTEM_RANGE, SplitMergePhase};
use dstore_raft::Configuration;
use dstore_storage::date::time;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Generation, Stamp, chunk, collection, index, key, local, receipt, system};
use dstore_storage::{Bytes, RangeId, WriteOp};
use dstore_transfer::command::quote_truncated;

/// The maximum number of bytes shown of a value, unless the user asks for whole values.
pub(crate) const VALUE_BYTES_SHOWN_MAX: usize = 48;

/// The maximum number of operations listed for a log entry, unless the user asks for all of them.
const OPS_SHOWN_MAX: usize = 3;

/// Formats a range's id with its role: system, metadata or user data.
pub(crate) fn format_range_id(range: RangeId) -> String {
    match range {
        SYSTEM_RANGE => format!("range {range} (system)"),
        METADATA_RANGE => format!("range {range} (library)"),
        _ => format!("range {range} (user)"),
    }
}

/// Formats a range's key span, its generation (like TiKV's region epoch), and the phase of its split or merge.
pub(crate) fn format_descriptor(shape: &LocalDescriptor) -> String {
    let phase = match &shape.phase {
        None => String::new(),
        Some(SplitMergePhase::Dividing(child)) => format!(", copies records for range {child}"),
        Some(SplitMergePhase::Divided(divided)) => format!(", has split off range {}", divided.child),
        Some(SplitMergePhase::Sharded(())) => ", has split off the library".to_owned(),
        Some(SplitMergePhase::Sealed(sealed)) => format!(", sealed for plan {}", sealed.plan),
        Some(SplitMergePhase::Absorbed(absorbed)) => format!(", has absorbed range {}", absorbed.range),
    };
    let [start, end] = [&shape.span.start, &shape.span.end].map(|cut| quote_truncated(cut, usize::MAX));
    format!("from {start} to {end}, generation {}{phase}", shape.generation)
}

/// A node's id in the form that commands accept.
pub(crate) fn format_node_id(node: u64) -> String {
    format!("{node:016x}")
}

/// Formats a Raft configuration: the ids of its voters and learners.
pub(crate) fn format_raft_members(members: &Configuration) -> String {
    let list = |ids: &[dstore_raft::NodeId]| ids.iter().map(|id| format_node_id(id.0)).collect::<Vec<_>>().join(" ");
    let mut text = format!("voters {}", list(members.voters()));
    let sets = [("outgoing", members.outgoing()), ("learners", members.learners())];
    for (name, set) in sets.into_iter().chain([("then learners", members.learners_next())]) {
        if !set.is_empty() {
            let _ = write!(text, ", {name} {}", list(set)); // writing to a `String` cannot fail
        }
    }
    text
}

/// Formats a hybrid timestamp as its physical time and its logical counter.
pub(crate) fn format_timestamp(stamp: Stamp) -> String {
    let count = stamp.counter();
    format!("{} +{count}", time(stamp.ms()))
}

/// Formats a storage key of any kind: user data, cluster metadata, range-local state or a search index.
pub(crate) fn format_storage_key(bytes: &[u8]) -> String {
    if let Some(node) = system::decode_node(bytes) {
        return format!("node {node:016x}");
    }
    if let Some(range) = system::decode_descriptor(bytes) {
        return format!("descriptor of range {range}");
    }
    if *bytes == system::pass_key()[..] {
        return "the members' pass".to_owned();
    }
    if *bytes == system::backup_times_key()[..] {
        return "the times of the last backup and of the archive".to_owned();
    }
    if *bytes == system::upgrade_key()[..] {
        return "the upgrade that is not final".to_owned();
    }
    if *bytes == system::plan_key()[..] {
        return "the latest split or merge".to_owned();
    }
    if let Ok(user) = key::decode(bytes) {
        let name = format!("db{} {}", user.db, quote_truncated(&user.key, usize::MAX));
        return match (chunk::decode(user.sub), collection::decode(user.sub)) {
            _ if user.sub.is_empty() => name,
            (Some((generation, index @ chunk::PATCH_INDEX..)), _) => {
                format!("{name} patch of chunk {} of generation {generation}", index - chunk::PATCH_INDEX)
            }
            (Some((generation, index)), _) => format!("{name} chunk {index} of generation {generation}"),
            (_, Some((generation, table, rest))) => {
                format!("{name} table {table} {} of generation {generation}", quote_truncated(rest, usize::MAX))
            }
            (None, None) => format!("{name} sub {}", quote_truncated(user.sub, usize::MAX)),
        };
    }
    if let Some(name) = receipt::name_of(bytes).and_then(receipt::decode_name) {
        let [key, id, user] = [&name.key[..], name.id, name.user].map(|text| quote_truncated(text, usize::MAX));
        return format!("receipt {id} of user {user} at db{} {key}", name.db);
    }
    if let Some(record) = receipt::IndexRecord::decode(bytes) {
        return format!("expiry at {} of {}", time(record.deadline_ms), format_storage_key(&record.receipt_key()));
    }
    if let Some((deadline_ms, data_key)) = local::decode_expiry(bytes) {
        return format!("expiry at {} of {}", time(deadline_ms), format_expiring_key(data_key));
    }
    format_range_local_key(bytes)
        .or_else(|| format_search_index_key(bytes))
        .unwrap_or_else(|| quote_truncated(bytes, usize::MAX))
}

/// Formats what a record in the expiry index schedules for deletion: either a user key, or collection members that no longer belong to any
/// value.
fn format_expiring_key(data_key: &[u8]) -> String {
    match key::decode(data_key) {
        Ok(user) if Generation::decode_whole(user.sub).is_some() => {
            format!("orphans of db{} {}", user.db, quote_truncated(&user.key, usize::MAX))
        }
        _ => format_storage_key(data_key),
    }
}

/// Formats a storage key that belongs to a search index, and abbreviates the index's id to 8 hex digits. Returns `None` for any other key.
fn format_search_index_key(bytes: &[u8]) -> Option<String> {
    let anchor = key::decode(index::mirrored(bytes)?).ok()?;
    let (id, rest): (&index::IndexId, _) = anchor.sub.split_first_chunk()?;
    let what = match rest {
        [] => "manifest".to_owned(),
        [0] => "end of the journal".to_owned(),
        [0, number @ ..] => format!("journal record {}", u64::from_be_bytes(number.try_into().ok()?)),
        [_, place @ ..] => {
            let (file, page) = place.split_first_chunk()?;
            format!("page {} of file {}", u32::from_be_bytes(page.try_into().ok()?), u64::from_be_bytes(*file))
        }
    };
    Some(format!(
        "{what} of index {:08x} from {}",
        u128::from_be_bytes(*id) >> 96,
        quote_truncated(&anchor.key, usize::MAX)
    ))
}

fn format_range_local_key(bytes: &[u8]) -> Option<String> {
    let id = RangeId(u64::from_be_bytes(*bytes.get(1..)?.first_chunk::<8>()?));
    if bytes == local::applied_key(id) {
        return Some(format!("applied state of range {id}"));
    }
    if bytes == local::members_key(id) {
        return Some(format!("members of range {id}"));
    }
    if bytes == local::span_key(id) {
        return Some(format!("shape of range {id}"));
    }
    if bytes == local::retired_key(id) {
        return Some(format!("marker of the removed range {id}"));
    }
    if bytes == local::suspects_key(id) {
        return Some(format!("replicas that differ in range {id}"));
    }
    if bytes == local::balance_key(id) {
        return Some(format!("balance of transactions in range {id}"));
    }
    if bytes == local::expiring_key(id) {
        return Some(format!("counts of keys with an expiry in range {id}"));
    }
    if bytes == local::evictions_key(id) {
        return Some(format!("the last evictions in range {id}"));
    }
    if bytes == local::swept_key(id) {
        return Some(format!("the last sweep in range {id}"));
    }
    if bytes == local::exhausted_key(id) {
        return Some(format!("nothing to evict in range {id}"));
    }
    let db = bytes.last()?;
    if bytes == local::size_key(id, *db) {
        return Some(format!("size of db{db} in range {id}"));
    }
    if bytes == local::count_key(id, *db) {
        return Some(format!("key count of db{db} in range {id}"));
    }
    let words: Vec<u64> = bytes.get(10..)?.as_chunks::<8>().0.iter().map(|word| u64::from_be_bytes(*word)).collect();
    match words[..] {
        [node] if bytes == local::removed_key(id, node) => Some(format!("node {node:016x} was removed, in range {id}")),
        [node, incarnation, connection] if bytes == local::request_key(id, node, incarnation, connection) => {
            let start = dstore_node::start_count(incarnation);
            Some(format!("request of connection {connection} of node {node:016x} start {start} in range {id}"))
        }
        _ => None,
    }
}

/// Formats `bytes`, the value stored under the key `of`. User data and unknown records are truncated to `bytes_max` bytes.
pub(crate) fn format_value(of: &[u8], bytes: &Bytes, bytes_max: usize) -> String {
    if key::is_head(of) == Ok(true) {
        return match Head::decode(bytes) {
            Ok(head) => format_head_and_value(&head, bytes, bytes_max),
            Err(error) => format!("DAMAGED: {error}"),
        };
    }
    let known = match of {
        _ if system::decode_node(of).is_some() => NodeInfo::of(bytes).map(|info| format_node_info(&info)),
        _ if local::is_span(of) => LocalDescriptor::decode(bytes).map(|found| format_descriptor(&found)),
        [1, id @ .., field] if id.len() == 8 => match field {
            1 => AppliedState::decode(Some(bytes))
                .ok()
                .map(|applied| format!("{}, {}", applied.position, format_timestamp(applied.stamp))),
            4 => Configuration::decode(bytes).ok().map(|found| format_raft_members(&found)),
            _ => None,
        },
        [1, ..] if of.get(9) == Some(&3) => local::decode_count(bytes).map(|count| count.to_string()),
        _ => None,
    };
    known.unwrap_or_else(|| quote_truncated(bytes, bytes_max))
}

fn format_head_and_value(head: &Head, record: &Bytes, bytes_max: usize) -> String {
    let mut text = format!("{} version {}", head.kind.name(), head.version);
    if let Some(at) = head.expires_at_ms {
        let _ = write!(text, " expires {}", time(at));
    }
    match head.chunked {
        Some(chunks) => {
            let generation = head.generation.unwrap_or_default();
            let _ = write!(text, " {} bytes in chunks of generation {generation}", chunks.len);
        }
        None => {
            let _ = write!(text, " {}", quote_truncated(&head.value(record), bytes_max));
        }
    }
    text
}

/// Formats a node's membership record: its addresses, version and start count.
pub(crate) fn format_node_info(info: &NodeInfo) -> String {
    let address = |address: &String| if address.is_empty() { "-".to_owned() } else { address.clone() };
    let (peers, clients) = (address(&info.peer_address), address(&info.client_address));
    let removed = info.removed_at_ms.map_or(String::new(), |at| format!("  REMOVED {}", time(at)));
    format!(
        "peers {peers}  clients {clients}  version {}  start {}{removed}",
        info.version,
        dstore_node::start_count(info.incarnation)
    )
}

/// Formats a put, delete or range delete, with at most `bytes_max` bytes of its value.
pub(crate) fn format_write_op(op: &WriteOp, bytes_max: usize) -> String {
    match op {
        WriteOp::Put { key: at, value: bytes } => {
            format!("put {} = {}", format_storage_key(at), format_value(at, bytes, bytes_max))
        }
        WriteOp::Delete { key: at } => format!("delete {}", format_storage_key(at)),
        WriteOp::DeleteRange { start, end } => {
            format!("delete from {} to {}", quote_truncated(start, usize::MAX), quote_truncated(end, usize::MAX))
        }
    }
}

/// Summarizes a Raft log entry on one line.
pub(crate) fn summarize_log_entry(content: &Content) -> String {
    let name = |op: &WriteOp| match op {
        WriteOp::Put { key: at, .. } => format!("put {}", format_storage_key(at)),
        other => self::format_write_op(other, VALUE_BYTES_SHOWN_MAX),
    };
    match content {
        Content::Blank => String::new(),
        Content::Configuration(configuration) => format_raft_members(configuration),
        Content::Unreadable(why) => format!("CANNOT BE READ: {why}"),
        Content::Effects(entry) => {
            let mut names: Vec<String> = entry.ops.iter().take(OPS_SHOWN_MAX).map(name).collect();
            if entry.ops.len() > OPS_SHOWN_MAX {
                names.push(format!("and {} more", entry.ops.len() - OPS_SHOWN_MAX));
            }
            let reshaped = entry.ops.last().and_then(LocalDescriptor::from_write_op);
            names.extend(reshaped.map(|found| format!("NOW {}", format_descriptor(&found))));
            format!(
                "{}  {}",
                format_timestamp(entry.stamp),
                if names.is_empty() { "no operation".to_owned() } else { names.join(", ") }
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_is_a_time_and_a_counter() {
        assert_eq!(format_timestamp(Stamp::from_u64(Stamp::from_ms(1).as_u64() + 5)), "1970-01-01 00:00:00.001 +5");
    }

    #[test]
    fn every_key_is_named() {
        let user = key::encode(2, b"a\0b");
        assert_eq!(format_storage_key(&user), "db2 \"a\\x00b\"");
        assert_eq!(format_storage_key(&chunk::chunk_key(&user, 7, 3)), "db2 \"a\\x00b\" chunk 3 of generation 7");
        let member = collection::record_key(&user, 7, 1, b"m");
        assert_eq!(format_storage_key(&member), "db2 \"a\\x00b\" table 1 \"m\" of generation 7");
        assert_eq!(format_storage_key(&system::node_key(0xab)), "node 00000000000000ab");
        assert_eq!(format_storage_key(&system::descriptor_key(RangeId(1))), "descriptor of range 1");
        assert_eq!(format_storage_key(&local::applied_key(RangeId(1))), "applied state of range 1");
        assert_eq!(format_storage_key(&local::members_key(RangeId(0))), "members of range 0");
        assert_eq!(format_storage_key(&local::count_key(RangeId(1), 3)), "key count of db3 in range 1");
        let request = format_storage_key(&local::request_key(RangeId(1), 2, 3, 4));
        assert_eq!(request, "request of connection 4 of node 0000000000000002 start 3 in range 1");
        assert_eq!(
            format_storage_key(&local::removed_key(RangeId(1), 5)),
            "node 0000000000000005 was removed, in range 1"
        );
        let expiry = format_storage_key(&local::expiry_key(RangeId(1), 1, &user));
        assert_eq!(expiry, "expiry at 1970-01-01 00:00:00.001 of db2 \"a\\x00b\"");
        let section = index::SectionId { index: [0xab; 16], anchor: key::encode_prefix(0, b"d:").into() };
        assert_eq!(format_storage_key(&section.manifest_key()), "manifest of index abababab from \"d:\"");
        assert_eq!(format_storage_key(&section.journal_key(4)), "journal record 4 of index abababab from \"d:\"");
        assert_eq!(format_storage_key(&section.page_key(7, 2)), "page 2 of file 7 of index abababab from \"d:\"");
        for garbage in [&b""[..], b"\x01", b"\x01\0\0\0\0\0\0\0\x01", b"\x02\x01", b"\x03", b"\xff", &[1; 40]] {
            assert!(!format_storage_key(garbage).is_empty());
            let _any = format_value(garbage, &Bytes::from_static(b"garbage"), 4);
        }
    }

    #[test]
    fn a_shape_names_its_keys_and_its_phase() {
        let span = Bytes::from_static(b"\x03\0h")..Bytes::from_static(b"\x04");
        let stored = LocalDescriptor { span, generation: 7, phase: Some(SplitMergePhase::Dividing(9)) }.encode();
        let put = WriteOp::Put { key: local::span_key(RangeId(4)), value: stored };
        let text = r#"put shape of range 4 = from "\x03\x00h" to "\x04", generation 7, copies records for range 9"#;
        assert_eq!(format_write_op(&put, 0), text);
        assert_eq!(format_storage_key(&local::retired_key(RangeId(4))), "marker of the removed range 4");
    }

    #[test]
    fn values_say_what_they_are_and_are_cut_where_they_are_long() {
        let user = key::encode(0, b"k");
        let record = Head::string(9, Some(1)).encode(b"hello world");
        let text = format_value(&user, &record, 5);
        assert_eq!(text, "string version 9 expires 1970-01-01 00:00:00.001 \"hello\"... (11 bytes)");
        assert!(format_value(&user, &Bytes::from_static(b"\x01"), 5).starts_with("DAMAGED"));
        assert_eq!(format_value(&local::count_key(RangeId(1), 0), &local::encode_count(12), 5), "12");
        let alone = Configuration::new([dstore_raft::NodeId(1)], [dstore_raft::NodeId(2)]);
        let text = format_value(&local::members_key(RangeId(1)), &alone.encode(), 5);
        assert_eq!(text, "voters 0000000000000001, learners 0000000000000002");
    }
}
