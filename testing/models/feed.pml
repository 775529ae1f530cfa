/* One cursor for a feed of changes over two ranges: no change may appear at or behind a cursor that was returned.
 *
 * A range assigns a version when it evaluates a change, and the change appears at Finish. Each range reports how far
 * its feed is complete. The cursor is the lower of the two reports, however old they are.
 */
#include "common.pml"

mtype = { cursor_passes_slow_range, cursor_passes_prepared, cursor_passes_held, cursor_on_uncommitted_stamp };

#define STAMP_MAX 4

bool nothing_skipped = true;

typedef Range {
  byte stamp;        /* committed */
  byte open_stamp;   /* the leader's; never below `stamp` */
  byte version;      /* of the change that is held or prepared; 0 without one */
  bit prepared;
  byte report
};

Range range[2];
byte cursor;

#define R range[_pid]
#define HOLDS_BACK (R.version != 0 && (R.prepared -> !PLANTED(cursor_passes_prepared) : !PLANTED(cursor_passes_held)))

inline report_complete() {
  R.report = (PLANTED(cursor_on_uncommitted_stamp) -> R.open_stamp : R.stamp);
  TRY(HOLDS_BACK && R.report >= R.version -> R.report = R.version - 1)
}

active [2] proctype range_steps() {
end:
  do
  /* Time passes, and an entry commits. */
  :: d_step { R.open_stamp < STAMP_MAX -> R.open_stamp++ }
  :: d_step { R.stamp = R.open_stamp }
  /* A call under an unreplicated lock, Prepare, and Finish. */
  :: d_step { R.version == 0 && R.open_stamp < STAMP_MAX -> R.open_stamp++; R.version = R.open_stamp }
  :: d_step { R.version != 0 -> R.prepared = true; R.stamp = R.open_stamp }
  :: d_step { R.prepared -> CHECK(nothing_skipped, R.version > cursor); R.version = 0; R.prepared = false }
  /* A leader with a slow clock is elected. */
  :: d_step { R.open_stamp = R.stamp; TRY(!R.prepared -> R.version = 0) }
  /* The feed is read. */
  :: d_step { report_complete() }
  :: d_step {
    R.report > cursor && (R.report <= range[1 - _pid].report || PLANTED(cursor_passes_slow_range)) -> cursor = R.report
  }
  od
}
