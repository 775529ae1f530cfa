/* Shared by all models: named properties and planted bugs. */

/* A property is a variable that stays true, so Spin names the one that fails. */
#ifndef ONLY
#define CHECK(property, condition) property = (condition); assert(property)
#else
/* A bug may violate several. -DONLY=property ignores the others, so the verdict does not depend on the order of the search. */
#define CHECK(property, condition) property = (condition); assert(ONLY); property = true
#endif

/* Each model lists its planted bugs in an mtype. -DBUG=name switches one on. */
#ifndef BUG
#define BUG 0
#endif
#define PLANTED(name) (BUG == name)

/* Takes a guarded step if it is enabled. The step may be a macro, but no inline: there, Spin would miss the guard. */
#define TRY(step) if :: step :: else -> skip fi

#define BIT(n) (1 << (n))
#define HAS(set, n) (((set) & BIT(n)) != 0)
