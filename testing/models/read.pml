/* A read-only transaction over two ranges with one key each: evaluation, history, unreplicated locks and Validate.
 *
 * It meets one transaction that writes both keys, and WRITES plain writes. Range 0 also meets any number of elections,
 * trimmings of its history, and unreplicated locks that end and are granted again. Its key may move away and back once.
 * Prepare uses the same test, CURRENT. commit.pml assumes its result, `current_true`.
 */
#include "common.pml"

mtype = {
  history_ignored, history_exceeds_term, history_exceeds_bound, history_exceeds_move, moved_key_accepted,
  dated_by_prepare, stamp_repeats, validate_passes_lock, validate_without_lease, validate_during_draft,
  ended_hold_counts, floor_ignored, floor_below_history, floor_of_first_grant, hold_passes_lock, write_passes_hold
};

#define WRITES 2

bool serializable = true, current_true = true;

typedef Range {
  byte stamp, value;
  byte begins, changed;   /* history: where it begins, and the key's last change in it, or 0 */
  byte prepared_at;       /* the stamp of the writer's Prepared, or 0 */
  byte floor;             /* the least `since` that the unreplicated lock vouches for */
  byte since, seen;       /* the coordinator's replica; fixed by the evaluation */
  bit finished, held, away, drafted, yes
};
Range range[2];
byte ideal[2], writes;
bit moved, asked, deposed_says_yes;
int moments;              /* the states of the ideal store since the request */

#define PAIR(a, b) ((a) * (WRITES + 2) + (b))
#define LOCKED(r) (range[r].prepared_at != 0)
#define VOTED(r) (LOCKED(r) || range[r].finished)
#define WRITABLE(r) (!LOCKED(r) && (!range[r].held || PLANTED(write_passes_hold)))
#define BY_HISTORY(r) (range[r].begins <= range[r].since && (range[r].changed <= range[r].since || PLANTED(history_ignored)))
#define BY_HOLD(r) (range[r].held && (range[r].floor <= range[r].since || PLANTED(floor_ignored)))
#define BY_ENDED_HOLD(r) (PLANTED(ended_hold_counts) && range[r].floor != 0 && range[r].floor <= range[r].since)
#define CURRENT(r) ((!range[r].away || PLANTED(moved_key_accepted)) && (BY_HISTORY(r) || BY_HOLD(r) || BY_ENDED_HOLD(r)))
#define VALIDATING(r) (range[r].drafted && (range[1 - r].drafted || PLANTED(validate_during_draft)))

inline note_moment() {
  TRY(asked -> moments = moments | BIT(PAIR(ideal[0], ideal[1])))
}

inline write(r) {
  writes++;
  range[r].value++;
  TRY(!range[r].away -> range[r].stamp = range[r].stamp + !PLANTED(stamp_repeats); range[r].changed = range[r].stamp);
  ideal[r]++;
  note_moment()
}

inline prepare(r) {
  range[r].stamp++;
  range[r].prepared_at = range[r].stamp;
  TRY(VOTED(1 - r) -> ideal[0]++; ideal[1]++; note_moment())
}

inline finish(r) {
  range[r].stamp++;
  range[r].value++;
  range[r].changed = (PLANTED(dated_by_prepare) -> range[r].prepared_at : range[r].stamp);
  range[r].prepared_at = 0;
  range[r].finished = 1
}

/* A change that history has lost may be as late as its beginning. */
inline grant(r) {
  range[r].held = 1;
  TRY(range[r].floor == 0 || !PLANTED(floor_of_first_grant) ->
    range[r].floor = (range[r].changed != 0 || PLANTED(floor_below_history) -> range[r].changed : range[r].begins))
}

inline end_hold(r) {
  range[r].held = 0;
  TRY(!PLANTED(ended_hold_counts) && !PLANTED(floor_of_first_grant) -> range[r].floor = 0)
}

inline clear_history(r, keeps_beginning) {
  range[r].changed = 0;
  TRY(!keeps_beginning -> range[r].begins = range[r].stamp)
}

inline elect(r) {
  deposed_says_yes = PLANTED(validate_without_lease) && CURRENT(r) && !LOCKED(r);
  end_hold(r);
  clear_history(r, PLANTED(history_exceeds_term))
}

#define RANGE_STEPS(r) \
  :: d_step { writes < WRITES && WRITABLE(r) -> write(r) } \
  :: d_step { !VOTED(r) && WRITABLE(r) && !range[r].away -> prepare(r) } \
  :: d_step { LOCKED(r) && VOTED(1 - r) -> finish(r) } \
  :: d_step { !range[r].drafted && !range[r].away -> range[r].since = range[r].stamp; range[r].seen = range[r].value } \
  :: d_step { asked -> range[r].drafted = 1 } \
  :: d_step { VALIDATING(r) && CURRENT(r) && (!LOCKED(r) || PLANTED(validate_passes_lock)) -> \
       CHECK(current_true, range[r].seen == range[r].value); range[r].yes = 1; end_hold(r) }

active proctype cluster() {
  do
  :: d_step { range[0].yes && range[1].yes -> CHECK(serializable, HAS(moments, PAIR(range[0].seen, range[1].seen))) }
  :: d_step { !asked -> asked = 1; note_moment() }
  RANGE_STEPS(0)
  RANGE_STEPS(1)
  :: d_step { asked && !range[0].held && !range[0].away && (!LOCKED(0) || PLANTED(hold_passes_lock)) -> grant(0) }
  :: d_step { end_hold(0) }
  :: d_step { clear_history(0, PLANTED(history_exceeds_bound)) }
  :: d_step { elect(0) }
  :: d_step { VALIDATING(0) && deposed_says_yes -> range[0].yes = 1 }
  :: d_step { !moved && !LOCKED(0) -> moved = 1; range[0].away = 1; end_hold(0) }
  :: d_step { range[0].away -> range[0].away = 0; range[0].stamp++; TRY(!PLANTED(history_exceeds_move) -> clear_history(0, false)) }
  od
}
