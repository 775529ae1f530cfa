/* One transaction while LEFT splits off RIGHT, and then absorbs it again unless one of them declines.
 *
 * The transaction writes the key that moves, and a key that stays in LEFT or in OTHER. Its evaluation may use any earlier owner.
 * Messages, recoveries and elections are as in commit.pml. A step names a range, and never follows a key.
 *
 * A range has up to two uncommitted entries: one for the record, and one for the shape behind it. A leader reads its neighbour
 * and the descriptors from replicas that may lag, so it may act on anything that was ever committed there.
 */
#include "common.pml"

mtype = {
  split_passes_prepared, split_without_pause, span_unchecked, resume_drops_fence, seal_passes_committed,
  seal_passes_uncommitted, new_leader_ignores_seal, absorbed_before_ready, ready_range_declines, declined_stays_sealed,
  new_child_is_gone, sealed_is_gone, gone_says_yes, gone_is_silent
};

bool atomicity = true, answer_true = true, nothing_twice = true, nothing_left = true, one_owner = true, locks_at_owner = true;

#define LEFT 0
#define RIGHT 1
#define OTHER 2

/* Records. */
#define NONE 0
#define PREPARED 1
#define COMMITTED 2

/* Shapes.  LEFT:  WHOLE -> DIVIDED -> ABSORBED or DECLINED
 *          RIGHT: UNBORN -> WHOLE -> SEALED -> READY, and from the last three to DECLINED */
#define UNBORN 0
#define WHOLE 1
#define DIVIDED 2
#define ABSORBED 3
#define SEALED 4
#define READY 5
#define DECLINED 6

/* The coordinator. It is DONE when it has answered "committed" or is gone for good. */
#define IDLE 0
#define WAITING 1
#define DONE 2
#define ABORTED 3

typedef Range {
  byte record, shape;           /* committed */
  byte last_record, last_shape; /* at the end of the leader's log */
  bit paused, fenced;           /* the leader's memory */
  bit has_part, in_term;        /* the transaction names this range, and its present term */
  bit yes, acknowledged;        /* messages */
  bit was_prepared, discarded   /* for the properties only */
};
Range range[3];
byte coordinator;
byte moving, staying;           /* the ranges that the evaluation chose for its keys; they may be the same */
bit no;                         /* message: some part has said No */
bit was_sealed, was_ready;      /* what a replica of RIGHT may show */
hidden byte i, j;

#define ALL(field) (range[moving].field && range[staying].field)
#define IS_SEALED(r) (range[r].shape == SEALED || range[r].shape == READY)
#define RECORD_SETTLED(r) (range[r].record == range[r].last_record)
#define AT(r, phase) (range[r].shape == phase && range[r].last_shape == phase)

/* Whether the span has the key that moves. RIGHT keeps its span when it is absorbed, and its leader may live on. */
#define SPANS(r) (r == RIGHT -> range[r].shape != UNBORN : range[r].shape == WHOLE || range[r].shape == ABSORBED)
#define OWNER (SPANS(LEFT) -> LEFT : RIGHT)
#define TAKES_STEP(r) (range[r].has_part && !range[r].paused)

/* Whether some node's descriptors may show the range as gone. */
#define GONE(r) (r == RIGHT && range[r].has_part && !PLANTED(gone_is_silent) && \
  (range[LEFT].shape == ABSORBED || PLANTED(new_child_is_gone) || PLANTED(sealed_is_gone) && IS_SEALED(r)))

inline probe(r) {
  range[r].fenced = range[r].in_term;
  if
  :: RECORD_SETTLED(r) && range[r].record == NONE -> no = 1
  :: RECORD_SETTLED(r) && range[r].record != NONE -> range[r].yes = 1
  :: else -> skip
  fi
}

/* `willing` is false for any other cause of a No, such as a range that drains. */
inline prepare(r, willing) {
  if
  :: range[r].last_record != NONE -> probe(r)
  :: range[r].last_record == NONE && willing && !range[r].fenced && (r != moving || SPANS(r) || PLANTED(span_unchecked)) ->
    range[r].last_record = PREPARED
  :: else -> no = 1
  fi;
  range[r].fenced = 1
}

inline finish_commit(r) {
  range[r].fenced = range[r].in_term;
  TRY(range[r].last_record == PREPARED -> range[r].last_record = COMMITTED);
  TRY(RECORD_SETTLED(r) -> range[r].acknowledged = 1)
}

inline finish_abort(r) {
  range[r].fenced = range[r].in_term;
  TRY(RECORD_SETTLED(r) && range[r].record == PREPARED -> range[r].last_record = NONE)
}

inline forget(r) {
  TRY(range[r].last_record == COMMITTED -> range[r].last_record = NONE)
}

/* The sender's own node answers for a range that is gone. Its answers to the other steps change nothing here. */
inline probe_gone(r) {
  if
  :: PLANTED(gone_says_yes) -> range[r].yes = 1
  :: else -> no = 1
  fi
}

inline commit_record(r) {
  if
  :: range[r].record == NONE && range[r].last_record != NONE ->
    CHECK(nothing_twice, !range[r].was_prepared);
    range[r].was_prepared = 1
  :: range[r].record == PREPARED && range[r].last_record == NONE -> range[r].discarded = 1
  :: else -> skip
  fi;
  range[r].record = range[r].last_record
}

/* A paused leader then starts anew in the same term. The child begins without records and fences. */
inline commit_log(r) {
  commit_record(r);
  TRY(range[r].shape == WHOLE && range[r].last_shape == DIVIDED -> range[RIGHT].shape = WHOLE; range[RIGHT].last_shape = WHOLE);
  range[r].shape = range[r].last_shape;
  was_sealed = was_sealed || IS_SEALED(r);
  was_ready = was_ready || range[r].shape == READY;
  TRY(range[r].paused && PLANTED(resume_drops_fence) -> range[r].fenced = 0);
  range[r].paused = IS_SEALED(r)
}

inline elect(r) {
  range[r].last_record = range[r].record;
  range[r].last_shape = range[r].shape;
  range[r].paused = IS_SEALED(r) && !PLANTED(new_leader_ignores_seal);
  range[r].fenced = 0;
  range[r].in_term = 0
}

/* The steps of the two plans. A Committed record does not delay a split: it stays in LEFT. */
#define DIVIDE AT(LEFT, WHOLE) && (moving != LEFT || range[LEFT].last_record != PREPARED || PLANTED(split_passes_prepared)) -> \
  range[LEFT].paused = !PLANTED(split_without_pause); range[LEFT].last_shape = DIVIDED
#define SEAL AT(RIGHT, WHOLE) && (range[RIGHT].last_record == NONE || \
    PLANTED(seal_passes_committed) && range[RIGHT].last_record == COMMITTED || \
    PLANTED(seal_passes_uncommitted) && range[RIGHT].record == NONE) -> \
  range[RIGHT].paused = 1; range[RIGHT].last_shape = SEALED
#define BECOME_READY AT(RIGHT, SEALED) -> range[RIGHT].last_shape = READY
#define ABSORB AT(LEFT, DIVIDED) && (was_ready || PLANTED(absorbed_before_ready) && was_sealed) -> \
  range[LEFT].paused = 1; range[LEFT].last_shape = ABSORBED
#define LEFT_DECLINES AT(LEFT, DIVIDED) -> range[LEFT].last_shape = DECLINED
#define RIGHT_DECLINES AT(RIGHT, WHOLE) || AT(RIGHT, SEALED) || AT(RIGHT, READY) && \
    (range[LEFT].shape == DECLINED && !PLANTED(declined_stays_sealed) || PLANTED(ready_range_declines)) -> \
  range[RIGHT].last_shape = DECLINED

inline draft() {
  if
  :: moving = LEFT
  :: range[RIGHT].shape != UNBORN -> moving = RIGHT
  fi;
  if
  :: staying = LEFT
  :: staying = OTHER
  fi;
  range[moving].has_part = 1; range[moving].in_term = 1;
  range[staying].has_part = 1; range[staying].in_term = 1
}

inline check_invariants() {
  for (i : LEFT .. OTHER) {
    CHECK(atomicity, (ALL(was_prepared) -> !range[i].discarded : range[i].record != COMMITTED))
  };
  CHECK(answer_true, !(coordinator == ABORTED && ALL(was_prepared)));
  CHECK(one_owner, !(SPANS(LEFT) && SPANS(RIGHT) && !range[RIGHT].paused));
  CHECK(locks_at_owner, range[moving].record != PREPARED || moving == OWNER)
}

/* The step is repeated for its answer. */
#define AT_ALL_PARTS(handle, if_gone) for (j : LEFT .. OTHER) { \
  if \
  :: GONE(j) -> if_gone \
  :: else -> TRY(TAKES_STEP(j) -> handle(j); commit_record(j); handle(j)) \
  fi }

inline recover(r) {
  no = 0;
  for (j : LEFT .. OTHER) { range[j].yes = 0; range[j].acknowledged = 0 };
  TRY(range[r].record == PREPARED -> AT_ALL_PARTS(probe, probe_gone(j)));
  TRY(no -> AT_ALL_PARTS(finish_abort, skip));
  TRY(ALL(yes) || range[r].record == COMMITTED -> AT_ALL_PARTS(finish_commit, range[j].acknowledged = 1));
  TRY(ALL(acknowledged) -> AT_ALL_PARTS(forget, skip))
}

/* The coordinator is gone, new leaders serve, and faults end. */
inline recover_everything() {
  for (i : LEFT .. OTHER) { elect(i) };
  TRY(ABSORB; commit_log(LEFT));
  TRY(RIGHT_DECLINES; commit_log(RIGHT));
  for (i : LEFT .. OTHER) { TRY(TAKES_STEP(i) && range[i].record != NONE -> recover(i)) };
  for (i : LEFT .. OTHER) { CHECK(nothing_left, range[i].record == NONE) };
  CHECK(nothing_left, !range[OWNER].paused)
}

#define RANGE_STEPS(r) \
  :: d_step { TAKES_STEP(r) && range[r].in_term -> prepare(r, true) } \
  :: d_step { TAKES_STEP(r) && range[r].in_term -> prepare(r, false) } \
  :: d_step { TAKES_STEP(r) -> probe(r) } \
  :: d_step { TAKES_STEP(r) && ALL(yes) -> finish_commit(r) } \
  :: d_step { TAKES_STEP(r) && no -> finish_abort(r) } \
  :: d_step { TAKES_STEP(r) && ALL(acknowledged) && coordinator == DONE -> forget(r) } \
  :: d_step { !RECORD_SETTLED(r) -> commit_record(r) } \
  :: d_step { range[r].shape != range[r].last_shape -> commit_log(r) } \
  :: d_step { elect(r) }

active proctype cluster() {
  d_step { range[LEFT].shape = WHOLE; range[LEFT].last_shape = WHOLE };
  do
  :: d_step { check_invariants(); skip }
  :: d_step { recover_everything(); check_invariants(); skip }; goto recovered
  :: atomic { coordinator == IDLE -> draft(); coordinator = WAITING }
  :: d_step { coordinator == WAITING && ALL(yes) -> CHECK(answer_true, ALL(was_prepared)); coordinator = DONE }
  :: d_step { coordinator == WAITING && no -> coordinator = ABORTED }
  :: d_step { GONE(RIGHT) -> probe_gone(RIGHT) }
  :: d_step { GONE(RIGHT) && ALL(yes) -> range[RIGHT].acknowledged = 1 }
  RANGE_STEPS(LEFT)
  RANGE_STEPS(RIGHT)
  RANGE_STEPS(OTHER)
  :: d_step { DIVIDE }
  :: d_step { SEAL }
  :: d_step { BECOME_READY }
  :: d_step { ABSORB }
  :: d_step { LEFT_DECLINES }
  :: d_step { RIGHT_DECLINES }
  od;
recovered:
  skip
}
