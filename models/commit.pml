/* Commit, recovery and forgetting of two transactions over two keys.
 *
 * Transaction t has one part for each key k. Key 0 is the anchor. Each key has a range, or both share range 0.
 *
 * A message is a bit that stays set. Its receiver may act on it at any time, again and again, or never: this covers delay,
 * reordering, repetition and loss. A bit is cleared when its receiver would ignore it for good. Elsewhere changes
 * nothing, so it is left out.
 *
 * A range is its committed state, at most one uncommitted entry, and its leader's memory.
 *
 * Options:
 *   SECOND     what transaction 1 is: Rival (another client's), Retry (the next attempt of transaction 0), Repeat
 *              (the same script, sent again to the next leader of key FIRST), or Absent
 *   SKEW       each transaction writes one key and only reads the other; otherwise it reads and writes both
 *   RESHAPE    ranges split and merge
 *   RECOVERED  how many of the transactions can meet recovery and their deadline before `recover_everything`
 */
#include "common.pml"

mtype = {
  abort_ignores_attempt, old_generation_accepted, deposed_leader_says_no, deadline_by_clock, late_no_counts,
  late_no_to_only_copy_counts, no_to_earlier_copy_counts, refusal_not_remembered, read_locks_not_logged,
  locks_not_rebuilt, forgotten_at_finish, restart_removes_outcomes, forgotten_unsettled, probe_no_not_logged,
  anchor_tells_before_logging, uncommitted_stamp_counts, late_resolve_logs_aborted, late_probe_logs_aborted,
  finish_refused_as_busy, merge_keeps_left_stamp, split_resets_stamp, wrong_range_probe_is_no,
  repeat_ignores_prepared, script_outlives_term
};
mtype = { Rival, Retry, Repeat, Absent };

#ifndef SKEW
#define SKEW 0
#endif
#ifndef RESHAPE
#define RESHAPE 0
#endif
#ifndef RECOVERED
#define RECOVERED 1
#endif
#ifndef FIRST
#define FIRST 1
#endif

bool atomicity = true, answer_true = true, nothing_twice = true, serializable = true, nothing_left = true;

/* Records and log entries. The last two are entries only. */
#define NONE 0
#define PREPARED 1
#define COMMITTED 2
#define ABORTED 3
#define FORGET 4
#define STAMP 5

/* Whether a Prepare names today's range, generation and term. Without counters, their changes need no bound. */
#define CURRENT 1
#define STALE 2

/* A coordinator. It is GONE when it has answered, given up or died. */
#define IDLE 0
#define WAITING 1
#define GONE 2

typedef Part {
  unsigned record : 2;            /* committed state */
  unsigned seen : 2;              /* the value that Prepare read */
  bit locked, refused;            /* the leader's memory */
  unsigned prepare : 2;           /* message: the last copy of Prepare */
  bit yes, no;                    /* messages: Yes to any copy, and a No that counts */
  bit commit, abort;              /* messages: Finish, or the anchor's answer to this range's Resolve */
  bit settled;                    /* message: this key's range is settled at the deadline */
  bit was_prepared;               /* for the properties only */
  bit resent, deposed_is_behind   /* for planted bugs only */
};

typedef Transaction {
  unsigned coordinator : 2;
  bit probe, probe_yes, probe_no;   /* messages from and to the anchor */
  bit told_commit, told_abort;      /* messages: answers to the coordinator's Resolve */
  bit failed;                       /* the coordinator has concluded that nothing happened */
  bit undone                        /* for the properties only: a prepared part was aborted */
};

typedef Range {
  unsigned stamp : 2;   /* of the last committed entry */
  unsigned entry : 3;   /* the uncommitted entry, and the part that it is about */
  bit entry_t, entry_k
};

Part part[4];
Transaction txn[2];
Range range[2];
bit merged = RESHAPE;
byte value[2];      /* a key's value: the set of transactions that wrote it */
byte serial[2];     /* the same in an ideal store, which runs each transaction at its commit point */
byte script_term;   /* Repeat: the term of key FIRST. The leader of term t coordinates transaction t. */
bit ended;
hidden byte i, j, et, ek, rt, rk, pass;

#define P(t, k) part[2 * (t) + (k)]
#define OWNER(k) (merged -> 0 : k)
#define R(k) range[OWNER(k)]
#define WRITES(t, k) (!SKEW || (t) != (k))
#define DEADLINE(t) ((t) + 1)
#define LATE(t, k) (R(k).stamp >= DEADLINE(t))
#define CAN_LOG(k) (R(k).entry == NONE)
#define LOGGING(t, k, kind) (R(k).entry == kind && R(k).entry_t == t && R(k).entry_k == k)
#define NO_RECORD(t, k) (P(t, k).record == NONE && !LOGGING(t, k, PREPARED))
#define WAITS(t) (txn[t].coordinator == WAITING)
#define IS_COMMITTED(t) (P(t, 0).was_prepared && P(t, 1).was_prepared)

/* The log */

inline propose(t, k, kind) {
  R(k).entry = kind; R(k).entry_t = t; R(k).entry_k = k
}

inline clear_entry(r) {
  range[r].entry = NONE; range[r].entry_t = 0; range[r].entry_k = 0
}

/* The last part is prepared. This moment lies between request and answer, so the order of these moments respects real time. */
inline commit_point(t) {
  CHECK(atomicity, !txn[t].undone);
  CHECK(answer_true, !txn[t].failed);
  CHECK(nothing_twice, SECOND == Rival || !IS_COMMITTED(1 - t));
  for (j : 0 .. 1) {
    CHECK(serializable, P(t, j).seen == serial[j]);
    TRY(WRITES(t, j) -> serial[j] = serial[j] | BIT(t))
  }
}

inline apply_prepared(t, k) {
  CHECK(nothing_twice, !P(t, k).was_prepared);
  P(t, k).record = PREPARED;
  P(t, k).locked = true;
  P(t, k).seen = value[k];
  P(t, k).yes = WAITS(t);
  P(t, k).was_prepared = true;
  TRY(IS_COMMITTED(t) -> commit_point(t))
}

inline apply_outcome(t, k, outcome) {
  if
  :: outcome == COMMITTED ->
    CHECK(atomicity, IS_COMMITTED(t));
    TRY(WRITES(t, k) -> value[k] = value[k] | BIT(t))
  :: outcome == ABORTED && P(t, k).record == PREPARED ->
    CHECK(atomicity, !IS_COMMITTED(t));
    txn[t].undone = true
  :: else -> skip
  fi;
  P(t, k).record = (PLANTED(forgotten_at_finish) && outcome == COMMITTED -> NONE : outcome);
  P(t, k).locked = false;
  P(t, k).refused = false;
  P(t, k).seen = 0;
  TRY(k == 0 -> txn[t].probe_yes = false; txn[t].probe_no = false)
}

/* A range says that it is settled as soon as it is. The answer may be used much later. */
#define OPEN(t, k) (P(t, k).record == PREPARED || merged && P(t, 1 - k).record == PREPARED)
inline report_settled() {
  for (j : 0 .. 1) {
    TRY(LATE(0, j) && !OPEN(0, j) -> P(0, j).settled = true);
    TRY(LATE(1, j) && !OPEN(0, j) && !OPEN(1, j) -> P(1, j).settled = true)
  }
}

inline commit_entry(r) {
  et = range[r].entry_t; ek = range[r].entry_k;
  if
  :: range[r].entry == STAMP -> range[r].stamp++
  :: range[r].entry == FORGET -> P(et, ek).record = NONE
  :: range[r].entry == PREPARED -> apply_prepared(et, ek)
  :: else -> apply_outcome(et, ek, range[r].entry)
  fi;
  clear_entry(r);
  report_settled()
}

/* Clocks differ without bound: each range's stamp rises on its own. */
#define raise_stamp(k, limit) \
  CAN_LOG(k) && R(k).stamp < limit -> R(k).entry = STAMP

/* The coordinator */

inline begin(t) {
  txn[t].coordinator = WAITING; P(t, 0).prepare = CURRENT; P(t, 1).prepare = CURRENT
}

/* The first key's part carries the record of a script's request: in its Prepared, and in the data after Finish. */
#define REQUEST_KNOWN (HAS(value[FIRST], 0) || P(0, FIRST).record == PREPARED && !PLANTED(repeat_ignores_prepared))
#define MAY_BEGIN(t) ( \
  SECOND == Rival || \
  SECOND == Absent && t == 0 || \
  SECOND == Retry && (t == 0 || txn[0].failed) || \
  SECOND == Repeat && t == 0 && (script_term == 0 || PLANTED(script_outlives_term)) || \
  SECOND == Repeat && t == 1 && script_term == 1 && !REQUEST_KNOWN)

/* A script's first part rests on a hold. That ends with the term, so no later leader accepts the part. */
inline send_next_copy(t, k) {
  WAITS(t) && P(t, k).prepare == STALE && !(SECOND == Repeat && k == FIRST) ->
  P(t, k).prepare = CURRENT;
  P(t, k).no = P(t, k).no && PLANTED(no_to_earlier_copy_counts);
  P(t, k).resent = PLANTED(late_no_to_only_copy_counts);
  P(t, k).deposed_is_behind = false
}

inline leave(t) {
  txn[t].coordinator = GONE; txn[t].told_commit = false; txn[t].told_abort = false;
  P(t, 0).yes = false; P(t, 0).no = false; P(t, 1).yes = false; P(t, 1).no = false
}

inline conclude_committed(t) {
  P(t, 0).yes && P(t, 1).yes || txn[t].told_commit ->
  CHECK(answer_true, IS_COMMITTED(t));
  P(t, 0).commit = true; P(t, 1).commit = true;
  leave(t)
}

inline conclude_aborted(t) {
  P(t, 0).no || P(t, 1).no || txn[t].told_abort ->
  CHECK(answer_true, !IS_COMMITTED(t));
  txn[t].failed = true;
  P(t, 0).abort = true; P(t, 1).abort = true;
  leave(t)
}

/* A leader: Prepare and Finish */

/* The two transactions conflict on both keys. The Yes is sent when the entry commits. */
inline accept_prepare(t, k) {
  P(t, k).prepare == CURRENT && P(t, k).record == NONE && !P(t, k).refused && !P(1 - t, k).locked && CAN_LOG(k) &&
  (!LATE(t, k) || PLANTED(deadline_by_clock)) ->   /* the bug: this leader's clock is behind the log */
  propose(t, k, PREPARED)
}

/* A late No proves nothing: the range may have committed and forgotten. */
#define NO_COUNTS(t, k) (!LATE(t, k) || PLANTED(late_no_counts) || PLANTED(late_no_to_only_copy_counts) && !P(t, k).resent)

/* A leader may refuse for any reason: a lock, a waiter, the deadline, load. */
inline refuse_prepare(t, k) {
  WAITS(t) && NO_COUNTS(t, k) && (P(t, k).record == ABORTED || P(t, k).prepare == CURRENT && NO_RECORD(t, k)) ->
  P(t, k).refused = (P(t, k).record == NONE && !PLANTED(refusal_not_remembered));
  P(t, k).no = true
}

/* The bug: a Prepared fills its range. */
#define HAS_ROOM(t, k) (!PLANTED(finish_refused_as_busy) || P(t, k).record != PREPARED)

#define finish_committed(t, k) \
  P(t, k).commit && P(t, k).record == PREPARED && CAN_LOG(k) && HAS_ROOM(t, k) -> propose(t, k, COMMITTED)

#define finish_aborted(t, k) \
  (P(t, k).abort || PLANTED(abort_ignores_attempt) && P(1 - t, k).abort) && CAN_LOG(k) && HAS_ROOM(t, k) && \
  (P(t, k).record == PREPARED || P(t, k).record == NONE && !LATE(t, k)) -> \
  propose(t, k, ABORTED)

/* A leader: recovery and forgetting */

inline tell_aborted(t) {
  P(t, 1).abort = true; txn[t].told_abort = WAITS(t)
}

/* The anchor answers the other range and the coordinator at once. Either answer can be lost. */
inline resolve(t) {
  if
  :: P(t, 0).record == COMMITTED -> P(t, 1).commit = true; txn[t].told_commit = WAITS(t)
  :: P(t, 0).record == ABORTED -> tell_aborted(t)
  :: P(t, 0).record == PREPARED -> txn[t].probe = true
  :: P(t, 0).record == NONE && CAN_LOG(0) && (!LATE(t, 0) || PLANTED(late_resolve_logs_aborted)) ->
    propose(t, 0, ABORTED);
    TRY(PLANTED(anchor_tells_before_logging) -> tell_aborted(t))
  :: else ->
    /* The coordinator is told Unknown, and leaves as if it had died. */
    TRY(LATE(t, 0) || PLANTED(uncommitted_stamp_counts) && R(0).entry == STAMP -> P(t, 1).abort = true)
  fi
}

inline vote(t, k, answer) {
  TRY(k != 0 && P(t, 0).record == PREPARED -> answer = true)
}

inline answer_probe(t, k) {
  if
  :: P(t, k).record == PREPARED || P(t, k).record == COMMITTED -> vote(t, k, txn[t].probe_yes)
  :: P(t, k).record == NONE && (!LATE(t, k) || PLANTED(late_probe_logs_aborted)) && !PLANTED(probe_no_not_logged) ->
    TRY(CAN_LOG(k) -> propose(t, k, ABORTED))
  :: else -> vote(t, k, txn[t].probe_no)
  fi
}

#define decide(t, answer, outcome) \
  answer && P(t, 0).record == PREPARED && CAN_LOG(0) -> propose(t, 0, outcome)

/* With two parts, the anchor and the other part each wait for the other's range to be settled. */
#define forget(t, k) \
  CAN_LOG(k) && ( \
    P(t, k).record == ABORTED && LATE(t, k) || \
    P(t, k).record == COMMITTED && LATE(t, k) && (P(t, 1 - k).settled || PLANTED(forgotten_unsettled)) || \
    P(t, k).record == COMMITTED && !WAITS(t) && PLANTED(restart_removes_outcomes)) -> \
  propose(t, k, FORGET)

/* Elections, splits and merges */

inline outdate_prepares(k) {
  for (i : 0 .. 1) { TRY(P(i, k).prepare == CURRENT -> P(i, k).prepare = STALE) }
}

inline rebuild_memory(k) {
  for (i : 0 .. 1) {
    P(i, k).refused = false;
    P(i, k).locked = (P(i, k).record == PREPARED && !PLANTED(locks_not_rebuilt) &&
                      (WRITES(i, k) || !PLANTED(read_locks_not_logged)))
  }
}

/* The uncommitted entry is lost. The deposed leader has no lease, so it answers nothing. */
inline elect(r) {
  clear_entry(r);
  for (j : 0 .. 1) { TRY(OWNER(j) == r -> outdate_prepares(j); rebuild_memory(j)) };
  TRY(SECOND == Repeat && r == OWNER(FIRST) -> script_term = 1)
}

/* The next leader commits a Prepared that the deposed one never applied. */
inline elect_and_keep_entry(r) {
  range[r].entry == PREPARED ->
  P(range[r].entry_t, range[r].entry_k).deposed_is_behind = PLANTED(deposed_leader_says_no);
  commit_entry(r);
  elect(r)
}

/* Key 1 changes its range. Its records move with it; its leader's memory does not. */
inline split_or_merge() {
  RESHAPE && CAN_LOG(0) && CAN_LOG(1) ->
  if
  :: merged -> range[1].stamp = (PLANTED(split_resets_stamp) -> 0 : range[0].stamp)
  :: else ->
    TRY(range[1].stamp > range[0].stamp && !PLANTED(merge_keeps_left_stamp) -> range[0].stamp = range[1].stamp);
    range[1].stamp = 0
  fi;
  merged = !merged;
  TRY(!PLANTED(old_generation_accepted) -> outdate_prepares(0); outdate_prepares(1));
  rebuild_memory(1);
  report_settled()
}

/* Checks that run from every reachable state */

/* A plain command that meets no write lock sees every committed transaction. */
inline read_keys() {
  for (j : 0 .. 1) {
    CHECK(serializable, value[j] == serial[j] || P(0, j).locked && WRITES(0, j) || P(1, j).locked && WRITES(1, j))
  }
}

#define IN_DOUBT(t) (P(t, 0).record == PREPARED || P(t, 1).record == PREPARED)
#define ANY(field) (part[0].field || part[1].field || part[2].field || part[3].field)
#define PASSES_MAX 8

/* The coordinators die, all messages are lost, and the faults stop. The leaders alone must free every lock without waiting
 * for a deadline, and then forget every record. */
inline recover_everything() {
  for (rt : 0 .. 1) {
    leave(rt);
    txn[rt].probe = false; txn[rt].probe_yes = false; txn[rt].probe_no = false
  };
  for (i : 0 .. 3) { part[i].prepare = NONE; part[i].commit = false; part[i].abort = false; part[i].settled = false };
  report_settled();
  pass = 0;
  do
  :: pass < PASSES_MAX && (ANY(record) || !CAN_LOG(0) || !CAN_LOG(1)) ->
    for (rt : 0 .. 1) {
      for (rk : 0 .. 1) { TRY(range[rk].entry != NONE -> commit_entry(rk)) };
      if
      :: IN_DOUBT(rt) ->
        resolve(rt);
        TRY(txn[rt].probe -> answer_probe(rt, 1));
        TRY(decide(rt, txn[rt].probe_yes, COMMITTED));
        TRY(decide(rt, txn[rt].probe_no, ABORTED));
        TRY(finish_committed(rt, 1));
        TRY(finish_aborted(rt, 1))
      :: !IN_DOUBT(0) && !IN_DOUBT(1) ->
        for (rk : 0 .. 1) { TRY(forget(rt, rk)); TRY(raise_stamp(rk, DEADLINE(1))) }
      :: else -> skip
      fi
    };
    pass++
  :: else -> break
  od;
  CHECK(nothing_left, !ANY(locked) && !ANY(record));
  CHECK(atomicity, value[0] == serial[0] && value[1] == serial[1])
}

/* The steps, in any order. A d_step must not end with a loop, hence the `skip`s. */

proctype transaction_steps(bit me) provided (!ended) {
end:
  do
  :: d_step { txn[me].coordinator == IDLE && MAY_BEGIN(me) -> begin(me) }
  :: d_step { conclude_committed(me) }
  :: d_step { conclude_aborted(me) }
  :: d_step { me < RECOVERED && WAITS(me) -> leave(me) }
  /* Resolve may arrive at any time, so a range may wrongly take the coordinator for dead. */
  :: d_step { me < RECOVERED && txn[me].coordinator != IDLE -> resolve(me) }
  :: d_step { decide(me, txn[me].probe_yes, COMMITTED) }
  :: d_step { decide(me, txn[me].probe_no, ABORTED) }
  :: d_step { PLANTED(wrong_range_probe_is_no) && txn[me].probe && !merged -> vote(me, 1, txn[me].probe_no) }
  od
}

proctype part_steps(bit me; bit key) provided (!ended) {
end:
  do
  :: d_step { accept_prepare(me, key) }
  :: d_step { refuse_prepare(me, key) }
  :: d_step { send_next_copy(me, key) }
  :: d_step { finish_committed(me, key) }
  :: d_step { finish_aborted(me, key) }
  :: d_step { txn[me].probe -> answer_probe(me, key) }
  :: d_step { forget(me, key) }
  :: d_step { P(me, key).deposed_is_behind && WAITS(me) -> P(me, key).no = true }
  od
}

proctype range_steps(bit me) provided (!ended) {
end:
  do
  :: d_step { range[me].entry != NONE -> commit_entry(me); skip }
  :: d_step { raise_stamp(me, RECOVERED) }
  :: d_step { elect(me) }
  :: d_step { elect_and_keep_entry(me) }
  od
}

proctype cluster_steps() provided (!ended) {
end:
  do
  :: d_step { split_or_merge(); skip }
  :: d_step { read_keys(); skip }
  /* This check is slow, and only one planted bug needs it. */
  :: d_step { BUG == 0 || PLANTED(finish_refused_as_busy) -> recover_everything(); ended = true }
  od
}

init {
  atomic {
    run transaction_steps(0); run part_steps(0, 0); run part_steps(0, 1);
    run transaction_steps(1); run part_steps(1, 0); run part_steps(1, 1);
    run range_steps(0); run range_steps(1); run cluster_steps()
  }
}
