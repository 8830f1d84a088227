-- The Lua half of scripts.py: the globals that scripts see, and the coroutine in which one runs.

local instructions_max, cpu_max_s, check_every = ...

-- Globals ----------------------------------------------------------------------------------------------

local function pick(library, names)
  local picked = {}
  for name in string.gmatch(names, "%S+") do picked[name] = library[name] end
  return picked
end

local function read_only(index)
  return setmetatable({}, {
    __index = index,
    __newindex = function() error("Attempt to modify a readonly table", 2) end,
  })
end

local globals = pick(_G, "_VERSION assert error ipairs next pairs rawequal select tonumber tostring type")
local strings = pick(string, "byte char format len lower reverse sub upper")
local tables = pick(table, "concat getn maxn")
local redis = {LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3}

-- No hook interrupts a C function. These replace the ones whose time the memory limit does not bound.

function strings.rep(text, count)
  return text == "" and "" or string.rep(text, count)
end

function tables.insert(list, ...)
  local position, value = ...
  if select("#", ...) == 1 then position, value = #list + 1, position end
  for index = #list, position, -1 do list[index + 1] = list[index] end
  list[position] = value
end

function tables.remove(list, position)
  local last = #list
  position = position or last
  if position < 1 or position > last then return end
  local value = list[position]
  for index = position, last do list[index] = list[index + 1] end
  return value
end

function tables.sort(list, is_before)
  table.sort(list, function(one, other)
    if is_before then return is_before(one, other) end
    return one < other
  end)
end

function globals.unpack(list, first, last)
  first, last = first or 1, last or #list
  -- Lua computes the number of results in a C int, which must not overflow.
  if not (math.abs(first) < 2 ^ 24 and math.abs(last) < 2 ^ 24) then error("too many results to unpack", 2) end
  return unpack(list, first, last)
end

local is_protected -- Whether the script continues after an error reply to its current call.
redis.call = coroutine.yield

function redis.pcall(...)
  is_protected = true
  return coroutine.yield(...)
end

function redis.error_reply(text)
  if string.sub(text, 1, 1) == "-" then text = string.sub(text, 2) end
  return {err = string.find(text, " ", 1, true) and text or "ERR " .. text}
end

function redis.status_reply(text) return {ok = text} end
function redis.replicate_commands() return true end
function redis.log() end

globals.math = read_only(pick(math, "abs ceil exp floor fmod huge log log10 max min modf pi pow sqrt"))
globals.string, globals.table, globals.redis = read_only(strings), read_only(tables), read_only(redis)
getmetatable("").__index = strings
local environment = read_only(setmetatable(globals, {
  __index = function(_, name) error("Script attempted to access nonexistent global variable '" .. name .. "'", 2) end,
}))

-- Running ----------------------------------------------------------------------------------------------

local host = {}
local thread, input, output, instructions, began_s, is_exhausted

local function check_limits()
  instructions = instructions + check_every
  is_exhausted = instructions > instructions_max or os.clock() - began_s > cpu_max_s
  if is_exhausted then error() end
end

local function counted(...)
  return {count = select("#", ...), ...}
end

local function failed_line()
  for level = 0, 8 do
    local frame = debug.getinfo(thread, level, "Sl")
    if frame and frame.source == "@user_script" then return frame.currentline end
  end
  return 1
end

-- Returns a function, or the text of an error. Lua 5.1's parser is not safe from its garbage collector.
function host.compile(text)
  collectgarbage("stop")
  local script, problem = loadstring(" " .. text, "@user_script") -- With a leading space, it is never bytecode.
  collectgarbage("restart")
  return script and setfenv(script, environment) or problem
end

function host.start(script, keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  thread, instructions, began_s, is_exhausted = coroutine.create(script), 0, os.clock(), false
  debug.sethook(thread, check_limits, "", check_every)
end

function host.give(reply) input = reply end

function host.resume()
  local has_failed = type(input) == "table" and input.err and not is_protected
  is_protected = false
  output = has_failed and {false, input} or counted(coroutine.resume(thread, input))
end

function host.take()
  if is_exhausted or (not output[1] and output[2] == "not enough memory") then return "exhausted", is_exhausted end
  if not output[1] then return "failed", output[2], failed_line() end
  if coroutine.status(thread) == "dead" then return "returned", output[2] end
  return "called", output, output.count
end

-- Returns the CPU seconds that the script took.
function host.finish(garbage_max_kib)
  debug.sethook(thread)
  globals.KEYS, globals.ARGV, thread, input, output = nil
  if collectgarbage("count") > garbage_max_kib then collectgarbage() end
  return os.clock() - began_s
end

return host
