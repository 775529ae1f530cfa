/* Searches that share one frozen moment of two ranges with one document each.
 *
 * They meet one transaction that writes both documents, and WRITES plain writes. Locks and gates only ensure progress, so the model has
 * none: any write may come at any time. Each range is frozen at its own time, from a replica that may lag. The model follows one search,
 * which arrives at any time, while the moments of other searches are under way. The document of range 0 may also expire.
 */
#include "common.pml"

mtype = {
  joins_frozen_moment, joins_dated_moment, reads_past_moment, validated_before_all_frozen, moment_passes_prepared,
  moment_ignores_changes, moment_logs_no_time
};

#define WRITES 2

bool serializable = true;

/* The writing transaction's part. */
#define NONE 0
#define PREPARED 1
#define FINISHED 2

/* The moment in one range. */
#define UNFROZEN 0
#define FROZEN 1
#define CONFIRMED 2

typedef Range {
  byte value, part;       /* at the leader. Each write raises the value, so it also stands for the stamp of the last change */
  byte replica;
  byte step, frozen
};
Range range[2];
byte ideal[2], writes;
bit is_due, has_expired;  /* by the clock of range 0; by its log */
bit is_dated, sees_expired;
bit has_joined;
int states;               /* of the ideal store since the request */

#define PAIR(expired, a, b) ((expired -> WRITES + 2 : a) * (WRITES + 2) + (b))
#define IS_COMMITTED (range[0].part != NONE && range[1].part != NONE)
#define NONE_FROZEN (range[0].step == UNFROZEN && range[1].step == UNFROZEN)
#define IS_CURRENT(r) ((range[r].frozen == range[r].value || PLANTED(moment_ignores_changes)) && \
  (range[r].part != PREPARED || PLANTED(moment_passes_prepared)))
#define SEEN(r) (PLANTED(reads_past_moment) -> range[r].replica : range[r].frozen)

/* A search that finds the document by its date takes effect when the data is frozen. A key that expires in between may still be seen, as for
 * any long read. So the ideal store counts an expiry only if it was logged before the request. */
bit was_expired;

inline note_state() {
  TRY(has_joined -> states = states | BIT(PAIR(was_expired, ideal[0], ideal[1])) | BIT(PAIR(1, 0, ideal[1])))
}

inline reset(r) {
  range[r].step = UNFROZEN;
  range[r].frozen = 0
}

#define RANGE_STEPS(r) \
  :: d_step { writes < WRITES && range[r].part != PREPARED -> writes++; range[r].value++; ideal[r]++; note_state() } \
  :: d_step { range[r].part == NONE -> range[r].part = PREPARED; TRY(IS_COMMITTED -> ideal[0]++; ideal[1]++); note_state() } \
  :: d_step { range[r].part == PREPARED && IS_COMMITTED -> range[r].part = FINISHED; range[r].value++ } \
  :: d_step { range[r].replica < range[r].value -> range[r].replica++ } \
  :: d_step { is_dated && range[r].step == UNFROZEN -> range[r].step = FROZEN; range[r].frozen = range[r].replica } \
  :: d_step { range[r].step == FROZEN && (range[1 - r].step != UNFROZEN || PLANTED(validated_before_all_frozen)) && IS_CURRENT(r) -> \
       range[r].step = CONFIRMED; TRY(r == 0 && sees_expired && !PLANTED(moment_logs_no_time) -> has_expired = 1) }

active proctype cluster() {
  do
  :: d_step { has_joined && range[0].step == CONFIRMED && range[1].step == CONFIRMED ->
       CHECK(serializable, HAS(states, PAIR(sees_expired, SEEN(0), SEEN(1))) && (has_expired || !sees_expired)) }
  :: d_step { !has_joined && (!is_dated || PLANTED(joins_dated_moment) && NONE_FROZEN || PLANTED(joins_frozen_moment) && !is_due) ->
       has_joined = 1; was_expired = has_expired; note_state() }
  /* The grants of the locks tell the date. */
  :: d_step { !is_dated -> is_dated = 1; sees_expired = is_due }
  :: d_step { is_dated = 0; sees_expired = 0; reset(0); reset(1) }
  :: d_step { is_due = 1 }
  :: d_step { is_due -> has_expired = 1 }
  RANGE_STEPS(0)
  RANGE_STEPS(1)
  od
}
