/* Whose Lua this thread imitates. It outlasts the accounts of a script. */

#include "lua.h"

static __thread int dialect = DIALECT_OWN;
static __thread bool has_dropped_escape;

void sandbox_set_dialect(int chosen) {
  dialect = chosen;
  has_dropped_escape = false;
}

int sandbox_dialect(void) { return dialect; }

bool sandbox_has_dropped_escape(void) { return has_dropped_escape; }

/* Whether the extensions of Lua 5.1 are on. */
bool sandbox_extends(void) { return dialect == DIALECT_OWN; }

/* The lexer has found an escape that Lua 5.1 does not know. Returns whether it must drop the backslash, as that version does. */
bool sandbox_drops_escape(void) {
  if (!sandbox_extends()) has_dropped_escape = true;
  return !sandbox_extends();
}
