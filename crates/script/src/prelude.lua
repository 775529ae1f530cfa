-- Runs once in every interpreter, before any script. It makes the environment of scripts, in which nothing that outlives a script can be
-- changed, and returns the functions that Rust calls.
--
-- `native` holds the functions written in Rust. Each returns true and its results, or false and an error; `checked` raises the latter.
local native, tools = ...
local checked, freeze, set_arguments = tools.checked, tools.freeze, tools.set_arguments
local globals, xpcall = _G, xpcall

for _, name in ipairs({ "dofile", "getfenv", "loadfile", "newproxy", "print", "setfenv" }) do globals[name] = nil end

-- A coroutine cannot yield across the built-in `pcall`. So there a protected call runs in an inner coroutine, whose yields are passed on.
local create, resume, running, status, yield = coroutine.create, coroutine.resume, coroutine.running, coroutine.status, coroutine.yield
local outer_of

function coroutine.running()
  return outer_of and outer_of[running()] or running()
end

coroutine.status = tools.with_variant(status, function(thread)
  return thread == coroutine.running() and "running" or status(thread)
end)

local function pass_yields(inner, ok, ...)
  if ok and status(inner) == "suspended" then return pass_yields(inner, resume(inner, yield(...))) end
  outer_of[inner] = nil
  return ok, ...
end

local function protected(f, ...)
  local inner = create(type(f) == "function" and f or function(...) return f(...) end)
  outer_of = outer_of or {}
  outer_of[inner] = coroutine.running()
  return pass_yields(inner, resume(inner, ...))
end

local function handled(handler, ok, ...)
  if ok then return ok, ... end
  local answered, answer = protected(handler, ...)
  if answered then return false, answer end
  return false, "error in error handling"
end

local function text_of(err)
  return type(err) == "table" and type(err.err) == "string" and err.err or err
end

globals.pcall = tools.with_variant(pcall, function(...) return handled(text_of, protected(...)) end)
globals.xpcall = tools.with_variant(xpcall, function(f, handler) return handled(handler, protected(f)) end)

-- Functions of `redis` fail with such a table, which has no position.
local function as_reply(text)
  return { err = "ERR " .. text }
end

-- Adds native functions to a library.
local function add(library, prefix, names, convert)
  for _, name in ipairs(names) do library[name] = checked(assert(native[prefix .. name], name), convert) end
  return library
end

add(math, "", { "random", "randomseed" })

local of_json = {
  "encode", "decode", "encode_sparse_array", "encode_max_depth", "decode_max_depth", "encode_number_precision",
  "encode_keep_buffer", "encode_invalid_numbers", "decode_invalid_numbers", "decode_array_with_array_mt",
}

-- Another `cjson`. Its own settings are in force while one of its functions runs.
local function new_json()
  local library, settings = { _NAME = "cjson", _VERSION = "2.1.0", null = native.null, new = new_json }, nil
  local function swap(...)
    settings = select(2, native.swap_json_settings(settings))
    return ...
  end
  for _, name in ipairs(of_json) do
    library[name] = checked(function(...) return swap(native[name](swap(...))) end)
  end
  return library
end

globals.cjson = add(new_json(), "", of_json)
freeze(native.array_metatable)

globals.cmsgpack = add(
  { _NAME = "cmsgpack", _VERSION = "lua-cmsgpack 0.4.0", _COPYRIGHT = "", _DESCRIPTION = "MessagePack C implementation for Lua" },
  "msg_", { "pack", "unpack", "unpack_one", "unpack_limit" }
)

globals.struct = add({}, "struct_", { "pack", "unpack", "size" })

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = native.version, REDIS_VERSION_NUM = native.version_number,
  SERVER_NAME = "redis", SERVER_VERSION = native.version, SERVER_VERSION_NUM = native.version_number,
  -- The last Valkey whose commands are all those of Redis.
  VALKEY_VERSION = "7.2.5", VALKEY_VERSION_NUM = 0x070205,
}
redis.call = tools.with_shortcut(native.finish_call, nil, native.command)
redis.pcall = tools.with_shortcut(native.finish_pcall, nil, native.command)
add(redis, "", { "error_reply", "status_reply" })
add(redis, "", { "sha1hex", "log", "setresp", "acl_check_cmd" }, as_reply)
redis.set_repl = checked(function(...)
  if select("#", ...) ~= 1 then return false, "redis.set_repl() requires one argument." end
  local flags = tonumber((...)) or 0
  if not (flags > -1 and flags < 4) then return false, "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE." end
  return true
end, as_reply)
function redis.replicate_commands() return true end
function redis.breakpoint() return false end
function redis.debug() end
globals.redis, globals.server = redis, redis

local strict = freeze({
  __index = checked(function(_, name)
    return false, "Script attempted to access nonexistent global variable '" .. tostring(name) .. "'"
  end),
})

-- A library that loads sees this alone, and registers its functions. They see what scripts see.
local registering
local loading = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REDIS_VERSION = native.version, REDIS_VERSION_NUM = native.version_number,
  log = redis.log,
}

loading.register_function = checked(function(...)
  if not registering then return false, "redis.register_function can only be called on FUNCTION LOAD command" end
  local count, spec = select("#", ...), ...
  if count == 2 then
    local name, callback = ...
    if type(name) ~= "string" and type(name) ~= "number" then return false, "first argument to redis.register_function must be a string" end
    if type(callback) ~= "function" then return false, "second argument to redis.register_function must be a function" end
    spec = { function_name = name, callback = callback }
  elseif count ~= 1 then
    return false, "wrong number of arguments to redis.register_function"
  end
  local ok, name = native.register(spec)
  if not ok then return false, name end
  registering[name] = rawget(spec, "callback")
  return true
end, as_reply)

-- Valkey has more constants, and a second name for the table. Only a load in the dialect of Redis lacks them.
local wider = {}
for name, value in pairs(loading) do wider[name] = value end
for _, name in ipairs({ "SERVER_NAME", "VALKEY_VERSION", "VALKEY_VERSION_NUM" }) do wider[name] = redis[name] end
freeze(setmetatable(wider, strict))
local seen_by_loading = setmetatable({ redis = wider, server = wider }, strict)
local seen_by_loading_in_redis = setmetatable({ redis = freeze(setmetatable(loading, strict)) }, strict)
local of_functions = { __index = globals }
local environment_of_functions = freeze(setmetatable({}, of_functions))

-- These two get their places now, so that the order of the globals never changes.
globals.KEYS, globals.ARGV = false, false
setmetatable(globals, strict)
freeze(getmetatable(""))
for _, value in pairs(globals) do
  if type(value) == "table" then freeze(value) end
end

-- Notes where an error happened, for the last line that the client gets.
local function located(err)
  if type(err) ~= "table" then err = as_reply(tostring(err)) end
  local source, line = native.where()
  return { err = rawget(err, "err"), source = source, line = line }
end

-- Resets what the last run has left. No function sees the KEYS and ARGV of a script.
local function begin(seen_by_functions)
  registering, outer_of = nil, nil
  of_functions.__index = seen_by_functions
  set_arguments()
end

local function run(script, keys, args)
  outer_of = nil
  set_arguments(keys, args)
  return xpcall(script, located)
end

local function load_library(chunk, is_redis)
  begin(is_redis and seen_by_loading_in_redis or seen_by_loading)
  registering = {}
  local ok, err = xpcall(chunk, located)
  return ok, ok and registering or err
end

local function run_function(callback, keys, args)
  begin(globals)
  return xpcall(function() return callback(keys, args) end, located)
end

return environment_of_functions, begin, run, load_library, run_function
