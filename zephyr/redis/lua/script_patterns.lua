-- Lua 5.1's string patterns: `find`, `match`, `gmatch` and `gsub`.
--
-- A pattern is translated into a list of steps, which a backtracking search then follows:
--
--     kind        pattern            fields
--     text        abc                text
--     set         . %a [a-z] a*      set; repeats, which is one of * + - ? or nil
--     open        ( ()               index
--     close       )                  index
--     same        %1                 index
--     balanced    %b()               opening, closing
--     frontier    %f[a-z]            set
--     end         $
--     mistake     [a                 text. As in Lua, it is an error only for a search that gets this far
--
-- A match goes from its first byte to its `stop`, the position after its last one.

local globals, support = ...
local argument, integer, scan, find_text = support.argument, support.integer, support.scan, support.find_text
local byte, sub = string.byte, string.sub

local CAPTURES_MAX = 32
local KEPT_PATTERNS_MAX = 32

-- Sets of bytes ----------------------------------------------------------------------------------------

-- Each two bytes are a range. These are the classes of the C locale, so that all nodes agree.
local CLASSES = {
  a = "AZaz", c = "\0\31\127\127", d = "09", l = "az", p = "!/:@[`{~",
  s = "\t\r  ", u = "AZ", w = "09AZaz", x = "09AFaf", z = "\0\0",
}
local COMPLEMENTS = {
  A = "a", C = "c", D = "d", L = "l", P = "p", S = "s", U = "u", W = "w", X = "x", Z = "z",
}

local function is_in(ranges, code)
  for at = 1, #ranges, 2 do
    if code >= byte(ranges, at) and code <= byte(ranges, at + 1) then return true end
  end
  return false
end

-- A set maps a byte to whether it is a member. It works that out when it first meets the byte.
local SET = {
  __index = function(set, code)
    local is_listed = is_in(set.ranges, code)
    for ranges in pairs(set.complements) do is_listed = is_listed or not is_in(ranges, code) end
    set[code] = is_listed ~= set.is_negated
    return set[code]
  end,
}

local function new_set(ranges, complements, is_negated)
  return setmetatable({ranges = ranges, complements = complements or {}, is_negated = is_negated or false}, SET)
end

-- Returns the set that begins with the bracket at a position, and the position after it. Returns nil if it has no end.
local function bracketed(pattern, at)
  local is_negated = sub(pattern, at + 1, at + 1) == "^"
  local first = at + (is_negated and 2 or 1)
  local closing = first
  repeat -- The first byte is a member even if it is a bracket.
    if closing > #pattern then return nil end
    closing = closing + (sub(pattern, closing, closing) == "%" and 2 or 1)
  until sub(pattern, closing, closing) == "]"
  local ranges, complements = {}, {}
  at = first
  while at < closing do
    local this, following = sub(pattern, at, at), sub(pattern, at + 1, at + 1)
    if this == "%" and COMPLEMENTS[following] then
      complements[CLASSES[COMPLEMENTS[following]]], at = true, at + 2
    elseif this == "%" then
      ranges[#ranges + 1], at = CLASSES[following] or following .. following, at + 2
    elseif following == "-" and at + 2 < closing then
      ranges[#ranges + 1], at = this .. sub(pattern, at + 2, at + 2), at + 3
    else
      ranges[#ranges + 1], at = this .. this, at + 1
    end
  end
  return new_set(table.concat(ranges), complements, is_negated), closing + 1
end

-- Translating ------------------------------------------------------------------------------------------

local REPEATS = {["*"] = "*", ["+"] = "+", ["-"] = "-", ["?"] = "?"}
local NO_BRACKET = "malformed pattern (missing ']')"

local function mistake(text) return {kind = "mistake", text = text} end

-- The functions below return a step, and the position after it. `captures` says of each capture so far whether it is
-- "open", "closed" or a "position".

local function single_step(pattern, at)
  local this, following = sub(pattern, at, at), sub(pattern, at + 1, at + 1)
  local set, after = nil, at + 1
  if this == "." then
    set = new_set("\0\255")
  elseif this == "[" then
    set, after = bracketed(pattern, at)
    if not set then return mistake(NO_BRACKET) end
  elseif this == "%" then
    if following == "" then return mistake("malformed pattern (ends with '%')") end
    local ranges = CLASSES[COMPLEMENTS[following] or following]
    this, set, after = following, ranges and new_set(ranges, nil, COMPLEMENTS[following] ~= nil), at + 2
  end
  local repeats = REPEATS[sub(pattern, after, after)]
  if not set and not repeats then return {kind = "text", text = this}, after end
  return {kind = "set", set = set or new_set(this .. this), repeats = repeats}, repeats and after + 1 or after
end

local function opening_step(pattern, at, captures)
  if #captures == CAPTURES_MAX then return mistake("too many captures") end
  local is_position = sub(pattern, at + 1, at + 1) == ")"
  captures[#captures + 1] = is_position and "position" or "open"
  return {kind = "open", index = #captures}, at + (is_position and 2 or 1)
end

local function closing_step(at, captures)
  for index = #captures, 1, -1 do
    if captures[index] == "open" then
      captures[index] = "closed"
      return {kind = "close", index = index}, at + 1
    end
  end
  return mistake("invalid pattern capture")
end

local function escaped_step(pattern, at, captures)
  local letter = sub(pattern, at + 1, at + 1)
  if letter == "b" then
    if at + 3 > #pattern then return mistake("unbalanced pattern") end
    return {kind = "balanced", opening = byte(pattern, at + 2), closing = byte(pattern, at + 3)}, at + 4
  elseif letter == "f" then
    if sub(pattern, at + 2, at + 2) ~= "[" then return mistake("missing '[' after '%f' in pattern") end
    local set, after = bracketed(pattern, at + 2)
    return set and {kind = "frontier", set = set} or mistake(NO_BRACKET), after
  end
  local index = tonumber(letter)
  if not index then return single_step(pattern, at) end
  if (captures[index] or "open") == "open" then return mistake("invalid capture index") end
  if captures[index] == "position" then return {kind = "set", set = new_set("")}, at + 2 end -- It equals no text.
  return {kind = "same", index = index}, at + 2
end

local function next_step(pattern, at, captures)
  local this = sub(pattern, at, at)
  if this == "(" then return opening_step(pattern, at, captures) end
  if this == ")" then return closing_step(at, captures) end
  if this == "%" then return escaped_step(pattern, at, captures) end
  if this == "$" and at == #pattern then return {kind = "end"}, at + 1 end
  return single_step(pattern, at)
end

local function translate(pattern)
  pattern = sub(pattern, 1, (find_text(pattern, "\0", 1) or 0) - 1) -- For Lua 5.1, it ends at a zero byte.
  local steps = {captures = {}, is_anchored = sub(pattern, 1, 1) == "^"}
  local at = steps.is_anchored and 2 or 1
  while at and at <= #pattern do
    local last, step = steps[#steps]
    step, at = next_step(pattern, at, steps.captures)
    if step.kind == "text" and last and last.kind == "text" then
      last.text = last.text .. step.text
    else
      steps[#steps + 1] = step
    end
  end
  local lead = 1
  while steps[lead] and steps[lead].kind == "open" do lead = lead + 1 end
  steps.lead = steps[lead] or {}
  return steps
end

local function steps_of(pattern)
  local kept = support.kept.patterns
  if not kept or not kept.steps[pattern] then
    if not kept or kept.count == KEPT_PATTERNS_MAX then kept = {count = 0, steps = {}} end
    kept.steps[pattern], kept.count, support.kept.patterns = translate(pattern), kept.count + 1, kept
  end
  return kept.steps[pattern]
end

-- Searching --------------------------------------------------------------------------------------------

-- The captures of the latest match. Steps run in their order, so backtracking has nothing to undo here.
local firsts, stops = {}, {}

-- Returns the first position from `at` on whose byte is a member, or is none; or else the one after the text.
local function seek(text, at, set, is_member)
  local byte = byte
  for position = at, #text do
    if set[byte(text, position)] == is_member then return position end
  end
  return #text + 1
end

local function after_text(text, at, expected)
  local stop = at + #expected
  if stop > #text + 1 then return nil end
  scan(#expected / 4)
  return sub(text, at, stop - 1) == expected and stop or nil
end

local function after_balanced(text, at, opening, closing)
  if byte(text, at) ~= opening then return nil end
  local depth = 1
  for position = at + 1, #text do
    local code = byte(text, position)
    depth = depth + (code == closing and -1 or code == opening and 1 or 0)
    if depth == 0 then return position + 1 end
  end
  return nil
end

-- Returns the position after a step that offers no choice, or nil if it does not match.
local function after_step(text, at, step)
  local kind = step.kind
  if kind == "text" then return after_text(text, at, step.text) end
  if kind == "set" then return at <= #text and step.set[byte(text, at)] and at + 1 or nil end
  if kind == "open" then
    firsts[step.index] = at
    return at
  elseif kind == "close" then
    stops[step.index] = at
    return at
  end
  if kind == "end" then return at > #text and at or nil end
  if kind == "same" then return after_text(text, at, sub(text, firsts[step.index], stops[step.index] - 1)) end
  if kind == "balanced" then return after_balanced(text, at, step.opening, step.closing) end
  if kind == "frontier" then
    return not step.set[at > 1 and byte(text, at - 1) or 0] and step.set[byte(text, at) or 0] and at or nil
  end
  error(step.text)
end

-- Returns the stop of a match of the steps from `index` on, or nil.
local function follow(text, at, steps, index)
  local step = steps[index]
  while step and not step.repeats do
    at = after_step(text, at, step)
    if not at then return nil end
    index = index + 1
    step = steps[index]
  end
  if not step then return at end
  local set, repeats = step.set, step.repeats
  if repeats == "-" then
    for position = at, #text + 1 do
      local stop = follow(text, position, steps, index + 1)
      if stop or position > #text or not set[byte(text, position)] then return stop end
    end
  end
  local furthest = repeats ~= "?" and seek(text, at, set, false) or at <= #text and set[byte(text, at)] and at + 1 or at
  for position = furthest, repeats == "+" and at + 1 or at, -1 do
    local stop = follow(text, position, steps, index + 1)
    if stop then return stop end
  end
  return nil
end

-- Returns the first position and the stop of the next match, or nil. It skips where the leading step cannot match.
local function search(text, at, steps)
  if steps.is_anchored then
    local stop = follow(text, at, steps, 1)
    return stop and at, stop
  end
  local lead = steps.lead
  local needs_member = lead.kind == "set" and (lead.repeats or "+") == "+"
  while at <= #text + 1 do
    at = needs_member and seek(text, at, lead.set, true) or lead.kind ~= "text" and at or find_text(text, lead.text, at)
    if not at then break end
    local stop = follow(text, at, steps, 1)
    if stop then return at, stop end
    at = at + 1
  end
  return nil
end

-- Returns a capture of the latest match. Without any, the whole match counts as the first.
local function capture(text, first, stop, steps, index)
  local state = steps.captures[index]
  if state == "closed" then return sub(text, firsts[index], stops[index] - 1) end
  if state == "position" then return firsts[index] end
  if state == "open" then error("unfinished capture") end
  if index > 1 then error("invalid capture index") end
  return sub(text, first, stop - 1)
end

local function captures_from(text, first, stop, steps, index)
  local value = capture(text, first, stop, steps, index)
  if index >= #steps.captures then return value end
  return value, captures_from(text, first, stop, steps, index + 1)
end

-- The functions ----------------------------------------------------------------------------------------

-- `string.find`, once its arguments are checked and the needle has turned out to be a pattern.
function support.find_pattern(text, pattern, from)
  local steps = steps_of(pattern)
  local first, stop = search(text, from, steps)
  if not first then return nil end
  if #steps.captures == 0 then return first, stop - 1 end
  return first, stop - 1, captures_from(text, first, stop, steps, 1)
end

function globals.string.match(...)
  local text, pattern = argument("string", "match", 1, ...), argument("string", "match", 2, ...)
  local from, steps = support.position(text, integer(1, "match", 3, ...)), steps_of(pattern)
  local first, stop = search(text, from, steps)
  if not first then return nil end
  return captures_from(text, first, stop, steps, 1)
end

function globals.string.gmatch(...)
  local text, pattern = argument("string", "gmatch", 1, ...), argument("string", "gmatch", 2, ...)
  local steps, from = steps_of(sub(pattern, 1, 1) == "^" and "%" .. pattern or pattern), 1 -- It has no anchor.
  return function()
    local first, stop = search(text, from, steps)
    if not first then return end
    from = stop == first and stop + 1 or stop
    return captures_from(text, first, stop, steps, 1)
  end
end

-- Splits the replacement of `gsub` into texts and the numbers of captures.
local function parts_of(template)
  local parts, at = {}, 1
  while at <= #template do
    local escape = find_text(template, "%", at) or #template + 1
    if escape > at then parts[#parts + 1] = sub(template, at, escape - 1) end
    if escape <= #template then
      local escaped = escape < #template and sub(template, escape + 1, escape + 1) or "\0"
      parts[#parts + 1] = escaped ~= "\0" and tonumber(escaped) or escaped
    end
    at = escape + 2
  end
  return parts
end

local function add_parts(pieces, parts, text, first, stop, steps)
  for index = 1, #parts do
    local part = parts[index]
    if type(part) == "number" then
      part = part == 0 and sub(text, first, stop - 1) or capture(text, first, stop, steps, part)
    end
    pieces[#pieces + 1] = part
  end
end

local function computed(replacement, text, first, stop, steps)
  local value
  if type(replacement) == "table" then
    value = replacement[capture(text, first, stop, steps, 1)]
  else
    value = replacement(captures_from(text, first, stop, steps, 1))
  end
  if not value then return sub(text, first, stop - 1) end
  if type(value) ~= "string" and type(value) ~= "number" then
    error("invalid replacement value (a " .. type(value) .. ")")
  end
  return value
end

function globals.string.gsub(...)
  local text, pattern = argument("string", "gsub", 1, ...), argument("string", "gsub", 2, ...)
  local count_max, replacement = integer(#text + 1, "gsub", 4, ...), select(3, ...)
  local kind = type(replacement)
  local parts = (kind == "string" or kind == "number") and parts_of(tostring(replacement))
  if not parts and kind ~= "table" and kind ~= "function" then
    support.refuse("gsub", 3, "string/function/table expected")
  end
  local steps, pieces, count, from, copied = steps_of(pattern), {}, 0, 1, 1
  while count < count_max do
    local first, stop = search(text, from, steps)
    if not first then break end
    if first > copied then pieces[#pieces + 1] = sub(text, copied, first - 1) end
    if parts then
      add_parts(pieces, parts, text, first, stop, steps)
    else
      pieces[#pieces + 1] = computed(replacement, text, first, stop, steps)
    end
    count, from, copied = count + 1, stop == first and stop + 1 or stop, stop
    if steps.is_anchored then break end
  end
  pieces[#pieces + 1] = sub(text, copied)
  return table.concat(pieces), count
end
