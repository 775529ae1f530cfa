/* A read of two keys in two ranges, in one round trip and without locks.
 *
 * Each leader answers with the value and its age. The gateway accepts if both ages exceed the time since it sent the
 * request. Only durations are compared, so one clock serves all nodes; drift is not modelled. Many steps fit into one tick.
 *
 * Meanwhile the keys change: by plain writes, by expiry, and by transactions over both. A value counts its key's changes.
 */
#include "common.pml"

mtype = {
  age_ignored, dated_by_turn_start, leader_reads_past_lock, follower_reads_past_lock, read_without_lease,
  age_exceeds_term, age_exceeds_generation, expiry_not_dated
};

#define TICKS 3
#define CHANGES 3

bool serializable = true, as_of_sending = true;

typedef Key {
  unsigned value : 2;
  unsigned changed_at : 2;   /* in the leader's memory */
  bit locked;
  bit answered;              /* the answer on its way to the gateway */
  unsigned answer : 2;
  unsigned age : 2;
  unsigned serial : 2;       /* the value in an ideal store */
  bit has_deposed;           /* for a planted bug only: a deposed leader, and the value that it has */
  unsigned deposed_value : 2
};

Key key[2];
byte clock, changes, sent_at;
bit sent;
bit committed;     /* a transaction is committed, and a Finish is missing */
byte at_sending;   /* the ideal store when the read was sent */
int moments;       /* the set of its states since then */

#define K key[_pid]
#define PAIR(field) (4 * key[0].field + key[1].field)
#define MAY_CHANGE (changes < CHANGES && !K.locked)
#define MAY_ANSWER (sent && !K.answered)
#define OLD_ENOUGH(k) (key[k].answered && (key[k].age > clock - sent_at || PLANTED(age_ignored)))

inline count_change() {
  changes++;
  TRY(sent -> moments = moments | BIT(PAIR(serial)))
}

/* The bug: the turn of the event loop began a tick ago. */
inline date_change() {
  K.changed_at = (PLANTED(dated_by_turn_start) && clock > 0 -> clock - 1 : clock)
}

inline change(is_dated) {
  K.value++; K.serial++;
  count_change();
  TRY(is_dated -> date_change())
}

/* The key's new leader has no dates, so it counts from the moment at which it began to serve the key. */
inline hand_over(claims_too_much) {
  K.changed_at = (claims_too_much -> 0 : clock)
}

inline reply(what) {
  K.answered = true; K.answer = what; K.age = clock - K.changed_at
}

active [2] proctype range_steps() {
end:
  do
  /* A plain write, and an expiry. */
  :: d_step { MAY_CHANGE -> change(true) }
  :: d_step { MAY_CHANGE -> change(!PLANTED(expiry_not_dated)) }
  /* Prepare, Finish(aborted) and Finish(committed). */
  :: d_step { MAY_CHANGE && !committed -> K.locked = true }
  :: d_step { K.locked && !committed -> K.locked = false }
  :: d_step { K.locked && committed -> K.locked = false; K.value++; date_change(); committed = key[1 - _pid].locked }
  /* An election, and a merge into a range whose leader has served for long. */
  :: d_step {
    hand_over(PLANTED(age_exceeds_term));
    TRY(PLANTED(read_without_lease) -> K.has_deposed = true; K.deposed_value = K.value)
  }
  :: d_step { hand_over(PLANTED(age_exceeds_generation)) }
  /* The read arrives. */
  :: d_step { MAY_ANSWER && (!K.locked || PLANTED(leader_reads_past_lock)) -> reply(K.value) }
  :: d_step { MAY_ANSWER && K.has_deposed -> reply(K.deposed_value) }
  /* Another client reads this key alone, at a follower that has applied all committed entries. */
  :: d_step { !K.locked || PLANTED(follower_reads_past_lock) -> CHECK(serializable, K.value == K.serial) }
  od
}

active proctype gateway_steps() {
end:
  do
  :: d_step { clock < TICKS -> clock++ }
  :: d_step {
    changes < CHANGES && key[0].locked && key[1].locked && !committed ->
    committed = true; key[0].serial++; key[1].serial++;
    count_change()
  }
  :: d_step { !sent -> sent = true; sent_at = clock; at_sending = PAIR(serial); moments = BIT(at_sending) }
  :: d_step {
    OLD_ENOUGH(0) && OLD_ENOUGH(1) ->
    CHECK(serializable, HAS(moments, PAIR(answer)));
    /* This claim is stronger than what a client can observe, so it does not count for catching a bug. */
    CHECK(as_of_sending, BUG != 0 || PAIR(answer) == at_sending)
  }
  od
}
