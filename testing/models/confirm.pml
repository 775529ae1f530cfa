/* A read that relies on no clock: the leader of term 1 answers it, although it may have been deposed during a pause of any length.
 *
 * Node 0 leads in term 1, and never learns of term 2. The other voters may enter term 2 at any time. Once a majority has, a write
 * may be acknowledged there. The read reaches one of the nodes, which forwards it with the term of its replica. The leader counts
 * itself, the forwarder, and the answers to heartbeats that it has sent after the read's arrival. Node VOTERS is a learner.
 */
#include "common.pml"

mtype = { route_term_counted, term_taken_early, learner_counted, probation_counted, forwarder_suffices, outgoing_ignored,
  earlier_round_counted };

#ifndef VOTERS
#define VOTERS 3
#endif
#define LEARNER VOTERS

/* With JOINT, the voters 0, 1 and 2 are being replaced by 0, 3 and 4. A later leader may be elected by the old ones alone. */
#ifdef JOINT
#define OUTGOING 7
#define INCOMING 25
#else
#define OUTGOING (BIT(VOTERS) - 1)
#define INCOMING OUTGOING
#endif

#define COUNT(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3) + HAS(set, 4) + HAS(set, 5))
#define MAJORITY(set, of) (2 * COUNT((set) & (of)) > COUNT(of))

bool serializable = true;

byte later;        /* the nodes that have entered term 2 */
byte routed;       /* those whose route knows it */
byte forgetful;    /* those that are on probation with a disk from term 1 */
byte answered;     /* those whose answers to heartbeats the leader counts */
byte named_early;  /* `later` at some time before the read */
bit written, must_see, arrived;

#define SHOWS_TERM_1(node) (!HAS(later, node) || HAS(forgetful, node))

active [VOTERS] proctype peer() {
  byte node = _pid + 1;
end:
  do
  :: d_step { !HAS(later, node) -> later = later | BIT(node) }
  :: d_step { PLANTED(route_term_counted) && HAS(later, node) && !HAS(routed, node) -> routed = routed | BIT(node) }
  :: d_step { HAS(later, node) && node == 1 && !HAS(forgetful, node) -> forgetful = forgetful | BIT(node) }
  :: d_step { !HAS(later, node) && (arrived || PLANTED(earlier_round_counted)) -> answered = answered | BIT(node) }
  od
}

active proctype later_leader() {
end:
  d_step { MAJORITY(later, OUTGOING) -> written = 1 }
}

active proctype read() {
  byte from, counted;
  select(from : 1 .. LEARNER);
  named_early = (PLANTED(term_taken_early) -> later : 0);
  must_see = written;
  d_step {
    counted = BIT(0);
    if
    :: PLANTED(route_term_counted) -> TRY(!HAS(routed, from) -> counted = counted | BIT(from))
    :: PLANTED(term_taken_early) -> TRY(!HAS(named_early, from) -> counted = counted | BIT(from))
    :: PLANTED(probation_counted) -> TRY(SHOWS_TERM_1(from) -> counted = counted | BIT(from))
    :: else -> TRY(!HAS(later, from) -> counted = counted | BIT(from))
    fi
  }
  arrived = 1;
end:
  d_step {
    (MAJORITY(counted | answered, INCOMING) && (MAJORITY(counted | answered, OUTGOING) || PLANTED(outgoing_ignored))) ||
    (PLANTED(learner_counted) && HAS(counted, LEARNER)) ||
    (PLANTED(forwarder_suffices) && from != LEARNER && HAS(counted, from)) ->
    CHECK(serializable, !must_see)
  }
}
