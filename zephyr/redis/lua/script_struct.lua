-- The library `struct`, with the results and errors of Redis on x86-64, whichever machine the node runs on.
--
--     > <             big or little endian from here on; little at first
--     !n              align numbers to their size, but to at most n bytes; 1 at first
--     b h l in        signed integers of 1, 2, 8 and n bytes
--     B H L T In      unsigned integers of 1, 2, 8, 8 and n bytes
--     f d             IEEE 754 numbers of 4 and 8 bytes
--     cn              n bytes. c0 packs a whole string, and unpacks as many bytes as the value before it says
--     s               a string that ends with a zero byte
--     x               a zero byte, without a value

local globals, support = ...
local byte, char, find = string.byte, string.char, string.find
local match, reverse, sub = string.match, string.reverse, string.sub
local floor, ldexp, modf = math.floor, math.ldexp, math.modf
local refuse = support.refuse
local struct = {}
globals.struct = struct

local INTEGER_BYTES_MAX = 32
local VALUE_BYTES = 8 -- A longer integer is filled with zeros.
local COUNT_MAX = 2 ^ 31 - 1
local STACK_MAX = 7998 -- For the arguments and the results of `unpack` together.

-- Numbers, in little endian ----------------------------------------------------------------------------

local function bytes_of(number, size)
  if size == 0 then return end
  return number % 256, bytes_of(floor(number / 256), size - 1)
end

local function number_in(bytes, first, last)
  local number = 0
  for at = last, first, -1 do number = number * 256 + byte(bytes, at) end
  return number
end

local function pack_integer(number, size)
  if number >= 2 ^ 64 then number = 0 elseif not (number >= -2 ^ 63) then number = -2 ^ 63 end
  if size > VALUE_BYTES then return pack_integer(number, VALUE_BYTES) .. string.rep("\0", size - VALUE_BYTES) end
  return char(bytes_of(modf(number), size))
end

-- The upper half gets its sign first, so that only the last addition rounds.
local function unpack_integer(bytes, option)
  local size = #bytes < VALUE_BYTES and #bytes or VALUE_BYTES
  local low_bytes = size > 4 and 4 or 0
  local high = number_in(bytes, low_bytes + 1, size)
  if option.is_signed and size > 0 and byte(bytes, size) >= 128 then high = high - 256 ^ (size - low_bytes) end
  return low_bytes == 0 and high or high * 2 ^ 32 + number_in(bytes, 1, 4)
end

-- The last two bytes of a float are its `top`: the sign, the exponent, and a few bits of the fraction. In the top,
-- one step of the exponent is worth `unit`.

local SIGN = 0x8000
local function has_sign(number) return number < 0 or not (number > 0) and byte(tostring(number)) == byte("-") end
local NAN = has_sign(0 / 0) and -(0 / 0) or 0 / 0

local function round_to_even(number)
  local whole, rest = modf(number)
  return (rest > 0.5 or rest == 0.5 and whole % 2 == 1) and whole + 1 or whole
end

local function pack_float(number, size, option)
  local magnitude, unit, infinity = math.abs(number), option.unit, SIGN - option.unit
  local top, rest = infinity, 0
  if number ~= number then
    top = infinity + unit / 2
  elseif magnitude == 0 then
    top = 0
  elseif magnitude < option.overflow then
    local exponent = math.max(select(2, math.frexp(magnitude)) - 1 + option.bias, 1)
    rest = round_to_even(ldexp(magnitude, option.fraction_bits + option.bias - exponent))
    top = (exponent - 1) * unit + floor(rest / 256 ^ (size - 2)) -- The leading bit, if any, completes the exponent.
  end
  return char(bytes_of(rest, size - 2)) .. char(bytes_of(has_sign(number) and top + SIGN or top, 2))
end

local function unpack_float(bytes, option)
  local size, unit = #bytes, option.unit
  local top = number_in(bytes, size - 1, size)
  local exponent, fraction = floor(top % SIGN / unit), top % unit * 256 ^ (size - 2) + number_in(bytes, 1, size - 2)
  local magnitude
  if exponent > 2 * option.bias then
    magnitude = fraction == 0 and math.huge or NAN
  elseif exponent == 0 then
    magnitude = ldexp(fraction, 1 - option.bias - option.fraction_bits)
  else
    magnitude = ldexp(fraction + 2 ^ option.fraction_bits, exponent - option.bias - option.fraction_bits)
  end
  return top >= SIGN and -magnitude or magnitude
end

-- Formats ----------------------------------------------------------------------------------------------

local function integer(size, is_signed, has_count)
  return {size = size, is_signed = is_signed, has_count = has_count, pack = pack_integer, unpack = unpack_integer}
end

local function float(size, fraction_bits, bias)
  local unit, overflow = 2 ^ fraction_bits / 256 ^ (size - 2), 2 ^ (bias + 1)
  return {
    size = size, fraction_bits = fraction_bits, bias = bias, unit = unit, overflow = overflow,
    pack = pack_float, unpack = unpack_float,
  }
end

local NUMBERS = {
  b = integer(1, true), h = integer(2, true), l = integer(8, true), i = integer(4, true, true),
  B = integer(1), H = integer(2), L = integer(8), T = integer(8), I = integer(4, false, true),
  f = float(4, 23, 127), d = float(8, 52, 1023),
}

-- Returns the number at a position of the format, and the position after it.
local function count_at(format, at, default)
  local digits = match(format, "^%d+", at)
  if not digits then return default, at end
  support.scan(#digits)
  if tonumber(digits) > COUNT_MAX then error("integral size overflow") end
  return tonumber(digits), at + #digits
end

-- Returns the letter of the option at a position of the format, its size, and the position after it.
local function option_at(format, at)
  local letter = sub(format, at, at)
  local number = NUMBERS[letter]
  if letter == "c" then return letter, count_at(format, at + 1, 1) end
  if not number then return letter, letter == "x" and 1 or 0, at + 1 end
  if not number.has_count then return letter, number.size, at + 1 end
  local size, after = count_at(format, at + 1, number.size)
  if size > INTEGER_BYTES_MAX then
    error("integral size " .. size .. " is larger than limit of " .. INTEGER_BYTES_MAX)
  end
  return letter, size, after
end

-- Applies an option without bytes to the `mode`. Takes the position after its letter, and returns the next one.
local function set_mode(mode, letter, format, at)
  if letter == ">" or letter == "<" then
    mode.is_big = letter == ">"
  elseif letter == "!" then
    mode.alignment, at = count_at(format, at, VALUE_BYTES)
    if math.frexp(mode.alignment) ~= 0.5 then error("alignment " .. mode.alignment .. " is not a power of 2") end
  elseif letter ~= " " then
    refuse(mode.name, 1, "invalid format option '" .. letter .. "'")
  end
  return at
end

-- Returns the bytes to skip before a number. Redis masks the offset, also if the size is no power of 2.
local function padding(mode, offset, size)
  if mode.alignment == 1 or size == 0 then return 0 end
  local mask = math.min(size, mode.alignment) - 1
  return support.common_bits(mask + 1 - support.common_bits(offset % INTEGER_BYTES_MAX, mask), mask)
end

-- Returns the format, which ends at a zero byte, and its first mode.
local function begin(name, ...)
  local format = support.argument("string", name, 1, ...)
  local zero = find(format, "\0", 1, true)
  return zero and sub(format, 1, zero - 1) or format, {name = name, alignment = 1, is_big = false}
end

-- The functions ----------------------------------------------------------------------------------------

-- Like `support.argument`, which would copy all arguments for each of them.
local function value_at(arguments, position, kind)
  local value = arguments[position]
  if type(value) == kind then return value end
  if kind == "string" and type(value) == "number" then return tostring(value) end
  return kind == "number" and type(value) == "string" and tonumber(value)
    or refuse("pack", position, kind .. " expected, got " .. type(value))
end

function struct.pack(...)
  local format, mode = begin("pack", ...)
  local arguments, position, pieces, offset, at = {...}, 2, {}, 0, 1
  while at <= #format do
    local letter, size, after = option_at(format, at)
    local number, piece = NUMBERS[letter], ""
    if number then
      piece = number.pack(value_at(arguments, position, "number"), size, number)
      piece = string.rep("\0", padding(mode, offset, size)) .. (mode.is_big and reverse(piece) or piece)
      position = position + 1
    elseif letter == "c" or letter == "s" then
      piece = value_at(arguments, position, "string")
      position = position + 1
      if #piece < size then refuse("pack", position, "string too short") end -- Redis names the next argument too.
      piece = letter == "s" and piece .. "\0" or size > 0 and sub(piece, 1, size) or piece
    elseif letter == "x" then
      piece = "\0"
    else
      after = set_mode(mode, letter, format, after)
    end
    pieces[#pieces + 1] = piece
    offset, at = offset + #piece, after
  end
  return table.concat(pieces)
end

local function refuse_data() refuse("unpack", 2, "data string too short") end

function struct.unpack(...)
  local format, mode = begin("unpack", ...)
  local data, offset = support.argument("string", "unpack", 2, ...), support.integer(1, "unpack", 3, ...) - 1
  if offset == -1 then refuse("unpack", 3, "offset must be 1 or greater") end
  local values, count, count_max, at = {}, 0, STACK_MAX - select("#", ...), 1
  while at <= #format do
    local letter, size, after = option_at(format, at)
    local number, value = NUMBERS[letter], nil
    if offset < 0 then refuse_data() end
    if number then offset = offset + padding(mode, offset, size) end
    if offset + size > #data then refuse_data() end
    if count > count_max then error("stack overflow (too many results)") end
    if number then
      value = sub(data, offset + 1, offset + size)
      value = number.unpack(mode.is_big and reverse(value) or value, number)
    elseif letter == "c" then
      if size == 0 then
        size = modf(count > 0 and tonumber(values[count]) or error("format 'c0' needs a previous size"))
        if not (size >= 0 and offset + size <= #data) then refuse_data() end
        count = count - 1
      end
      value = sub(data, offset + 1, offset + size)
    elseif letter == "s" then
      size = (find(data, "\0", offset + 1, true) or error("unfinished string in data")) - offset
      value = sub(data, offset + 1, offset + size - 1)
    elseif letter ~= "x" then
      after = set_mode(mode, letter, format, after)
    end
    if value then
      count = count + 1
      values[count] = value
    end
    offset, at = offset + size, after
  end
  values[count + 1] = offset + 1
  return unpack(values)
end

function struct.size(...)
  local format, mode = begin("size", ...)
  local offset, at = 0, 1
  while at <= #format do
    local letter, size, after = option_at(format, at)
    if letter == "s" or letter == "c" and size == 0 then
      refuse("size", 1, "option '" .. (letter == "s" and "s" or "c0") .. "' has no fixed size")
    elseif NUMBERS[letter] then
      offset = offset + padding(mode, offset, size)
    elseif not find(letter, "[0-9A-Za-z]") then -- Here, Redis ignores a letter or digit that is no option.
      after = set_mode(mode, letter, format, after)
    end
    offset, at = offset + size, after
  end
  return offset
end
