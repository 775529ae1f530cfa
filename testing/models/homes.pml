/* One connection sends its requests to a home, which runs them as guests of batches or by itself, while its leaders change.
 *
 * The gateway sends *copies* of a request. Each arrives once or never, at any time; so does its answer.
 * Each term has a leader with its own view: the state at the end of its log, and its memory. The entries of the latest leader
 * commit at once. The one before it may still serve, but commits nothing: that also stands for entries that an election loses.
 * A home that dies is a leader that stops serving, and a coordinator that takes no more steps.
 *
 * A guest is in at most one batch that sends its parts, and the batch has the number of the copy. Of commit.pml only the result
 * is left: a batch may abort until it commits, and may commit once its part at the home is committed.
 *
 * Options:
 *   REQUESTS  1 or 2, one after the other
 *   COPIES    of all requests together
 *   TERMS     2 or 3
 *   OWN       the term in which the gateway's own node leads, counted from 0; without it, none
 */
#include "common.pml"

mtype = {
  guests_forgotten, prepared_guests_ignored, guests_not_inherited, tickets_ignored, ticket_outlives_term, ticket_outlives_copy,
  late_copy_admitted, record_overwritten, voting_guest_leaves, lost_is_not_executed, unrecorded_sent_again, other_home_tried,
  own_prepare_delayed, route_falls, late_abort_frees_guest
};

#ifndef REQUESTS
#define REQUESTS 1
#endif
#ifndef COPIES
#define COPIES 3
#endif
#ifndef TERMS
#define TERMS 3
#endif
#ifndef OWN
#define OWN TERMS
#endif

bool exactly_once = true, answer_true = true;

/* Where a copy is. The last four are answers. ELSEWHERE stands for Contended too, and REFUSED for NotLeader, Busy and Stale. */
#define UNUSED 0
#define SENT 1
#define SEATED 2
#define VOTING 3
#define DONE 4
#define LOST 5
#define REFUSED 6
#define ELSEWHERE 7

/* The outcome of a batch. FORGOTTEN: it has committed, and its parts have deleted their records. */
#define NONE 0
#define OPEN 1
#define ABORTED 2
#define COMMITTED 3
#define FORGOTTEN 4

typedef Copy {
  unsigned request : 2;
  unsigned term : 2;
  unsigned place : 3;
  unsigned outcome : 3;
  bit is_remembered;
  bit prepare_sent              /* message: the part for the home */
};
typedef Leader {
  byte record;                  /* the request in the connection's record, or 0 */
  byte prepared;                /* the set of batches */
  byte ticket;                  /* 1 + the copy that has the valid one, or 0 */
  byte heard;                   /* the latest copy. A gateway that gives up a call to a leader has a new epoch for the next one */
  bit serves
};
Copy copy[COPIES];
Leader leader[TERMS];
byte term, last_term;

byte request = 1, copies, route;  /* the gateway */
bit awaits, maybe_executed, is_recorded;
byte effects[REQUESTS + 1];       /* for the properties only */
bit told_nothing[REQUESTS + 1];
hidden byte i, in_part;

#define LAST (copies - 1)
#define HELD (request <= REQUESTS && !awaits)
#define IS_LOCAL(c) (copy[c].term == OWN)
#define ANSWERED(how) (awaits && copy[LAST].place == how)
#define PREPARED(t, c) (leader[t].serves && HAS(leader[t].prepared, c))
#define HAS_TICKET(t, c) (leader[t].ticket == 1 + c || PLANTED(tickets_ignored) || \
  PLANTED(ticket_outlives_term) && t != copy[c].term)
#define ARRIVES(c) (copy[c].place == SENT)
#define OF(c) leader[copy[c].term]

inline take_effect(number) {
  effects[number]++;
  CHECK(exactly_once, effects[number] == 1);
  CHECK(answer_true, !told_nothing[number])
}

inline next_request() {
  request++;
  awaits = 0;
  maybe_executed = 0;
  is_recorded = 0
}

inline send() {
  copy[copies].request = request;
  copy[copies].term = route;
  copy[copies].place = SENT;
  is_recorded = is_recorded || route != OWN;
  copy[copies].is_remembered = is_recorded;
  copies++;
  awaits = 1
}

inline take_lost() {
  awaits = 0;
  if
  :: is_recorded || PLANTED(unrecorded_sent_again) -> maybe_executed = maybe_executed || !PLANTED(lost_is_not_executed)
  :: else -> request = REQUESTS + 1 /* UNCERTAIN, and the connection closes */
  fi
}

/* `way` is what becomes of a request that the leader has not seen yet: a guest, an entry of its own, or a refusal. */
inline execute(c, way) {
  in_part = 0;
  for (i : 0 .. COPIES - 1) { in_part = in_part || HAS(OF(c).prepared, i) && copy[i].request >= copy[c].request };
  if
  :: copy[c].is_remembered && OF(c).record > copy[c].request -> copy[c].place = REFUSED
  :: copy[c].is_remembered && in_part && !PLANTED(prepared_guests_ignored) -> copy[c].place = LOST
  :: copy[c].is_remembered && OF(c).record == copy[c].request -> copy[c].place = (copy[c].term == term -> DONE : LOST)
  :: else ->
    copy[c].place = (way == DONE && copy[c].term != term -> LOST : way);
    TRY(way == SEATED -> OF(c).ticket = 1 + c);
    TRY(way == DONE && copy[c].is_remembered -> OF(c).record = copy[c].request);
    TRY(copy[c].place == DONE -> take_effect(copy[c].request))
  fi
}

/* A copy from the leader's own node does not end the ticket of an earlier one. */
inline arrive(c, way) {
  if
  :: !OF(c).serves || c < OF(c).heard && !PLANTED(late_copy_admitted) -> copy[c].place = REFUSED
  :: else ->
    TRY(c > OF(c).heard -> OF(c).heard = c);
    TRY(!IS_LOCAL(c) && !PLANTED(ticket_outlives_copy) -> OF(c).ticket = 0);
    execute(c, way)
  fi
}

/* The coordinator may know a later leader than the one that gave the ticket. */
inline prepare(t, c) {
  copy[c].prepare_sent = 0;
  if
  :: HAS_TICKET(t, c) -> leader[t].prepared = leader[t].prepared | BIT(c)
  :: else -> copy[c].outcome = ABORTED
  fi
}

inline drop_part(t, c) {
  leader[t].prepared = leader[t].prepared & ~BIT(c)
}

/* The client had its reply before this Finish, and may have gone on. */
inline finish_commit(t, c) {
  drop_part(t, c);
  TRY(copy[c].is_remembered && !PLANTED(guests_forgotten) && (leader[t].record < copy[c].request || PLANTED(record_overwritten)) ->
    leader[t].record = copy[c].request)
}

inline step_down(t) {
  leader[t].serves = 0;
  leader[t].record = 0;
  leader[t].prepared = 0;
  leader[t].ticket = 0;
  leader[t].heard = 0
}

inline elect() {
  TRY(term > 0 -> step_down(last_term));
  leader[term + 1].record = leader[term].record;
  leader[term + 1].prepared = (PLANTED(guests_not_inherited) -> 0 : leader[term].prepared);
  leader[term + 1].serves = 1;
  last_term = term;
  term++
}

/* A recovery that probes a forgotten batch gets a No, and sends Finish(abort). Only a deposed leader still has the part then. */
#define MAY_ABORT(c) (copy[c].outcome == ABORTED || copy[c].outcome == FORGOTTEN && PLANTED(late_abort_frees_guest))

/* Forget needs the coordinator, whose node then knows the latest leader; or that node has restarted. */
#define MAY_FORGET(c) (copy[c].outcome == COMMITTED && !PREPARED(term, c) && (copy[c].term == term || !OF(c).serves))

/* A step for the coordinator's own node is carried out before any later answer. Only a local copy needs that: see `arrive`. */
#define TAKES_PREPARE(t, c) (copy[c].prepare_sent && leader[t].serves && t >= copy[c].term && \
  (t != OWN || !IS_LOCAL(c) || copy[c].place == VOTING || PLANTED(own_prepare_delayed)))

#define LEADER_STEPS(t, c) \
  :: d_step { TAKES_PREPARE(t, c) -> prepare(t, c) } \
  :: d_step { PREPARED(t, c) && copy[c].outcome >= COMMITTED -> finish_commit(t, c) } \
  :: d_step { PREPARED(t, c) && MAY_ABORT(c) -> drop_part(t, c) }

#define COPY_STEPS(c) \
  :: d_step { ARRIVES(c) -> arrive(c, SEATED) } \
  :: d_step { ARRIVES(c) -> arrive(c, DONE) } \
  :: d_step { ARRIVES(c) -> arrive(c, ELSEWHERE) } \
  :: d_step { copy[c].place == SEATED -> copy[c].place = ELSEWHERE } \
  :: d_step { copy[c].place == SEATED -> copy[c].place = VOTING; copy[c].outcome = OPEN; copy[c].prepare_sent = 1 } \
  :: d_step { copy[c].outcome == OPEN -> copy[c].outcome = ABORTED } \
  :: d_step { copy[c].outcome == OPEN && PREPARED(term, c) -> copy[c].outcome = COMMITTED; take_effect(copy[c].request) } \
  :: d_step { MAY_FORGET(c) -> copy[c].outcome = FORGOTTEN } \
  :: d_step { copy[c].place == VOTING && copy[c].outcome >= COMMITTED -> copy[c].place = DONE } \
  :: d_step { copy[c].place == VOTING && copy[c].outcome == ABORTED -> copy[c].place = REFUSED } \
  :: d_step { copy[c].place == VOTING && (copy[c].outcome == ABORTED || PLANTED(voting_guest_leaves)) -> copy[c].place = ELSEWHERE } \
  :: d_step { copy[c].place == VOTING -> copy[c].place = LOST } \
  LEADER_STEPS(term, c) \
  LEADER_STEPS(last_term, c)

/* Nobody reads the answer to a copy that the gateway no longer awaits. Dropping it saves states. */
inline tidy() {
  for (i : 0 .. COPIES - 1) { TRY(copy[i].place >= VOTING && !(awaits && i == LAST) -> copy[i].place = UNUSED) }
}

active proctype cluster() {
  leader[0].serves = 1;
end:
  do
  :: atomic {
       if
       :: d_step { HELD && copies < COPIES -> send() }
       :: d_step { awaits && !IS_LOCAL(LAST) -> awaits = 0; maybe_executed = 1 }
       :: d_step { HELD && route < term -> route++ }
       :: d_step { HELD && route > 0 && PLANTED(route_falls) -> route-- }
       :: d_step { ANSWERED(DONE) -> CHECK(answer_true, effects[request] == 1); next_request() }
       :: d_step { ANSWERED(LOST) -> take_lost() }
       :: d_step { ANSWERED(REFUSED) -> awaits = 0 }
       /* It runs where this home's records do not count; or it waits anew, perhaps for this home. */
       :: d_step { ANSWERED(ELSEWHERE) || HELD && PLANTED(other_home_tried) -> take_effect(request); next_request() }
       :: d_step { ANSWERED(ELSEWHERE) -> awaits = 0; maybe_executed = 0; is_recorded = 0 }
       /* NOQUORUM not executed */
       :: d_step { HELD && !maybe_executed -> CHECK(answer_true, effects[request] == 0); told_nothing[request] = 1; next_request() }
       :: d_step { term + 1 < TERMS -> elect() }
       :: d_step { term > 0 && leader[last_term].serves -> step_down(last_term) }
       COPY_STEPS(0)
       COPY_STEPS(1)
#if COPIES > 2
       COPY_STEPS(2)
#endif
       fi;
       d_step { tidy(); skip }
     }
  od
}
