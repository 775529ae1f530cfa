/* The library `bit`: operations on 32 bits, with signed results. */

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "lauxlib.h"

/* An argument, rounded, modulo 2^32. The sum has the integer in the low bits of its mantissa. */
static uint32_t word(lua_State *L, int at) {
  double sum = luaL_checknumber(L, at) + 0x1.8p52;
  uint64_t bits;
  memcpy(&bits, &sum, sizeof bits);
  return (uint32_t)bits;
}

#define FUNCTION(name, statement) \
  static int name(lua_State *L) { \
    uint32_t x = word(L, 1); \
    statement; \
    lua_pushnumber(L, (int32_t)x); \
    return 1; \
  }
#define FOLD(name, assign) FUNCTION(name, for (int at = lua_gettop(L); at > 1; at--) x assign word(L, at))
#define SHIFT(name, result) FUNCTION(name, uint32_t by = word(L, 2) % 32; x = (result))

FUNCTION(tobit, (void)x)
FUNCTION(bnot, x = ~x)
FUNCTION(bswap, x = __builtin_bswap32(x))
FOLD(band, &=)
FOLD(bor, |=)
FOLD(bxor, ^=)
SHIFT(lshift, x << by)
SHIFT(rshift, x >> by)
SHIFT(arshift, (int32_t)x >> by)
SHIFT(rol, x << by | x >> (-by % 32))
SHIFT(ror, x >> by | x << (-by % 32))

/* The last digits, at most eight. A negative count asks for capitals. */
static int tohex(lua_State *L) {
  uint32_t x = word(L, 1);
  int32_t count = lua_isnoneornil(L, 2) ? 8 : (int32_t)word(L, 2);
  char digits[9];
  sandbox_count(WORK_NUMBER / 2);
  snprintf(digits, sizeof digits, count < 0 ? "%08X" : "%08x", x);
  lua_pushstring(L, digits + 8 - (int)fmin(fabs((double)count), 8));
  return 1;
}

int sandbox_open_bit(lua_State *L) {
  static const luaL_Reg functions[] = {
    {"tobit", tobit}, {"bnot", bnot}, {"band", band}, {"bor", bor}, {"bxor", bxor}, {"lshift", lshift}, {"rshift", rshift},
    {"arshift", arshift}, {"rol", rol}, {"ror", ror}, {"bswap", bswap}, {"tohex", tohex}, {NULL, NULL},
  };
  luaL_register(L, "bit", functions);
  return 1;
}
