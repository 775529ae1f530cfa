/* Progress through unreplicated locks: two transactions over two ranges with one key each. read.pml checks that unreplicated locks are safe.
 *
 * Every evaluation chooses anew what it reads and writes, as a script may. A part that no unreplicated lock covers may always be refused.
 * Validate is treated as a Prepare that only reads. Up to FAULTS times, an unreplicated lock vanishes, or a repeated request is granted
 * as a stray lock. Only stray locks time out, so no timeout can hide a deadlock.
 */
#include "common.pml"

mtype = {
  waits_out_of_order, holds_kept_after_conflict, keys_not_united, draft_before_floor, holder_yields_to_waiters,
  prepare_passes_waiters, prepare_passes_hold, grant_passes_waiters, stray_hold_stays, unused_hold_stays
};

#define FAULTS 1

/* The first conflict names a key. Each later one follows a fault, adds a key, or turns a read into a write. */
#define CONFLICTS_MAX (4 + faults)

bool no_deadlock = true, attempts_bounded = true, no_overtaking = true, nothing_left = true;

/* Modes of access. */
#define NONE 0
#define READ 1
#define WRITE 2
#define CONFLICT(a, b) ((a) + (b) > WRITE)

/* A coordinator. */
#define ASKING 0
#define VOTING 1
#define REFUSED 2
#define DONE 3

typedef Part {
  unsigned wanted : 2;    /* the union of all evaluations */
  unsigned unsent : 2;    /* message: a Prepare on its way */
  unsigned waiting : 2;
  unsigned held : 2;
  unsigned locked : 2;    /* by Prepared */
  bit behind;             /* waits behind the other transaction */
  bit granted             /* as far as the coordinator knows */
};
Part part[4];
byte phase[2], conflicts[2], stray[2], faults;
hidden byte i;

/* Part p belongs to transaction T(p) and range R(p). */
#define T(p) ((p) / 2)
#define R(p) ((p) % 2)
#define SIBLING(p) ((p) ^ 1)
#define RIVAL(p) ((p) ^ 2)
#define EITHER(p, field) (part[p].field || part[SIBLING(p)].field)

#define LACKS(p) (part[p].wanted && !part[p].granted)
#define IN_ORDER(p) (R(p) == 0 || !LACKS(SIBLING(p)) || PLANTED(waits_out_of_order))
#define MEETS(p, mode, field) CONFLICT(mode, part[RIVAL(p)].field)
#define FREE(p, mode) (!MEETS(p, mode, locked) && !CONFLICT(mode, stray[R(p)]))
#define QUEUED(p) (part[p].behind && MEETS(p, part[p].waiting, waiting))
#define GRANTABLE(p) (FREE(p, part[p].waiting) && !MEETS(p, part[p].waiting, held) && (!QUEUED(p) || PLANTED(grant_passes_waiters)))
#define PASSES_WAITERS(p) (part[p].held && !PLANTED(holder_yields_to_waiters) || PLANTED(prepare_passes_waiters))
#define ACCEPTABLE(p) (FREE(p, part[p].unsent) && (!MEETS(p, part[p].unsent, held) || PLANTED(prepare_passes_hold)) && \
  (!MEETS(p, part[p].unsent, waiting) || PASSES_WAITERS(p)))
#define COVERED(p) (part[p].held >= part[p].unsent && !PLANTED(draft_before_floor))
#define DECIDED(p) ((phase[T(p)] == VOTING || phase[T(p)] == REFUSED) && !EITHER(p, unsent))
#define UNUSED(p) (!part[p].held && !part[p].locked)

inline grant(p) {
  CHECK(no_overtaking, !QUEUED(p));
  part[p].held = part[p].waiting;
  part[p].granted = 1;
  part[p].waiting = NONE;
  part[p].behind = 0;
  part[RIVAL(p)].behind = 0
}

inline draft(p) {
  if
  :: part[p].unsent = READ
  :: part[p].unsent = WRITE
  :: part[p].unsent = NONE; TRY(!PLANTED(unused_hold_stays) -> part[p].held = NONE) /* no Prepare will end this unreplicated lock */
  fi;
  TRY(part[p].unsent > part[p].wanted || PLANTED(keys_not_united) -> part[p].wanted = part[p].unsent);
  part[p].granted = 0
}

inline accept(p) {
  CHECK(no_overtaking, !MEETS(p, part[p].unsent, held) && (part[p].held || !MEETS(p, part[p].unsent, waiting)));
  part[p].locked = part[p].unsent;
  part[p].unsent = NONE;
  part[p].held = NONE
}

inline refuse(p) {
  phase[T(p)] = REFUSED;
  part[p].unsent = NONE;
  TRY(!PLANTED(holds_kept_after_conflict) -> part[p].held = NONE)
}

inline end_attempt(t) {
  if
  :: phase[t] == REFUSED -> phase[t] = ASKING; conflicts[t]++; CHECK(attempts_bounded, conflicts[t] <= CONFLICTS_MAX)
  :: else -> phase[t] = DONE; conflicts[t] = 0; part[2 * t].wanted = NONE; part[2 * t + 1].wanted = NONE
  fi
}

inline check_end() {
  CHECK(no_deadlock, phase[0] == DONE && phase[1] == DONE);
  for (i : 0 .. 3) { CHECK(nothing_left, UNUSED(i) && !stray[R(i)]) }
}

#define COORDINATOR_STEPS(t) \
  :: atomic { phase[t] == ASKING && !LACKS(2 * t) && !LACKS(2 * t + 1) -> draft(2 * t); draft(2 * t + 1); phase[t] = VOTING } \
  :: d_step { DECIDED(2 * t) && !EITHER(2 * t, locked) -> end_attempt(t) }

#define PART_STEPS(p) \
  :: d_step { phase[T(p)] == ASKING && LACKS(p) && IN_ORDER(p) && !EITHER(p, waiting) -> \
       part[p].waiting = part[p].wanted; part[p].behind = (part[RIVAL(p)].waiting != NONE) } \
  :: d_step { part[p].waiting && GRANTABLE(p) -> grant(p) } \
  :: d_step { part[p].unsent && ACCEPTABLE(p) -> accept(p) } \
  :: d_step { part[p].unsent && !(ACCEPTABLE(p) && COVERED(p)) -> refuse(p) } \
  :: d_step { part[p].locked && DECIDED(p) -> part[p].locked = NONE } \
  :: d_step { faults < faults_max && part[p].held -> faults++; part[p].held = NONE } \
  :: d_step { faults < faults_max && UNUSED(p) && UNUSED(RIVAL(p)) -> faults++; stray[R(p)] = WRITE } \
  :: d_step { stray[R(p)] && !PLANTED(stray_hold_stays) -> stray[R(p)] = NONE }

active proctype cluster() {
  byte faults_max;
  select(faults_max : 0 .. FAULTS); /* a fault still to come would hide a deadlock */
  do
  COORDINATOR_STEPS(0)
  COORDINATOR_STEPS(1)
  PART_STEPS(0)
  PART_STEPS(1)
  PART_STEPS(2)
  PART_STEPS(3)
  :: timeout -> atomic { check_end(); skip }; break
  od
}
