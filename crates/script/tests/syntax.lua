-- Makes programs from the grammar of Lua 5.1, and removes a word from some. Returns a line for each: what it returns, or how it fails.
-- In each rule, the first two choices end the recursion.
local rules = {
  NAME = { "a", "b", "continue", "const", "goto", "arg" },
  LITERAL = {
    "1", "'2'", "nil", "true", "0x1F", "3.", ".5e1", "1E-2", "1e", "1..2", "0x", "'a\\.b'", "'\\65\\0661'", "'\\256'", "'\\q\\-\\xg\\u'",
    '"\\\n"', "[[\nx]]", "[==[]]]==]", "--[[c]]4", "--c\n5",
  },
  OPERATOR = { "+", "..", "-", "*", "/", "%", "^", "==", "~=", "<", ">=", "and", "or", "//", "!=" },
  VALUE = {
    "LITERAL", "NAME", "VALUE OPERATOR VALUE", "- VALUE", "not VALUE", "# { VALUE , VALUE , VALUE }", "( VALUE )", "...", "type 'x'",
    "unpack { VALUE ; NAME = VALUE , [ 2 ] = VALUE , }", "( function ( NAME , ... ) STATEMENT return arg and arg.n , VALUE end ) ( VALUE , VALUE )",
    "( 'x' ) : rep ( 2 )",
  },
  STATEMENT = {
    "NAME = VALUE", "local NAME , NAME = VALUE", "NAME , NAME = VALUE , VALUE", "STATEMENT STATEMENT", "do STATEMENT ; end",
    "if VALUE then STATEMENT elseif VALUE then STATEMENT else STATEMENT end", "for NAME = 3 , 1 , -1 do STATEMENT end",
    "for NAME , NAME in ipairs { VALUE } do STATEMENT end", "while VALUE do STATEMENT break\tend", "repeat STATEMENT until\ttrue",
    "NAME ( VALUE )", "NAME \n ( VALUE )", "local function f ( ) STATEMENT end f\t()",
  },
}

local seed = 1
local function below(count)
  seed = seed * 16807 % 2147483647
  return seed % count + 1
end

local function expand(text, depth, words)
  for word in text:gmatch("[^ ]+") do
    local rule = rules[word]
    local is_cut = depth > 3 and (word == "VALUE" or word == "STATEMENT")
    if rule then expand(rule[below((is_cut or below(4) == 1) and 2 or #rule)], depth + 1, words) else words[#words + 1] = word end
  end
  return words
end

local lines = {}
for count = 1, 5 * ARGV[2] do
  local words = expand("STATEMENT return VALUE , NAME", 1, {})
  if count % 4 == 0 then table.remove(words, below(#words)) end
  local text = table.concat(words, " ")
  local program, why = loadstring("local a, b, continue, const, goto, arg = 1, 2, 3, type, 5, 6; " .. text, "=text")
  local results = program and { pcall(program, 7, 8) } or { why }
  for at = 1, 3 do results[at] = tostring(results[at]):gsub(": 0x%x+", ""):gsub("%-nan", "nan") end
  lines[count] = text .. " gives " .. table.concat(results, " ", 1, 3)
end
return lines
