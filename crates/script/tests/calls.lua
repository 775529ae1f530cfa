-- Calls the function ARGV[1] with no argument, with each value, and with ARGV[2] lists of values. Returns a line for each call.
local name, longer = ARGV[1], tonumber(ARGV[2])

local values = {
  "nil", "true", "false", "0", "1", "2", "3", "-1", "-2", "0.005", "1.5", "-2.5", "255", "2^32+2", "2^53", "2^63", "-1e300", "1/0", "math.abs(0/0)",
  "''", "'1'", "' 2 '", "'0x10'", "'1e1'", "'2.5'", "'abc'", "'a b\\r\\n'", "'a\\0b'", "'\\200'",
  "{}", "{3,1,2}", "{1,nil,3}", "{a='b'}", "function(a) return a end", "cjson.null",
}
-- Values that mean something to some functions, by the start of their names.
local special = {
  { "bit", "2^31", "-2^31-1", "33" },
  { "math", "2^31", "-0.5" },
  { "select", "'#'" },
  { "tonumber", "16", "36", "'z'", "'1e'", "'inf'", "'-0x1p4'" },
  { "string", "'%a+'", "'(b)()'", "'[^a'", "'%1%0'", "'%bac'", "'%f[%w]'", "'^.-$'" },
  { "string.format", "'%d'", "'%5.2f'", "'%x'", "'%c'", "'%q'", "'%-4s'", "'%g%%'", "'%u'", "'%100d'" },
  { "cjson.encode_", "'on'", "'off'", "'null'" },
  { "cjson.decode_", "'on'", "'off'" },
  { "cjson.encode", "{[20]=1}", "{[1.5]=1}", "{[true]=1}", "{{},{0/0}}", "{[0]=1}", "setmetatable({},{__is_cjson_array=true})" },
  { "cjson.decode", "'-'", "'+'", "'-x'", "'0x'", "'0x1.8'", "'01'", "'1.e'", "'[1,]'", "'12\\0x'", "'\"a\\0\"'", "'-Inf'", "'nul'",
    "'{\"a\":[null,{}]}'", "'\"\\\\ud800\"'", "'\"\\\\u0000\"'" },
  { "cmsgpack", "'\\146\\1\\192'", "'\\129\\192\\1'", "'\\196\\1a'", "'\\207\\255\\255\\255\\255\\255\\255\\255\\255'", "-2^63", "-1/(1/0)" },
  { "struct", "'b'", "'>I2'", "'<i3'", "'!4bi'", "'!3'", "'d'", "'f'", "'s'", "'c2'", "'Bc0'", "'i9'", "'L'", "'xH'", "'i33'", "'b\\0b'",
    "'c9999999999'", "'\\1\\2\\3\\4\\5\\6\\7\\8\\255'" },
  { "redis", "'-X y'", "'-'", "'get'" },
  { "echo", "1e-7", "1e15", "1e18", "5e18", "1/3", "123456.789e3", "-1/(1/0)" },
}
for _, row in ipairs(special) do
  if name:sub(1, #row[1]) == row[1] then
    for at = 2, #row do values[#values + 1] = row[at] end
  end
end
local makers = {}
for at, text in ipairs(values) do makers[at] = assert(loadstring("return " .. text)) end

local function show(value, depth)
  if type(value) == "number" then return value ~= value and "nan" or string.format("%.17g", value) end
  if type(value) == "string" then return "'" .. value:gsub(": 0x%x+", "") .. "'" end
  if type(value) == "boolean" then return tostring(value) end
  if type(value) ~= "table" or depth > 3 then return type(value) end
  local fields = {}
  for key, field in pairs(value) do
    -- Redis leaves a note for its statistics in errors.
    if key ~= "ignore_error_stats_update" then fields[#fields + 1] = show(key, depth + 1) .. "=" .. show(field, depth + 1) end
  end
  table.sort(fields)
  return "{" .. table.concat(fields, ",") .. "}"
end

local function show_all(...)
  local shown = {}
  for at = 1, select("#", ...) do shown[at] = show(select(at, ...), 0) end
  return table.concat(shown, " ")
end

local expression = name == "echo" and "redis.call('echo', (...))" or name .. "(...)"
if name == "string.gmatch" or name == "string.gfind" then expression = expression .. "()" end
local call = assert(loadstring("return function(show, ...) return show(" .. expression .. ") end", "=call"))()

local function escape(byte) return "\\" .. byte:byte() end

local lines = {}
local function try(...)
  local texts, arguments = {}, {}
  for at, chosen in ipairs({ ... }) do texts[at], arguments[at] = values[chosen], makers[chosen]() end
  if name == "math.random" then math.randomseed(#lines) end
  local ok, result = pcall(call, show_all, unpack(arguments, 1, #texts))
  local changed = type(arguments[1]) == "table" and " leaves " .. show(arguments[1], 0) or ""
  lines[#lines + 1] = name .. "(" .. table.concat(texts, ", ") .. ") " .. (ok and "returns " .. result:gsub("[\128-\255]", escape) or "fails: " .. show(result, 0)) .. changed
end

local seed = 1
local function any()
  seed = seed * 16807 % 2147483647
  return seed % #values + 1
end

try()
for first = 1, #values do try(first) end
for count = 1, longer do
  try(unpack({ any(), any(), any(), any() }, 1, count % 8 == 0 and 4 or 2 + count % 2))
end
return lines
