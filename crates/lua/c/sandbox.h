/* The accounts of the script that runs on this thread, and all else that the patches call. Every file of Lua includes this through lua.h. */

#ifndef sandbox_h
#define sandbox_h

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct lua_State;
struct lua_TValue;

/* Prices, in units of about a nanosecond. That of an object includes its collection. */
enum {
  WORK_INSTRUCTION = 3,
  WORK_STEP = 3,      /* of a pattern, or along a list */
  WORK_ELEMENT = 10,  /* a library reads or moves an element of a table */
  WORK_CALL = 10,
  WORK_OBJECT = 40,
  WORK_TOKEN = 60,
  WORK_NUMBER = 200,  /* printf converts one */
  WORK_ERROR = 300
};

/* The same numbers as in lib.rs. */
enum { STAGE_ENVIRONMENT, STAGE_LIBRARY, STAGE_RUN };
enum { END_NONE, END_HALTED, END_OUT_OF_MEMORY };
enum { DIALECT_OWN, DIALECT_REDIS, DIALECT_VALKEY };

/* An object's serial has its stage above this many bits. */
#define SERIAL_BITS 30

/* `isC` of a function of Lua's libraries or of this directory. An error may jump out of these, but not out of a Rust function. */
#define IS_BUILTIN 2

/* From this length on, a string does not store the hash that places it in tables: few such strings become keys. */
#define LONG_STRING_BYTES 1024

typedef struct Sandbox {
  int64_t fuel;  /* work until the next report; negative once the script has ended */
  int64_t reported;  /* work of this stage up to the last report */
  int ended;
  int stage;
  unsigned objects;  /* created in this stage */
  bool is_compiling;
  bool has_changed_library;
  size_t created_bytes;  /* of strings and tables, since the stage began or the script asked for a collection */
  size_t bytes_max;
  bool (*report)(uint64_t work);
} Sandbox;

extern __thread Sandbox sandbox __attribute__((tls_model("initial-exec")));

/* Counts work. The next check reports it. */
#define sandbox_count(work) (sandbox.fuel -= (int64_t)(work))

/* Counts work, and leaves by an error if the script has ended. */
#define sandbox_check(L, work) (__builtin_expect(sandbox_count(work) < 0, 0) ? sandbox_poll(L) : (void)0)

/* Notes a change to the object with this serial. */
#define sandbox_touch(serial) ((serial) >> SERIAL_BITS == STAGE_LIBRARY ? (void)(sandbox.has_changed_library = true) : (void)0)

/* sandbox.c */
bool sandbox_spend(uint64_t work);
int64_t sandbox_work(void);
void sandbox_poll(struct lua_State *L);
bool sandbox_in_builtin(struct lua_State *L);
void sandbox_out_of_memory(struct lua_State *L);
size_t sandbox_next_collection(size_t live_bytes);
unsigned sandbox_next_serial(void);
unsigned sandbox_serial(const void *object);
void sandbox_refuse_write(struct lua_State *L);
void sandbox_write_first_argument(struct lua_State *L);
void sandbox_write_own_upvalue(struct lua_State *L);

/* dialect.c */
bool sandbox_extends(void);
bool sandbox_drops_escape(void);

/* text.c */
unsigned sandbox_intern_hash(const char *text, size_t len, uint64_t seed);
unsigned sandbox_key_hash(const char *text, size_t len);
void sandbox_format_number(char *out, double number);
bool sandbox_parse_number(const char *text, double *number);
size_t sandbox_parse_escape(int letter, const char *rest, size_t len, char out[4], int *out_len);

/* library.c */
void sandbox_choose_variant(struct lua_TValue *function);

/* bit.c */
int sandbox_open_bit(struct lua_State *L);

/* C leaves the conversion of a number that does not fit to the processor. These give the results of x86-64. */
static inline int64_t sandbox_signed(double number) {
  return number >= -0x1p63 && number < 0x1p63 ? (int64_t)number : INT64_MIN;
}

static inline int sandbox_int(double number) { return number > -0x1p31 && number < 0x1p31 ? (int)number : INT32_MIN; }

static inline uint64_t sandbox_unsigned(double number) {
  return number >= 0x1p63 ? (uint64_t)(sandbox_signed(number - 0x1p63) ^ INT64_MIN) : (uint64_t)sandbox_signed(number);
}

#endif
