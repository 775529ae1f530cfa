/* Reserving batches of one node, one after another: three of them, over two ranges with one key each.
 *
 * A batch has one member. It sends its reservations and its fetches at once, and the leaders may serve them in any order. A fetch reads
 * the applied state, which may lag. So the coordinator fetches again what is older than its grant. A value is the stamp of its change.
 *
 * Of commit.pml only the result is left: a batch commits if no leader refuses it. Its Finish or Release reaches a leader before the later
 * reservations of its node. Up to WRITES plain writes happen, and up to FAULTS reservations vanish.
 */
#include "common.pml"

mtype = { early_fetch_trusted, stale_fetch_kept, running_keys_ignored };

#define WRITES 2
#define FAULTS 1

bool serializable = true, reserved_accepted = true, no_own_conflict = true, no_deadlock = true;

/* A batch. */
#define WAITING 0
#define RESERVING 1
#define VOTING 2
#define REFUSED 3
#define DONE 4

/* A reservation, a fetch or a Prepare. */
#define NONE 0
#define SENT 1
#define ANSWERED 2

#define NOBODY 3

typedef Part {
  unsigned lock : 2;
  unsigned fetch : 2;
  unsigned prepare : 2;
  unsigned needs : 3;   /* the last change, as the grant has told it */
  unsigned seen : 3
};
typedef Range { byte latest, applied, holder = NOBODY, prepared = NOBODY };
Part part[6];
Range range[2];
byte keys[3], phase[3], writes, faults;
hidden byte i;

/* Part p belongs to batch B(p) and range R(p). */
#define B(p) ((p) / 2)
#define R(p) ((p) % 2)
#define USES(p) HAS(keys[B(p)], R(p))
#define IS_FREE(r) (range[r].holder == NOBODY && range[r].prepared == NOBODY)

#define IS_RUNNING(b) (phase[b] != WAITING && phase[b] != DONE)
#define HOLDS_BACK(a, b) (a < b && phase[a] != DONE && !(IS_RUNNING(a) && PLANTED(running_keys_ignored)))
#define MAY_BEGIN(b) (phase[b] == WAITING && !HOLDS_BACK(0, b) && !HOLDS_BACK(1, b))

#define IS_STALE(p) (part[p].seen < part[p].needs && !PLANTED(stale_fetch_kept) && !PLANTED(early_fetch_trusted))
#define HAS_BOTH(p) (part[p].lock == ANSWERED && part[p].fetch == ANSWERED)
#define IS_READY(p) (!USES(p) || HAS_BOTH(p) && !IS_STALE(p))
#define IS_HELD(p) (range[R(p)].holder == B(p))
#define IS_CURRENT(p) (part[p].seen == range[R(p)].latest || IS_HELD(p) && PLANTED(early_fetch_trusted))

inline choose_keys(b) {
  if
  :: keys[b] = BIT(0)
  :: keys[b] = BIT(1)
  :: keys[b] = BIT(0) | BIT(1)
  fi
}

inline begin(b) {
  phase[b] = RESERVING;
  for (i : 2 * b .. 2 * b + 1) { TRY(USES(i) -> part[i].lock = SENT; part[i].fetch = SENT) }
}

/* Only batches of this node hold keys here, so none may find a key taken. */
inline reserve(p) {
  CHECK(no_own_conflict, IS_FREE(R(p)));
  range[R(p)].holder = B(p);
  part[p].lock = ANSWERED;
  part[p].needs = range[R(p)].latest
}

inline vote(p) {
  if
  :: IS_CURRENT(p) && range[R(p)].prepared == NOBODY && (IS_HELD(p) || IS_FREE(R(p))) ->
    CHECK(serializable, part[p].seen == range[R(p)].latest);
    range[R(p)].prepared = B(p)
  :: else -> CHECK(reserved_accepted, faults > 0); phase[B(p)] = REFUSED
  fi;
  TRY(IS_HELD(p) -> range[R(p)].holder = NOBODY);
  part[p].prepare = ANSWERED
}

inline finish(b) {
  for (i : 2 * b .. 2 * b + 1) {
    TRY(range[R(i)].prepared == b -> range[R(i)].prepared = NOBODY; range[R(i)].latest = range[R(i)].latest + (phase[b] == VOTING));
    part[i].lock = NONE; part[i].fetch = NONE; part[i].prepare = NONE; part[i].needs = 0; part[i].seen = 0
  }
  phase[b] = (phase[b] == VOTING -> DONE : WAITING)
}

#define BATCH_STEPS(b) \
  :: d_step { MAY_BEGIN(b) -> begin(b); skip } \
  :: d_step { phase[b] == RESERVING && IS_READY(2 * b) && IS_READY(2 * b + 1) -> \
       phase[b] = VOTING; part[2 * b].prepare = USES(2 * b); part[2 * b + 1].prepare = USES(2 * b + 1) } \
  :: d_step { (phase[b] == VOTING || phase[b] == REFUSED) && part[2 * b].prepare != SENT && part[2 * b + 1].prepare != SENT -> finish(b) }

#define PART_STEPS(p) \
  :: d_step { part[p].lock == SENT -> reserve(p) } \
  :: d_step { part[p].fetch == SENT -> part[p].fetch = ANSWERED; part[p].seen = range[R(p)].applied } \
  :: d_step { phase[B(p)] == RESERVING && HAS_BOTH(p) && IS_STALE(p) && range[R(p)].applied >= part[p].needs -> part[p].fetch = SENT } \
  :: d_step { part[p].prepare == SENT -> vote(p) }

#define RANGE_STEPS(r) \
  :: d_step { writes < WRITES && IS_FREE(r) -> writes++; range[r].latest++ } \
  :: d_step { range[r].applied < range[r].latest -> range[r].applied = range[r].latest } \
  :: d_step { faults < FAULTS && range[r].holder != NOBODY -> faults++; range[r].holder = NOBODY }

active proctype cluster() {
  atomic { choose_keys(0); choose_keys(1); choose_keys(2) };
  do
  BATCH_STEPS(0)
  BATCH_STEPS(1)
  BATCH_STEPS(2)
  PART_STEPS(0)
  PART_STEPS(1)
  PART_STEPS(2)
  PART_STEPS(3)
  PART_STEPS(4)
  PART_STEPS(5)
  RANGE_STEPS(0)
  RANGE_STEPS(1)
  :: timeout -> CHECK(no_deadlock, phase[0] == DONE && phase[1] == DONE && phase[2] == DONE); break
  od
}
