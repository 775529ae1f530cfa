/* A read that travels as commands to the leaders of two ranges with one key each, in any number of rounds.
 *
 * It meets one transaction that writes both keys, and WRITES plain writes. A range has an applied state and the state at the end
 * of its log. Its uncommitted entries commit together, or an election loses them. A leader evaluates over the applied state, but
 * its locks and its history are those of the end of its log. Range 0 also meets any number of elections and trimmings of its history.
 */
#include "common.pml"

mtype = {
  stamp_ignored, stamp_named_late, uncommitted_stamp_heard, rounds_mixed, command_passes_lock, uncommitted_finish_unseen,
  short_history_accepted, replies_without_lease
};

#define WRITES 2

bool serializable = true;

/* The writing transaction's part. */
#define NONE 0
#define PREPARED 1
#define FINISHED 2

/* A step of the read. A reply without a lease AWAITS_COMMIT of a later entry. */
#define UNSENT 0
#define SENT 1
#define AWAITS_COMMIT 2
#define REPLIED 3

typedef View { byte stamp, value, part };
typedef Range {
  byte begins, changed;   /* history: where it begins, and the key's last change in it, or 0 */
  byte heard;             /* by the coordinator, from answers or from its own replica */
  byte step, since, seen
};
View latest[2], applied[2];
Range range[2];
byte ideal[2], writes;
byte uncommitted_writes[2];
bit asked;
byte deposed;             /* 1 + the value that a deposed leader of range 0 would reply, or 0 */
int moments;              /* the states of the ideal store since the request */

#define PAIR(a, b) ((a) * (WRITES + 2) + (b))
#define COPY(to, from) to.stamp = from.stamp; to.value = from.value; to.part = from.part
#define IS_COMMITTED (applied[0].part != NONE && applied[1].part != NONE)
#define SINCE(r) (PLANTED(stamp_ignored) -> applied[r].stamp : range[r].since)
#define UNCHANGED(r) ((range[r].begins <= SINCE(r) || PLANTED(short_history_accepted)) && \
  (range[r].changed <= SINCE(r) || PLANTED(uncommitted_finish_unseen) && range[r].changed > applied[r].stamp))
#define STEADY(r) (range[r].since <= applied[r].stamp && UNCHANGED(r) && (latest[r].part != PREPARED || PLANTED(command_passes_lock)))

inline note_moment() {
  TRY(asked -> moments = moments | BIT(PAIR(ideal[0], ideal[1])))
}

inline change(r) {
  latest[r].stamp++;
  latest[r].value++;
  range[r].changed = latest[r].stamp
}

/* Plain writes take effect when they commit, and the transaction when its last Prepared does. */
inline apply(r) {
  ideal[r] = ideal[r] + uncommitted_writes[r];
  uncommitted_writes[r] = 0;
  note_moment();
  TRY(applied[r].part == NONE && latest[r].part == PREPARED && applied[1 - r].part != NONE -> ideal[0]++; ideal[1]++; note_moment());
  COPY(applied[r], latest[r]);
  TRY(range[r].step == AWAITS_COMMIT -> range[r].step = REPLIED)
}

inline send(r) {
  range[r].step = SENT;
  range[r].since = range[r].heard;
  range[r].seen = 0
}

/* All steps of a round name their stamps at one moment. The answers of earlier rounds no longer count. */
inline begin_round() {
  asked = 1;
  note_moment();
  TRY(range[0].step != REPLIED || !PLANTED(rounds_mixed) -> send(0));
  TRY(!PLANTED(stamp_named_late) -> send(1))
}

inline reply(r, found, how) {
  range[r].step = how;
  range[r].since = 0;
  range[r].seen = found
}

inline clear_history(r) {
  range[r].begins = latest[r].stamp;
  range[r].changed = 0
}

/* The deposed leader may go on with the state that it had. It has no lease, and commits nothing. */
inline elect(r) {
  TRY(PLANTED(replies_without_lease) && STEADY(r) -> deposed = 1 + applied[r].value);
  TRY(range[r].step == AWAITS_COMMIT -> reply(r, 0, UNSENT));
  COPY(latest[r], applied[r]);
  uncommitted_writes[r] = 0;
  clear_history(r)
}

#define RANGE_STEPS(r) \
  :: d_step { writes < WRITES && latest[r].part != PREPARED -> writes++; uncommitted_writes[r]++; change(r) } \
  :: d_step { latest[r].part == NONE -> latest[r].stamp++; latest[r].part = PREPARED } \
  :: d_step { latest[r].part == PREPARED && IS_COMMITTED -> latest[r].part = FINISHED; change(r) } \
  :: d_step { apply(r) } \
  :: d_step { range[r].heard = (PLANTED(uncommitted_stamp_heard) -> latest[r].stamp : applied[r].stamp) } \
  :: d_step { range[r].step == SENT && STEADY(r) -> reply(r, applied[r].value, REPLIED) } \
  :: d_step { range[r].step == SENT && STEADY(r) -> reply(r, applied[r].value, AWAITS_COMMIT) }

active proctype cluster() {
  do
  :: d_step { range[0].step == REPLIED && range[1].step == REPLIED ->
       CHECK(serializable, HAS(moments, PAIR(range[0].seen, range[1].seen))) }
  :: d_step { begin_round() }
  :: d_step { PLANTED(stamp_named_late) && asked && range[1].step == UNSENT -> send(1) }
  RANGE_STEPS(0)
  RANGE_STEPS(1)
  :: d_step { clear_history(0) }
  :: d_step { elect(0) }
  :: d_step { range[0].step == SENT && deposed != 0 -> reply(0, deposed - 1, REPLIED) }
  od
}
