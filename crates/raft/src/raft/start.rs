//! The start of a node from its durable state.

use dstore_numbers::SplitMix64;

use super::{Outbox, Raft};
use crate::config::Config;
use crate::configuration::{Configuration, History};
use crate::log::{Gap, Log};
use crate::message::Handover;
use crate::reads::Reads;
use crate::ready::{Leadership, Role, StartError};
use crate::rounds::Rounds;
use crate::storage::LogStorage;
use crate::types::{EntryId, EntryKind, HardState, LogIndex, NodeId, Term, Time};

/// The durable state that a node starts from; empty for a new node.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The last hard state written.
    pub hard_state: HardState,
    /// The last entry included in the surviving applied state; (0, 0) if there is none.
    pub applied: EntryId,
    /// The configuration in force at that entry; empty for a node that is to join a group.
    pub configuration: Configuration,
}

impl Restored {
    /// The initial state of every founding member: a state that has already applied one entry, (1, 1), which was never
    /// in a log. Since no log begins before it, a later member first gets a snapshot, and with it the configuration,
    /// which is not in the log.
    pub fn bootstrap(configuration: Configuration) -> Restored {
        let applied = EntryId::new(Term(1), LogIndex(1));
        Restored { hard_state: HardState::default(), applied, configuration }
    }
}

impl<S: LogStorage> Raft<S> {
    /// Creates a node at its first or a later start.
    ///
    /// `seed` determines election timeouts and distinguishes the read requests of this start from those of earlier
    /// ones. Never use the same seed twice for a node.
    pub fn new(
        id: NodeId,
        config: Config,
        restored: Restored,
        storage: S,
        now: Time,
        seed: u64,
    ) -> Result<Raft<S>, StartError> {
        config.check()?;
        let Restored { hard_state, applied, configuration } = restored;
        let base = storage.base();
        let log = Log::new(storage, applied).map_err(|Gap| StartError::Gap { base, applied })?;
        let configurations = read_configurations(&log, applied.index, configuration)?;
        // Entries may have been applied in a term whose hard state is not durable. No vote was given in that term,
        // since votes are sent only when durable.
        let mut hard = hard_state;
        let seen = applied.term.max(log.last().term);
        if seen > hard.term {
            hard = HardState { term: seen, vote: None };
        }
        // A node that never stored a term has promised nothing: it sends no answers before its term is durable.
        let fresh = hard_state == HardState::default();
        // The same holds for a node that is the only voter according to its log and has voted for no other node:
        // another leader of its term would have needed its vote.
        let own_vote = hard_state.vote.is_none_or(|vote| vote == id);
        let alone = own_vote && configurations.since(log.commit()).all(|c| c.members() == [id]);
        let grace_until = if fresh || alone { now } else { now + config.lease };
        let mut random = SplitMix64::new(seed);
        let reads = Reads::new(random.next_u64());
        let mut raft = Raft {
            id,
            random,
            now,
            hard,
            hard_handed: hard_state,
            hard_number: 0,
            role: Role::Follower,
            leader: None,
            leader_lost: false,
            heard_at: None,
            heard_round: Handover { term: Term(0), round: 0 },
            grace_until,
            timeout_nanos: 0,
            deadline: now,
            abstains: false,
            hesitates: false,
            left_to_others: 0,
            votes: Vec::new(),
            handover: None,
            verified: log.commit(),
            log,
            configurations,
            installing: None,
            peers: Vec::new(),
            rounds: Rounds::default(),
            term_start: LogIndex::ZERO,
            uncommitted_bytes: 0,
            transfer: None,
            retiring: false,
            reads,
            out: Outbox::new(Leadership { term: hard.term, role: Role::Follower, leader: None }),
            config,
        };
        raft.reset_election_deadline();
        Ok(raft)
    }
}

/// Reads all configurations in the log after the applied entry.
fn read_configurations<S: LogStorage>(
    log: &Log<S>,
    applied: LogIndex,
    first: Configuration,
) -> Result<History, StartError> {
    const READ_BYTES: u64 = 4 << 20;
    let mut history = History::new(applied, first);
    let (mut at, last) = (applied.next(), log.last_index());
    while at <= last {
        for e in log.read(at, last, READ_BYTES)? {
            at = e.index.next();
            if e.kind == EntryKind::Config {
                let c = Configuration::decode(&e.data)
                    .map_err(|error| StartError::BadConfiguration { index: e.index, error })?;
                history.push(e.index, c);
            }
        }
    }
    Ok(history)
}
