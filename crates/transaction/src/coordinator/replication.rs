//! What the leaders on other nodes have told about their followers, for WAIT.

use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::RangeId;

use super::Coordinator;
use crate::messages::{Action, Followers, Subject};

/// All waiting clients together ask no more often than this.
const QUESTION_INTERVAL: Duration = Duration::from_millis(2);

impl Coordinator {
    /// Asks the leaders on other nodes how far their followers are.
    pub fn ask_for_followers(&mut self, now: Time) {
        if now < self.asks_from {
            return;
        }
        self.asks_from = now + QUESTION_INTERVAL;
        let post = &mut self.context.post;
        let id = post.next_id();
        let remote =
            post.replicas.iter().filter(|(_, replica)| replica.leader.is_some_and(|(node, _)| node != id.node));
        let parties: Vec<_> = remote.filter_map(|(range, _)| post.party(*range)).collect();
        parties.into_iter().for_each(|party| post.send(party, (id, 0), Action::Followers(())));
    }

    /// All later questions have a higher number than this, and no earlier one has.
    pub fn last_question(&self) -> u64 {
        self.context.post.last_id.number
    }

    /// The latest answer for a range, with the number of its question.
    pub fn followers(&self, range: RangeId) -> Option<&(u64, Followers)> {
        self.context.post.replicas.get(&range)?.followers.as_ref()
    }

    pub(super) fn note_followers(&mut self, Subject { range, id, .. }: Subject, followers: Followers) {
        let post = &mut self.context.post;
        if let Some(replica) = post.replicas.get_mut(&RangeId(range))
            && id.incarnation == post.last_id.incarnation
            && replica.followers.as_ref().is_none_or(|(question, _)| *question < id.number)
        {
            replica.followers = Some((id.number, followers));
        }
    }
}
