/* Keeps the accounts of work, memory and objects, and ends scripts. */

#include "lua.h"

#include "ldebug.h"
#include "ldo.h"
#include "lstate.h"

/* Work between two reports. */
#define REPORT_WORK 5000

/* Less garbage is not worth a collection. */
#define GARBAGE_BYTES_MIN (256 << 10)

__thread Sandbox sandbox = {.fuel = INT64_MAX, .bytes_max = SIZE_MAX};

void sandbox_begin(size_t bytes_max, bool (*report)(uint64_t)) {
  /* Lengths are kept in 32 bits, and the compiler counts in `int`. */
  const size_t most = 1 << 30;
  sandbox = (Sandbox){.fuel = REPORT_WORK, .bytes_max = bytes_max < most ? bytes_max : most, .report = report};
}

void sandbox_enter(int stage) {
  sandbox.stage = stage;
  sandbox.reported = sandbox.fuel - REPORT_WORK;
  sandbox.objects = 0;
  sandbox.created_bytes = 0;
  sandbox.has_changed_library = false;
}

void sandbox_end(int why) {
  if (!sandbox.ended) sandbox.ended = why;
  sandbox.fuel = -1;
}

int sandbox_ended(void) { return sandbox.ended; }

bool sandbox_has_changed_library(void) { return sandbox.has_changed_library; }

bool sandbox_report(void) {
  if (!sandbox.ended && sandbox.report) {
    uint64_t work = REPORT_WORK - sandbox.fuel;
    sandbox.reported += work;
    sandbox.fuel = REPORT_WORK;
    if (!sandbox.report(work)) sandbox_end(END_HALTED);
  }
  return !sandbox.ended;
}

/* The work of this stage so far. */
int64_t sandbox_work(void) { return sandbox.reported + REPORT_WORK - sandbox.fuel; }

bool sandbox_spend(uint64_t work) { return sandbox_count(work) >= 0 || sandbox_report(); }

bool sandbox_in_builtin(lua_State *L) { return ttisfunction(L->ci->func) && curr_func(L)->c.isC == IS_BUILTIN; }

/* Leaves a script that has ended, unless that would jump out of Rust. This kind of error allocates nothing and calls no handler. */
static void leave(lua_State *L) {
  if (L->errorJmp && (sandbox.is_compiling || isLua(L->ci) || sandbox_in_builtin(L))) luaD_throw(L, LUA_ERRMEM);
}

void sandbox_poll(lua_State *L) {
  if (!sandbox_report()) leave(L);
}

void sandbox_out_of_memory(lua_State *L) {
  sandbox_end(END_OUT_OF_MEMORY);
  leave(L);
}

/* Lua 5.1 cannot collect when an allocation fails, so collections come sooner near the limit. There is always a fixed share of the live data
   between two of them: their time is proportional to the allocations, which are counted. */
size_t sandbox_next_collection(size_t live_bytes) {
  size_t garbage = live_bytes / 2 + GARBAGE_BYTES_MIN;
  size_t room = sandbox.bytes_max > live_bytes ? sandbox.bytes_max - live_bytes : 0;
  if (garbage > room / 2) garbage = room / 2;
  if (garbage < live_bytes / 8) garbage = live_bytes / 8;
  return live_bytes + garbage;
}

unsigned sandbox_next_serial(void) {
  sandbox_count(WORK_OBJECT);
  return (unsigned)sandbox.stage << SERIAL_BITS | (++sandbox.objects & ((1u << SERIAL_BITS) - 1));
}

unsigned sandbox_serial(const void *object) {
  const GCObject *o = object;
  switch (o->gch.tt) {
    case LUA_TTABLE: return o->h.serial;
    case LUA_TFUNCTION: return o->cl.c.serial;
    case LUA_TTHREAD: return o->th.serial;
    default: return 0;
  }
}

void sandbox_refuse_write(lua_State *L) { luaG_runerror(L, "Attempt to modify a readonly table"); }

/* A library function is about to change its first argument, which is a table. */
void sandbox_write_first_argument(lua_State *L) {
  Table *table = hvalue(L->base);
  if (table->is_frozen) sandbox_refuse_write(L);
  sandbox_touch(table->serial);
}

void sandbox_write_own_upvalue(lua_State *L) { sandbox_touch(curr_func(L)->c.serial); }
