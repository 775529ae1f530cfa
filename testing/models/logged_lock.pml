/* A slow write reads a key that is about to expire, and removes its deadline. Meanwhile a follower serves reads of that key.
 *
 * The write's lock is logged, or only unreplicated. It may be lost at any time. The coordinator evaluates over the follower's replica, which
 * lags. An election may lose uncommitted entries, and the new leader's clock may be behind.
 */
#include "common.pml"

mtype = {
    lock_not_logged, follower_ignores_lock, evaluated_before_lock, ended_lock_trusted, unlogged_lock_trusted,
    lock_deleted_before_prepare, expiry_not_logged, inherited_lock_kept, logged_lock_expires
};

bool stays_expired = true, attempts_bounded = true, nothing_left = true;

/* An entry stands for the state that it leads to: a set of these. */
#define LATE 1       /* its timestamp is past the deadline */
#define LOCKED 2
#define PREPARED 4
#define PERSISTED 8
#define ENTRIES_MAX 8
byte log[ENTRIES_MAX], last, committed, applied;

/* The leader's clock and memory. */
bit is_due, is_locked, is_logged;
bit has_ended;   /* the lock has ended, and its record is not deleted yet */
bit is_fenced;   /* by the Prepare, or by a new term */

/* The coordinator. */
bit is_granted, has_read;
byte needs;      /* the entry that its replica must have applied */

bit saw_expired;

inline append(added, removed) {
    log[last + 1] = (log[last] | added | (is_due -> LATE : 0)) & ~(removed);
    last++
}

inline grant(logs) {
    is_granted = 1;
    is_locked = 1;
    is_logged = logs;
    TRY(logs -> append((PLANTED(lock_not_logged) -> 0 : LOCKED), 0); needs = last)
}

inline end_lock() {
    has_ended = has_ended || is_locked && is_logged;
    is_locked = 0
}

#define IS_PROTECTED ((is_locked || PLANTED(ended_lock_trusted)) && (is_logged || PLANTED(unlogged_lock_trusted)) && \
    !PLANTED(logged_lock_expires))

inline prepare() {
    if
    :: IS_PROTECTED || !is_due && !(log[last] & LATE) ->
        TRY(PLANTED(lock_deleted_before_prepare) -> append(0, LOCKED));
        append(PREPARED, 0)
    :: else -> CHECK(attempts_bounded, !(is_locked && is_logged))
    fi;
    is_fenced = 1;
    end_lock()
}

inline elect() {
    is_due = 0;
    is_locked = 0;
    is_fenced = is_fenced || is_granted;
    has_ended = (log[last] & LOCKED) != 0 && !PLANTED(inherited_lock_kept)
}

#define BLOCKS_READS (PLANTED(follower_ignores_lock) -> PREPARED : LOCKED | PREPARED)

active proctype cluster() {
    do
    :: d_step {
        CHECK(stays_expired, !(saw_expired && (log[committed] & PERSISTED)));
        CHECK(nothing_left, !(log[last] & LOCKED) || is_locked || has_ended)
    }
    :: d_step { is_due = 1 }
    /* A reader finds the key expired only by a timestamp in the log. So it first has the time logged. */
    :: d_step { is_due && !(log[last] & LATE) -> append(0, 0) }
    :: d_step { !(log[applied] & (BLOCKS_READS | PERSISTED)) && ((log[applied] & LATE) || is_due && PLANTED(expiry_not_logged)) ->
        saw_expired = 1 }
    /* The write. */
    :: d_step { !is_granted -> grant(0) }
    :: d_step { !is_granted -> grant(1) }
    :: d_step { is_granted && (applied >= needs || PLANTED(evaluated_before_lock)) && !(log[applied] & LATE) -> has_read = 1 }
    :: d_step { has_read && !is_fenced -> prepare() }
    :: d_step { (log[committed] & log[last] & PREPARED) -> append(PERSISTED, PREPARED) }
    :: d_step { end_lock() }
    :: d_step { has_ended -> has_ended = 0; append(0, LOCKED) }
    /* Raft. */
    :: d_step { committed < last -> committed++ }
    :: d_step { applied < committed -> applied++ }
    :: d_step { elect() }
    :: d_step { committed < last -> log[last] = 0; last--; elect() }
    od
}
