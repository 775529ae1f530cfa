/* Holds: locks in a leader's memory that a transaction waits for before it prepares.
 *
 * Keys 0 and 1 lie in range 0, key 2 in range 1. Each transaction is any script of up to CALLS calls, each of which reads or
 * writes any key. It may know its keys ahead, or discover them call by call. The commit protocol is reduced to its
 * result: a transaction commits when all its parts are prepared.
 *
 * An answer arrives in the step that produces it; a delayed answer equals a slow coordinator.
 *
 * Options: TRANSACTIONS, CALLS, and FAULTS, the number of faults in a run.
 */
#include "common.pml"

mtype = {
  prepare_on_ended_hold, call_on_ended_hold, reader_does_not_confirm, waits_out_of_order, upgrade_waits,
  holder_queues_behind_waiters, ended_hold_granted_again
};

bool serializable = true, no_deadlock = true, attempts_bounded = true, nothing_left = true;

#define RUNNING 0
#define ASKING 1      /* its Hold is in a range's queue */
#define CLOSING 2     /* a writer prepares, a reader confirms its holds */
#define RELEASING 3   /* before the next attempt */
#define DONE 4

/* Fields of three bits, except the first two, are sets of keys or of transactions. */
typedef Transaction {
  /* At the coordinator. */
  unsigned phase : 3;
  unsigned attempt : 3;
  unsigned calls : 2;
  unsigned needs : 3;
  unsigned writes : 3;
  unsigned granted : 3;
  unsigned asked : 3;       /* the keys of the latest Hold */
  unsigned unclosed : 3;
  unsigned owed : 3;        /* the ranges of these keys are owed a Finish */
  /* At the leaders. */
  unsigned held : 3;
  unsigned exclusive : 3;
  unsigned prepared : 3;
  unsigned ahead : 3;       /* earlier waiters in the same queue */
  /* For the properties only. */
  bit overwritten;          /* a value that it read has changed */
  bit torn                  /* ... before it took its last hold, the moment at which a reader takes effect */
};

Transaction txn[TRANSACTIONS];
byte faults = FAULTS;

/* One repeated Hold in the network, and whether its range remembers that the attempt's hold has ended. */
byte repeat_t, repeat_keys;
bit repeat_ended;

hidden byte i, blocked;

#define me _pid
#define T txn[me]
#define EACH(n) for (n : 0 .. TRANSACTIONS - 1)
#define SPAN(r) (r == 0 -> 3 : 4)
#define FIRST_SPAN(keys) (((keys) & 3) != 0 -> 3 : 4)
#define MISSING (T.needs & ~T.granted)
#define IN_ORDER ((T.asked & -T.asked) > T.granted)   /* the lowest key asked for lies above all granted ones */
#define IS_UPGRADE ((T.asked & T.granted) != 0)
#define HOLD_EXISTS(span) ((T.granted & span & ~T.held) == 0)

/* A leader */

inline leave_queue(t) {
  txn[t].ahead = 0;
  EACH(i) { txn[i].ahead = txn[i].ahead & ~BIT(t) }
}

inline end_hold(t, span) {
  txn[t].held = txn[t].held & (~span | txn[t].prepared);
  txn[t].exclusive = txn[t].exclusive & txn[t].held;
  TRY(repeat_t == t && (repeat_keys & span) != 0 -> repeat_ended = true)
}

/* A transaction that holds a key in the range passes the range's waiters: they may be waiting for it. */
#define PASSES ((T.held & FIRST_SPAN(T.asked)) != 0 && !PLANTED(holder_queues_behind_waiters))
#define BLOCKED_BY(u) (u != me && ( \
  (T.asked & txn[u].held & (T.writes | txn[u].exclusive)) != 0 || \
  (T.asked & txn[u].asked & (T.writes | txn[u].writes)) != 0 && HAS(T.ahead, u) && !PASSES))
#define BLOCKED (BLOCKED_BY(0) || BLOCKED_BY(1) || BLOCKED_BY(TRANSACTIONS - 1))
#define MAY_WAIT (IN_ORDER || IS_UPGRADE || PLANTED(waits_out_of_order))
#define CALL_VALID (HOLD_EXISTS(FIRST_SPAN(T.asked)) || PLANTED(call_on_ended_hold))

inline grant() {
  T.phase == ASKING && CALL_VALID && !BLOCKED ->
  leave_queue(me);
  T.held = T.held | T.asked;
  T.exclusive = T.exclusive | T.asked & T.writes;
  T.granted = T.granted | T.asked;
  T.torn = T.overwritten;
  T.phase = RUNNING
}

/* The coordinator */

inline end_attempt(next) {
  leave_queue(me);
  T.phase = next;
  T.granted = 0; T.asked = 0; T.unclosed = 0; T.overwritten = false; T.torn = false;
  TRY(next == DONE -> T.needs = 0; T.writes = 0; T.calls = 0; T.attempt = 0)
}

inline ask(keys) {
  T.asked = keys;
  T.owed = T.owed | FIRST_SPAN(T.asked);
  EACH(i) { TRY(txn[i].phase == ASKING && FIRST_SPAN(txn[i].asked) == FIRST_SPAN(T.asked) -> T.ahead = T.ahead | BIT(i)) };
  T.phase = ASKING
}

#define MAY_CALL (T.phase == RUNNING && T.calls < CALLS && (MISSING == 0 || T.granted == 0))

inline call_read(k) {
  MAY_CALL && !HAS(T.needs, k) -> T.calls++; T.needs = T.needs | BIT(k)
}

inline call_write(k) {
  MAY_CALL && !HAS(T.writes, k) ->
  T.calls++; T.needs = T.needs | BIT(k); T.writes = T.writes | BIT(k);
  if
  :: HAS(T.granted, k) && !PLANTED(upgrade_waits) -> end_attempt(RELEASING)
  :: HAS(T.granted, k) && PLANTED(upgrade_waits) -> ask(BIT(k))
  :: else -> skip
  fi
}

inline end_script() {
  T.phase == RUNNING && T.needs != 0 && MISSING == 0 ->
  T.phase = CLOSING;
  T.calls = CALLS;
  T.unclosed = (T.writes != 0 -> T.needs : (PLANTED(reader_does_not_confirm) -> 0 : T.needs & ~FIRST_SPAN(T.asked)));
  T.asked = 0
}

inline prepare_or_confirm(r) {
  (T.unclosed & SPAN(r)) != 0 ->
  if
  :: HOLD_EXISTS(SPAN(r)) || T.writes != 0 && PLANTED(prepare_on_ended_hold) ->
    T.unclosed = T.unclosed & ~SPAN(r);
    TRY(T.writes != 0 -> T.prepared = T.prepared | T.held & SPAN(r))
  :: else -> end_attempt(RELEASING)
  fi
}

inline commit() {
  T.phase == CLOSING && T.unclosed == 0 ->
  CHECK(serializable, (T.writes != 0 -> !T.overwritten : !T.torn));
  EACH(i) { TRY((txn[i].granted & T.writes) != 0 -> txn[i].overwritten = true) };
  end_attempt(DONE)
}

/* Finish arrives. After the coordinator's death this stands for the leader's noticing it, and for recovery. */
inline finish(r) {
  T.phase >= RELEASING && (T.owed & SPAN(r)) != 0 ->
  T.owed = T.owed & ~SPAN(r);
  T.prepared = T.prepared & ~SPAN(r);
  end_hold(me, SPAN(r))
}

/* Only a newly discovered key or a fault costs an attempt. So every run ends. */
inline begin_again() {
  T.phase == RELEASING && T.owed == 0 ->
  T.attempt++;
  CHECK(attempts_bounded, T.attempt < CALLS + FAULTS);
  T.phase = RUNNING
}

/* Faults */

/* A new term or generation: the range's holds and queue are gone, and older messages are answered Elsewhere. */
inline lose_memory(r) {
  faults > 0 ->
  faults--;
  EACH(i) {
    end_hold(i, SPAN(r));
    TRY(txn[i].phase == ASKING && (txn[i].asked & SPAN(r)) != 0 -> txn[i].phase = RUNNING; txn[i].ahead = 0)
  };
  TRY((repeat_keys & SPAN(r)) != 0 -> drop_repeat())
}

inline drop_repeat() {
  repeat_t = 0; repeat_keys = 0; repeat_ended = false
}

/* While its hold exists, a repeated Hold changes nothing. Later, the range must remember that the hold has ended. */
inline deliver_repeat() {
  repeat_keys != 0 ->
  blocked = repeat_ended && !PLANTED(ended_hold_granted_again);
  EACH(i) { blocked = blocked || (txn[i].held & repeat_keys) != 0 };
  TRY(!blocked -> txn[repeat_t].held = txn[repeat_t].held | repeat_keys);
  drop_repeat()
}

/* The steps, in any order */

active [TRANSACTIONS] proctype transaction_steps() {
end:
  do
  :: d_step { call_read(0) }
  :: d_step { call_read(1) }
  :: d_step { call_read(2) }
  :: d_step { call_write(0) }
  :: d_step { call_write(1) }
  :: d_step { call_write(2) }
  :: d_step { T.phase == RUNNING && MISSING != 0 -> ask(MISSING & FIRST_SPAN(MISSING)) }
  :: d_step { grant() }
  :: d_step { T.phase == ASKING && (!CALL_VALID || BLOCKED && !MAY_WAIT) -> end_attempt(RELEASING) }
  :: d_step { end_script() }
  :: d_step { prepare_or_confirm(0) }
  :: d_step { prepare_or_confirm(1) }
  :: d_step { commit() }
  :: d_step { finish(0) }
  :: d_step { finish(1) }
  :: d_step { begin_again() }
  /* The coordinator dies. */
  :: d_step { faults > 0 && T.phase != DONE -> faults--; end_attempt(DONE) }
  /* The network keeps a copy of a Hold that was granted. */
  :: d_step {
    faults > 0 && repeat_keys == 0 && T.phase == RUNNING && (T.asked & T.held) != 0 ->
    faults--; repeat_t = me; repeat_keys = T.asked
  }
  od
}

active proctype environment() {
  do
  :: d_step { lose_memory(0) }
  :: d_step { lose_memory(1) }
  :: d_step { deliver_repeat() }
  :: d_step { faults > 0 -> faults = 0 }   /* no deadlock may rely on a fault to end it */
  :: timeout -> break                      /* no other step is possible */
  od;
  atomic {
    EACH(i) { CHECK(no_deadlock, txn[i].phase == DONE) };
    EACH(i) { CHECK(nothing_left, txn[i].held == 0) }
  }
}
