/* Opens the libraries, replaces some of their functions, and offers the tools that build an environment for scripts. */

#include <string.h>

#include "lauxlib.h"
#include "lualib.h"

#include "lgc.h"
#include "lstring.h"

/* The bindings address arguments from the top of the stack, and Lua reserves the indexes from -10,000 on. */
#define NATIVE_ARGUMENTS_MAX 9900

/* The bindings refer to these libraries, which are not built. */
int luaopen_debug(lua_State *L) { return luaL_error(L, "no such library"); }
int luaopen_io(lua_State *L) { return luaopen_debug(L); }
int luaopen_os(lua_State *L) { return luaopen_debug(L); }
int luaopen_package(lua_State *L) { return luaopen_debug(L); }
void luaL_openlibs(lua_State *L) { luaopen_debug(L); }

/* string.rep, with one allocation. */
static int repeated(lua_State *L) {
  size_t len;
  const char *text = luaL_checklstring(L, 1, &len);
  int count = luaL_checkint(L, 2);
  size_t total = count > 0 ? len * count : 0;
  luaC_checkGC(L);
  char *out = luaS_reserve(L, total);
  if (total > 0) memcpy(out, text, len);
  for (size_t done = len; done < total; done *= 2) memcpy(out + done, out, done < total - done ? done : total - done);
  setsvalue2s(L, L->top - 1, luaS_finish(L, out, total));
  return 1;
}

/* pcall. As in Redis, the script gets the text of a command's error in place of its table. */
static int protected_call(lua_State *L) {
  luaL_checkany(L, 1);
  lua_pushboolean(L, true);
  lua_insert(L, 1);
  if (lua_pcall(L, lua_gettop(L) - 2, LUA_MULTRET, 0) == 0) return lua_gettop(L);
  if (lua_istable(L, 2)) {
    lua_getfield(L, 2, "err");
    lua_remove(L, lua_isstring(L, 3) ? 2 : 3);
  }
  lua_pushboolean(L, false);
  lua_replace(L, 1);
  return 2;
}

/* load. It gathers the text first, so that no script runs while the compiler does. */
static int load_pieces(lua_State *L) {
  const char *name = luaL_optstring(L, 2, "=(load)");
  luaL_checktype(L, 1, LUA_TFUNCTION);
  luaL_Buffer pieces;
  luaL_buffinit(L, &pieces);
  int status;
  while (lua_pushvalue(L, 1), (status = lua_pcall(L, 0, 1, 0)) == 0 && lua_isstring(L, -1) && lua_objlen(L, -1) > 0) luaL_addvalue(&pieces);
  if (status == 0 && (lua_isnil(L, -1) || lua_isstring(L, -1))) {
    lua_pop(L, 1);
    luaL_pushresult(&pieces);
    if (luaL_loadbuffer(L, lua_tostring(L, -1), lua_objlen(L, -1), name) == 0) return 1;
  } else if (status == 0) {
    luaL_where(L, 1);
    lua_pushliteral(L, "reader function must return a string");
    lua_concat(L, 2);
  }
  lua_pushnil(L);
  lua_insert(L, -2);
  return 2;
}

/* gcinfo. The memory in use depends on earlier scripts, so this is what the script has created, in KiB. */
static int created(lua_State *L) {
  lua_pushinteger(L, 1 + sandbox.created_bytes / 1024);
  return 1;
}

/* collectgarbage. Scripts do not control the collector. */
static int collect(lua_State *L) {
  const char *what = luaL_optstring(L, 1, "collect");
  if (strcmp(what, "count") == 0) return created(L);
  if (strcmp(what, "collect") == 0) sandbox.created_bytes = 0;
  if (strcmp(what, "step") == 0) lua_pushboolean(L, false);
  else lua_pushinteger(L, 0);
  return 1;
}

/* os.clock. It tells the script's work in place of the time, so that it is the same in every run. */
static int worked(lua_State *L) {
  lua_pushnumber(L, sandbox_work() / 1e9);
  return 1;
}

static int call_checked(lua_State *L) {
  int count = lua_gettop(L);
  if (count > NATIVE_ARGUMENTS_MAX) return luaL_error(L, "too many arguments");
  lua_pushvalue(L, lua_upvalueindex(1));
  lua_insert(L, 1);
  lua_call(L, count, LUA_MULTRET);
  sandbox_check(L, WORK_OBJECT * (count + lua_gettop(L)));
  if (lua_toboolean(L, 1)) return lua_gettop(L) - 1;
  lua_settop(L, 2);
  if (lua_isfunction(L, lua_upvalueindex(2))) {
    lua_pushvalue(L, lua_upvalueindex(2));
    lua_insert(L, 2);
    lua_call(L, 1, 1);
  } else if (lua_isstring(L, 2)) {
    luaL_where(L, 1);
    lua_insert(L, 2);
    lua_concat(L, 2);
  }
  return lua_error(L);
}

/* checked(native [, convert]) wraps a function that returns true and its results, or false and an error. The wrapper returns the results or
   raises the error: converted, or else with the script's position in front of a text. */
static int checked(lua_State *L) {
  lua_settop(L, 2);
  lua_pushcclosure(L, call_checked, 2);
  return 1;
}

static int call_shortcut(lua_State *L) {
  int count = lua_gettop(L);
  sandbox_check(L, WORK_OBJECT * count);
  lua_pushvalue(L, lua_upvalueindex(3));
  lua_insert(L, 1);
  lua_call(L, count, LUA_MULTRET);
  return lua_gettop(L) > 0 ? 1 : call_checked(L);
}

/* with_shortcut(native, convert, shortcut) is like `checked`, but passes the arguments to the shortcut. Only if that returns nothing is the
   native function called, without arguments, to finish. */
static int with_shortcut(lua_State *L) {
  lua_settop(L, 3);
  lua_pushcclosure(L, call_shortcut, 3);
  return 1;
}

static int call_builtin(lua_State *L) { return lua_tocfunction(L, lua_upvalueindex(1))(L); }

/* with_variant(builtin, variant) returns a function that acts as the first, and within coroutines as the second. Only Lua code can be suspended. */
static int with_variant(lua_State *L) {
  lua_settop(L, 2);
  lua_pushcclosure(L, call_builtin, 2);
  return 1;
}

/* A coroutine is about to call this function. */
void sandbox_choose_variant(TValue *function) {
  if (iscfunction(function) && clvalue(function)->c.f == call_builtin) *function = clvalue(function)->c.upvalue[1];
}

/* freeze(table) makes it read-only for good, and returns it. */
static int freeze(lua_State *L) {
  luaL_checktype(L, 1, LUA_TTABLE);
  lua_settop(L, 1);
  hvalue(L->base)->is_frozen = true;
  return 1;
}

/* set_arguments(keys, args) sets the globals KEYS and ARGV, whose names are its upvalues. */
static int set_arguments(lua_State *L) {
  lua_settop(L, 2);
  for (int at = 1; at <= 2; at++) {
    lua_pushvalue(L, lua_upvalueindex(at));
    lua_pushvalue(L, at);
    lua_rawset(L, LUA_GLOBALSINDEX);
  }
  return 0;
}

int sandbox_open(lua_State *L) {
  static const lua_CFunction libraries[] = {luaopen_base, luaopen_table, luaopen_string, luaopen_math, sandbox_open_bit, NULL};
  static const luaL_Reg of_base[] = {{"pcall", protected_call}, {"load", load_pieces}, {"gcinfo", created}, {"collectgarbage", collect}, {NULL, NULL}};
  static const luaL_Reg of_string[] = {{"rep", repeated}, {NULL, NULL}};
  static const luaL_Reg of_os[] = {{"clock", worked}, {NULL, NULL}};
  static const luaL_Reg tools[] = {
    {"checked", checked}, {"freeze", freeze}, {"with_shortcut", with_shortcut}, {"with_variant", with_variant}, {NULL, NULL},
  };
  /* The functions that a built-in function creates are built-in too. */
  curr_func(L)->c.isC = IS_BUILTIN;
  for (const lua_CFunction *open = libraries; *open; open++) {
    lua_pushcfunction(L, *open);
    lua_call(L, 0, 0);
  }
  luaL_register(L, "_G", of_base);
  luaL_register(L, "string", of_string);
  luaL_register(L, "os", of_os);
  /* A collection runs to its end. In small steps it would fall behind scripts that use long strings. */
  lua_gc(L, LUA_GCSETSTEPMUL, 0);
  lua_newtable(L);
  luaL_register(L, NULL, tools);
  lua_pushliteral(L, "KEYS");
  lua_pushliteral(L, "ARGV");
  lua_pushcclosure(L, set_arguments, 2);
  lua_setfield(L, -2, "set_arguments");
  return 1;
}
