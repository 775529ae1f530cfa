/* Commit, recovery and forgetting of two transactions over two ranges with one key each.
 *
 * A message stays in the network. Its receiver may act on it at any time, again and again, or never: this covers delay,
 * reordering, repetition and loss. Any number of recoveries run at once. So Probe may arrive at any time, Finish(commit)
 * once all parts have said Yes to anyone, and Finish(abort) once one has said No.
 *
 * A range is its committed state, up to one uncommitted entry for each transaction, and its leader's memory.
 * An answer that waits for an entry is modelled as a repetition of the request after that entry has committed.
 *
 * Options:
 *   TRANSACTIONS  1 or 2
 *   SKEW          each transaction writes one key and only reads the other; otherwise it reads and writes both
 *   ONE_NODE      one node coordinates both, so they share a fence; transaction 1 has the higher id
 *   AHEAD         a part may name a term whose leader does not serve yet
 */
#include "common.pml"

mtype = {
  other_term_accepted, other_term_says_no, prepare_leaves_fence, probe_leaves_fence, fence_falls, repeat_is_refused,
  uncommitted_record_unseen, uncommitted_change_unseen, stale_part_accepted, no_read_locks, locks_not_rebuilt,
  yes_before_commit, earlier_term_answers, answers_before_serving, committed_says_no, one_yes_commits, silence_aborts,
  finish_ignores_id, finish_applied_again, acknowledged_before_commit, reader_passes_lock, forgotten_after_one,
  forgotten_under_coordinator, prepared_not_recovered, committed_not_recovered, committed_probes
};

#ifndef TRANSACTIONS
#define TRANSACTIONS 2
#endif
#ifndef SKEW
#define SKEW 0
#endif
#ifndef ONE_NODE
#define ONE_NODE 0
#endif
#ifndef AHEAD
#define AHEAD 0
#endif

bool atomicity = true, answer_true = true, nothing_twice = true, serializable = true, nothing_left = true;

/* Records and log entries. DELETED is an entry only: Finish(abort) or Forget. */
#define NONE 0
#define PREPARED 1
#define COMMITTED 2
#define DELETED 3

/* The term that a part names, seen from the leader. Without counters, elections need no bound. */
#define PAST 0
#define PRESENT 1
#define FUTURE 2

/* A coordinator. It is DONE when it has answered "committed" or is gone for good. */
#define IDLE 0
#define WAITING 1
#define DONE 2
#define ABORTED 3

typedef Part {
  unsigned record : 2;          /* committed state */
  unsigned entry : 2;           /* uncommitted */
  unsigned term : 2;
  unsigned seen : 2;            /* the value that the evaluation read */
  bit behind;                   /* the entry follows the other transaction's */
  bit fenced;                   /* the id is not above the fence; matters only in the named term */
  bit yes, acknowledged;        /* messages */
  bit was_prepared, discarded   /* for the properties only */
};
Part part[4];
byte coordinator[2];
bit no[2];                      /* message: some part has said No to this transaction */
byte value[2], ideal[2];        /* of each key: 0, or 1 + its last writer */
hidden byte i, j;

/* Part p belongs to transaction T(p) and range R(p). */
#define T(p) ((p) / 2)
#define R(p) ((p) % 2)
#define SIBLING(p) ((p) ^ 1)
#define RIVAL(p) ((p) ^ 2)
#define BOTH(p, field) (part[p].field && part[SIBLING(p)].field)
#define WRITES(p) (!SKEW || T(p) == R(p))
#define SENT(p) (coordinator[T(p)] != IDLE)

/* What the leader sees: the state at the end of its log. */
#define LATEST(p) (part[p].entry == NONE -> part[p].record : (part[p].entry == DELETED -> NONE : part[p].entry))
#define KNOWN(p) ((PLANTED(uncommitted_record_unseen) -> part[p].record : LATEST(p)) != NONE)
#define CHANGING(p) (part[p].entry == COMMITTED && WRITES(p) && !PLANTED(uncommitted_change_unseen))
#define CURRENT(p) (part[p].seen == value[R(p)] && !CHANGING(RIVAL(p)) || PLANTED(stale_part_accepted))
#define LOCKS(p) (LATEST(p) == PREPARED && (WRITES(p) || !PLANTED(no_read_locks)) && \
  (part[p].term != PAST || !PLANTED(locks_not_rebuilt)))
#define STOPS_READERS(p) (part[p].record == PREPARED && WRITES(p) && !PLANTED(reader_passes_lock))

#define ALL_YES(p) (BOTH(p, yes) || PLANTED(one_yes_commits) && part[p].yes)
#define MAY_FORGET(p) ((BOTH(p, acknowledged) || PLANTED(forgotten_after_one) && part[p].acknowledged) && \
  (coordinator[T(p)] == DONE || PLANTED(forgotten_under_coordinator)))
#define TAKES_PREPARE(p) (SENT(p) && (part[p].term == PRESENT || PLANTED(other_term_accepted)))

inline append(p, kind) {
  part[p].entry = kind;
  part[p].behind = (part[RIVAL(p)].entry != NONE)
}

inline raise_fence(p) {
  part[p].fenced = (part[p].term == PRESENT);
  if
  :: ONE_NODE && T(p) == 1 -> part[RIVAL(p)].fenced = (part[RIVAL(p)].term == PRESENT)
  :: ONE_NODE && T(p) == 0 && PLANTED(fence_falls) -> part[RIVAL(p)].fenced = 0
  :: else -> skip
  fi
}

inline vote(p) {
  if
  :: part[p].entry != NONE && !PLANTED(yes_before_commit) -> skip
  :: else ->
    if
    :: LATEST(p) == NONE || LATEST(p) == COMMITTED && PLANTED(committed_says_no) -> no[T(p)] = 1
    :: else -> part[p].yes = 1
    fi
  fi
}

/* `willing` is false for any other cause of a No: short history, unreplicated locks, waiters, moved keys, a third transaction.
 * Such a No, delayed, also stands for that of a deposed leader of the named term. */
inline prepare(p, willing) {
  if
  :: KNOWN(p) && !PLANTED(repeat_is_refused) -> vote(p)
  :: !KNOWN(p) && willing && !part[p].fenced && CURRENT(p) && !LOCKS(RIVAL(p)) -> append(p, PREPARED)
  :: else -> no[T(p)] = 1
  fi;
  TRY(!PLANTED(prepare_leaves_fence) -> raise_fence(p))
}

inline probe(p) {
  TRY(!PLANTED(probe_leaves_fence) -> raise_fence(p));
  vote(p)
}

inline finish_commit(p) {
  raise_fence(p);
  TRY(LATEST(p) == PREPARED || LATEST(p) == COMMITTED && PLANTED(finish_applied_again) -> append(p, COMMITTED));
  TRY(part[p].entry == NONE || PLANTED(acknowledged_before_commit) -> part[p].acknowledged = 1)
}

inline finish_abort(p) {
  raise_fence(p);
  TRY(part[p].record == PREPARED && part[p].entry == NONE -> append(p, DELETED));
  TRY(PLANTED(finish_ignores_id) && part[RIVAL(p)].record == PREPARED -> append(RIVAL(p), DELETED))
}

inline forget(p) {
  TRY(LATEST(p) == COMMITTED -> append(p, DELETED))
}

/* The ideal store runs a transaction at the moment when its last Prepared commits. */
inline run_ideally(p) {
  CHECK(serializable, part[p].seen == ideal[R(p)]);
  part[p].seen = 0;
  TRY(WRITES(p) -> ideal[R(p)] = 1 + T(p))
}

inline commit_entry(p) {
  if
  :: part[p].entry == PREPARED ->
    CHECK(nothing_twice, !part[p].was_prepared);
    part[p].was_prepared = 1;
    TRY(BOTH(p, was_prepared) -> run_ideally(p); run_ideally(SIBLING(p)))
  :: part[p].entry == COMMITTED ->
    CHECK(atomicity, BOTH(p, was_prepared));
    CHECK(nothing_twice, part[p].record != COMMITTED);
    TRY(WRITES(p) -> value[R(p)] = 1 + T(p))
  :: part[p].entry == DELETED && part[p].record == PREPARED -> part[p].discarded = 1
  :: else -> skip
  fi;
  part[p].record = LATEST(p);
  part[p].entry = NONE;
  part[RIVAL(p)].behind = 0
}

/* An entry that survives an election is one that committed just before it. */
inline next_term(p) {
  TRY(PLANTED(answers_before_serving) && part[p].entry == PREPARED -> no[T(p)] = 1; commit_entry(p));
  part[p].entry = NONE;
  part[p].behind = 0;
  part[p].fenced = 0;
  part[p].term = (part[p].term == FUTURE -> PRESENT : PAST)
}

inline draft(p) {
  if
  :: part[p].seen = value[R(p)]
  :: part[p].seen = 0 /* a stale replica */
  fi;
  if
  :: part[p].term = PRESENT
  :: AHEAD -> part[p].term = FUTURE
  fi
}

inline check_invariants() {
  for (i : 0 .. 3) {
    CHECK(atomicity, !(part[i].discarded && BOTH(i, was_prepared)));
    CHECK(answer_true, !(coordinator[T(i)] == ABORTED && BOTH(i, was_prepared)));
    /* A plain read, at the leader or at a follower that has reached its read index. */
    CHECK(serializable, STOPS_READERS(i) || STOPS_READERS(RIVAL(i)) || value[R(i)] == ideal[R(i)])
  }
}

#define AT_ALL_PARTS(p, handle) for (j : 2 * T(p) .. 2 * T(p) + 1) { handle(j); commit_entry(j) }

/* A Committed record proves the outcome. Probing would not: another part may have forgotten already. */
inline recover(p) {
  no[T(p)] = 0;
  TRY(part[p].record == PREPARED || PLANTED(committed_probes) -> AT_ALL_PARTS(p, probe));
  if
  :: no[T(p)] -> AT_ALL_PARTS(p, finish_abort)
  :: else -> AT_ALL_PARTS(p, finish_commit); AT_ALL_PARTS(p, forget)
  fi
}

/* The coordinators are gone, new leaders serve, and faults end. */
inline recover_everything() {
  for (i : 0 .. 3) { next_term(i) };
  for (i : 0 .. 3) {
    TRY(part[i].record == PREPARED && !PLANTED(prepared_not_recovered) ||
        part[i].record == COMMITTED && !PLANTED(committed_not_recovered) -> recover(i))
  };
  for (i : 0 .. 3) { CHECK(nothing_left, part[i].record == NONE) }
}

#define COORDINATOR_STEPS(t) \
  :: atomic { coordinator[t] == IDLE && t < TRANSACTIONS && (t == 0 || SENT(0)) -> \
       draft(2 * t); draft(2 * t + 1); coordinator[t] = WAITING } \
  :: d_step { coordinator[t] == WAITING && ALL_YES(2 * t) -> CHECK(answer_true, BOTH(2 * t, was_prepared)); coordinator[t] = DONE } \
  :: d_step { coordinator[t] == WAITING && (no[t] || PLANTED(silence_aborts)) -> coordinator[t] = ABORTED }

/* A coordinator's death needs no step: it only allows Forget, as the answer "committed" does. */
#define PART_STEPS(p) \
  :: d_step { TAKES_PREPARE(p) -> prepare(p, true) } \
  :: d_step { TAKES_PREPARE(p) -> prepare(p, false) } \
  :: d_step { SENT(p) && part[p].term != PRESENT && PLANTED(other_term_says_no) -> no[T(p)] = 1 } \
  :: d_step { SENT(p) && (part[p].term != FUTURE || PLANTED(earlier_term_answers)) -> probe(p) } \
  :: d_step { ALL_YES(p) -> finish_commit(p) } \
  :: d_step { no[T(p)] -> finish_abort(p) } \
  :: d_step { MAY_FORGET(p) -> forget(p) } \
  :: d_step { part[p].entry != NONE && !part[p].behind -> commit_entry(p) }

active proctype cluster() {
  do
  :: d_step { check_invariants(); skip }
  :: d_step { recover_everything(); check_invariants(); skip }; goto recovered
  COORDINATOR_STEPS(0)
  COORDINATOR_STEPS(1)
  PART_STEPS(0)
  PART_STEPS(1)
  PART_STEPS(2)
  PART_STEPS(3)
  :: d_step { next_term(0); next_term(2) }
  :: d_step { next_term(1); next_term(3) }
  od;
recovered:
  skip
}
