/* One transaction with deferred changes in two ranges, and one observer: a reader that ignores locks, a PLAIN reader, or a restore POINT.
 *
 * Messages stay in the network, and an entry is committed at once. commit.pml and revoke.pml show how the outcome is decided: here, the
 * transaction may abort at any time until it commits. The part of range 0 has two portions, and that of range 1 has one. Each part writes one key.
 */
#include "common.pml"

mtype = {
    portions_not_counted, lock_revived_early, prepared_portions_deleted, progress_not_logged, inherited_portions_kept,
    aborted_portions_kept, unlocked_before_last_portion, torn_key_visible, end_of_move_unrecorded, point_passes_portions,
    point_passes_abort
};

#define PORTIONS(r) (2 - (r))
#define ALL(r) (BIT(PORTIONS(r)) - 1)

bool atomicity = true, serializable = true, portions_complete = true, nothing_torn = true, nothing_left = true;

/* Records. */
#define NONE 0
#define PREPARED 1
#define FINISHING 2
#define COMMITTED 3

typedef Range {
    byte record, progress;
    byte stored, moved;        /* sets of portions: in range-local records; in place */
    /* The leader's memory. */
    bit is_locked, has_ended;  /* the unreplicated lock exists; it has ended, and its records are not deleted yet */
    byte count, next;          /* the portions that the lock has logged; the one that the Finish moves next */
    bit is_fenced, is_later_term;
    /* The coordinator's. */
    byte staged
};
Range range[2];
bit commits, aborts;

/* The observer, in each range. */
#define UNREAD 0
#define READ 1
#define VALID 2
#define OLD 0
#define NEW 1
#define ABSENT 2
byte step[2], seen[2];
bit is_changed[2];    /* since it was read, by the leader's history */
bit had_committed;    /* before the observer's request, which may be as late as its first validation: replicas lag */
bit is_amid[2];       /* the present lock has logged portions before the restore point */
bit lacks_portions;   /* a replay from the point meets a Prepare, but not all its portions */

#define IS_OPEN(r) (range[r].record == PREPARED || range[r].record == FINISHING)
#define IS_LOCKED(r) (IS_OPEN(r) && !(PLANTED(unlocked_before_last_portion) && range[r].moved != 0))
#define IS_TORN(r) (range[r].moved != 0 && range[r].moved != ALL(r))
#define IS_HIDDEN(r) (range[r].record == FINISHING && !PLANTED(torn_key_visible))
#define ARE_STAGED (range[0].staged == PORTIONS(0) && range[1].staged == PORTIONS(1))

inline change(r) {
    is_changed[r] = step[r] == READ
}

inline end_lock(r) {
    range[r].has_ended = range[r].has_ended || range[r].count > 0;
    range[r].is_locked = 0;
    range[r].count = 0;
    is_amid[r] = 0
}

inline stage(r, number) {
    TRY(number == range[r].count -> range[r].stored = range[r].stored | BIT(number); range[r].count++);
    TRY(number < range[r].count && number == range[r].staged -> range[r].staged++)
}

inline prepare(r) {
    TRY(!range[r].is_fenced && (range[r].count == PORTIONS(r) || PLANTED(portions_not_counted)) ->
        range[r].record = PREPARED; lacks_portions = lacks_portions || is_amid[r]);
    range[r].is_fenced = 1;
    end_lock(r)
}

/* The keys count as changed, or a restore point from before the Prepare would be valid again. */
inline abort(r) {
    range[r].record = NONE;
    TRY(!PLANTED(aborted_portions_kept) -> range[r].stored = 0);
    TRY(!PLANTED(point_passes_abort) -> change(r))
}

/* One entry: a portion goes into place, its record is deleted, and the progress is stored. */
inline move(r) {
    CHECK(portions_complete, HAS(range[r].stored, range[r].next));
    range[r].moved = range[r].moved | BIT(range[r].next);
    range[r].stored = range[r].stored & ~BIT(range[r].next);
    range[r].next++;
    TRY(!PLANTED(progress_not_logged) -> range[r].progress = range[r].next);
    change(r)
}

/* A new leader has no locks and no history. It finds the portions of earlier locks, and the progress. */
inline elect(r) {
    end_lock(r);
    range[r].has_ended = range[r].stored != 0 && !PLANTED(inherited_portions_kept);
    range[r].next = range[r].progress;
    range[r].is_fenced = 1;
    range[r].is_later_term = 1;
    change(r)
}

/* A repeated request revives a lock that has ended, but only once its records are deleted. */
#define RANGE_STEPS(r) \
    :: d_step { !range[r].is_later_term && range[r].record == NONE && (!range[r].has_ended || PLANTED(lock_revived_early)) -> \
           range[r].is_locked = 1 } \
    :: d_step { range[r].is_locked -> stage(r, 0) } \
    :: d_step { range[r].is_locked && range[r].staged > 0 && PORTIONS(r) > 1 -> stage(r, 1) } \
    :: d_step { end_lock(r) } \
    :: d_step { range[r].has_ended -> range[r].has_ended = 0; \
           TRY(!IS_OPEN(r) || PLANTED(prepared_portions_deleted) -> range[r].stored = 0) } \
    :: d_step { ARE_STAGED -> prepare(r) } \
    :: d_step { aborts && range[r].record == PREPARED -> abort(r) } \
    :: d_step { commits && range[r].record == PREPARED -> range[r].record = FINISHING } \
    :: d_step { range[r].record == FINISHING && range[r].next < PORTIONS(r) -> move(r) } \
    :: d_step { range[r].record == FINISHING && range[r].next == PORTIONS(r) -> \
           range[r].record = COMMITTED; TRY(!PLANTED(end_of_move_unrecorded) -> change(r)) } \
    :: d_step { elect(r) } \
    :: d_step { CHECK(atomicity, (range[r].record != COMMITTED || range[r].moved == ALL(r)) && \
               (range[r].moved == 0 || range[1 - r].record != NONE)); \
           CHECK(nothing_left, range[r].stored == 0 || IS_OPEN(r) || range[r].is_locked || range[r].has_ended) }

#ifdef POINT
#define IS_POINT true
#else
#define IS_POINT false
#endif

#ifdef PLAIN
/* It reads one range after the other, and waits while the key is locked. */
#define OBSERVER_STEPS(r) \
    :: d_step { step[r] == UNREAD && !IS_LOCKED(r) -> \
           CHECK(nothing_torn, !IS_TORN(r)); \
           CHECK(serializable, (range[r].moved != 0) == commits); \
           step[r] = VALID }
#else
/* It reads both ranges, and then asks their leaders. A hidden key looks absent, which is neither its old value nor its new one. */
#define OBSERVER_STEPS(r) \
    :: d_step { step[r] == UNREAD -> \
           CHECK(nothing_torn, IS_HIDDEN(r) || !IS_TORN(r)); \
           seen[r] = (IS_HIDDEN(r) -> ABSENT : (range[r].moved != 0 -> NEW : OLD)); \
           is_amid[r] = IS_POINT && range[r].count > 0; \
           step[r] = READ } \
    :: d_step { step[r] == READ && step[1 - r] != UNREAD && !is_changed[r] && !IS_LOCKED(r) && \
           (!IS_POINT || range[r].count == 0 || PLANTED(point_passes_portions)) -> \
           TRY(step[1 - r] == READ -> had_committed = commits); \
           step[r] = VALID }
#endif

active proctype cluster() {
    do
#ifndef PLAIN
    :: d_step { step[0] == VALID && step[1] == VALID ->
        CHECK(serializable, seen[0] == seen[1] && (seen[0] == NEW || seen[0] == OLD && !had_committed));
        CHECK(portions_complete, !lacks_portions)
    }
#endif
    :: d_step { !aborts && range[0].record == PREPARED && range[1].record == PREPARED -> commits = 1 }
    :: d_step { !commits -> aborts = 1 }
    RANGE_STEPS(0)
    RANGE_STEPS(1)
    OBSERVER_STEPS(0)
    OBSERVER_STEPS(1)
    od
}
