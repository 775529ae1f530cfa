//! [`OperatorCalls`]: clients' requests to list, split and merge ranges, on their way to the system range's leader; and the replies to them.
//!
//! That leader also lists the ranges, because it has the result of every plan that it has reported as done. If it does not answer, this
//! node lists what it knows. Requests about replicas and nodes go to the leader that this node's own answer names.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_gateway::OperatorRequest;
use dstore_resp::Reply;
use dstore_rpc::NodeId;
use dstore_wire::SessionId;
use dstore_wire::messages::{ADMINISTER, Administer, Administered};
use dstore_wire::overview::{Cut, OVERVIEW, OverviewAsked, PlacedRange, Share};
use prost::Message as _;

use crate::output::{Caller, Output};
use crate::status::placement_text::reason_name;

/// Time for the leader's answer. It waits for nothing.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The reply to a change that no leader has answered.
pub(crate) const NO_LEADER: &str = "NOQUORUM the leader of the system range does not answer";

/// See the [module](self).
#[derive(Default)]
pub(crate) struct OperatorCalls {
    /// A session has one at a time, and each ends within [`ANSWER_WITHIN`].
    waiting: BTreeMap<u64, (SessionId, OperatorRequest)>,
    last: u64,
}

impl OperatorCalls {
    /// The call that passes a request on to `leader`.
    pub(crate) fn begin(&mut self, session: SessionId, request: OperatorRequest, leader: NodeId) -> Output {
        let (method, body) = match &request {
            OperatorRequest::List | OperatorRequest::Crossings => {
                (OVERVIEW.number, OverviewAsked { after_s: u64::MAX }.encode_to_vec())
            }
            OperatorRequest::Administer(administer) => (ADMINISTER.number, administer.encode_to_vec()),
            OperatorRequest::Reshape(reshape) => {
                let administer = Administer { reshape: Some(*reshape.clone()), ..Administer::default() };
                (ADMINISTER.number, administer.encode_to_vec())
            }
        };
        self.last += 1;
        self.waiting.insert(self.last, (session, request));
        let token = Caller::Operator(self.last).token();
        Output::Call { to: leader, token, method, body: body.into(), timeout: ANSWER_WITHIN }
    }

    /// The request of a call that has ended.
    pub(crate) fn end(&mut self, call: u64) -> Option<(SessionId, OperatorRequest)> {
        self.waiting.remove(&call)
    }
}

/// The reply to a change. `plan` is the one that the client has named.
pub(crate) fn progress(answer: Administered, plan: u64) -> Reply {
    if answer.pending || !answer.peer_address.is_empty() {
        Reply::Integer(answer.plan.max(plan).cast_signed())
    } else if answer.error.is_empty() {
        Reply::Bulk(answer.done.into())
    } else {
        Reply::error(format!("ERR {}", answer.error))
    }
}

/// The reply to KV.CLUSTER. Without an answer from the responsible node, the client asks again.
pub(crate) fn relayed(answer: Option<Administered>) -> Reply {
    let Some(answer) = answer.filter(|answer| answer.peer_address.is_empty()) else {
        return Reply::error("NOQUORUM the range's leader does not answer");
    };
    let encoded = Reply::Bulk(answer.encode_to_vec().into());
    if answer.pending || !answer.error.is_empty() { Reply::Array(vec![encoded]) } else { encoded }
}

/// A row of the list of ranges.
pub(crate) fn row(placed: &PlacedRange) -> Vec<Reply> {
    let number = |number: u64| Reply::Integer(number.cast_signed());
    let node = |node: &u64| Reply::Bulk(format!("{node:016x}").into());
    let nodes = |nodes: &[u64]| Reply::Array(nodes.iter().map(node).collect());
    let bound = |Cut { db, name }| [number(db.into()), Reply::Bulk(name)];
    let Share { start, end, keys, bytes } = placed.share.clone();
    let mut row = vec![number(placed.range)];
    row.extend(bound(start.unwrap_or_default()));
    row.extend(end.map_or([Reply::Null, Reply::Null], bound));
    row.extend([
        number(bytes.unwrap_or(0)),
        number(keys),
        if placed.leader == 0 { Reply::Null } else { node(&placed.leader) },
        nodes(&placed.members()),
        Reply::Bulk(placed.state.clone().into()),
    ]);
    let to = placed.destination();
    row.extend([
        nodes(&placed.learners),
        nodes(&to.map_or_else(|| placed.members(), |to| [&to.voters[..], &to.learners].concat())),
        to.map_or(Reply::Null, |to| Reply::bulk_static(reason_name(to.reason()))),
        number(placed.reads),
        number(placed.writes),
    ]);
    row
}
