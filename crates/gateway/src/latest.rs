//! `XREAD BLOCK ms STREAMS key $`: waits for entries after the request's arrival.
//!
//! A blocked request may be resent to another leader, where `$` would mean a later entry. So the gateway first asks for
//! the last ids, and replaces `$` with them.
//!
//! ```text
//!  XREAD BLOCK 0 STREAMS key $ ── KV.LASTID key ──> 7-0 ──> XREAD BLOCK 0 STREAMS key 7-0 ──> waits
//! ```

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Decoded, ProtocolVersion, Reply, ReplyDecoder, ReplyLimits, encode};
use dstore_wire::{Command, Done, Item, Work};

/// Replaces a request by the lookup of the last ids that it needs. Returns the request.
pub(crate) fn ask_first(items: &mut [Item]) -> Option<Item> {
    let [item] = items else { return None };
    let Work::One(command) = &item.work else { return None };
    let args = dstore_kv::last_ids_wanted(command.spec, &command.args)?;
    let question = Command { spec: CommandSpec::of(CommandId::KvLastId), args, db: command.db, user: None };
    let (version, arrived) = (item.version, item.arrived);
    Some(std::mem::replace(item, Item { work: Work::One(question), version, arrived }))
}

/// The ids from the range; none if it returned an error.
pub(crate) fn ids_of(outcome: &Done) -> Option<Vec<Bytes>> {
    let Done::Reply(reply) = outcome else { return None };
    // It may be encoded already, in one piece or in several.
    let mut bytes = Vec::new();
    encode(reply, ProtocolVersion::Resp2, &mut bytes);
    let decoded = ReplyDecoder::new(ReplyLimits::default()).decode(&bytes);
    let Ok(Decoded::Message(Reply::Array(ids), _)) = decoded else { return None };
    ids.into_iter().map(|id| if let Reply::Bulk(id) = id { Some(id) } else { None }).collect()
}
