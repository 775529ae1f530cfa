/* A living coordinator gives up a transaction whose range is silent, while any number of recoveries try to commit it.
 *
 * Messages stay in the network, as in commit.pml. A range has at most one uncommitted entry, which an election may lose.
 */
#include "common.pml"

mtype = {
    recovery_skips_confirm, one_confirmation_commits, confirmed_is_revoked, confirmation_not_logged, late_vote_commits,
    revoked_before_commit, repeat_says_no_at_once, revoke_leaves_fence, confirmed_before_all_votes
};

#define PARTS 3
#define ALL (BIT(PARTS) - 1)

bool atomicity = true, answer_true = true, keys_freed = true;

/* Records. A leader sees `latest`, the state at the end of its log. */
#define NONE 0
#define PREPARED 1
#define CONFIRMED 2
#define COMMITTED 3
byte record[PARTS], latest[PARTS];
byte fenced;                    /* the parts that take no Prepare any more, by their fence or by a new term */

/* Messages: sets of parts. */
byte yes, confirmed;
bit no, revokes, commits, aborts;
bit told_done, told_aborted, discarded, written;
hidden byte i;

#define SETTLED(p) (record[p] == latest[p])

inline answer(p) {
    TRY(SETTLED(p) && record[p] == NONE -> no = 1);
    TRY(SETTLED(p) && record[p] != NONE -> yes = yes | BIT(p));
    TRY(SETTLED(p) && record[p] >= CONFIRMED -> confirmed = confirmed | BIT(p))
}

inline prepare(p) {
    TRY(!HAS(fenced, p) -> latest[p] = PREPARED);
    TRY(latest[p] == NONE && PLANTED(repeat_says_no_at_once) -> no = 1);
    fenced = fenced | BIT(p);
    answer(p)
}

inline revoke(p) {
    TRY(!PLANTED(revoke_leaves_fence) -> fenced = fenced | BIT(p));
    TRY(SETTLED(p) && (record[p] == PREPARED || record[p] == CONFIRMED && PLANTED(confirmed_is_revoked)) -> latest[p] = NONE);
    TRY(latest[p] == NONE && PLANTED(revoked_before_commit) -> no = 1);
    answer(p)
}

inline confirm(p) {
    TRY(SETTLED(p) && record[p] == PREPARED -> latest[p] = CONFIRMED);
    TRY(latest[p] == CONFIRMED && PLANTED(confirmation_not_logged) -> confirmed = confirmed | BIT(p));
    fenced = fenced | BIT(p);
    answer(p)
}

#define IS_LOCKED(p) (record[p] == PREPARED || record[p] == CONFIRMED)

#define PART_STEPS(p) \
    :: d_step { prepare(p) } \
    :: d_step { fenced = fenced | BIT(p); answer(p) } /* Probe */ \
    :: d_step { revokes -> revoke(p) } \
    :: d_step { yes == ALL || PLANTED(confirmed_before_all_votes) -> confirm(p) } \
    :: d_step { commits && SETTLED(p) && IS_LOCKED(p) -> latest[p] = COMMITTED } \
    :: d_step { aborts && SETTLED(p) && IS_LOCKED(p) -> latest[p] = NONE } \
    :: d_step { !SETTLED(p) -> discarded = discarded || latest[p] == NONE; written = written || latest[p] == COMMITTED; record[p] = latest[p] } \
    :: d_step { latest[p] = record[p]; fenced = fenced | BIT(p) } /* an election */

active proctype cluster() {
    do
    :: d_step {
        CHECK(atomicity, !(discarded && written));
        CHECK(answer_true, !(told_done && discarded) && !(told_aborted && written));
        /* While one range has not voted, any other can be revoked. */
        for (i : 0 .. PARTS - 1) { CHECK(keys_freed, yes == ALL || latest[i] < CONFIRMED) };
        skip
    }
    /* The coordinator. */
    :: d_step { !told_aborted && (yes == ALL && (!revokes || PLANTED(late_vote_commits)) || confirmed == ALL) -> told_done = 1; commits = 1 }
    :: d_step { !told_done -> revokes = 1 }
    :: d_step { !told_done && no -> told_aborted = 1; aborts = 1 }
    /* Recovery. */
    :: d_step { confirmed == ALL || confirmed && PLANTED(one_confirmation_commits) || yes == ALL && PLANTED(recovery_skips_confirm) -> commits = 1 }
    :: d_step { no -> aborts = 1 }
    PART_STEPS(0)
    PART_STEPS(1)
    PART_STEPS(2)
    od
}
