/* The sections of one index, as in `docs/internals/search.md`: a search is exact after every single write to the log.
 *
 * A document is one bit: whether it matches. All segments of a section are one file of one page, which each step replaces.
 * The leader may create, extend and give up any section at any time. That includes the second section before a split,
 * and a section that takes over the keys of the next.
 */
#include "common.pml"

mtype = {
  search_skips_journal, search_trusts_unfilled, journal_ends_at_filled, journal_ends_at_end, flush_drops_later_keys,
  flush_keeps_old_rows, clipped_rows_return, manifest_before_pages, deletion_before_manifest, pages_not_announced,
  leader_without_sections, split_without_clip, step_outlives_clip
};

#define KEYS 2
#define CUT 1

#define SPAN(start, end) ((BIT(end) - 1) & ~(BIT(start) - 1))
#define MIN(a, b) ((a) < (b) -> (a) : (b))

/* The writes of a step, in their order. */
#define ANNOUNCE 1
#define PAGES (PLANTED(manifest_before_pages) -> 3 : 2)
#define SWITCH (PLANTED(manifest_before_pages) -> 2 : (PLANTED(deletion_before_manifest) -> 4 : 3))
#define DELETE (PLANTED(deletion_before_manifest) -> 3 : 4)
#define FORGET 5

bool search_exact = true;
bool no_page_leaked = true;

typedef Section {
  /* In the log. A section without keys has all bounds at its anchor. */
  byte filled, used, reach;   /* `used` is the manifest's `end` */
  byte journal;          /* the unread keys */
  bit has_orphan;        /* the manifest names file 0 as its segments, and with this file 1 as an orphan */
  bit has_page[2];
  byte rows[2];
  /* In the leader's memory. */
  bit is_forgotten;
  byte next;             /* the step's next write; 0 without a step */
  bit new_file;
  byte new_filled, new_end, new_reach, new_rows;
  byte new_journal       /* the keys that stay unread */
};

Section section[KEYS];
byte documents;
bit is_split;
hidden byte a, at, found, trusted, spare;

#define S section[a]
#define RANGE_END(anchor) (is_split && anchor < CUT -> CUT : KEYS)
#define JOURNALED (PLANTED(journal_ends_at_filled) -> S.filled : (PLANTED(journal_ends_at_end) -> S.used : S.reach))

/* A search follows the sections from the first key on, whatever the ranges are. */
inline check() {
  found = documents;
  at = 0;
  for (a : 0 .. KEYS - 1) {
    CHECK(no_page_leaked, S.has_orphan || !S.has_page[1]);
    if
    :: at <= a && a < S.used ->
      CHECK(search_exact, S.has_page[0]);
      trusted = SPAN(a, (PLANTED(search_trusts_unfilled) -> S.used : MIN(S.filled, S.used)));
      TRY(!PLANTED(search_skips_journal) -> trusted = trusted & ~S.journal);
      found = (found & ~trusted) | (S.rows[0] & trusted);
      at = S.used
    :: else -> skip
    fi
  }
  CHECK(search_exact, found == documents)
}

/* A leader writes only the journals of its own range. */
inline write(key) {
  documents = documents ^ BIT(key);
  for (a : 0 .. KEYS - 1) {
    if
    :: a <= key && key < MIN(JOURNALED, RANGE_END(a)) && !S.is_forgotten ->
      S.journal = S.journal | BIT(key);
      TRY(S.next != 0 && !PLANTED(flush_drops_later_keys) -> S.new_journal = S.new_journal | BIT(key))
    :: else -> skip
    fi
  }
  check()
}

/* A step reads frozen data: `flushed` keys of the journal, and the keys up to `fill_to`. */
inline begin_step(flushed, fill_to) {
  S.new_rows = S.rows[0];
  TRY(!PLANTED(clipped_rows_return) -> S.new_rows = S.new_rows & SPAN(a, S.filled));
  TRY(!PLANTED(flush_keeps_old_rows) -> S.new_rows = S.new_rows & ~(flushed));
  S.new_rows = S.new_rows | (documents & (((flushed) & SPAN(a, S.filled)) | SPAN(S.filled, fill_to)));
  S.new_journal = S.journal & ~(flushed);
  S.new_filled = fill_to; S.new_end = S.used; S.new_reach = S.reach;
  S.new_file = 1;
  S.next = ANNOUNCE
}

inline end_step() {
  S.next = 0; S.new_file = 0; S.new_filled = 0; S.new_end = 0; S.new_reach = 0; S.new_rows = 0; S.new_journal = 0
}

inline swap(one, other) {
  spare = one; one = other; other = spare
}

inline log_next_write() {
  if
  :: S.next == ANNOUNCE -> TRY(!PLANTED(pages_not_announced) -> S.has_orphan = true)
  :: S.next == PAGES -> S.has_page[S.new_file] = true; S.rows[S.new_file] = S.new_rows
  :: S.next == SWITCH ->
    swap(S.has_page[0], S.has_page[1]); swap(S.rows[0], S.rows[1]);
    S.new_file = 0; S.has_orphan = true; S.journal = S.new_journal;
    S.filled = S.new_filled; S.used = S.new_end; S.reach = S.new_reach
  :: S.next == DELETE -> S.has_page[1 - S.new_file] = false; S.rows[1 - S.new_file] = 0
  :: S.next == FORGET -> S.has_orphan = false
  fi;
  S.next++;
  if
  :: S.next > FORGET -> end_step()
  :: else -> skip
  fi
}

/* Only the first section stops between two writes. That keeps the search small. */
inline step(flushed_keys, fill_end) {
  begin_step(flushed_keys, fill_end);
  do
  :: a > 0 && S.next != 0 -> log_next_write()
  :: else -> break
  od;
  check()
}

/* It begins an epoch, which drops the step. */
inline clip(cut) {
  S.filled = MIN(S.filled, cut); S.used = MIN(S.used, cut); S.reach = MIN(S.reach, cut);
  if
  :: PLANTED(step_outlives_clip) -> skip
  :: else -> end_step()
  fi;
  check()
}

#define OWN section[_pid]
#define IS_IDLE (OWN.next == 0 && !OWN.is_forgotten)

active [KEYS] proctype leader() {
  d_step { OWN.filled = _pid; OWN.used = _pid; OWN.reach = _pid; OWN.has_page[0] = true }
end:
  do
  /* A section is created or extended in two writes: first its journal takes the keys, then searches use it. */
  :: d_step { IS_IDLE && OWN.reach < RANGE_END(_pid) -> OWN.reach++; check() }
  :: d_step { IS_IDLE && OWN.used < OWN.reach -> OWN.used = OWN.reach; check() }
  /* A flush, a fill, a merge of segments, and their writes. */
  :: d_step { IS_IDLE && OWN.journal != 0 -> a = _pid; step(S.journal, S.filled) }
  :: d_step { IS_IDLE && OWN.filled < OWN.reach -> a = _pid; step(0, (S.filled + 1)) }
  :: d_step { IS_IDLE -> a = _pid; step(0, S.filled) }
  :: d_step { OWN.next != 0 -> a = _pid; log_next_write(); check() }
  /* The section is given up, or ends at the cut before a split that may never follow. */
  :: d_step { a = _pid; clip(_pid) }
  :: d_step { _pid < CUT -> a = _pid; clip(CUT) }
  /* An election. */
  :: d_step { a = _pid; end_step(); S.is_forgotten = PLANTED(leader_without_sections) }
  od
}

active proctype clients_and_planner() {
end:
  do
  :: d_step { write(0) }
  :: d_step { write(1) }
  /* A split and a merge. Neither moves a record. */
  :: d_step { section[0].reach <= CUT || PLANTED(split_without_clip) -> is_split = true }
  :: d_step { is_split = false }
  od
}
