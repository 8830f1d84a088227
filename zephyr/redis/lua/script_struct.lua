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
local KEPT_FORMATS_MAX = 32
local STACK_MAX = 7998 -- For the arguments and the results of `unpack` together.

-- Numbers, in little endian ----------------------------------------------------------------------------

local function bytes_of(number, size)
  if size == 0 then return end
  return number % 256, bytes_of(floor(number / 256), size - 1)
end

local function pack_integer(number, size)
  if number >= 2 ^ 64 then number = 0 elseif not (number >= -2 ^ 63) then number = -2 ^ 63 end
  if size > VALUE_BYTES then return pack_integer(number, VALUE_BYTES) .. string.rep("\0", size - VALUE_BYTES) end
  return char(bytes_of(modf(number), size))
end

local function unpack_unsigned(bytes)
  local first, second, third, fourth, fifth = byte(bytes, 1, 5)
  if not second then return first or 0 end
  local low = first + second * 2 ^ 8 + (third or 0) * 2 ^ 16 + (fourth or 0) * 2 ^ 24
  return fifth and unpack_unsigned(sub(bytes, 5, VALUE_BYTES)) * 2 ^ 32 + low or low
end

-- The upper half gets its sign first, so that only the last addition rounds.
local function unpack_signed(bytes)
  if #bytes > 4 then return unpack_signed(sub(bytes, 5, VALUE_BYTES)) * 2 ^ 32 + unpack_unsigned(sub(bytes, 1, 4)) end
  local number = unpack_unsigned(bytes)
  return 2 * number < 256 ^ #bytes and number or number - 256 ^ #bytes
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
  local top = unpack_unsigned(sub(bytes, -2))
  local exponent = floor(top % SIGN / unit)
  local fraction = top % unit * 256 ^ (size - 2) + unpack_unsigned(sub(bytes, 1, -3))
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
  local read = is_signed and unpack_signed or unpack_unsigned
  return {size = size, has_count = has_count, pack = pack_integer, unpack = read}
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

-- A format is translated into steps, which the script keeps, because it may read thousands of entries with one
-- format. A step has a `letter` and a `size`. That of a number also has its row of NUMBERS, `is_big`, and a `mask` if
-- it is aligned. A `mistake` is an error only for a call that gets this far.

-- Returns the number at a position of the format, and the position after it.
local function count_at(format, at, default)
  local digits = match(format, "^%d*", at)
  support.scan(#digits)
  return tonumber(digits) or default, at + #digits
end

-- Returns the step of a letter, or nil if it only changes the `mode`; and the position after its count.
local function next_step(letter, format, at, mode)
  local number = NUMBERS[letter]
  local size = number and number.size or letter == "!" and VALUE_BYTES or (letter == "c" or letter == "x") and 1 or 0
  if letter == "c" or letter == "!" or number and number.has_count then size, at = count_at(format, at, size) end
  if size > COUNT_MAX then return {size = 0, mistake = "integral size overflow"} end
  if number and size > INTEGER_BYTES_MAX then
    return {size = 0, mistake = "integral size " .. size .. " is larger than limit of " .. INTEGER_BYTES_MAX}
  elseif number then
    local mask = math.min(size, mode.alignment) - 1
    return {letter = letter, size = size, number = number, is_big = mode.is_big, mask = mask > 0 and mask}, at
  elseif letter == "!" then
    if math.frexp(size) ~= 0.5 then return {size = 0, mistake = "alignment " .. size .. " is not a power of 2"} end
    mode.alignment = size
  elseif letter == ">" or letter == "<" then
    mode.is_big = letter == ">"
  elseif letter ~= " " then
    return {letter = letter, size = size}, at
  end
  return nil, at
end

local function translate(format)
  format = sub(format, 1, (find(format, "\0", 1, true) or 0) - 1)
  local steps, mode, at = {is_empty = format == ""}, {alignment = 1, is_big = false}, 1
  while at and at <= #format do
    steps[#steps + 1], at = next_step(sub(format, at, at), format, at + 1, mode)
  end
  return steps
end

local function steps_of(name, ...)
  local kept = support.kept.formats
  local steps = kept and kept.steps[(...)]
  if steps then return steps end
  local format = support.argument("string", name, 1, ...)
  if not kept or kept.count == KEPT_FORMATS_MAX then kept = {count = 0, steps = {}} end
  kept.steps[format], kept.count, support.kept.formats = translate(format), kept.count + 1, kept
  return kept.steps[format]
end

local function refuse_step(name, step)
  if step.mistake then error(step.mistake) end
  refuse(name, 1, "invalid format option '" .. step.letter .. "'")
end

-- Returns the bytes to skip before a number. Redis masks the offset, also if the size is no power of 2.
local function padding(offset, mask)
  return support.common_bits(mask + 1 - support.common_bits(offset % INTEGER_BYTES_MAX, mask), mask)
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
  local arguments, position, pieces, offset = {...}, 2, {}, 0
  for index, step in ipairs(steps_of("pack", ...)) do
    local letter, size, number, piece = step.letter, step.size, step.number, "\0"
    if number then
      piece = number.pack(value_at(arguments, position, "number"), size, number)
      position = position + 1
      if step.is_big then piece = reverse(piece) end
      if step.mask then piece = string.rep("\0", padding(offset, step.mask)) .. piece end
    elseif letter == "c" or letter == "s" then
      piece = value_at(arguments, position, "string")
      position = position + 1
      if #piece < size then refuse("pack", position, "string too short") end -- Redis names the next argument too.
      piece = letter == "s" and piece .. "\0" or size > 0 and sub(piece, 1, size) or piece
    elseif letter ~= "x" then
      refuse_step("pack", step)
    end
    pieces[index] = piece
    offset = offset + #piece
  end
  return table.concat(pieces)
end

local function refuse_data() refuse("unpack", 2, "data string too short") end

function struct.unpack(...)
  local steps, _, data, start = steps_of("unpack", ...), ...
  if type(data) ~= "string" then data = support.argument("string", "unpack", 2, ...) end
  local offset = 0
  if start ~= nil then
    offset = support.integer(1, "unpack", 3, ...) - 1
    if offset == -1 then refuse("unpack", 3, "offset must be 1 or greater") end
    if (offset < 0 or offset > #data) and not steps.is_empty then refuse_data() end
  end
  local values, count, count_max = {}, 0, STACK_MAX - select("#", ...)
  for index = 1, #steps do
    local step = steps[index]
    local number = step.number
    if step.mask then offset = offset + padding(offset, step.mask) end
    local last = offset + step.size
    if last > #data then refuse_data() end
    if count > count_max then error("stack overflow (too many results)") end
    if number then
      local bytes = sub(data, offset + 1, last)
      count = count + 1
      values[count] = number.unpack(step.is_big and reverse(bytes) or bytes, number)
    elseif step.letter == "c" then
      if last > offset then
        count = count + 1
      else
        last = offset + modf(tonumber(values[count]) or error("format 'c0' needs a previous size"))
        if not (last >= offset and last <= #data) then refuse_data() end
      end
      values[count] = sub(data, offset + 1, last)
    elseif step.letter == "s" then
      last = find(data, "\0", offset + 1, true) or error("unfinished string in data")
      count = count + 1
      values[count] = sub(data, offset + 1, last - 1)
    elseif step.letter ~= "x" then
      refuse_step("unpack", step)
    end
    offset = last
  end
  values[count + 1] = offset + 1
  return unpack(values)
end

function struct.size(...)
  local offset = 0
  for _, step in ipairs(steps_of("size", ...)) do
    local letter = step.letter
    if letter == "s" or letter == "c" and step.size == 0 then
      refuse("size", 1, "option '" .. (letter == "s" and "s" or "c0") .. "' has no fixed size")
    elseif step.mistake or not find(letter, "[0-9A-Za-z]") then -- Here, Redis ignores an unknown letter or digit.
      refuse_step("size", step)
    end
    offset = offset + (step.mask and padding(offset, step.mask) or 0) + step.size
  end
  return offset
end
