/* Hashes of strings, and conversions between numbers, escapes and text. */

#include <ctype.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lua.h"

static uint64_t folded_product(uint64_t a, uint64_t b) {
  __uint128_t product = (__uint128_t)a * b;
  return (uint64_t)product ^ (uint64_t)(product >> 64);
}

/* Finds a string among all strings. No script can observe it, so it is fast and seeded against prepared collisions. */
unsigned sandbox_intern_hash(const char *text, size_t len, uint64_t seed) {
  const uint64_t odd = 0x9e3779b97f4a7c15;
  uint64_t key = folded_product(seed, odd), hash = folded_product(key ^ len, odd), words[2];
  for (; len >= sizeof words; text += sizeof words, len -= sizeof words) {
    memcpy(words, text, sizeof words);
    hash = folded_product(words[0] ^ key, words[1] ^ hash);
  }
  uint64_t low = 0, high = 0;
  while (len > 8) high = high << 8 | (unsigned char)text[--len];
  while (len > 0) low = low << 8 | (unsigned char)text[--len];
  return (unsigned)folded_product(folded_product(low ^ key, high ^ hash), odd);
}

/* Places a string in a table, and so decides the order of `pairs`. It is Lua's function, over every byte as in Redis. */
unsigned sandbox_key_hash(const char *text, size_t len) {
  unsigned hash = (unsigned)len;
  if (len >= LONG_STRING_BYTES) sandbox_count(len);
  while (len > 0) hash ^= (hash << 5) + (hash >> 2) + (unsigned char)text[--len];
  return hash;
}

/* As "%.14g", but fast for integers. NaN has no sign: that depends on the processor. */
void sandbox_format_number(char *out, double number) {
  if (!(fabs(number) < 1e14) || number != (double)(int64_t)number) {
    sandbox_count(WORK_NUMBER);
    sprintf(out, LUA_NUMBER_FMT, isnan(number) ? fabs(number) : number);
    return;
  }
  char digits[14];
  int len = 0;
  uint64_t rest = (uint64_t)fabs(number);
  do digits[len++] = (char)('0' + rest % 10); while ((rest /= 10) > 0);
  if (signbit(number)) *out++ = '-';
  while (len > 0) *out++ = digits[--len];
  *out = '\0';
}

/* Reads numerals beyond Lua 5.1: 1_000 and 0b101. */
bool sandbox_parse_number(const char *text, double *number) {
  char plain[128] = {0}, *end;
  for (size_t len = 0; *text; text++) {
    if (len == sizeof plain - 1) return false;
    if (*text != '_') plain[len++] = *text;
  }
  bool is_binary = plain[0] == '0' && tolower(plain[1]) == 'b' && plain[2] && !plain[2 + strspn(plain + 2, "01")];
  *number = is_binary ? (double)strtoull(plain + 2, &end, 2) : strtod(plain, &end);
  return *end == '\0';
}

static bool is_hex(char digit) { return isxdigit((unsigned char)digit); }

static unsigned hex(char digit) { return digit <= '9' ? digit - '0' : tolower(digit) - 'a' + 10; }

/* Reads the rest of \x41 or \u{20ac} after its letter. Returns how much of `rest` belongs to it, or 0 if it is no such escape. */
size_t sandbox_parse_escape(int letter, const char *rest, size_t len, char out[4], int *out_len) {
  if (letter == 'x') {
    if (len < 2 || !is_hex(rest[0]) || !is_hex(rest[1])) return 0;
    out[0] = (char)(hex(rest[0]) << 4 | hex(rest[1]));
    *out_len = 1;
    return 2;
  }
  if (len == 0 || rest[0] != '{') return 0;
  unsigned code = 0;
  size_t at = 1;
  while (at < len && is_hex(rest[at]) && code < 0x110000) code = code << 4 | hex(rest[at++]);
  if (at == 1 || at == len || rest[at] != '}' || code >= 0x110000 || (code >= 0xd800 && code < 0xe000)) return 0;
  static const unsigned char first[] = {0, 0, 0xc0, 0xe0, 0xf0};
  *out_len = code < 0x80 ? 1 : code < 0x800 ? 2 : code < 0x10000 ? 3 : 4;
  for (int n = *out_len - 1; n > 0; n--, code >>= 6) out[n] = (char)(0x80 | (code & 0x3f));
  out[0] = (char)(first[*out_len] | code);
  return at + 1;
}
