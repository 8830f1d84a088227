-- The library `cjson`, with the results and errors that Redis gives with its default settings.

local globals, support = ...
local byte, char, find, format = string.byte, string.char, string.find, string.format
local gsub, match, sub, concat, floor = string.gsub, string.match, string.sub, table.concat, math.floor
local scan = support.scan
local cjson = {}
globals.cjson = cjson

local DEPTH_MAX = 1000
local DENSE_MAX = 10 -- An array with a higher index must be at least half full.
local PIECE_BYTES = 16384 -- Long strings are escaped in pieces, between which the limits are checked.
local SHORT_ESCAPES = {b = "\b", f = "\f", n = "\n", r = "\r", t = "\t", ['"'] = '"', ["\\"] = "\\", ["/"] = "/"}

local null = newproxy(true)
getmetatable(null).__tostring = function() return "userdata: (nil)" end
cjson.null = null

-- Encoding ---------------------------------------------------------------------------------------------

local ESCAPED = {["\127"] = "\\u007f"}
for code = 0, 31 do ESCAPED[char(code)] = format("\\u%04x", code) end
for letter, character in pairs(SHORT_ESCAPES) do ESCAPED[character] = "\\" .. letter end

local function quoted(text)
  if #text <= 64 then return '"' .. gsub(text, '[%c"\\/]', ESCAPED) .. '"' end
  scan(#text)
  local pieces = {}
  for first = 1, #text, PIECE_BYTES do
    pieces[#pieces + 1] = gsub(sub(text, first, first + PIECE_BYTES - 1), '[%c"\\/]', ESCAPED)
    support.check_limits()
  end
  return '"' .. concat(pieces) .. '"'
end

local function numeral(number)
  if number - number ~= 0 then error("Cannot serialise number: must not be NaN or Inf") end
  return format("%.14g", number)
end

-- Returns 0 if the table is no array.
local function array_length(items)
  local length, count = 0, 0
  for key in pairs(items) do
    if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then return 0 end
    if key > length then length = key end
    count = count + 1
  end
  if length > DENSE_MAX and length > 2 * count then error("Cannot serialise table: excessively sparse array") end
  return length
end

local function encoded(value, depth)
  local kind = type(value)
  if kind == "string" then return quoted(value) end
  if kind == "number" then return numeral(value) end
  if kind == "boolean" then return tostring(value) end
  if value == nil or value == null then return "null" end
  if kind ~= "table" then error("Cannot serialise " .. kind .. ": type not supported") end
  if depth > DEPTH_MAX then error("Cannot serialise, excessive nesting (" .. depth .. ")") end
  local items, length = {}, array_length(value)
  if length > 0 then
    for index = 1, length do items[index] = encoded(value[index], depth + 1) end
    return "[" .. concat(items, ",") .. "]"
  end
  for key, item in pairs(value) do
    local key_kind = type(key)
    if key_kind ~= "string" and key_kind ~= "number" then
      error("Cannot serialise " .. key_kind .. ": table key must be a number or string")
    end
    length = length + 1
    items[length] = quoted(key_kind == "string" and key or numeral(key)) .. ":" .. encoded(item, depth + 1)
  end
  return "{" .. concat(items, ",") .. "}"
end

function cjson.encode(...)
  if select("#", ...) ~= 1 then support.refuse("encode", 1, "expected 1 argument") end
  return (encoded((...), 1))
end

-- Tokens -----------------------------------------------------------------------------------------------
-- A reader returns the kind of its token, the position behind it, and its value. For an invalid token, it returns what
-- is wrong, and where.

local function utf8(code)
  if code < 0x80 then return char(code) end
  local tail, lead_max = "", 0x40
  while code >= lead_max do
    tail, code, lead_max = char(0x80 + code % 0x40) .. tail, floor(code / 0x40), lead_max / 2
  end
  return char(0x100 - 2 * lead_max + code) .. tail
end

local function code_unit(text, at)
  return tonumber(match(text, "^\\u(%x%x%x%x)", at) or "", 16)
end

-- Returns the character of the \u escape at a position, and its length; or nothing.
local function unicode_escape(text, at)
  local high = code_unit(text, at)
  if high and (high < 0xD800 or high > 0xDFFF) then return utf8(high), 6 end
  local low = high and high < 0xDC00 and code_unit(text, at + 6)
  if low and low >= 0xDC00 and low <= 0xDFFF then return utf8(0x10000 + (high - 0xD800) * 0x400 + low - 0xDC00), 12 end
end

local function read_string(text, at)
  local _, last, plain = find(text, '^([^"\\]*)', at + 1)
  local pieces
  while true do
    local zero = find(plain, "\0", 1, true)
    if zero then return "unexpected end of string", last - #plain + zero end
    at = last + 1
    local stop = byte(text, at)
    if stop == 34 then return "T_STRING", at + 1, pieces and concat(pieces) .. plain or plain end
    if not stop then return "unexpected end of string", at end
    local letter = sub(text, at + 1, at + 1)
    local character, length = SHORT_ESCAPES[letter], 2
    if letter == "u" then character, length = unicode_escape(text, at) end
    if not character then return letter == "u" and "invalid unicode escape code" or "invalid escape code", at end
    pieces = pieces or {}
    pieces[#pieces + 1] = plain .. character
    _, last, plain = find(text, '^([^"\\]*)', at + length)
  end
end

-- Each number of C's `strtod` counts, also in hexadecimal. None of these patterns backtracks.
local function read_number(text, at)
  local digits, exponent = match(text, "^[-+]?0[xX]%.?%x", at), "^[eE][-+]?%d+"
  if digits then
    digits, exponent = match(text, "^[-+]?0[xX]%x*%.?%x*", at), "^[pP][-+]?%d+"
  elseif find(text, "^[-+]?%.?%d", at) then
    digits = match(text, "^[-+]?%d*%.?%d*", at)
  else
    digits, exponent = match(text, "^[-+]?[iI][nN][fF]", at), "^[iI][nN][iI][tT][yY]"
    if not digits then digits, exponent = match(text, "^[-+]?[nN][aA][nN]", at), "^%(%)" end
    if not digits then return "invalid number", at end
  end
  digits = digits .. (match(text, exponent, at + #digits) or "")
  return "T_NUMBER", at + #digits, tonumber(digits)
end

local function read_word(text, at)
  local word = sub(text, at, at + 3)
  if word == "true" then return "T_BOOLEAN", at + 4, true end
  if word == "null" then return "T_NULL", at + 4, null end
  if word == "fals" and byte(text, at + 4) == 101 then return "T_BOOLEAN", at + 5, false end
  word = string.lower(sub(word, 1, 3))
  if word == "inf" or word == "nan" then return read_number(text, at) end
  return "invalid token", at
end

local PUNCTUATION = {
  ["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END",
  [":"] = "T_COLON", [","] = "T_COMMA", [""] = "T_END", ["\0"] = "T_END",
}
local READERS = {['"'] = read_string}
for character in string.gmatch("+-0123456789", ".") do READERS[character] = read_number end

local function token(text, from)
  local at, character = match(text, "^[ \t\n\r]*()(.?)", from)
  local kind = PUNCTUATION[character]
  if kind then return kind, at + 1 end
  return (READERS[character] or read_word)(text, at)
end

-- Decoding ---------------------------------------------------------------------------------------------

local function refuse(expected, text, from)
  local kind, at = token(text, from)
  if find(kind, "^T_") then at = match(text, "^[ \t\n\r]*()", from) end
  error("Expected " .. expected .. " but found " .. kind .. " at character " .. at)
end

local decoded

local function decoded_array(text, at, depth)
  local items, count = {}, 0
  local kind, after = nil, match(text, "^[ \t\n\r]*%]()", at)
  while not after do
    count = count + 1
    items[count], at = decoded(text, at, depth)
    kind, after = token(text, at)
    if kind == "T_COMMA" then
      at, after = after, nil
    elseif kind ~= "T_ARR_END" then
      refuse("comma or array end", text, at)
    end
  end
  return items, after
end

local function decoded_object(text, at, depth)
  local items = {}
  local kind, after, key = token(text, at)
  if kind == "T_OBJ_END" then return items, after end
  while true do
    if kind ~= "T_STRING" then refuse("object key string", text, at) end
    kind, at = token(text, after)
    if kind ~= "T_COLON" then refuse("colon", text, after) end
    items[key], after = decoded(text, at, depth)
    kind, at = token(text, after)
    if kind == "T_OBJ_END" then return items, at end
    if kind ~= "T_COMMA" then refuse("comma or object end", text, after) end
    kind, after, key = token(text, at)
  end
end

local CONTAINERS = {T_ARR_BEGIN = decoded_array, T_OBJ_BEGIN = decoded_object}

-- Returns the value that begins at a position, and the position behind it.
function decoded(text, at, depth)
  local kind, after, value = token(text, at)
  if value ~= nil then return value, after end
  if not CONTAINERS[kind] then refuse("value", text, at) end
  if depth >= DEPTH_MAX then
    error("Found too many nested data structures (" .. depth + 1 .. ") at character " .. after - 1)
  end
  value, after = CONTAINERS[kind](text, after, depth + 1)
  return value, after
end

function cjson.decode(...)
  if select("#", ...) ~= 1 then support.refuse("decode", 1, "expected 1 argument") end
  local text = support.argument("string", "decode", 1, ...)
  if #text >= 2 and (byte(text, 1) == 0 or byte(text, 2) == 0) then
    error("JSON parser does not support UTF-16 or UTF-32")
  end
  scan(2 * #text)
  local value, at = decoded(text, 1, 0)
  if token(text, at) ~= "T_END" then refuse("the end", text, at) end
  return value
end
