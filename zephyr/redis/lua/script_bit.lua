-- The library `bit`: operations on 32 bits, whose results are signed.

local globals, support = ...
local floor, ldexp = math.floor, math.ldexp
local bit = {}
globals.bit = bit

local ROUNDER = 2 ^ 52 + 2 ^ 51 -- The sum with a number has that number, rounded to even, in its lowest bits.

local function unsigned(name, position, ...)
  local number = select(position, ...)
  if type(number) ~= "number" then number = support.argument("number", name, position, ...) end
  local bits = ldexp(math.abs((math.frexp(number + ROUNDER))), 53) % 2 ^ 32
  return bits == bits and bits or 0
end

local function signed(bits) return bits < 2 ^ 31 and bits or bits - 2 ^ 32 end

local NIBBLES = {} -- At `16 * a + b + 1`, the bits that a and b have in common.
for a = 0, 15 do
  for b = 0, 15 do
    local lowest = a % 2 * (b % 2)
    NIBBLES[16 * a + b + 1] = a + b == 0 and 0 or 2 * NIBBLES[16 * floor(a / 2) + floor(b / 2) + 1] + lowest
  end
end

local function common(a, b)
  local bits, weight = 0, 1
  while a > 0 and b > 0 do
    local low_a, low_b = a % 16, b % 16
    bits = bits + NIBBLES[16 * low_a + low_b + 1] * weight
    a, b, weight = (a - low_a) / 16, (b - low_b) / 16, weight * 16
  end
  return bits
end
support.common_bits = common

local function define_fold(name, combine)
  bit[name] = function(...)
    local bits = unsigned(name, 1, ...)
    for position = select("#", ...), 2, -1 do bits = combine(bits, unsigned(name, position, ...)) end
    return signed(bits)
  end
end

define_fold("band", common)
define_fold("bor", function(a, b) return a + b - common(a, b) end)
define_fold("bxor", function(a, b) return a + b - 2 * common(a, b) end)

local function left(bits, count) return ldexp(bits, count) % 2 ^ 32 end
local function right(bits, count) return floor(ldexp(bits, -count)) end

local function define_shift(name, shift)
  bit[name] = function(...) return signed(shift(unsigned(name, 1, ...), unsigned(name, 2, ...) % 32)) end
end

define_shift("lshift", left)
define_shift("rshift", right)
define_shift("arshift", function(bits, count) return right(signed(bits), count) end)
define_shift("rol", function(bits, count) return left(bits, count) + right(bits, 32 - count) end)
define_shift("ror", function(bits, count) return right(bits, count) + left(bits, 32 - count) end)

function bit.tobit(...) return signed(unsigned("tobit", 1, ...)) end
function bit.bnot(...) return -1 - signed(unsigned("bnot", 1, ...)) end

function bit.bswap(...)
  local bits, swapped = unsigned("bswap", 1, ...), 0
  for count = 0, 24, 8 do swapped = swapped * 256 + right(bits, count) % 256 end
  return signed(swapped)
end

function bit.tohex(...)
  local bits = unsigned("tohex", 1, ...)
  local digits = select("#", ...) < 2 and 8 or signed(unsigned("tohex", 2, ...))
  return string.sub(string.format(digits < 0 and "%08X" or "%08x", bits), 9 - math.min(math.abs(digits), 8))
end
