/* Batches that are evaluated over each other's changes, and a plain read that passes their locks, in one range with one key.
 *
 * The range has an applied state and the state at the end of its log. Its uncommitted entries commit together, or an election
 * loses them. An evaluation reads a replica that may lag. If that shows a batch as prepared which is known to be committed, the evaluation
 * reads the batch's change, and names it in `after`. Finish may come at any time after the outcome, as it does from a recovery.
 *
 * Of the other ranges and of commit.pml only the result is left: a batch may abort until it commits, and may commit once its part
 * here is committed. It must then have read the ideal store's value. That is true in each of its ranges, so it is serializable.
 * Any number of elections, trimmings of the history, and unreplicated locks happen.
 *
 * Options:
 *   BATCHES  2 or 3; each reads and writes the key, or only reads it and is validated
 *   WRITES   plain writes
 *   READER   a plain read, which may wait after its leader has checked the lease, even until that leader is deposed
 */
#include "common.pml"

mtype = {
  changes_after_batch_ignored, any_finish_ignored, after_without_changes, after_exceeds_history, floor_skips_batches,
  draft_reads_undecided, reader_reads_undecided, reader_misses_committed, late_abort_frees_reader
};

#ifndef BATCHES
#define BATCHES 2
#endif
#ifndef WRITES
#define WRITES 1
#endif
#ifndef READER
#define READER 0
#endif

bool serializable = true;

/* A batch. FORGOTTEN: it has committed, and its parts have deleted their records. */
#define IDLE 0
#define DRAFTED 1
#define OPEN 2
#define ABORTED 3
#define COMMITTED 4
#define FORGOTTEN 5

/* What the end of a leader's log has of the part that is prepared in its applied state. */
#define PREPARED 0
#define FINISHED 1
#define NO_RECORD 2

/* Batches count from 1. A value is its writer: 0, a batch, or BATCHES + the number of a plain write. */
typedef View { byte stamp, value, prepared };
typedef Batch {
  byte phase, since, seen, after;
  byte finished_at              /* history: the stamp of its change, or 0 */
};
View latest, applied, replica;
Batch batch[BATCHES + 1];
byte begins, written_at;        /* history: where it begins, and the last plain write in it, or 0 */
byte record;                    /* see PREPARED */
byte holder, floor;             /* the batch that holds the key, and the least `since` that the unreplicated lock vouches for */
byte ideal, writes, uncommitted_write;

/* The plain read. `moments` has the values of the ideal store since it came, and is empty until then. */
byte moments;
bit is_deposed, is_answered;
View deposed;                  /* the applied state of its leader, and */
byte deposed_record;
hidden byte i, changed;

#define COPY(to, from) to.stamp = from.stamp; to.value = from.value; to.prepared = from.prepared
#define IS_COMMITTED(b) (batch[b].phase >= COMMITTED)
#define IS_NEXT(b) (batch[b].phase == IDLE && (b == 1 || batch[b - 1].phase != IDLE))
#define IS_FREE_FOR(b) (latest.prepared == 0 && (holder == 0 || holder == b))
#define WAITS (moments != 0 && !is_answered)

inline run_ideally(writer) {
  ideal = writer;
  TRY(WAITS -> moments = moments | BIT(ideal))
}

/* Sets `changed` to a stamp behind which the key has not changed, other than by this set of batches. */
inline changed_at(known) {
  changed = (written_at > begins -> written_at : begins);
  for (i : 1 .. BATCHES) { TRY(!HAS(known, i) && batch[i].finished_at > changed -> changed = batch[i].finished_at) }
}

inline end_hold() {
  holder = 0;
  floor = 0
}

/* The batches of the unreplicated lock's own node count too. The grant tells a lower stamp, but only to let the evaluation begin. */
inline grant(b) {
  changed_at((PLANTED(floor_skips_batches) -> 255 : 0));
  holder = b;
  floor = (changed > applied.stamp -> changed : applied.stamp)
}

/* Without `knows`, the evaluation reads below the prepared part: it takes that for aborted, or will meet its lock. */
inline draft(b, knows) {
  batch[b].phase = DRAFTED;
  batch[b].since = replica.stamp;
  batch[b].after = (knows -> replica.prepared : 0);
  batch[b].seen = (knows && !PLANTED(after_without_changes) -> replica.prepared : replica.value)
}

#define KNOWN(b) (PLANTED(any_finish_ignored) -> 255 : BIT(batch[b].after))
#define IS_CURRENT(b) (changed <= batch[b].since || holder == b && floor <= batch[b].since || batch[b].after != 0 && \
  (PLANTED(changes_after_batch_ignored) || PLANTED(after_exceeds_history) && changed == begins))

inline end_batch(b, how) {
  batch[b].phase = how;
  batch[b].seen = 0
}

/* Prepare if it `changes` the key, else Validate. The value was the ideal one all the time since the evaluation, as no value comes back. */
inline vote(b, changes) {
  changed_at(KNOWN(b));
  if
  :: !IS_CURRENT(b) || latest.prepared != 0 -> end_batch(b, ABORTED)
  :: else ->
    if
    :: changes -> batch[b].phase = OPEN; latest.stamp++; latest.prepared = b
    :: else -> CHECK(serializable, batch[b].seen == ideal); end_batch(b, ABORTED)
    fi
  fi;
  batch[b].since = 0;
  batch[b].after = 0;
  TRY(holder == b -> end_hold())
}

inline finish(b) {
  latest.stamp++;
  latest.prepared = 0;
  TRY(IS_COMMITTED(b) -> latest.value = b; batch[b].finished_at = latest.stamp);
  TRY(applied.prepared == b -> record = (IS_COMMITTED(b) -> FINISHED : NO_RECORD))
}

inline write() {
  writes++;
  latest.stamp++;
  latest.value = BATCHES + writes;
  written_at = latest.stamp;
  uncommitted_write = latest.value
}

inline apply() {
  COPY(applied, latest);
  record = PREPARED;
  TRY(uncommitted_write != 0 -> run_ideally(uncommitted_write); uncommitted_write = 0)
}

/* The history loses its changes up to a stamp. */
inline trim(up_to) {
  begins = up_to;
  TRY(written_at <= begins -> written_at = 0);
  for (i : 1 .. BATCHES) { TRY(batch[i].finished_at <= begins -> batch[i].finished_at = 0) }
}

inline elect() {
  TRY(WAITS && !is_deposed -> is_deposed = 1; COPY(deposed, applied); deposed_record = record);
  TRY(latest.prepared != 0 && latest.prepared != applied.prepared -> end_batch(latest.prepared, ABORTED));
  trim(latest.stamp);
  COPY(latest, applied);
  begins = applied.stamp;
  record = PREPARED;
  uncommitted_write = 0;
  end_hold()
}

#define MAY_READ(state, known) (WAITS && (state.prepared == 0 || known != PREPARED || PLANTED(reader_reads_undecided)))

inline answer(state, known) {
  CHECK(serializable, HAS(moments,
    (state.prepared != 0 && known != NO_RECORD && !PLANTED(reader_misses_committed) -> state.prepared : state.value)));
  is_answered = 1;
  moments = 1;
  is_deposed = 0;
  deposed.stamp = 0;
  deposed.value = 0;
  deposed.prepared = 0;
  deposed_record = PREPARED
}

/* A recovery that probes a forgotten batch gets a No, and sends Finish(abort). Only a deposed leader still has the part then. */
#define MAY_ABORT(b) (batch[b].phase == ABORTED || batch[b].phase == FORGOTTEN && PLANTED(late_abort_frees_reader))
#define DEPOSED_HAS(b) (deposed.prepared == b && deposed_record == PREPARED)

#define BATCH_STEPS(b) \
  :: d_step { IS_NEXT(b) && holder == 0 && latest.prepared == 0 -> grant(b) } \
  :: d_step { IS_NEXT(b) -> draft(b, false) } \
  :: d_step { IS_NEXT(b) && replica.prepared != 0 && (IS_COMMITTED(replica.prepared) || PLANTED(draft_reads_undecided)) -> draft(b, true) } \
  :: d_step { batch[b].phase == DRAFTED && IS_FREE_FOR(b) -> vote(b, true) } \
  :: d_step { batch[b].phase == DRAFTED -> vote(b, false) } \
  :: d_step { batch[b].phase == OPEN -> end_batch(b, ABORTED) } \
  :: d_step { batch[b].phase == OPEN && applied.prepared == b -> \
       CHECK(serializable, batch[b].seen == ideal); run_ideally(b); end_batch(b, COMMITTED) } \
  :: d_step { latest.prepared == b && batch[b].phase >= ABORTED -> finish(b) } \
  :: d_step { batch[b].finished_at != 0 -> trim(batch[b].finished_at); skip } \
  :: d_step { deposed.prepared == b && batch[b].phase == COMMITTED && applied.prepared != b -> batch[b].phase = FORGOTTEN } \
  :: d_step { DEPOSED_HAS(b) && IS_COMMITTED(b) -> deposed_record = FINISHED } \
  :: d_step { DEPOSED_HAS(b) && MAY_ABORT(b) -> deposed_record = NO_RECORD }

active proctype cluster() {
  do
  :: d_step { writes < WRITES && IS_FREE_FOR(0) -> write() }
  :: d_step { apply() }
  :: d_step { COPY(replica, applied) }
  :: d_step { written_at != 0 -> trim(written_at); skip }
  :: d_step { end_hold() }
  :: d_step { elect() }
  :: d_step { READER && moments == 0 -> moments = BIT(ideal) }
  :: d_step { !is_deposed && MAY_READ(applied, record) -> answer(applied, record) }
  :: d_step { is_deposed && MAY_READ(deposed, deposed_record) -> answer(deposed, deposed_record) }
  BATCH_STEPS(1)
  BATCH_STEPS(2)
#if BATCHES > 2
  BATCH_STEPS(3)
#endif
  od
}
