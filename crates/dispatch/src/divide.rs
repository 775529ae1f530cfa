//! Splits a multi-key read, such as MGET, into one command for each range, and merges the replies by the policy in the
//! command table.

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply, parse_i64};
use dstore_wire::{Command, Item, Work};

use dstore_transaction::messages::read::Read;

/// How the per-range replies of a command are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyMerge {
    /// All keys are in one range, whose reply is used unchanged.
    Whole,
    /// Each range replies with one element per key, as for MGET. The merged reply lists the elements in argument order.
    ByKey,
    /// Each range replies with a number, as for EXISTS. The merged reply is their sum.
    Sum,
}

/// A read command reduced to its keys in one range.
#[derive(Debug)]
pub(crate) struct RangeRead {
    /// The index that the `locate` callback of `split_read_by_range` returned for this range.
    pub(crate) range: usize,
    pub(crate) read: Read,
}

/// A multi-key read, split into one command for each range.
#[derive(Debug)]
pub(crate) struct DividedCommand {
    pub(crate) merge: ReplyMerge,
    pub(crate) shares: Vec<RangeRead>,
    /// For [`ReplyMerge::ByKey`]: each key's position in `shares`, in argument order.
    pub(crate) order: Vec<usize>,
}

/// Splits a read command by range. None if the command cannot be split, or `locate` knows no range for one of its keys.
pub(crate) fn split_read_by_range(item: &Item, locate: impl Fn(&[u8]) -> Option<usize>) -> Option<DividedCommand> {
    let Work::One(command) = &item.work else { return None };
    if !command.names_all_keys() || command.user.is_some() {
        return None;
    }
    let share = |range, args, wants_elements| {
        let (db, is_resp3) = (command.db.into(), item.version == ProtocolVersion::Resp3);
        RangeRead { range, read: Read { args, db, is_resp3, no_touch: item.no_touch, wants_elements } }
    };
    let mut ranges = command.data_keys().map(|key| locate(&key));
    let first = ranges.next()??;
    if ranges.all(|range| range == Some(first)) {
        let shares = vec![share(first, command.args.clone(), false)];
        return Some(DividedCommand { merge: ReplyMerge::Whole, shares, order: Vec::new() });
    }
    let (merge, mut shares, mut order) =
        (reply_merge_strategy(command)?, Vec::<RangeRead>::new(), Vec::with_capacity(command.args.len()));
    for (name, key) in command.keys().zip(command.data_keys()) {
        let range = locate(&key)?;
        let at = shares.iter().position(|share| share.range == range).unwrap_or_else(|| {
            shares.push(share(range, vec![command.args[0].clone()], merge == ReplyMerge::ByKey));
            shares.len() - 1
        });
        shares[at].read.args.push(name.clone());
        order.push(at);
    }
    Some(DividedCommand { merge, shares, order })
}

/// Returns how to combine the replies when a command such as MGET or EXISTS is split into one command per range. Returns `None` if the
/// command cannot be split.
fn reply_merge_strategy(command: &Command) -> Option<ReplyMerge> {
    let tip = |prefix| command.spec.tips.iter().find_map(|tip| tip.strip_prefix(prefix));
    let has_only_keys = command.keys().count() + 1 == command.args.len();
    match (tip("request_policy:"), tip("response_policy:")) {
        (Some("multi_shard"), None) if has_only_keys => Some(ReplyMerge::ByKey),
        (Some("multi_shard"), Some("agg_sum")) if has_only_keys => Some(ReplyMerge::Sum),
        _ => None,
    }
}

/// Combines the RESP-encoded replies of several ranges into one reply for the client. Returns `None` if a reply is incomplete or has an
/// unexpected type.
pub(crate) fn merge_replies(merge: ReplyMerge, order: &[usize], shares: &[&[Bytes]]) -> Option<Reply> {
    match merge {
        ReplyMerge::Whole => shares.first()?.first().cloned().map(Reply::Encoded),
        ReplyMerge::Sum => {
            let number = |pieces: &&[Bytes]| parse_i64(pieces.first()?.strip_prefix(b":")?.strip_suffix(b"\r\n")?);
            shares.iter().try_fold(0_i64, |sum, pieces| sum.checked_add(number(pieces)?)).map(Reply::Integer)
        }
        ReplyMerge::ByKey => {
            let mut out = format!("*{}\r\n", order.len()).into_bytes();
            out.reserve(shares.iter().copied().flatten().map(Bytes::len).sum());
            let mut left = Vec::from_iter(shares.iter().map(|pieces| pieces.iter()));
            for share in order {
                out.extend_from_slice(left[*share].next()?);
            }
            Some(Reply::Encoded(out.into()))
        }
    }
}
